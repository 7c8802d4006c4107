//! Consumers get past offsets that have nothing for them. The clients check every response for that too.

use std::collections::BTreeSet;

use thalweg::{Batch, Engine, Record};

use crate::client::Isolation::{Committed, Uncommitted};
use crate::client::{FetchSession, Producer};
use crate::scenarios::replicas::create_on;
use crate::world::{Setup, Sim, pass, simulate, until};

const COMPACTED: [(&str, &str); 3] =
    [("cleanup.policy", "compact"), ("segment.ms", "1000"), ("min.cleanable.dirty.ratio", "0.01")];
const KEYS: usize = 30;

async fn compacted_to(sim: &Sim, records: usize) {
    until("it is compacted", async || sim.read("t", 0, Uncommitted).await.len() == records).await;
}

/// Replays `t` while the node's other topic has a record for every fetch.
async fn replay_beside_a_busy_topic(sim: &Sim, node: i32, expected: &BTreeSet<String>) {
    for (isolation, max_bytes) in [(Uncommitted, 1), (Committed, 300), (Uncommitted, 1 << 20)] {
        let mut session = FetchSession::new(sim, node, "", isolation);
        session.request.max_bytes = max_bytes;
        session.positions = [(("busy", 0), sim.end_offset("busy", 0).await), (("t", 0), 0)].into();
        let (mut found, end) = (BTreeSet::new(), sim.end_offset("t", 0).await);
        while session.positions[&("t", 0)] < end {
            sim.produce("busy", 0, &["news"]).await;
            let listed = session.fetch(500).await.unwrap().into_iter().filter(|(key, _)| key.0 == "t");
            found.extend(listed.flat_map(|it| it.1.unwrap().records).map(|it| it.1));
        }
        assert_eq!(&found, expected, "{isolation:?}, {max_bytes} B");
    }
}

#[test]
fn a_moved_compacted_partition_is_read_beside_a_busy_one() {
    simulate(Setup::cluster(2), async |sim| {
        create_on(&sim, &[1], &COMPACTED).await;
        sim.create_topic("busy", 1, &[]).await;
        sim.reassign(1, "busy", 0, &[2]).await.unwrap();
        for key in 0..KEYS {
            sim.produce("t", 0, &[format!("{key}=old")]).await;
            sim.produce("t", 0, &["hot=old"]).await;
        }
        compacted_to(&sim, KEYS + 1).await;
        sim.reassign(1, "t", 0, &[2]).await.unwrap();
        sim.healthy().await;
        let all = |value| (0..KEYS).map(move |key| format!("{key}={value}")).chain([format!("hot={value}")]);
        replay_beside_a_busy_topic(&sim, 2, &all("old").collect()).await;
        sim.produce("t", 0, &Vec::from_iter(all("new"))).await;
        compacted_to(&sim, KEYS + 1).await;
        replay_beside_a_busy_topic(&sim, 2, &all("new").collect()).await;
    });
}

#[test]
fn a_consumer_reaches_an_open_transaction_behind_compacted_offsets() {
    simulate(Setup::single(), async |sim| {
        sim.create_topic("t", 1, &[&COMPACTED[..], &[("delete.retention.ms", "1000")]].concat()).await;
        sim.produce("t", 0, &["kept=1"]).await;
        sim.produce("t", 0, &["deleted="]).await;
        let mut producer = Producer::init(&sim, Some("id"), 600_000).await.unwrap();
        producer.send("t", 0, &["open=1"]).await.unwrap();
        until("the tombstone is gone", async || {
            pass(1000).await;
            sim.produce("t", 0, &["later=1"]).await;
            let fetched = sim.fetch(1, ("t", 0), 1, Committed, 0).await.unwrap();
            assert_eq!(fetched.next, 2);
            fetched.records.is_empty()
        })
        .await;
    });
}

/// Appends to the partition of a stopped broker, as a program can.
async fn append_offline(sim: &Sim) {
    sim.stop(1).await;
    sim.offline(1, async |setup| {
        let engine = Engine::open(setup.broker.engine).unwrap();
        let partition = engine.partition("topics/t/0").unwrap();
        let opaque = |bytes: Vec<u8>| Batch::Opaque { count: 2, max_timestamp_ms: 1, bytes: bytes.into() };
        for batch in [Record::new("x".repeat(100)).into(), opaque(vec![2; 100]), opaque(vec![0])] {
            partition.append(batch).await.unwrap();
        }
        engine.close().unwrap();
    })
    .await;
    sim.start(1).await;
}

#[test]
fn consumers_skip_batches_that_are_not_in_kafkas_format() {
    simulate(Setup::single(), async |sim| {
        for topic in ["t", "busy"] {
            sim.create_topic(topic, 1, &[]).await;
        }
        for record in ["before", "between"] {
            sim.produce("t", 0, &[record]).await;
            append_offline(&sim).await;
        }
        replay_beside_a_busy_topic(&sim, 1, &["before".into(), "between".into()].into()).await;
        assert_eq!(sim.list_offset("t", 0, 0, Committed).await, 0);
        assert_eq!(sim.list_offset("t", 0, -3, Committed).await, 6, "the record with the latest time");
    });
}
