//! Diskless topics on a store with S3's latency. Time is virtual, so a duration counts round trips.

use std::time::Instant;

use futures_util::future::join_all;
use kafka_protocol::messages::delete_records_request::{DeleteRecordsPartition, DeleteRecordsTopic};
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::{DeleteRecordsRequest, FetchRequest, ListOffsetsRequest};
use kafka_protocol::records::RecordBatchDecoder;
use thalweg_remote::store::Operation;

use crate::client::Isolation::{Committed, Uncommitted};
use crate::client::{Batch, Producer, text};
use crate::world::{Setup, Sim, network, pass, simulate, store, until};

const DISKLESS: (&str, &str) = ("storage.mode", "diskless");

fn single() -> Setup {
    Setup::single().with_store()
}

fn with_quick_maintenance(setup: Setup) -> Setup {
    setup.with(|it| (it.broker.tier.check_interval_ms, it.broker.tier.gc_grace_ms) = (1000, 1000))
}

fn use_s3_latency() {
    store::set_delay_ms(Operation::Create, 80);
    store::set_delay_ms(Operation::GetRange, 10);
}

async fn seconds<T>(work: impl Future<Output = T>) -> (T, f64) {
    let start = Instant::now();
    (work.await, start.elapsed().as_secs_f64())
}

fn batches(producer: &mut Producer, partitions: i32, value: &str) -> Vec<Batch> {
    (0..partitions).map(|partition| producer.batch("t", partition, &[value])).collect()
}

async fn send_all(sim: &Sim, batches: &[Batch]) {
    assert!(sim.pipeline(1, batches).await.iter().all(Result::is_ok));
}

async fn fill(sim: &Sim, partitions: i32, value: &str) {
    send_all(sim, &batches(&mut Producer::plain(sim), partitions, value)).await;
}

/// Leaves the records in the store's segments only.
async fn restart_cleanly(sim: &Sim) {
    sim.stop(1).await;
    sim.start(1).await;
}

#[test]
fn the_first_batches_of_many_partitions_share_their_uploads() {
    simulate(single(), async |sim| {
        sim.create_topic("t", 100, &[DISKLESS]).await;
        use_s3_latency();
        let mut producer = Producer::idempotent(&sim).await;
        let ((), first) = seconds(send_all(&sim, &batches(&mut producer, 100, "first"))).await;
        restart_cleanly(&sim).await;
        pass(2000).await;
        let ((), again) = seconds(send_all(&sim, &batches(&mut producer, 100, "after a start"))).await;
        assert!(first < 1.0 && again < 1.0, "{first} s and {again} s");
    });
}

#[test]
fn topics_that_are_created_together_share_their_requests_to_the_store() {
    simulate(single(), async |sim| {
        sim.create_topic("first", 1, &[DISKLESS]).await;
        use_s3_latency();
        let ((), one) = seconds(sim.create_topic("alone", 1, &[DISKLESS])).await;
        let create = async |number: u64| {
            pass(10 * number).await;
            sim.new_client().create_topic(&format!("t{number}"), 1, &[DISKLESS]).await;
        };
        let (_, many) = seconds(join_all((0..30).map(create))).await;
        assert!(many < 5.0 * one, "{many} s for 30 topics, and {one} s for one");
    });
}

/// librdkafka sends one request for each partition, and only five at a time.
#[test]
fn a_transaction_over_50_partitions_takes_an_upload_for_five() {
    simulate(single(), async |sim| {
        sim.create_topic("t", 50, &[DISKLESS]).await;
        use_s3_latency();
        let mut producer = Producer::transactional(&sim, "wide").await;
        for partition in 0..50 {
            producer.add_partition("t", partition).await.unwrap();
        }
        let all = batches(&mut producer, 50, "committed");
        let sending = async {
            for five in all.chunks(5) {
                send_all(&sim, five).await;
            }
            producer.commit().await.unwrap();
        };
        let ((), took) = seconds(sending).await;
        assert!(took < 1.5, "{took} s");
        sim.stable("t", 49).await;
        assert_eq!(sim.read("t", 49, Committed).await, ["committed"]);
    });
}

