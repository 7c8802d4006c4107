//! No waiting request delays a shutdown.

use std::time::Instant;

use kafka_protocol::ResponseError::NotCoordinator;
use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::{JoinGroupRequest, SyncGroupRequest};

use crate::client::Isolation::Committed;
use crate::client::{FetchSession, Producer, To, check, text};
use crate::world::{Setup, Sim, pass, simulate};

/// Lets the requests arrive, stops a node, and returns how many milliseconds that took.
async fn stop_ms(sim: &Sim, node: i32) -> u128 {
    pass(500).await;
    let start = Instant::now();
    sim.stop(node).await;
    start.elapsed().as_millis()
}

fn deployments() -> [Setup; 4] {
    [Setup::single(), Setup::stateless(), Setup::cluster(1), Setup::cluster(3)]
}

#[test]
fn a_waiting_fetch_is_answered_at_once() {
    for setup in deployments() {
        simulate(setup, async |sim| {
            sim.create_topic("t", 1, &[]).await;
            sim.produce("t", 0, &["old"]).await;
            let node = sim.leader("t", 0).await;
            let mut session = FetchSession::new(&sim.new_client(), node, "", Committed);
            session.positions = [(("t", 0), 1)].into();
            let (fetched, took_ms) = tokio::join!(session.fetch(50_000), stop_ms(&sim, node));
            assert!(fetched.is_ok() && took_ms < 2000, "after {took_ms} ms: {:?}", fetched.err());
        });
    }
}

/// In the first run a member waits for the others to join, and in the second for its leader's assignment.
#[test]
fn members_that_wait_for_their_group_look_for_another_coordinator() {
    for (setup, syncs) in deployments().into_iter().flat_map(|it| [(it.clone(), false), (it, true)]) {
        simulate(setup, async move |sim| {
            // This waits until the coordinator has loaded.
            sim.create_topic("t", 1, &[]).await;
            sim.committed_offset("g", "t", 0).await.unwrap();
            let (node, client) = (sim.find(To::Group("g")).await, sim.new_client());
            let join = JoinGroupRequest::default()
                .with_group_id(text("g"))
                .with_session_timeout_ms(50_000)
                .with_rebalance_timeout_ms(50_000)
                .with_protocol_type(text("other"))
                .with_protocols(vec![JoinGroupRequestProtocol::default().with_name(text("any"))]);
            let (first, second) = tokio::join!(client.call(node, &join, 3), client.call(node, &join, 3));
            let follower =
                [first, second].into_iter().flatten().find(|it| it.member_id != it.leader).unwrap();
            let sync = SyncGroupRequest::default()
                .with_group_id(text("g"))
                .with_generation_id(follower.generation_id)
                .with_member_id(follower.member_id);
            let waiting = async {
                match syncs {
                    true => check(client.call(node, &sync, 3).await?.error_code),
                    false => check(client.call(node, &join, 3).await?.error_code),
                }
            };
            let (answer, took_ms) = tokio::join!(waiting, stop_ms(&sim, node));
            assert!(answer == Err(NotCoordinator) && took_ms < 2000, "after {took_ms} ms: {answer:?}");
        });
    }
}

/// `docker stop` kills after 10 s.
#[test]
fn a_producer_that_waits_for_a_dead_store_does_not_get_the_broker_killed() {
    for (setup, mode) in [(Setup::single().with_store(), "hybrid"), (Setup::stateless(), "diskless")] {
        simulate(setup, async move |sim| {
            sim.create_topic("t", 1, &[("storage.mode", mode)]).await;
            sim.produce("t", 0, &["kept"]).await;
            let mut producer = Producer::idempotent(&sim).await;
            sim.cut_store();
            let took_ms = tokio::select! {
                sent = producer.send("t", 0, &["unknown"]) => panic!("{sent:?}"),
                took_ms = stop_ms(&sim, 1) => took_ms,
            };
            assert!(took_ms < 8000, "after {took_ms} ms");
            crate::world::network::heal();
            sim.start(1).await;
            assert_eq!(sim.read("t", 0, Committed).await[0], "kept");
        });
    }
}
