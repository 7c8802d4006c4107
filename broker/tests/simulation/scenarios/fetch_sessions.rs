//! A fetch session leaves out idle partitions, and misses no change to them.

use std::time::Instant;

use kafka_protocol::ResponseError::*;

use crate::client::Isolation::Committed;
use crate::client::{FetchSession, Producer, Result};
use crate::scenarios::replicas::create_on;
use crate::world::{Setup, Sim, pass, simulate, until};

/// The partitions of the response, each with its records.
pub(super) async fn poll(session: &mut FetchSession, wait_ms: i32) -> Vec<(i32, Result<String>)> {
    let join = |records: Vec<(i64, String)>| Vec::from_iter(records.into_iter().map(|it| it.1)).join(" ");
    let listed = session.fetch(wait_ms).await.unwrap().into_iter();
    listed.map(|(key, fetched)| (key.1, fetched.map(|it| join(it.records)))).collect()
}

/// Fetches until all partitions are parked, and then waits in a fetch that `change` must end.
pub(super) async fn woken_by<T>(
    session: &mut FetchSession,
    change: impl Future<Output = T>,
) -> Vec<(i32, Result<String>)> {
    until("the session is idle", async || poll(session, 0).await.is_empty()).await;
    let start = Instant::now();
    let (listed, _) = tokio::join!(poll(session, 50_000), async {
        pass(100).await;
        change.await
    });
    assert!(start.elapsed().as_secs() < 50, "the fetch has timed out with {listed:?}");
    listed
}

async fn open(sim: &Sim, partitions: i32) -> FetchSession {
    let mut session = FetchSession::new(&sim.new_client(), sim.leader("t", 0).await, "", Committed);
    session.positions.extend((0..partitions).map(|index| (("t", index), 0)));
    assert_eq!(poll(&mut session, 0).await.len(), partitions as usize);
    session
}

#[test]
fn records_commits_and_deletions_wake_a_parked_partition() {
    for setup in [Setup::single(), Setup::stateless(), Setup::cluster(1)] {
        simulate(setup, async |sim| {
            sim.create_topic("t", 8, &[]).await;
            let session = &mut open(&sim, 8).await;
            assert_eq!(woken_by(session, sim.produce("t", 7, &["a"])).await, [(7, Ok("a".into()))]);

            let mut producer = Producer::transactional(&sim, "id").await;
            producer.send("t", 3, &["b"]).await.unwrap();
            assert_eq!(poll(session, 100).await, [(3, Ok(String::new()))]);
            assert_eq!(woken_by(session, producer.commit()).await, [(3, Ok("b".into()))]);

            sim.delete_records("t", 7, 1).await.unwrap();
            pass(5000).await;
            let [(key, Ok(fetched))] = &session.fetch(0).await.unwrap()[..] else {
                panic!("one has changed")
            };
            assert_eq!((key.1, fetched.log_start), (7, 1));

            session.positions.retain(|key, _| key.1 == 0);
            sim.produce("t", 1, &["forgotten"]).await;
            assert_eq!(poll(session, 100).await, []);
            let id = sim.metadata(1, "t").await.unwrap().topic_id;
            assert!(woken_by(session, sim.delete_topic(1, id)).await[0].1.is_err());
            assert_eq!(poll(session, 0).await, [(0, Err(UnknownTopicOrPartition))]);
            sim.create_topic("t", 1, &[]).await;
            assert_eq!(woken_by(session, sim.produce("t", 0, &["c"])).await, [(0, Ok("c".into()))]);
        });
    }
}

#[test]
fn full_responses_take_the_partitions_in_turn() {
    simulate(Setup::single(), async |sim| {
        sim.create_topic("t", 3, &[]).await;
        let (session, mut served) = (&mut open(&sim, 3).await, Vec::new());
        for index in [0, 0, 1, 1, 2, 2] {
            sim.produce("t", index, &["x"]).await;
        }
        session.request.max_bytes = 1;
        for _ in 0..6 {
            served.extend(poll(session, 0).await.iter().filter(|it| it.1 == Ok("x".into())).map(|it| it.0));
        }
        assert_eq!(served, [0, 1, 2, 0, 1, 2]);
    });
}

#[test]
fn a_consumer_continues_after_its_session_has_ended() {
    simulate(Setup::single(), async |sim| {
        sim.create_topic("t", 1, &[]).await;
        let session = &mut open(&sim, 1).await;
        assert_eq!(
            sim.call(1, &session.request, 13).await.unwrap().error_code,
            FetchSessionTopicIdError.code()
        );
        for cause in ["repeated", "closed", "expired", "restarted"] {
            match cause {
                "repeated" => drop(sim.call(1, &session.request, 12).await),
                "closed" => drop(sim.call(1, &session.request.clone().with_session_epoch(-1), 12).await),
                "expired" => pass(121_000).await,
                _ => sim.restart(1).await,
            }
            sim.produce("t", 0, &[cause]).await;
            let error = if cause == "repeated" { InvalidFetchSessionEpoch } else { FetchSessionIdNotFound };
            assert_eq!(session.fetch(0).await.err(), Some(error));
            assert_eq!(poll(session, 0).await, [(0, Ok(cause.into()))]);
        }
        session.positions.clear();
        assert_eq!((poll(session, 0).await, session.request.session_id), (Vec::new(), 0));
    });
}

#[test]
fn a_parked_partition_follows_its_mode_and_reports_a_new_leader() {
    simulate(Setup::cluster(3).with_store(), async |sim| {
        create_on(&sim, &[2], &[]).await;
        let session = &mut open(&sim, 1).await;
        for mode in ["diskless", "local"] {
            let change = async {
                sim.set_config(1, "t", "storage.mode", mode).await.unwrap();
                sim.await_mode("t", mode).await;
                sim.produce("t", 0, &[mode]).await
            };
            let mut listed = woken_by(session, change).await;
            if listed == [(0, Err(NotLeaderOrFollower))] {
                listed = poll(session, 0).await;
            }
            assert_eq!(listed, [(0, Ok(mode.into()))]);
        }
        assert_eq!(woken_by(session, sim.reassign(1, "t", 0, &[3])).await, [(0, Err(NotLeaderOrFollower))]);
    });
}
