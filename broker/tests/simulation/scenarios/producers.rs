//! Producer and transaction state outlives the batches that it comes from, on every replica.

use kafka_protocol::ResponseError;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::{ElectLeadersRequest, FetchRequest};
use thalweg::{Engine, Offset};
use thalweg_broker::metadata::{Change, Journal};
use thalweg_broker::producers::{ProducerSnapshot, ProducersSnapshot};
use thalweg_remote::store::ObjectStore;

use crate::client::Isolation::{Committed, Uncommitted};
use crate::client::{Batch, Producer, retry, text};
use crate::world::{Setup, Sim, network, pass, simulate, store, until};

type Settings = &'static [(&'static str, &'static str)];

const EXPIRING: Settings = &[("retention.ms", "1000")];
const COMPACTED: Settings = &[("cleanup.policy", "compact"), ("segment.ms", "1000")];
const TIERED: Settings = &[("remote.storage.enable", "true"), ("local.retention.ms", "1000")];
const HYBRID: Settings = &[("storage.mode", "hybrid"), ("local.retention.ms", "1000")];
const DISKLESS: Settings = &[("storage.mode", "diskless")];
const DISKLESS_EXPIRING: Settings = &[("storage.mode", "diskless"), ("retention.ms", "1000")];
/// Enough for records to be uploaded, expired or compacted, and less than the interval between snapshots.
const MAINTENANCE_MS: u64 = 10_000;

fn with_store(setup: Setup) -> Setup {
    setup
        .with_store()
        .with(|it| (it.broker.tier.upload_age_max_ms, it.broker.tier.check_interval_ms) = (500, 2000))
}

/// Three batches of one producer, at the offsets 0 to 2. Compaction removes the second.
struct Written {
    topic: String,
    producer: Producer,
    batches: [Batch; 3],
}

impl Written {
    async fn to(sim: &Sim, topic: &str, settings: Settings) -> Written {
        sim.create_topic(topic, 1, settings).await;
        let mut producer = Producer::idempotent(sim).await;
        let batches = ["a=first", "b=old", "b=new"].map(|record| producer.batch(topic, 0, &[record]));
        let written = Written { topic: topic.to_owned(), producer, batches };
        written.send(sim).await;
        written
    }

    async fn send(&self, sim: &Sim) {
        for (offset, batch) in (0..).zip(&self.batches) {
            assert_eq!(sim.send(batch).await, Ok(offset), "{}", self.topic);
        }
    }

    async fn retry_and_continue(mut self, sim: &Sim) {
        self.send(sim).await;
        let next = self.producer.batch(&self.topic, 0, &["c=next"]);
        assert_eq!(sim.send(&next).await, Ok(3), "{}", self.topic);
    }
}

/// Topics whose batches have been removed by their settings, and the same after DeleteRecords.
async fn write_and_remove(sim: &Sim, kinds: &[Settings]) -> Vec<Written> {
    let mut all = Vec::new();
    for (index, settings) in kinds.iter().enumerate() {
        all.push(Written::to(sim, &format!("aged-{index}"), settings).await);
    }
    pass(MAINTENANCE_MS).await;
    for (index, settings) in kinds.iter().copied().enumerate() {
        let left = sim.read(&format!("aged-{index}"), 0, Uncommitted).await.len();
        match settings {
            COMPACTED => assert_eq!(left, 2),
            EXPIRING | DISKLESS_EXPIRING => assert_eq!(left, 0),
            _ => {
                let written = Written::to(sim, &format!("deleted-{index}"), settings).await;
                if settings == TIERED {
                    pass(2000).await;
                }
                sim.delete_records(&written.topic, 0, 3).await.unwrap();
                all.push(written);
            }
        }
    }
    all
}

const ALL: &[Settings] = &[EXPIRING, COMPACTED, TIERED, HYBRID, DISKLESS, DISKLESS_EXPIRING, &[]];

async fn move_to(sim: &Sim, topic: &str, node: i32) {
    retry(async || sim.reassign(node, topic, 0, &[node]).await).await.unwrap();
    until("the move", async || {
        sim.metadata(node, topic).await.is_ok_and(|it| it.partitions[0].replica_nodes == [node])
    })
    .await;
}

fn survives_killing_all(setup: Setup, kinds: &'static [Settings]) {
    simulate(with_store(setup), async move |sim| {
        let all = write_and_remove(&sim, kinds).await;
        sim.nodes().for_each(|node| sim.kill(node));
        sim.nodes().for_each(|node| sim.launch(node));
        for written in all {
            written.retry_and_continue(&sim).await;
        }
    });
}

