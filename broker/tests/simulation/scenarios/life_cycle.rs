//! Nodes that start from seeds, change their addresses and lose their disks.

use std::cell::Cell;
use std::time::{Duration, Instant};

use thalweg_broker::cluster::{ClusterOperation, recover_quorum};
use thalweg_cluster::node::NodeState::{Down, Up};
use thalweg_cluster::node::is_node;
use thalweg_io::small_file;

use crate::client::Isolation::Committed;
use crate::client::{Producer, retry};
use crate::world::{Setup, Sim, State, network, number_from_env, pass, run, simulate, until};

fn seeded(nodes: i32) -> Setup {
    Setup::cluster(nodes).with(|it| it.seeds = nodes.min(3))
}

/// As `simulate`, but no node is running yet.
fn from_scratch(setup: Setup, scenario: impl AsyncFnOnce(Sim) + Send + 'static) {
    run(number_from_env("THALWEG_SEED").unwrap_or(0), async || scenario(Sim::new(setup)).await);
}

async fn write(sim: &Sim) {
    sim.create_topic("t", 1, &[]).await;
    sim.produce("t", 0, &["kept"]).await;
    sim.commit_offset("group", "t", 0, 1).await.unwrap();
}

/// All nodes are in one cluster, which has what [`write`] wrote and takes more.
async fn check(sim: &Sim) {
    sim.healthy().await;
    let id = sim.status(1).await.unwrap().cluster_id;
    for node in sim.nodes() {
        let status = sim.status(node).await.unwrap();
        assert_eq!((&status.cluster_id, status.nodes.len()), (&id, sim.nodes().count()));
    }
    assert_eq!(sim.read("t", 0, Committed).await[0], "kept");
    assert_eq!(sim.committed_offset("group", "t", 0).await, Ok(1));
    sim.produce("t", 0, &["more"]).await;
}

/// These nodes wait, and neither found a cluster nor join one. They are restarted to see that.
async fn check_stay_empty(sim: &Sim, nodes: &[i32]) {
    pass(10_000).await;
    for node in nodes {
        assert_eq!(sim.state(*node), State::Starting);
        sim.kill(*node);
        assert!(!sim.offline(*node, async |it| is_node(&it.broker.engine.data_dir)).await, "node {node}");
        sim.launch(*node);
    }
}

fn replace_machine(sim: &Sim, node: i32) {
    sim.kill(node);
    sim.wipe(node);
    sim.relocate(node);
}

#[test]
fn nodes_form_one_cluster_in_any_order() {
    for order in [[1, 2, 4, 3], [4, 3, 2, 1], [3, 1, 4, 2]] {
        from_scratch(seeded(4), async move |sim| {
            order[..3].iter().for_each(|node| sim.launch(*node));
            check_stay_empty(&sim, &order[..3]).await;
            sim.start(order[3]).await;
            until("the level has risen", async || sim.status(order[3]).await.unwrap().feature_level == 4)
                .await;
            // The first client already gets three replicas, so the founder is not needed.
            write(&sim).await;
            replace_machine(&sim, 1);
            sim.launch(1);
            check(&sim).await;
        });
    }
}

/// The format version of a node's directory. The node is restarted to see it.
async fn format_version(sim: &Sim, node: i32) -> u8 {
    sim.stop(node).await;
    let read = async |it: Setup| small_file::read(&it.broker.engine.data_dir, "SUPERBLOCK").unwrap()[7];
    let version = sim.offline(node, read).await;
    sim.start(node).await;
    sim.healthy().await;
    version
}

#[test]
fn the_level_and_the_format_rise_only_when_every_member_runs_and_allows_it() {
    from_scratch(seeded(3), async |sim| {
        let level = async || sim.status(1).await.unwrap().feature_level;
        sim.launch(1);
        sim.launch(2);
        sim.launch_with(3, |it| it.cluster.feature_level_max = Some(3));
        sim.healthy().await;
        write(&sim).await;
        assert_eq!((format_version(&sim, 2).await, level().await), (2, 3));
        sim.stop(3).await;
        pass(30_000).await;
        assert_eq!(level().await, 3, "node 3 may return with the previous release");
        sim.launch_with(3, |it| it.cluster.feature_level_max = None);
        until("the level has risen", async || level().await == 4).await;
        check(&sim).await;
        for node in sim.nodes() {
            assert_eq!(format_version(&sim, node).await, 4);
        }
        // The setting does not lock a node out of a cluster that has passed it.
        sim.stop(3).await;
        sim.launch_with(3, |it| it.cluster.feature_level_max = Some(3));
        check(&sim).await;
    });
}

