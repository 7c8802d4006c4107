//! A broker on its own thread in this process, so that the benchmark can give it its store.

use std::path::Path;
use std::sync::Arc;
use std::thread::JoinHandle;

use anyhow::Context;
use thalweg_broker::broker::Running;
use thalweg_broker::config::BrokerConfig;
use thalweg_remote::store::ObjectStore;
use tokio::sync::oneshot;

/// Dropping it stops the broker.
pub(super) struct Served {
    pub address: String,
    running: Option<(oneshot::Sender<()>, JoinHandle<anyhow::Result<()>>)>,
}

impl Served {
    pub(super) async fn start(data_dir: &Path, store: Arc<dyn ObjectStore>) -> anyhow::Result<Served> {
        let mut config = BrokerConfig::default();
        (config.engine.data_dir, config.admin.enabled) = (data_dir.to_owned(), false);
        // The records are constant, so compression would leave nothing to read from the store.
        config.tier.compress = false;
        config.listeners[0].address.set_port(0);
        let ((report, reported), (stop, stopped)) = (oneshot::channel(), oneshot::channel());
        let serve = move || {
            thalweg_broker::server::runtime(None)?.block_on(async {
                let running = Running::start_on(config, store).await?;
                let _ = report.send(running.listeners()[0].address.to_string());
                Ok(running.serve(async { _ = stopped.await }).await?)
            })
        };
        let thread = std::thread::Builder::new().name("clients".to_owned()).spawn(serve)?;
        match reported.await {
            Ok(address) => Ok(Served { address, running: Some((stop, thread)) }),
            Err(_) => Err(thread.join().ok().and_then(Result::err).context("the broker has panicked")?),
        }
    }
}

impl Drop for Served {
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.running.take() {
            drop(stop);
            drop(thread.join());
        }
    }
}
