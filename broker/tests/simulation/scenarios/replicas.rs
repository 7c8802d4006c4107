//! Nodes that come back with less than they had, or that are fenced or replaced.

use kafka_protocol::messages::ElectLeadersRequest;
use thalweg_broker::cluster::{ClusterOperation, recover_quorum};

use crate::client::Isolation::Committed;
use crate::client::{Producer, check, retry};
use crate::world::{Setup, Sim, network, pass, simulate, until};

const USER: (&str, i8) = ("user", 1);

fn others(node: i32) -> [i32; 2] {
    [node % 3 + 1, (node + 1) % 3 + 1]
}

/// Creates topic `t` on these nodes. The first leads.
pub(super) async fn create_on(sim: &Sim, replicas: &[i32], settings: &[(&str, &str)]) {
    sim.create_topic("t", 1, settings).await;
    for replicas in [&replicas[..1], replicas] {
        sim.reassign(1, "t", 0, replicas).await.unwrap();
        sim.healthy().await;
    }
}

async fn write_everywhere(sim: &Sim, node: i32, record: &str, iterations: Option<i32>) {
    retry(async || sim.set_credential(node, USER, iterations).await).await.unwrap();
    let offset = sim.produce("t", 0, &[record]).await;
    sim.commit_offset("group", "t", 0, offset).await.unwrap();
}

async fn check_nothing_is_lost(sim: &Sim) {
    sim.healthy().await;
    assert_eq!(sim.read("t", 0, Committed).await, ["old", "new"]);
    assert_eq!(sim.committed_offset("group", "t", 0).await, Ok(1));
    for node in sim.nodes() {
        assert_eq!(sim.credential(node, USER).await, Ok(None));
    }
    assert_eq!(sim.produce("t", 0, &["next"]).await, 2);
}

/// Node 1 is the controller and the Raft leader, and leads the partition.
#[test]
fn an_old_copy_of_a_node_that_starts_first_erases_nothing() {
    let tiered = ("remote.storage.enable", "true");
    let local = ("storage.mode", "local");
    for (replicas, setting) in
        [(&[1, 2, 3][..], tiered), (&[1, 3], local), (&[1, 2, 3], ("storage.mode", "hybrid"))]
    {
        simulate(Setup::cluster(3).with_store(), async move |sim| {
            create_on(&sim, replicas, &[setting]).await;
            write_everywhere(&sim, 1, "old", Some(4096)).await;
            let snapshot = sim.disk(1).snapshot();
            write_everywhere(&sim, 1, "new", None).await;
            sim.nodes().for_each(|node| sim.kill(node));
            sim.restore(1, &snapshot);
            for node in sim.nodes() {
                sim.launch(node);
                pass(7000).await;
            }
            check_nothing_is_lost(&sim).await;
        });
    }
}

#[test]
fn a_restored_voter_rejoins_a_running_cluster() {
    simulate(Setup::cluster(3), async |sim| {
        create_on(&sim, &[2, 3, 1], &[]).await;
        write_everywhere(&sim, 1, "old", Some(4096)).await;
        sim.stop(2).await;
        let snapshot = sim.disk(2).snapshot();
        sim.start(2).await;
        sim.healthy().await;
        write_everywhere(&sim, 1, "new", None).await;
        sim.kill(2);
        sim.restore(2, &snapshot);
        sim.start(2).await;
        check_nothing_is_lost(&sim).await;
    });
}

#[test]
fn a_restored_voter_and_one_that_lags_wait_for_the_third() {
    simulate(Setup::cluster(3), async |sim| {
        create_on(&sim, &[2, 3, 1], &[]).await;
        write_everywhere(&sim, 1, "old", Some(4096)).await;
        sim.kill(3);
        pass(5000).await;
        let snapshot = sim.disk(2).snapshot();
        sim.restart(2).await;
        write_everywhere(&sim, 1, "new", None).await;
        sim.nodes().for_each(|node| sim.kill(node));
        sim.restore(2, &snapshot);
        others(1).into_iter().for_each(|node| sim.launch(node));
        pass(6000).await;
        sim.launch(1);
        check_nothing_is_lost(&sim).await;
    });
}