#[test]
fn one_request_finds_and_deletes_in_all_its_partitions_at_once() {
    simulate(single(), async |sim| {
        sim.create_topic("t", 100, &[DISKLESS]).await;
        fill(&sim, 100, "deleted").await;
        pass(10).await;
        let time = thalweg_io::wall_ms();
        fill(&sim, 100, "kept").await;
        restart_cleanly(&sim).await;
        use_s3_latency();

        let asked =
            (0..100).map(|it| ListOffsetsPartition::default().with_partition_index(it).with_timestamp(time));
        let topic = ListOffsetsTopic::default().with_name(text("t")).with_partitions(asked.collect());
        let request = ListOffsetsRequest::default().with_replica_id((-1).into()).with_topics(vec![topic]);
        let (found, took) = seconds(sim.call(1, &request, 7)).await;
        assert!(
            found.unwrap().topics[0].partitions.iter().all(|it| it.offset == 1) && took < 0.5,
            "{took} s"
        );

        let asked =
            (0..100).map(|it| DeleteRecordsPartition::default().with_partition_index(it).with_offset(1));
        let topic = DeleteRecordsTopic::default().with_name(text("t")).with_partitions(asked.collect());
        let request = DeleteRecordsRequest::default().with_topics(vec![topic]);
        let (deleted, took) = seconds(sim.call(1, &request, 2)).await;
        assert!(
            deleted.unwrap().topics[0].partitions.iter().all(|it| it.low_watermark == 1) && took < 2.0,
            "{took} s"
        );
        sim.restart(1).await;
        assert_eq!(sim.read("t", 99, Committed).await, ["kept"]);
    });
}

#[test]
fn a_replay_of_many_partitions_reads_each_object_once() {
    const PARTITIONS: i32 = 100;
    const ROUNDS: i64 = 12;
    simulate(single().with(|it| it.broker.tier.object_bytes_max = 4 << 20), async |sim| {
        sim.create_topic("t", PARTITIONS, &[DISKLESS]).await;
        for _ in 0..ROUNDS {
            fill(&sim, PARTITIONS, "x~10000").await;
        }
        sim.stop(1).await;
        let (before, bytes_before) = (store::requests(Operation::GetRange), store::range_bytes());
        use_s3_latency();
        sim.start(1).await;
        let mut next = [0; PARTITIONS as usize];
        until("all is read", async || {
            let part = |(index, offset): (i32, &i64)| {
                FetchPartition::default().with_partition(index).with_fetch_offset(*offset)
            };
            let parts = (0..).zip(&next).map(part).map(|it| it.with_partition_max_bytes(1 << 20));
            let topic = FetchTopic::default().with_topic(text("t")).with_partitions(parts.collect());
            let mut response =
                sim.call(1, &FetchRequest::default().with_topics(vec![topic]), 12).await.unwrap();
            for (next, data) in next.iter_mut().zip(response.responses.remove(0).partitions) {
                *next += RecordBatchDecoder::decode_all(&mut data.records.unwrap_or_default()).unwrap().len()
                    as i64;
            }
            next.iter().all(|next| *next == ROUNDS)
        })
        .await;
        let gets = store::requests(Operation::GetRange) - before;
        let bytes = store::range_bytes() - bytes_before;
        assert!(gets <= 2 * 12, "{gets} GETs for 12 MB");
        assert!(bytes < 13_500_000, "{bytes} bytes were read for 12 MB");
    });
}

#[test]
fn producers_go_on_while_maintenance_waits_for_the_store() {
    let setup = with_quick_maintenance(Setup::stateless());
    simulate(setup, async |sim| {
        sim.create_topic("t", 1, &[]).await;
        store::set_slow_listing("stateless/segment/", 25_000);
        // Each record is a WAL object, and flushes stop at 256 that are not merged.
        let mut producer = Producer::plain(&sim);
        for _ in 0..700 {
            let (sent, took) = seconds(producer.send("t", 0, &["a"])).await;
            assert!(sent.is_ok() && took < 1.0, "{sent:?} after {took} s");
        }
    });
}

#[test]
fn deleted_records_and_topics_leave_the_objects_that_they_share() {
    simulate(with_quick_maintenance(single()), async |sim| {
        for topic in ["kept", "dropped", "trimmed"] {
            sim.create_topic(topic, 1, &[DISKLESS]).await;
        }
        sim.produce("kept", 0, &["xxxxxxxx~500000"]).await;
        sim.produce("dropped", 0, &["private one"]).await;
        sim.produce("trimmed", 0, &["private two"]).await;
        sim.produce("trimmed", 0, &["stays"]).await;
        pass(20_000).await;
        assert!(
            store::holding("private one") == store::holding("xxxxxxxx")
                && store::holding("private two").len() == 1
        );
        sim.delete_topic(1, sim.metadata(1, "dropped").await.unwrap().topic_id).await.unwrap();
        sim.delete_records("trimmed", 0, 1).await.unwrap();
        pass(45_000).await;
        assert_eq!(store::holding("private"), [""; 0]);
        sim.restart(1).await;
        assert_eq!(sim.read("trimmed", 0, Committed).await, ["stays"]);
        assert_eq!(sim.read("kept", 0, Committed).await.len(), 1);
    });
}

