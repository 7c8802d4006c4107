//! Consumers read from the follower in their rack. Node 2 leads, and the consumer is in the rack of node 3.

use kafka_protocol::ResponseError::{NotLeaderOrFollower, OffsetOutOfRange};
use kafka_protocol::messages::DescribeProducersRequest;
use kafka_protocol::messages::describe_producers_request::TopicRequest;

use crate::client::Isolation::Committed;
use crate::client::{FetchSession, Producer, Result, check, text};
use crate::scenarios::fetch_sessions::{poll, woken_by};
use crate::scenarios::replicas::create_on;
use crate::world::{Setup, Sim, network, pass, simulate, until};

fn consumer(sim: &Sim, node: i32, offset: i64) -> FetchSession {
    let rack = sim.setup_of(3).cluster.rack.unwrap();
    let mut session = FetchSession::new(&sim.new_client(), node, &rack, Committed);
    session.positions.insert(("t", 0), offset);
    session
}

async fn read(sim: &Sim, node: i32, offset: i64) -> Result<String> {
    poll(&mut consumer(sim, node, offset), 500).await.remove(0).1
}

async fn preferred(session: &mut FetchSession) -> Option<i32> {
    session.fetch(0).await.unwrap().pop()?.1.unwrap().preferred_replica
}

/// Reads one batch at a time, so that no response has a record together with its marker.
async fn read_batches(sim: &Sim) -> Vec<String> {
    let (mut session, mut all) = (consumer(sim, 3, 0), Vec::new());
    session.request.max_bytes = 1;
    while let Some((_, records)) = poll(&mut session, 500).await.pop() {
        all.extend(Some(records.unwrap()).filter(|it| !it.is_empty()));
    }
    all
}

/// Their ids, last sequence numbers and open transactions.
async fn producers(sim: &Sim, node: i32) -> Result<Vec<(i64, i32, i64)>> {
    let topics = vec![TopicRequest::default().with_name(text("t")).with_partition_indexes(vec![0])];
    let response = sim.call(node, &DescribeProducersRequest::default().with_topics(topics), 0).await?;
    let partition = &response.topics[0].partitions[0];
    let all = check(partition.error_code).map(|()| partition.active_producers.iter())?;
    Ok(all.map(|it| (it.producer_id.0, it.last_sequence, it.current_txn_start_offset)).collect())
}

#[test]
fn a_follower_hides_open_and_aborted_transactions_also_after_a_restart() {
    let tiered = [("remote.storage.enable", "true"), ("segment.ms", "1000"), ("local.retention.ms", "1000")];
    for settings in [Vec::new(), tiered.to_vec()] {
        let setup = Setup::cluster(3).with_store().with(|it| it.broker.tier.upload_age_max_ms = 1000);
        simulate(setup, async move |sim| {
            create_on(&sim, &[2, 3], &settings).await;
            let mut producer = Producer::init(&sim, Some("id"), 600_000).await.unwrap();
            producer.send("t", 0, &["aborted"]).await.unwrap();
            producer.abort().await.unwrap();
            producer.send("t", 0, &["committed"]).await.unwrap();
            producer.commit().await.unwrap();
            let open = producer.send("t", 0, &["open"]).await.unwrap();
            let expected = producers(&sim, 2).await.unwrap();
            assert_eq!((expected[0].2, producers(&sim, 1).await), (open, Err(NotLeaderOrFollower)));
            for fault in ["none", "restart", "empty disk"] {
                if fault != "none" {
                    sim.kill(3);
                    if fault == "empty disk" {
                        sim.wipe(3);
                    }
                    sim.start(3).await;
                }
                pass(10_000).await;
                sim.healthy().await;
                assert_eq!(preferred(&mut consumer(&sim, 2, 0)).await, Some(3), "{fault}");
                assert_eq!(read_batches(&sim).await, ["committed"], "{fault}");
                assert_eq!(producers(&sim, 3).await.unwrap(), expected, "{fault}");
            }
            assert_eq!(woken_by(&mut consumer(&sim, 3, 0), producer.commit()).await[0].1, Ok("open".into()));
        });
    }
}