#[test]
fn a_first_start_survives_partitions_kills_and_moves() {
    for after_ms in [500, 2950, 3200, 3450] {
        from_scratch(seeded(3).with_store(), async move |sim| {
            sim.nodes().for_each(|node| sim.launch(node));
            pass(after_ms + fastrand::u64(..200)).await;
            for _ in 0..3 {
                let node = sim.any_node();
                sim.isolate(&[sim.any_node()]);
                sim.kill(node);
                if fastrand::bool() {
                    sim.relocate(node);
                }
                sim.launch(node);
                pass(fastrand::u64(..3000)).await;
                network::heal();
                pass(fastrand::u64(..500)).await;
            }
            write(&sim).await;
            check(&sim).await;
        });
    }
}

/// The simulation cannot interrupt the founding, so the directory is prepared as a crash would leave it.
#[test]
fn a_founder_that_crashed_halfway_starts_over() {
    from_scratch(seeded(3), async |sim| {
        sim.init().await;
        let identity =
            br#"{"node":1,"cluster":{"id":"x","founder":1,"generation":0},"stage":"bootstrapping"}"#;
        let mark =
            async |it: Setup| small_file::replace(&it.broker.engine.data_dir, "cluster.json", identity);
        sim.offline(1, mark).await.unwrap();
        sim.bring_up().await;
        write(&sim).await;
        check(&sim).await;
    });
}

#[test]
fn a_single_seed_or_different_lists_found_nothing() {
    from_scratch(seeded(1), async |sim| {
        sim.launch(1);
        check_stay_empty(&sim, &[1]).await;
    });
    from_scratch(seeded(3), async |sim| {
        [2, 3].into_iter().for_each(|node| sim.launch(node));
        sim.setup.borrow_mut().seeds = 2;
        sim.launch(1);
        check_stay_empty(&sim, &[1, 2, 3]).await;
    });
}

#[test]
fn a_wiped_first_seed_founds_no_second_cluster() {
    simulate(seeded(3), async |sim| {
        write(&sim).await;
        replace_machine(&sim, 1);
        sim.isolate(&[1]);
        sim.launch(1);
        check_stay_empty(&sim, &[1]).await;
        network::heal();
        check(&sim).await;

        // Not even a majority of empty seeds does.
        sim.kill(3);
        for node in [1, 2] {
            replace_machine(&sim, node);
            sim.launch(node);
        }
        check_stay_empty(&sim, &[1, 2]).await;
        sim.offline(3, async |it| recover_quorum(&it.broker)).await.unwrap();
        sim.launch(3);
        check(&sim).await;
    });
}

#[test]
fn a_running_member_keeps_wiped_seeds_from_founding() {
    simulate(seeded(3).with(|it| it.seeds = 2), async |sim| {
        for node in [1, 2] {
            replace_machine(&sim, node);
            sim.launch(node);
        }
        check_stay_empty(&sim, &[1, 2]).await;
    });
}

#[test]
fn all_nodes_return_with_new_addresses() {
    for (nodes, has_names) in [(3, true), (3, false), (5, false)] {
        simulate(seeded(nodes).with(|it| (it.seeds, it.has_names) = (2, has_names)), async |sim| {
            write(&sim).await;
            for is_wiped in [false, true] {
                for node in sim.nodes() {
                    sim.cut_power(node);
                    sim.relocate(node);
                }
                if is_wiped {
                    sim.wipe(1);
                }
                sim.nodes().for_each(|node| sim.launch(node));
                check(&sim).await;
            }
        });
    }
}