#[test]
fn the_third_node_keeps_what_a_restored_voter_and_one_that_lags_have_forgotten() {
    simulate(Setup::cluster(3), async |sim| {
        create_on(&sim, &[2, 3, 1], &[]).await;
        write_everywhere(&sim, 1, "old", Some(4096)).await;
        let snapshot = sim.disk(2).snapshot();
        sim.kill(3);
        write_everywhere(&sim, 1, "new", None).await;
        pass(5000).await;
        sim.nodes().for_each(|node| sim.kill(node));
        sim.restore(2, &snapshot);
        sim.launch(2);
        sim.start(3).await;
        sim.launch(1);
        pass(5000).await;

        sim.nodes().for_each(|node| sim.kill(node));
        sim.offline(1, async |setup| recover_quorum(&setup.broker)).await.unwrap();
        sim.start(1).await;
        for node in others(1) {
            assert!(sim.try_start(node).await.unwrap_err().contains("start this node again"));
            sim.start(node).await;
        }
        check_nothing_is_lost(&sim).await;
    });
}

#[test]
fn a_quorum_that_is_rebuilt_behind_its_bucket_can_be_recovered_from_it() {
    simulate(Setup::cluster(3).with_store(), async |sim| {
        sim.stop(3).await;
        retry(async || sim.set_credential(1, USER, Some(4096)).await).await.unwrap();
        pass(15_000).await;
        for node in others(3) {
            sim.kill(node);
            sim.wipe(node);
        }
        sim.offline(3, async |setup| recover_quorum(&setup.broker)).await.unwrap();
        for node in [3, 1, 2] {
            sim.start(node).await;
        }
        sim.create_topic("t", 1, &[("storage.mode", "diskless")]).await;
        sim.produce("t", 0, &["kept"]).await;
        sim.nodes().for_each(|node| sim.kill(node));
        let successor = sim.recover().await;
        assert_eq!(successor.read("t", 0, Committed).await, ["kept"]);
        assert_eq!(successor.credential(1, USER).await, Ok(None));
    });
}

#[test]
fn a_quorum_that_is_rebuilt_on_a_deposed_controller_can_be_recovered_from_its_bucket() {
    simulate(Setup::cluster(3).with_store(), async |sim| {
        // Node 1 keeps one long batch, at offsets that the next controller uses for its own records.
        sim.isolate(&[1]);
        assert!(sim.create_topic_at(1, "uncommitted", 100, &[]).await.is_err());
        sim.kill(1);
        network::heal();
        retry(async || sim.set_credential(2, USER, Some(4096)).await).await.unwrap();
        pass(15_000).await;
        for node in others(1) {
            sim.kill(node);
            sim.wipe(node);
        }
        sim.offline(1, async |setup| recover_quorum(&setup.broker)).await.unwrap();
        for node in sim.nodes() {
            sim.start(node).await;
        }
        assert_eq!(sim.metadata(1, "uncommitted").await.unwrap().partitions.len(), 100);
        sim.create_topic("t", 1, &[("storage.mode", "diskless")]).await;
        sim.produce("t", 0, &["kept"]).await;
        sim.nodes().for_each(|node| sim.kill(node));
        let successor = sim.recover().await;
        assert_eq!(successor.read("t", 0, Committed).await, ["kept"]);
        assert_eq!(successor.credential(1, USER).await, Ok(None));
    });
}

#[test]
fn two_nodes_serve_soon_after_a_power_cut_from_which_the_controller_does_not_return() {
    simulate(Setup::cluster(3), async |sim| {
        create_on(&sim, &[1, 2, 3], &[]).await;
        sim.produce("t", 0, &["old"]).await;
        sim.nodes().for_each(|node| sim.cut_power(node));
        others(1).into_iter().for_each(|node| sim.launch(node));
        pass(6000).await;
        let client = sim.new_client();
        let leader = client.metadata(2, "t").await.unwrap().partitions[0].leader_id.0;
        assert_eq!(client.send_to(leader, &Producer::plain(&sim).batch("t", 0, &["new"])).await, Ok(1));
    });
}