#[test]
fn a_killed_single_broker_recognizes_retries_of_removed_batches() {
    survives_killing_all(Setup::single(), ALL);
}

#[test]
fn a_killed_stateless_broker_recognizes_retries_of_removed_batches() {
    survives_killing_all(Setup::stateless(), &[DISKLESS_EXPIRING, DISKLESS]);
}

#[test]
fn a_killed_cluster_recognizes_retries_of_removed_batches() {
    survives_killing_all(Setup::cluster(3), ALL);
}

#[test]
fn each_new_leader_recognizes_retries_of_removed_batches() {
    simulate(with_store(Setup::cluster(3)), async |sim| {
        let all = write_and_remove(&sim, ALL).await;
        for node in sim.nodes() {
            sim.kill(node);
            for written in &all {
                written.send(&sim).await;
            }
            sim.start(node).await;
            sim.healthy().await;
        }
    });
}

#[test]
fn an_empty_node_recognizes_retries_of_batches_that_it_never_had() {
    simulate(with_store(Setup::cluster(3)).with(|it| it.cluster.replication_factor = 1), async |sim| {
        for written in write_and_remove(&sim, ALL).await {
            let node = sim.leader(&written.topic, 0).await % 3 + 1;
            move_to(&sim, &written.topic, node).await;
            written.retry_and_continue(&sim).await;
        }
    });
}

#[test]
fn a_recovered_broker_recognizes_retries_of_removed_batches() {
    simulate(with_store(Setup::single()), async |sim| {
        // The store has a snapshot of an earlier topic of the same name, which reaches further.
        Written::to(&sim, "aged-0", TIERED).await.retry_and_continue(&sim).await;
        pass(2000).await;
        sim.delete_topic(1, sim.metadata(1, "aged-0").await.unwrap().topic_id).await.unwrap();
        let all = write_and_remove(&sim, &[TIERED, HYBRID, DISKLESS]).await;
        pass(2000).await;
        sim.kill(1);
        let sim = sim.recover().await;
        sim.cut_store();
        all[0].send(&sim).await;
        network::heal();
        for written in all {
            written.retry_and_continue(&sim).await;
        }
    });
}

fn needs_no_bucket(break_store: fn(&Sim)) {
    simulate(with_store(Setup::cluster(3)), async move |sim| {
        let written = Written::to(&sim, "t", TIERED).await;
        pass(MAINTENANCE_MS).await;
        break_store(&sim);
        sim.kill(sim.leader("t", 0).await);
        written.retry_and_continue(&sim).await;
    });
}

#[test]
fn a_new_leader_takes_writes_in_a_store_outage() {
    needs_no_bucket(Sim::cut_store);
}

#[test]
fn a_new_leader_takes_writes_despite_a_corrupt_object() {
    needs_no_bucket(|_| assert!(store::corrupt("first") > 0));
}

#[test]
fn a_transaction_stays_open_on_a_node_that_never_had_its_records() {
    simulate(with_store(Setup::cluster(3)), async |sim| {
        for (topic, settings) in [("tiered", TIERED), ("hybrid", HYBRID), ("diskless", DISKLESS)] {
            sim.create_topic(topic, 1, settings).await;
            move_to(&sim, topic, 1).await;
            let mut producer = Producer::transactional(&sim, topic).await;
            producer.send(topic, 0, &["aborted"]).await.unwrap();
            sim.produce(topic, 0, &["plain"]).await;
            pass(MAINTENANCE_MS).await;
            move_to(&sim, topic, 2).await;
            sim.restart(2).await;
            assert_eq!(sim.read(topic, 0, Committed).await, [""; 0]);
            producer.abort().await.unwrap();
            sim.stable(topic, 0).await;
            assert_eq!(sim.read(topic, 0, Committed).await, ["plain"]);
        }
    });
}

#[test]
fn without_a_snapshot_only_the_batches_of_lost_objects_are_forgotten() {
    let setup = Setup::stateless().with(|it| it.broker.tier.upload_age_max_ms = 500);
    simulate(setup, async |sim| {
        sim.create_topic("t", 1, DISKLESS).await;
        let (mut producer, mut objects) = (Producer::idempotent(&sim).await, Vec::new());
        let batches = ["missing", "flipped", "intact"].map(|record| producer.batch("t", 0, &[record]));
        for batch in &batches {
            pass(3000).await;
            objects.push(store::objects("stateless/segment/"));
            sim.send(batch).await.unwrap();
        }
        pass(3000).await;
        sim.kill(1);
        let missing = objects[1].iter().find(|name| !objects[0].contains(name)).unwrap();
        for name in store::objects("stateless/state/").iter().chain([missing]) {
            store::bucket().delete(name).await.unwrap();
        }
        assert!(store::corrupt("flipped") > 0);
        sim.start(1).await;
        assert_eq!(sim.send(&batches[2]).await, Ok(2));
    });
}