#[test]
fn a_rolling_restart_by_readiness_keeps_writes_going() {
    for has_names in [false, true] {
        simulate(seeded(3).with(|it| it.has_names = has_names), async |sim| {
            write(&sim).await;
            let (is_done, mut written) = (Cell::new(false), vec!["kept".to_owned()]);
            let writing = async {
                let mut producer = Producer::idempotent(&sim.new_with_timeout(1000)).await;
                while !is_done.get() {
                    let (record, start) = (written.len().to_string(), Instant::now());
                    producer.send("t", 0, &[&record]).await.unwrap();
                    assert!(start.elapsed() < Duration::from_secs(5), "a write took {:?}", start.elapsed());
                    written.push(record);
                    pass(100).await;
                }
            };
            let rolling = async {
                for node in sim.nodes() {
                    let start = Instant::now();
                    sim.stop(node).await;
                    sim.relocate(node);
                    if node == 1 {
                        sim.wipe(node);
                    }
                    sim.launch(node);
                    until("the node is ready", async || sim.readiness(node).is_ok()).await;
                    assert!(start.elapsed() < Duration::from_secs(15), "it took {:?}", start.elapsed());
                    let status = sim.status(node).await.unwrap();
                    assert!(status.under_replicated == 0 && status.nodes.iter().all(|it| it.is_voter));
                }
                is_done.set(true);
            };
            tokio::join!(writing, rolling);
            assert_eq!(sim.read("t", 0, Committed).await, written);
            check(&sim).await;
        });
    }
}

/// Its peers still have connections to the old address, on which nothing fails.
#[test]
fn a_node_that_lost_power_is_soon_back_at_another_address() {
    simulate(seeded(3).with(|it| it.has_names = true), async |sim| {
        sim.cut_power(3);
        sim.relocate(3);
        sim.launch(3);
        pass(15_000).await;
        assert_eq!(sim.readiness(3), Ok(()));
    });
}

#[test]
fn a_node_is_not_ready_while_a_replica_is_behind() {
    simulate(seeded(3), async |sim| {
        write(&sim).await;
        sim.stop(3).await;
        network::set_jitter_ms(30);
        sim.launch(3);
        while sim.state(3) == State::Starting {
            pass(1).await;
        }
        assert!(sim.readiness(3).unwrap_err().contains("not in sync"));
        check(&sim).await;
    });
}

#[test]
fn a_second_process_does_not_take_the_id_of_a_running_node() {
    simulate(seeded(3), async |sim| {
        write(&sim).await;
        let stray = Sim::new(Setup::cluster(3).with(|it| it.cluster.seeds = sim.setup_of(1).cluster.seeds));
        stray.launch(2);
        check_stay_empty(&stray, &[2]).await;
        check(&sim).await;
    });
}

#[test]
fn an_empty_node_joins_only_a_cluster_of_its_name() {
    from_scratch(seeded(3), async |sim| {
        let launch_as = |node, name: Option<&str>| {
            sim.kill(node);
            sim.setup.borrow_mut().cluster.name = name.map(String::from);
            sim.launch(node);
        };
        sim.nodes().zip(["live", "live", "test"]).for_each(|(node, name)| launch_as(node, Some(name)));
        check_stay_empty(&sim, &[3]).await;
        launch_as(3, Some("live"));
        write(&sim).await;
        sim.healthy().await;

        // A member follows its cluster's name. The others greet node 3 at its old address.
        launch_as(2, Some("test"));
        sim.healthy().await;
        sim.kill(3);
        sim.wipe(3);
        for name in [Some("test"), None] {
            launch_as(3, name);
            check_stay_empty(&sim, &[3]).await;
        }
        launch_as(3, Some("live"));
        check(&sim).await;
    });
}

#[test]
fn a_cluster_that_was_set_up_by_commands_takes_new_addresses_and_seeds() {
    simulate(Setup::cluster(3), async |sim| {
        write(&sim).await;
        sim.stop(3).await;
        sim.relocate(3);
        sim.launch(3);
        let add = ClusterOperation::AddNode(3, sim.setup_of(3).member());
        retry(async || sim.operate(1, &add).await).await.unwrap();
        check(&sim).await;

        sim.setup.borrow_mut().seeds = 3;
        replace_machine(&sim, 1);
        sim.launch(1);
        check(&sim).await;
    });
}

