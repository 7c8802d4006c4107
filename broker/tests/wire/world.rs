//! A broker in this process, on a directory of its own.

use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant};

use kafka_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use kafka_protocol::messages::{CreateTopicsRequest, TopicName};
use kafka_protocol::protocol::StrBytes;
use tempfile::TempDir;
use thalweg_broker::broker::{Deployment, Running};
use thalweg_broker::config::{BrokerConfig, ListenerConfig};
use thalweg_broker::topics::Settings;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use crate::client::{PATIENCE, Raw, TOPIC};

/// What clients of the second listener are told to use.
pub(crate) const ADVERTISED: (&str, i32) = ("broker.example", 19_092);

pub(crate) struct World {
    /// One that clients reach as it is bound, and one that they know by another name.
    pub(crate) addresses: [SocketAddr; 2],
    pub(crate) config: BrokerConfig,
    defaults: Settings,
    stop: oneshot::Sender<()>,
    serving: JoinHandle<()>,
    dir: TempDir,
}

impl World {
    /// Starts a broker that has one topic, with two partitions.
    pub(crate) async fn start() -> World {
        World::start_with(|_, _| {}, Settings::default()).await
    }

    /// The same with changes to its configuration, which may use its folder, and with topic defaults.
    pub(crate) async fn start_with(
        adjust: impl FnOnce(&mut BrokerConfig, &Path),
        defaults: Settings,
    ) -> World {
        let dir = tempfile::tempdir().unwrap();
        let mut config = BrokerConfig::default();
        config.admin.enabled = false;
        let address = SocketAddr::from(([127, 0, 0, 1], 0));
        let plain = ListenerConfig { address, ..ListenerConfig::default() };
        let advertised = Some(format!("{}:{}", ADVERTISED.0, ADVERTISED.1));
        config.listeners = vec![plain.clone(), ListenerConfig { advertised, ..plain }];
        config.engine.data_dir = dir.path().join("data");
        (config.engine.wal.file_bytes, config.engine.cache.bytes) = (16 << 20, 64 << 20);
        config.engine.threads.pin = false;
        config.engine.commit.strategy = thalweg::config::CommitSetting::Dsync;
        adjust(&mut config, dir.path());
        let world = World::serve(config, defaults, dir).await;
        let made = world.client().await.call(&create(TOPIC, 2), 5).await;
        assert_eq!(made.topics[0].error_code, 0, "{:?}", made.topics[0].error_message);
        world
    }

    pub(crate) async fn serve(config: BrokerConfig, defaults: Settings, dir: TempDir) -> World {
        let mut served = config.clone();
        (served.topic_defaults, served.backup_dir) = (defaults.clone(), Some(dir.path().join("backups")));
        let running = Running::launch(served, Deployment::Single).await.unwrap();
        let addresses = [0, 1].map(|index: usize| running.listeners()[index].address);
        let (stop, stopped) = oneshot::channel();
        let serving = tokio::spawn(async {
            running.serve(async { drop(stopped.await) }).await.unwrap();
        });
        World { addresses, config, defaults, stop, serving, dir }
    }

    /// A connection to the first listener.
    pub(crate) async fn client(&self) -> Raw {
        Raw::connect(self.addresses[0]).await
    }

    pub(crate) async fn restart(self) -> World {
        let (config, defaults) = (self.config.clone(), self.defaults.clone());
        World::serve(config, defaults, self.end().await).await
    }

    pub(crate) async fn end(self) -> TempDir {
        self.stop.send(()).unwrap();
        timeout(PATIENCE, self.serving).await.expect("the broker does not end").unwrap();
        self.dir
    }
}

/// Waits for something that the broker does in the background.
pub(crate) async fn until(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    let deadline = Instant::now() + PATIENCE;
    while !holds().await {
        assert!(Instant::now() < deadline, "timed out: {what}");
        // Not a timer, because the test may have stopped the clock.
        tokio::task::spawn_blocking(|| std::thread::sleep(Duration::from_millis(50))).await.unwrap();
    }
}

pub(crate) fn topic_name(name: &str) -> TopicName {
    TopicName(StrBytes::from_string(name.to_owned()))
}

/// Asks for a topic that keeps its records, which are of long ago here.
pub(crate) fn create(name: &str, partitions: i32) -> CreateTopicsRequest {
    let config = CreatableTopicConfig::default()
        .with_name(StrBytes::from_static_str("retention.ms"))
        .with_value(Some(StrBytes::from_static_str("-1")));
    let topic = CreatableTopic::default()
        .with_name(topic_name(name))
        .with_num_partitions(partitions)
        .with_replication_factor(-1)
        .with_configs(vec![config]);
    CreateTopicsRequest::default().with_topics(vec![topic]).with_timeout_ms(60_000)
}