#[test]
fn a_full_disk_is_freed_although_it_has_no_room_for_a_snapshot() {
    simulate(Setup::single(), async |sim| {
        sim.create_topic("t", 1, &[]).await;
        let disk = sim.disk(1).files;
        disk.set_capacity(disk.files().iter().map(|(_, bytes)| bytes).sum::<u64>() + (12 << 20));
        let (mut producer, mut stored) = (Producer::idempotent(&sim).await, None);
        let refused = loop {
            let batch = producer.batch("t", 0, &["x".repeat(100_000)]);
            let Ok(offset) = sim.send_to(1, &batch).await else { break batch };
            stored = Some((batch, offset));
            pass(200).await;
        };
        let (last, offset) = stored.unwrap();
        sim.delete_records("t", 0, offset + 1).await.unwrap();
        pass(MAINTENANCE_MS).await;
        sim.restart(1).await;
        assert_eq!([sim.send(&last).await, sim.send(&refused).await], [Ok(offset), Ok(offset + 1)]);
    });
}

#[test]
fn a_snapshot_in_the_metadata_log_is_read_once_and_deleted() {
    simulate(Setup::single(), async |sim| {
        let written = Written::to(&sim, "t", &[]).await;
        let (id, topic_id) = (written.producer.id, sim.metadata(1, "t").await.unwrap().topic_id);
        sim.stop(1).await;
        sim.offline(1, async move |setup| {
            let engine = Engine::open(setup.broker.engine).unwrap();
            let (seen_ms, batches) = (thalweg_io::wall_ms(), vec![(0, 1, 0, 0), (1, 1, 1, 0)]);
            let producers = vec![ProducerSnapshot { id, epoch: 0, seen_ms, batches }];
            let seed = Change::put(
                format!("producers/{topic_id}/0"),
                &ProducersSnapshot { end_offset: 2, producers },
            );
            Journal::open(&engine).unwrap().0.write(vec![seed]).await.unwrap();
            engine.delete("broker/producers").unwrap();
            engine.partition("topics/t/0").unwrap().trim(Offset(2)).await.unwrap();
            engine.close().unwrap();
        })
        .await;
        sim.start(1).await;
        pass(40_000).await;
        sim.kill(1);
        sim.offline(1, async |setup| {
            let engine = Engine::open(setup.broker.engine).unwrap();
            assert_eq!(
                Journal::open(&engine).unwrap().1.take::<ProducersSnapshot>("producers/").unwrap(),
                []
            );
            engine.close().unwrap();
        })
        .await;
        sim.start(1).await;
        written.retry_and_continue(&sim).await;
    });
}

/// The fetch waits for the store, while its other partitions get a new leader and a transaction there.
#[test]
fn a_waiting_fetch_returns_nothing_that_its_node_stored_as_a_follower() {
    simulate(with_store(Setup::cluster(3)), async |sim| {
        let topics = ["tiered", "left", "right"];
        for (topic, settings) in topics.into_iter().zip([TIERED, &[], &[]]) {
            sim.create_topic(topic, 1, settings).await;
            lead(&sim, topic, [1, 2, 3]).await;
        }
        sim.produce("tiered", 0, &["cold"]).await;
        let mut producer = Producer::transactional(&sim, "id").await;
        pass(MAINTENANCE_MS).await;
        sim.cut_store();
        let partition = FetchPartition::default().with_partition_max_bytes(1 << 20);
        let asked = topics
            .map(|it| FetchTopic::default().with_topic(text(it)).with_partitions(vec![partition.clone()]));
        let request = FetchRequest::default().with_topics(asked.into()).with_isolation_level(1);
        let mut connection = sim.connect(1).await.unwrap();
        connection.send(&request.with_min_bytes(100_000).with_max_wait_ms(15_000), 12).await.unwrap();
        pass(100).await;
        // The first move ends the wait, so one election moves both.
        sim.reassign(1, "right", 0, &[2, 1, 3]).await.unwrap();
        lead(&sim, "left", [2, 1, 3]).await;
        for topic in &topics[1..] {
            producer.send(topic, 0, &["uncommitted"]).await.unwrap();
        }
        network::heal();
        for topic in &connection.receive::<FetchRequest>(12).await.unwrap().responses[1..] {
            let partition = &topic.partitions[0];
            assert_eq!(partition.error_code, ResponseError::NotLeaderOrFollower.code());
            assert_eq!(partition.records.clone().unwrap_or_default().len(), 0);
        }
    });
}