#[test]
fn the_status_follows_the_loss_and_the_rebuild_of_a_quorum() {
    simulate(seeded(3), async |sim| {
        write(&sim).await;
        [2, 3].into_iter().for_each(|node| sim.kill(node));
        pass(5000).await;
        let status = sim.status(1).await.unwrap();
        let all = status.partitions + status.nodes[0].internal_replicas;
        assert_eq!((status.offline, status.under_replicated), (all, all));
        assert!(status.nodes[0].problems.iter().any(|it| it.contains("no majority")), "{status:?}");

        sim.kill(1);
        sim.offline(1, async |it| recover_quorum(&it.broker)).await.unwrap();
        sim.start(1).await;
        let states = async || Vec::from_iter(sim.status(1).await.unwrap().nodes.iter().map(|it| it.state));
        assert_eq!(states().await, [Up, Down, Down]);

        sim.wipe(2);
        sim.launch(2);
        // `until` backs off, and would miss the moment between the node's registration and its join.
        let began = Instant::now();
        while states().await[1] != Up {
            assert!(began.elapsed() < Duration::from_secs(60), "node 2 does not join");
            pass(1).await;
        }
        assert_eq!(sim.state(2), State::Serving);
    });
}

#[test]
fn a_cluster_of_two_names_the_way_out_after_the_loss_of_a_disk() {
    simulate(seeded(2), async |sim| {
        write(&sim).await;
        // Node 1 is the Raft leader, which can drop the other voter by itself.
        sim.kill(2);
        sim.wipe(2);
        sim.launch(2);
        check(&sim).await;

        sim.kill(1);
        sim.wipe(1);
        sim.launch(1);
        pass(5000).await;
        let reason = sim.readiness(2).unwrap_err();
        assert!(reason.contains("node 1 has lost its data") && reason.contains("recover-quorum"), "{reason}");
        sim.stop(2).await;
        sim.offline(2, async |it| recover_quorum(&it.broker)).await.unwrap();
        sim.launch(2);
        assert!(sim.exited(1).await.unwrap_err().contains("start this node again"));
        sim.launch(1);
        check(&sim).await;
    });
}

#[test]
fn the_quorum_and_the_metadata_log_survive_the_loss_of_a_rack() {
    for racks in ["aaabbcc", "aaabc"] {
        from_scratch(seeded(racks.len() as i32), async move |sim| {
            for (node, rack) in sim.nodes().zip(racks.chars()) {
                sim.setup.borrow_mut().cluster.rack = Some(rack.into());
                sim.launch(node);
                until("the node is ready", async || node < 3 || sim.readiness(node).is_ok()).await;
            }
            sim.healthy().await;
            sim.create_topic("t", 1, &[]).await;
            pass(1000).await;
            (1..=3).for_each(|node| sim.kill(node));
            retry(async || sim.set_config(4, "t", "retention.ms", "1000000").await).await.unwrap();
            assert_eq!(sim.produce("t", 0, &["record"]).await, 0);
        });
    }
}

#[test]
fn a_replaced_machine_does_not_take_its_id_back() {
    simulate(seeded(3), async |sim| {
        write(&sim).await;
        let old = sim.disk(3).snapshot();
        replace_machine(&sim, 3);
        sim.launch(3);
        sim.healthy().await;
        sim.reassign(1, "t", 0, &[3]).await.unwrap();
        let replicas = async || Some(sim.metadata(1, "t").await.ok()?.partitions[0].replica_nodes.len());
        until("node 3 has the only replica", async || replicas().await == Some(1)).await;
        sim.stop(3).await;
        let new = sim.disk(3).snapshot();
        for (disk, may_join) in [(old, false), (new, true)] {
            sim.kill(3);
            sim.restore(3, &disk);
            sim.relocate(3);
            sim.launch(3);
            pass(10_000).await;
            assert_eq!(sim.state(3) == State::Serving, may_join);
        }
        check(&sim).await;
    });
}
