//! A broker with a runtime of its own, as `thalweg serve` has one.

use std::net::SocketAddr;
use std::sync::Arc;
use std::thread::{self, JoinHandle};

use thalweg::Log;
use thalweg::config::BackendSetting;
use thalweg_broker::broker::{Broker, BrokerError, Deployment, Running};
use thalweg_broker::config::{AdminConfig, BrokerConfig, ListenerConfig};
use thalweg_broker::server::runtime;
use thalweg_broker::topics::{Settings, Topic};
use thalweg_remote::store::ObjectStore;
use thalweg_remote::tier::TierConfig;
use tokio::runtime::Handle;
use tokio::sync::oneshot;

use crate::Result;
use crate::append::KEPT_BYTES;
use crate::bench::{Bench, Place, run_at};

/// A broker that serves clients on loopback.
pub(crate) struct Served {
    /// The address on which it listens.
    pub(crate) address: SocketAddr,
    runtime: Handle,
    broker: Arc<Broker>,
    serving: JoinHandle<std::result::Result<(), BrokerError>>,
    stop: oneshot::Sender<()>,
}

impl Served {
    /// Starts a broker in the folder `name`.
    pub(super) fn start(bench: &Bench<'_>, name: &str) -> Result<Served> {
        Served::start_on(bench, name, bench.config.threads.backend)
    }

    /// The same with this I/O backend.
    pub(super) fn start_on(bench: &Bench<'_>, name: &str, backend: BackendSetting) -> Result<Served> {
        let mut config = config(bench, name);
        config.engine.threads.backend = backend;
        Served::launch(async { Ok(Running::launch(config, Deployment::Single).await?) })
    }

    /// Starts a broker with an object store.
    pub(crate) fn start_tiered(
        bench: &Bench<'_>,
        name: &str,
        tier: TierConfig,
        store: Arc<dyn ObjectStore>,
    ) -> Result<Served> {
        let mut config = config(bench, name);
        config.tier = tier;
        Served::launch(async { Ok(Running::start_on(config, store).await?) })
    }

    fn launch(start: impl Future<Output = Result<Running>>) -> Result<Served> {
        run_at(Place::Anywhere); // new threads inherit this thread's affinity
        let runtime = runtime(None)?;
        let running = runtime.block_on(start)?;
        let address = running.listeners().first().ok_or("the broker has no listener")?.address;
        let broker = running.broker().clone();
        let (stop, stopped) = oneshot::channel();
        let handle = runtime.handle().clone();
        let serve = move || runtime.block_on(running.serve(async { _ = stopped.await }));
        let serving = thread::Builder::new().name("clients".into()).spawn(serve)?;
        Ok(Served { address, runtime: handle, broker, serving, stop })
    }

    /// The broker's log. Baselines use it, so that they run on the same shards.
    pub(super) fn log(&self) -> &Log {
        &self.broker.log
    }

    /// Makes a topic that keeps little, so that the device's blocks are used again.
    pub(super) fn topic(&self, name: &str, partitions: i32) -> Result<Arc<Topic>> {
        self.topic_retaining(name, partitions, KEPT_BYTES)
    }

    /// Creates a topic whose partitions retain `bytes` together.
    pub(super) fn topic_retaining(&self, name: &str, partitions: i32, bytes: u64) -> Result<Arc<Topic>> {
        let kept = bytes / u64::from(partitions.unsigned_abs().max(1));
        self.topic_with(name, partitions, ("retention.bytes", &kept.to_string()))
    }

    /// Creates a topic with one setting.
    pub(crate) fn topic_with(
        &self,
        name: &str,
        partitions: i32,
        (key, value): (&str, &str),
    ) -> Result<Arc<Topic>> {
        let settings = Settings::new([(key.to_owned(), value.to_owned())])?;
        Ok(self.runtime.block_on(self.broker.topics.create(name, partitions, settings))?)
    }

    /// Stops the broker.
    pub(crate) fn close(self) -> Result<()> {
        let Served { broker, serving, stop, .. } = self;
        drop(broker);
        let _ = stop.send(());
        Ok(serving.join().map_err(|_| "the broker panicked")??)
    }
}

/// The broker's defaults, with the run's engine settings adjusted for topic names and batch sizes.
fn config(bench: &Bench<'_>, name: &str) -> BrokerConfig {
    let mut config = BrokerConfig::default();
    let needed = std::mem::replace(&mut config.engine, bench.config(name)).limits;
    let limits = &mut config.engine.limits;
    limits.name_bytes_max = limits.name_bytes_max.max(needed.name_bytes_max);
    limits.batch_bytes_max = limits.batch_bytes_max.max(needed.batch_bytes_max);
    let address = SocketAddr::from(([127, 0, 0, 1], 0));
    config.listeners = vec![ListenerConfig { address, ..ListenerConfig::default() }];
    config.admin = AdminConfig { enabled: false, ..AdminConfig::default() };
    config
}