#[test]
fn an_unclean_election_passes_over_a_wiped_node() {
    simulate(Setup::cluster(3), async |sim| {
        create_on(&sim, &[2, 3], &[("min.insync.replicas", "1")]).await;
        sim.produce("t", 0, &["kept"]).await;
        sim.stop(3).await;
        sim.kill(2);
        sim.start(3).await;
        sim.wipe(2);
        sim.start(2).await;
        let unclean = ElectLeadersRequest::default().with_election_type(1).with_topic_partitions(None);
        check(sim.call(1, &unclean, 2).await.unwrap().error_code).unwrap();
        sim.healthy().await;
        assert_eq!(sim.read("t", 0, Committed).await, ["kept"]);
    });
}

#[test]
fn a_credential_stays_revoked_on_a_node_restored_from_before_its_tombstone_expired() {
    let setup = Setup::cluster(3).with(|it| it.broker.engine.segment.seal_age_max_ms = 1000);
    simulate(setup, async |sim| {
        create_on(&sim, &[1, 2, 3], &[]).await;
        write_everywhere(&sim, 1, "old", Some(4096)).await;
        pass(1000).await;
        let snapshot = sim.disk(3).snapshot();
        write_everywhere(&sim, 1, "new", None).await;
        // A restart ends the grace period of tombstones that compaction has seen, and their age then counts.
        for _ in 0..4 {
            pass(5000).await;
            sim.nodes().for_each(|node| sim.shift_clock(node, 86_400_000));
            for node in others(3) {
                sim.stop(node).await;
                sim.start(node).await;
                sim.healthy().await;
            }
        }
        sim.kill(3);
        sim.restore(3, &snapshot);
        sim.start(3).await;
        assert_eq!(sim.credential(3, USER).await, Ok(None));
    });
}

#[test]
fn a_leader_that_was_fenced_during_a_pause_acknowledges_nothing() {
    for mode in ["local", "hybrid"] {
        simulate(Setup::cluster(3).with_store(), async move |sim| {
            create_on(&sim, &[2, 3, 1], &[("storage.mode", mode)]).await;
            let mut batch = Producer::plain(&sim).batch("t", 0, &["record"]);
            batch.request.acks = 1;
            sim.send(&batch).await.unwrap();
            sim.pause(2);
            sim.isolate(&[2]);
            pass(5000).await;
            sim.resume(2);
            assert!(sim.send_to(2, &batch).await.is_err());
        });
    }
}

/// Node 1 is the controller and the Raft leader.
#[test]
fn a_process_that_was_replaced_at_another_address_exits() {
    for node in [1, 2] {
        simulate(Setup::cluster(3), async move |sim| {
            let [other, third] = others(node);
            create_on(&sim, &[node, other, third], &[]).await;
            let spare = Sim::new(Setup::cluster(3));
            spare.launch(node);
            sim.operate(other, &ClusterOperation::AddNode(node, spare.setup_of(node).member()))
                .await
                .unwrap();
            assert!(sim.exited(node).await.unwrap_err().contains("another process"));
            until("the successor is in sync", async || {
                spare.status(node).await.is_ok_and(|it| it.under_replicated == 0)
            })
            .await;
        });
    }
}

#[test]
fn a_restored_cluster_refuses_to_start_on_its_newer_bucket() {
    simulate(Setup::cluster(1).with_store(), async |sim| {
        pass(15_000).await;
        let snapshot = sim.disk(1).snapshot();
        sim.create_topic("t", 1, &[("storage.mode", "diskless")]).await;
        sim.produce("t", 0, &["kept"]).await;
        sim.kill(1);
        sim.restore(1, &snapshot);
        assert!(sim.try_start(1).await.unwrap_err().contains("thalweg recover"));
        assert_eq!(sim.recover().await.read("t", 0, Committed).await, ["kept"]);
    });
}

#[test]
fn an_unclean_leader_serves_a_compacted_topic_from_the_bucket() {
    simulate(Setup::cluster(3).with_store(), async |sim| {
        create_on(&sim, &[2], &[("cleanup.policy", "compact"), ("remote.storage.enable", "true")]).await;
        sim.produce("t", 0, &["a=1"]).await;
        pass(15_000).await;
        sim.kill(2);
        sim.wipe(2);
        sim.start(2).await;
        let unclean = ElectLeadersRequest::default().with_election_type(1).with_topic_partitions(None);
        check(sim.call(1, &unclean, 2).await.unwrap().error_code).unwrap();
        sim.produce("t", 0, &["b=2"]).await;
        assert_eq!(sim.read("t", 0, Committed).await, ["a=1", "b=2"]);
    });
}