#[test]
fn the_leader_decides_what_is_out_of_range_and_serves_a_consumer_that_is_stuck() {
    simulate(Setup::cluster(3), async |sim| {
        create_on(&sim, &[2, 3, 1], &[]).await;
        sim.produce("t", 0, &["deleted", "kept"]).await;
        sim.delete_records("t", 0, 1).await.unwrap();
        for offset in [0, 3] {
            assert_eq!(read(&sim, 3, offset).await, Err(NotLeaderOrFollower));
            assert_eq!(read(&sim, 2, offset).await, Err(OffsetOutOfRange));
            let redirected = &mut consumer(&sim, 3, offset);
            redirected.leader_epoch = sim.metadata(3, "t").await.unwrap().partitions[0].leader_epoch;
            assert_eq!(preferred(redirected).await, Some(2));
        }
        assert_eq!(read(&sim, 3, 1).await, Ok("kept".into()));
        assert_eq!(read(&sim, 1, 1).await, Err(NotLeaderOrFollower));
        assert_eq!(sim.fetch(3, ("t", 0), 1, Committed, 0).await.err(), Some(NotLeaderOrFollower));

        let stuck = &mut consumer(&sim, 2, 1);
        for _ in 0..5 {
            assert_eq!(preferred(stuck).await, Some(3));
        }
        assert_eq!(poll(stuck, 0).await, [(0, Ok("kept".into()))]);
        assert_eq!(poll(stuck, 0).await, []);
        pass(60_000).await;
        assert_eq!(preferred(stuck).await, Some(3));
    });
}

#[test]
fn a_former_leader_never_serves_the_records_that_it_truncates() {
    simulate(Setup::cluster(3).with(|it| it.cluster.prefer_leaders = false), async |sim| {
        create_on(&sim, &[3, 2, 1], &[]).await;
        sim.produce("t", 0, &["old"]).await;
        let lost = Producer::idempotent(&sim).await.batch("t", 0, &["lost"]);
        sim.isolate(&[3]);
        assert!(sim.send_to(3, &lost).await.is_err());
        sim.produce("t", 0, &["new"]).await;
        let leader = sim.leader("t", 0).await;
        assert_eq!(read(&sim, 3, 1).await, Err(NotLeaderOrFollower));
        assert_eq!(read(&sim, leader, 1).await, Ok("new".into()));
        network::heal();
        until("it serves the new record", async || {
            let records = read(&sim, 3, 1).await.unwrap_or_default();
            assert_ne!(records, "lost");
            records == "new"
        })
        .await;
        sim.healthy().await;
        assert_eq!(producers(&sim, 3).await, producers(&sim, leader).await);
        let isolation = async { sim.isolate(&[3]) };
        assert_eq!(woken_by(&mut consumer(&sim, 3, 2), isolation).await, [(0, Err(NotLeaderOrFollower))]);
    });
}

#[test]
fn a_standby_serves_nothing_until_its_topic_is_local_again() {
    simulate(Setup::cluster(3).with_store(), async |sim| {
        create_on(&sim, &[2, 3], &[]).await;
        sim.produce("t", 0, &["first"]).await;
        let change = async |mode| {
            sim.set_config(1, "t", "storage.mode", mode).await.unwrap();
            sim.await_mode("t", mode).await;
            sim.produce("t", 0, &[mode]).await
        };
        assert_eq!(
            woken_by(&mut consumer(&sim, 3, 1), change("hybrid")).await,
            [(0, Err(NotLeaderOrFollower))]
        );
        assert_eq!(read(&sim, 3, 1).await, Err(NotLeaderOrFollower));
        assert_eq!(read(&sim, 2, 1).await, Ok("hybrid".into()));
        change("local").await;
        until("the follower knows the copy", async || read(&sim, 3, 0).await.is_ok()).await;
        assert_eq!(preferred(&mut consumer(&sim, 2, 0)).await, Some(3));
        assert_eq!(read_batches(&sim).await, ["first", "hybrid", "local"]);
    });
}

#[test]
fn a_corrupt_follower_is_copied_again_when_a_consumer_reads_it() {
    simulate(Setup::cluster(3), async |sim| {
        create_on(&sim, &[2, 3], &[("segment.ms", "1000")]).await;
        sim.produce("t", 0, &["the record"]).await;
        pass(3000).await;
        sim.stop(3).await;
        assert!(sim.disk(3).corrupt(".log", "the record") > 0);
        sim.start(3).await;
        sim.healthy().await;
        assert_eq!(read(&sim, 3, 0).await, Err(NotLeaderOrFollower));
        until("it is repaired", async || read(&sim, 3, 0).await == Ok("the record".into())).await;
    });
}