#[test]
fn compaction_removes_old_values_from_the_bucket_in_every_mode() {
    let cluster = || Setup::cluster(3).with_store();
    for (setup, mode) in [(Setup::stateless(), "diskless"), (cluster(), "hybrid"), (single(), "local")] {
        simulate(with_quick_maintenance(setup), async move |sim| {
            let settings = [
                ("storage.mode", mode),
                ("remote.storage.enable", "true"),
                ("cleanup.policy", "compact"),
                ("max.compaction.lag.ms", "4000"),
                ("delete.retention.ms", "1000"),
            ];
            sim.create_topic("t", 1, &settings).await;
            sim.produce("t", 0, &["kept=private replaced", "gone=private deleted"]).await;
            let mut producer = Producer::transactional(&sim, "id").await;
            producer.send("t", 0, &["kept=committed"]).await.unwrap();
            producer.commit().await.unwrap();
            producer.send("t", 0, &["kept=private aborted"]).await.unwrap();
            producer.abort().await.unwrap();
            sim.produce("t", 0, &["gone="]).await;
            producer.send("t", 0, &["open=undecided"]).await.unwrap();
            pass(15_000).await;
            until("old values have left the bucket", async || store::holding("private").is_empty()).await;
            sim.restart(sim.leader("t", 0).await).await;
            producer.commit().await.unwrap();
            until("the tombstone has expired", async || {
                sim.produce("t", 0, &["tick=tick"]).await;
                pass(3000).await;
                let mut records = sim.read("t", 0, Committed).await;
                records.retain(|record| record != "tick=tick");
                records == ["kept=committed", "open=undecided"]
            })
            .await;
        });
    }
}

/// A consumer that has read the value must still find the tombstone.
#[test]
fn a_tombstone_behind_an_open_transaction_outlasts_its_value() {
    simulate(with_quick_maintenance(Setup::stateless()), async |sim| {
        let settings = [
            ("cleanup.policy", "compact"),
            ("delete.retention.ms", "8000"),
            ("max.compaction.lag.ms", "2000"),
        ];
        sim.create_topic("t", 1, &settings).await;
        let mut producer = Producer::transactional(&sim, "id").await;
        sim.produce("t", 0, &["tick=1"]).await;
        producer.send("t", 0, &["open=1"]).await.unwrap();
        sim.produce("t", 0, &["gone=1", "gone="]).await;
        for _ in 0..20 {
            sim.produce("t", 0, &["tick=1"]).await;
            pass(1000).await;
        }
        producer.commit().await.unwrap();
        let has = async |record: &str| sim.read("t", 0, Uncommitted).await.iter().any(|it| it == record);
        until("the value is gone", async || !has("gone=1").await).await;
        assert!(has("gone=").await);
    });
}

#[test]
fn compaction_does_not_prolong_retention() {
    simulate(with_quick_maintenance(Setup::stateless()), async |sim| {
        let settings = [
            ("cleanup.policy", "compact,delete"),
            ("retention.ms", "20000"),
            ("max.compaction.lag.ms", "2000"),
        ];
        sim.create_topic("t", 1, &settings).await;
        sim.produce("t", 0, &["expired=1"]).await;
        for _ in 0..30 {
            sim.produce("t", 0, &["busy=1"]).await;
            pass(1000).await;
        }
        assert!(sim.read("t", 0, Committed).await.iter().all(|record| record == "busy=1"));
    });
}

#[test]
fn local_topics_are_served_soon_after_a_restart_in_an_outage() {
    // The broker waits for one request of 5 s to a store that is silent.
    for (is_silent, seconds_max) in [(false, 3.0), (true, 6.0)] {
        simulate(single(), async move |sim| {
            for mode in ["local", "diskless"] {
                sim.create_topic(mode, 1, &[("storage.mode", mode)]).await;
                sim.produce(mode, 0, &["before"]).await;
            }
            sim.stop(1).await;
            if is_silent {
                sim.cut_store();
            } else {
                // A request can fail at three points, which share this. So each fails at the first.
                store::set_fault_percent(300);
            }
            let ((), took) = seconds(sim.start(1)).await;
            assert!(took < seconds_max, "{took} s");
            assert_eq!(sim.produce("local", 0, &["after"]).await, 1);
            network::heal();
            store::set_fault_percent(0);
            assert_eq!(sim.read("diskless", 0, Committed).await, ["before"]);
        });
    }
}

#[test]
fn a_store_without_conditional_create_is_refused() {
    for setup in [Setup::stateless(), single()] {
        crate::world::run(0, async || {
            store::ignore_conditions();
            let error = Sim::new(setup).try_start(1).await.unwrap_err();
            assert!(error.contains("conditional create"), "{error}");
        });
    }
}
