//! A broker in this process, and a client that behaves: it produces and fetches all the while, and has to
//! succeed whatever the others do.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use kafka_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use kafka_protocol::messages::{CreateTopicsRequest, TopicName};
use kafka_protocol::protocol::StrBytes;
use tempfile::TempDir;
use thalweg_broker::broker::{Deployment, Running};
use thalweg_broker::config::{BrokerConfig, ListenerConfig};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use crate::client::{FETCH, PATIENCE, PRODUCE, Raw, TOPIC, fetch, produce};

/// The topic of the client that behaves.
const OWN_TOPIC: &str = "well-behaved";

pub(crate) struct World {
    /// Where anybody may do anything.
    pub(crate) open: SocketAddr,
    /// Where clients have to log in.
    pub(crate) guarded: SocketAddr,
    rounds: Arc<AtomicU64>,
    behaved: JoinHandle<()>,
    stop: oneshot::Sender<()>,
    serving: JoinHandle<()>,
    _dir: TempDir,
}

impl World {
    /// Starts a broker; `change` sets what the test is about.
    pub(crate) async fn start(change: impl FnOnce(&mut BrokerConfig)) -> World {
        let dir = tempfile::tempdir().unwrap();
        let mut config = BrokerConfig::default();
        config.admin.enabled = false;
        let listener = |authentication| {
            let address = SocketAddr::from(([127, 0, 0, 1], 0));
            ListenerConfig { address, authentication, ..ListenerConfig::default() }
        };
        config.listeners = vec![listener(false), listener(true)];
        config.engine.data_dir = dir.path().join("data");
        (config.engine.wal.file_bytes, config.engine.cache.bytes) = (16 << 20, 64 << 20);
        config.engine.threads.pin = false;
        config.engine.commit.strategy = thalweg::config::CommitSetting::Dsync;
        change(&mut config);
        let running = Running::launch(config, Deployment::Single).await.unwrap();
        let [open, guarded] = [0, 1].map(|index: usize| running.listeners()[index].address);
        let (stop, stopped) = oneshot::channel();
        let serving = tokio::spawn(async {
            running.serve(async { drop(stopped.await) }).await.unwrap();
        });
        let mut client = Raw::connect(open).await;
        for topic in [TOPIC, OWN_TOPIC] {
            let topic = CreatableTopic::default()
                .with_name(TopicName(StrBytes::from_static_str(topic)))
                .with_num_partitions(1)
                .with_replication_factor(1)
                // The records here are of long ago.
                .with_configs(vec![keep_for_ever()]);
            let request = CreateTopicsRequest::default().with_topics(vec![topic]).with_timeout_ms(60_000);
            let made = client.call(&request, 5).await;
            assert_eq!(made.topics[0].error_code, 0, "{:?}", made.topics[0].error_message);
        }
        let rounds = Arc::new(AtomicU64::new(0));
        let behaved = tokio::spawn(behave(client, rounds.clone()));
        World { open, guarded, rounds, behaved, stop, serving, _dir: dir }
    }

    /// Sees that the client that behaves is still served, then ends all of it.
    pub(crate) async fn end(self) {
        let before = self.rounds.load(Ordering::Relaxed);
        let goes_on = async {
            // The first round may have begun before.
            while self.rounds.load(Ordering::Relaxed) < before + 2 {
                assert!(!self.behaved.is_finished(), "a client that behaves was not served");
                tokio::time::sleep(std::time::Duration::from_millis(5)).await;
            }
        };
        timeout(PATIENCE, goes_on).await.expect("a client that behaves is held up");
        // It may be at work on another core, and must not meet the end of its connection.
        self.behaved.abort();
        assert!(
            self.behaved.await.is_err_and(|end| end.is_cancelled()),
            "a client that behaves was not served"
        );
        self.stop.send(()).unwrap();
        timeout(PATIENCE, self.serving).await.expect("the broker does not end").unwrap();
    }
}

fn keep_for_ever() -> CreatableTopicConfig {
    let value = Some(StrBytes::from_static_str("-1"));
    CreatableTopicConfig::default().with_name(StrBytes::from_static_str("retention.ms")).with_value(value)
}

/// Produces a record and fetches it, again and again.
async fn behave(mut client: Raw, rounds: Arc<AtomicU64>) {
    let own = || TopicName(StrBytes::from_static_str(OWN_TOPIC));
    for offset in 0.. {
        let mut request = produce(format!("record {offset}").as_bytes());
        request.topic_data[0].name = own();
        let answer = client.call(&request, PRODUCE).await;
        let placed = &answer.responses[0].partition_responses[0];
        assert_eq!((placed.error_code, placed.base_offset), (0, offset));
        let mut request = fetch(offset, 1 << 20);
        request.topics[0].topic = own();
        let answer = client.call(&request, FETCH).await;
        let found = &answer.responses[0].partitions[0];
        assert_eq!((found.error_code, found.high_watermark), (0, offset + 1));
        assert!(found.records.as_ref().is_some_and(|records| !records.is_empty()));
        rounds.fetch_add(1, Ordering::Relaxed);
    }
}

/// Bytes of memory that the process has in use. A test that calls it needs a process of its own.
pub(crate) fn resident_bytes() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let kib = status.lines().find_map(|line| line.strip_prefix("VmRSS:")?.strip_suffix("kB")).unwrap();
    kib.trim().parse::<u64>().unwrap() << 10
}