async fn lead(sim: &Sim, topic: &str, replicas: [i32; 3]) {
    sim.reassign(1, topic, 0, &replicas).await.unwrap();
    until("the election", async || {
        sim.call(1, &ElectLeadersRequest::default().with_topic_partitions(None), 2).await.unwrap();
        sim.fetch(replicas[0], (topic, 0), 0, Uncommitted, 0).await.is_ok()
    })
    .await;
}

#[test]
fn a_deletion_of_records_that_commits_in_a_store_outage_applies_at_once() {
    simulate(with_store(Setup::cluster(3)), async |sim| {
        sim.create_topic("t", 1, TIERED).await;
        sim.produce("t", 0, &["deleted", "kept"]).await;
        pass(MAINTENANCE_MS).await;
        sim.cut_store();
        tokio::select! {
            deleted = sim.delete_records("t", 0, 1) => panic!("it needs the store, but got {deleted:?}"),
            () = pass(2000) => assert_eq!(sim.start_offset("t", 0).await, 1),
        }
    });
}

#[test]
fn an_old_snapshot_beyond_the_log_is_deleted_before_the_broker_serves() {
    simulate(Setup::single(), async |sim| {
        let key = format!("producers/{}/0", sim.create_topic_at(1, "t", 1, &[]).await.unwrap());
        sim.stop(1).await;
        let plant = async |setup: Setup| {
            let engine = Engine::open(setup.broker.engine).unwrap();
            let seed = ProducersSnapshot { end_offset: 100, producers: Vec::new() };
            Journal::open(&engine).unwrap().0.write_now(vec![Change::put(key, &seed)]).unwrap();
            engine.close().unwrap();
        };
        sim.offline(1, plant).await;
        sim.start(1).await;
        sim.kill(1);
        let count = async |setup: Setup| {
            let engine = Engine::open(setup.broker.engine).unwrap();
            Journal::open(&engine).unwrap().1.take::<ProducersSnapshot>("producers/").unwrap().len()
        };
        assert_eq!(sim.offline(1, count).await, 0);
    });
}

#[test]
fn a_merge_of_snapshots_keeps_a_bundle_that_it_cannot_decode() {
    simulate(with_store(Setup::single()), async |sim| {
        sim.create_topic("t", 1, TIERED).await;
        store::bucket().create("state/unknown", "of another format".into()).await.unwrap();
        let mut producer = Producer::idempotent(&sim).await;
        producer.send("t", 0, &["first"]).await.unwrap();
        pass(MAINTENANCE_MS).await;
        let before = store::objects("state/");
        for _ in 0..12 {
            producer.send("t", 0, &["more"]).await.unwrap();
            pass(2000).await;
        }
        let kept = Vec::from_iter(store::objects("state/").into_iter().filter(|it| before.contains(it)));
        assert!(before.len() > 1);
        assert_eq!(kept, ["state/unknown"]);
    });
}

#[test]
fn the_stored_snapshot_of_an_idle_partition_shrinks_with_its_producers() {
    simulate(with_store(Setup::single()), async |sim| {
        sim.create_topic("t", 1, TIERED).await;
        for _ in 0..150 {
            Producer::idempotent(&sim).await.send("t", 0, &["once"]).await.unwrap();
        }
        pass(MAINTENANCE_MS).await;
        sim.stop(1).await;
        let before = store::objects("state/");
        let forget_producers = async |setup: Setup| {
            let setup = setup.with(|it| it.broker.limits.producers_max = 1);
            let running =
                setup.with(|it| it.broker.limits.producer_idle_min_ms = 2000).start().await.unwrap();
            running.serve(pass(MAINTENANCE_MS)).await.unwrap();
        };
        sim.offline(1, forget_producers).await;
        let mut added = store::bucket().list("state/", "", usize::MAX).await.unwrap();
        added.retain(|object| !before.contains(&object.name));
        assert!(matches!(&added[..], [only] if only.bytes < 100), "{added:?}");
    });
}
