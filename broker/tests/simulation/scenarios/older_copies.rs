//! A data directory or its object store is copied, and the copy is used later.

use std::time::Duration;

use thalweg_remote::store::{Failure, Operation};
use tokio::time::timeout;

use crate::client::Isolation::Committed;
use crate::world::{Setup, Sim, State, accept, network, pass, simulate, store, until};

type Settings = &'static [(&'static str, &'static str)];

const DISKLESS: Settings = &[("storage.mode", "diskless")];
const HYBRID: Settings = &[("storage.mode", "hybrid")];
const TIERED: Settings = &[("remote.storage.enable", "true")];
const TOPICS: [(&str, Settings); 4] =
    [("diskless", DISKLESS), ("hybrid", HYBRID), ("local", &[]), ("tiered", TIERED)];

fn quick(setup: Setup) -> Setup {
    setup.with_store().with(|it| it.broker.tier.upload_age_max_ms = 1000)
}

fn single() -> Setup {
    quick(Setup::single())
}

fn use_store(sim: &Sim, url: &str) {
    sim.setup.borrow_mut().broker.store.url = Some(url.to_owned());
}

/// Creates a topic of each kind with the record `a`, and waits until the store has all.
async fn fill(sim: &Sim) {
    for (name, settings) in TOPICS {
        sim.create_topic(name, 1, settings).await;
    }
    write(sim, "a").await;
    pass(8000).await;
}

async fn write(sim: &Sim, value: &str) {
    for (name, _) in TOPICS {
        sim.produce(name, 0, &[value]).await;
    }
}

async fn read(sim: &Sim, topic: &str) -> String {
    sim.read(topic, 0, Committed).await.join("")
}

async fn expect(sim: &Sim, values: [&str; 4]) {
    for ((name, _), values) in TOPICS.into_iter().zip(values) {
        assert_eq!(read(sim, name).await, values, "{name}");
    }
}

async fn assert_refused(sim: &Sim, reason: &str) {
    let error = sim.try_start(1).await.unwrap_err();
    assert!(error.contains(reason) && error.contains("thalweg tier accept"), "{error}");
}

#[test]
fn a_copy_is_refused_once_its_original_has_restarted() {
    simulate(single(), async |sim| {
        fill(&sim).await;
        sim.stop(1).await;
        let copy = sim.clone_machine(1);
        sim.start(1).await;
        assert_refused(&copy, "it is an older copy").await;
        assert!(copy.offline(1, accept).await.unwrap_err().contains("is in use"));
        write(&sim, "b").await;
        sim.restart(1).await;
        expect(&sim, ["ab"; 4]).await;
    });
}

#[test]
fn a_snapshot_of_a_running_broker_is_refused_also_while_that_restarts() {
    simulate(single(), async |sim| {
        fill(&sim).await;
        let copy = sim.clone_machine(1);
        assert_refused(&copy, "is in use").await;
        write(&sim, "b").await;
        sim.kill(1);
        assert_refused(&copy, "it is an older copy").await;
        sim.start(1).await;
        expect(&sim, ["ab"; 4]).await;
    });
}

#[test]
fn a_snapshot_replaces_a_broker_that_is_gone_and_the_original_exits_if_it_returns() {
    simulate(single(), async |sim| {
        fill(&sim).await;
        let copy = sim.clone_machine(1);
        sim.cut_store();
        copy.start(1).await;
        write(&copy, "b").await;
        network::heal();
        pass(60_000).await;
        assert!(sim.exited(1).await.unwrap_err().contains("it is an older copy"));
        expect(&copy, ["ab"; 4]).await;
    });
}

#[test]
fn the_original_is_accepted_with_its_local_topics_after_a_copy_has_started_first() {
    simulate(single(), async |sim| {
        fill(&sim).await;
        sim.stop(1).await;
        let copy = sim.clone_machine(1);
        copy.start(1).await;
        write(&copy, "b").await;
        copy.create_topic("later", 1, DISKLESS).await;
        copy.produce("later", 0, &["l"]).await;
        copy.delete_topic(1, copy.metadata(1, "local").await.unwrap().topic_id).await.unwrap();
        pass(3000).await;
        copy.stop(1).await;

        assert_refused(&sim, "it is an older copy").await;
        assert_eq!(sim.offline(1, accept).await.unwrap(), ["local/0 1..", "tiered/0 2.."]);
        sim.start(1).await;
        write(&sim, "c").await;
        sim.restart(1).await;
        expect(&sim, ["abc", "abc", "ac", "abc"]).await;
        assert_eq!(read(&sim, "later").await, "l");
        assert_refused(&copy, "it is an older copy").await;
    });
}

#[test]
fn an_interrupted_acceptance_is_repeated() {
    simulate(single(), async |sim| {
        fill(&sim).await;
        sim.stop(1).await;
        let old = sim.disk(1).snapshot();
        sim.start(1).await;
        write(&sim, "b").await;
        sim.delete_topic(1, sim.metadata(1, "local").await.unwrap().topic_id).await.unwrap();
        pass(3000).await;
        sim.kill(1);
        sim.restore(1, &old);
        // The first 8 s are the roll call.
        let mut ms = 8000;
        while timeout(Duration::from_millis(ms), sim.offline(1, accept)).await.is_err() {
            sim.kill(1);
            ms += 150;
        }
        sim.start(1).await;
        expect(&sim, ["ab", "ab", "a", "ab"]).await;
    });
}

#[test]
fn records_that_an_older_copy_took_during_an_outage_are_named_as_lost() {
    simulate(single(), async |sim| {
        fill(&sim).await;
        let old = sim.disk(1).snapshot();
        sim.restart(1).await;
        sim.produce("tiered", 0, &["b"]).await;
        pass(3000).await;
        sim.kill(1);
        sim.restore(1, &old);
        sim.cut_store();
        sim.start(1).await;
        for (topic, value) in [("local", "x"), ("tiered", "x"), ("tiered", "y")] {
            sim.produce(topic, 0, &[value]).await;
        }
        network::heal();
        assert!(sim.exited(1).await.unwrap_err().contains("it is an older copy"));
        assert_eq!(sim.offline(1, accept).await.unwrap()[0], "tiered/0 1..3");
        sim.start(1).await;
        expect(&sim, ["a", "a", "ax", "ab"]).await;
    });
}

#[test]
fn an_older_store_is_refused_after_a_stop_or_a_crash_until_it_is_accepted() {
    for (topic, is_killed) in [("diskless", false), ("diskless", true), ("hybrid", true)] {
        simulate(single(), async move |sim| {
            fill(&sim).await;
            let url = store::copy_of_bucket();
            sim.produce(topic, 0, &["b"]).await;
            if is_killed {
                sim.kill(1);
            } else {
                sim.stop(1).await;
            }
            use_store(&sim, &url);
            assert_refused(&sim, &format!("lacks the last {topic} commits")).await;
            assert_eq!(store::creates_elsewhere(), 0);
            use_store(&sim, store::URL);
            sim.start(1).await;
            assert_eq!(read(&sim, topic).await, "ab");

            sim.create_topic("later", 1, &[]).await;
            sim.produce("later", 0, &["l"]).await;
            write(&sim, "c").await;
            pass(3000).await;
            sim.stop(1).await;
            use_store(&sim, &url);
            assert_refused(&sim, "").await;
            assert_eq!(sim.offline(1, accept).await.unwrap(), ["diskless/0 1.."]);
            sim.start(1).await;
            write(&sim, "d").await;
            sim.restart(1).await;
            expect(&sim, ["ad", if topic == "hybrid" { "abcd" } else { "acd" }, "acd", "acd"]).await;
            assert_eq!(read(&sim, "later").await, "l");
        });
    }
}

#[test]
fn local_topics_are_served_while_a_store_that_was_down_turns_out_to_be_older() {
    simulate(single(), async |sim| {
        store::alias("mount:");
        use_store(&sim, "mount:");
        sim.restart(1).await;
        fill(&sim).await;
        store::copy_to("copy:");
        sim.produce("diskless", 0, &["b"]).await;
        sim.kill(1);
        store::swap("mount:", "copy:");
        sim.cut_store();
        sim.start(1).await;
        let creates = store::creates_elsewhere();
        network::heal();
        pass(20_000).await;
        sim.produce("local", 0, &["b"]).await;
        assert_eq!(store::creates_elsewhere(), creates);
        store::swap("mount:", "copy:");
        expect(&sim, ["ab", "a", "ab", "a"]).await;
    });
}

#[test]
fn crashes_during_the_start_a_move_and_a_restore_of_both_sides_cause_no_refusal() {
    for setup in [single(), quick(Setup::cluster(1))] {
        simulate(setup, async |sim| {
            fill(&sim).await;
            for ms in (0..1500).step_by(50) {
                sim.kill(1);
                sim.launch(1);
                pass(ms).await;
                assert!(!matches!(sim.state(1), State::Failed(_)), "{:?}", sim.state(1));
            }
            sim.restart(1).await;
            write(&sim, "b").await;
            sim.stop(1).await;
            let (disk, restored, moved) =
                (sim.disk(1).snapshot(), store::copy_of_bucket(), store::copy_of_bucket());
            use_store(&sim, &moved);
            sim.start(1).await;
            write(&sim, "c").await;
            sim.kill(1);
            sim.restore(1, &disk);
            use_store(&sim, &restored);
            sim.start(1).await;
            expect(&sim, ["ab"; 4]).await;
        });
    }
}

#[test]
fn a_store_that_refuses_the_roll_call_does_not_fail_the_start_after_a_crash() {
    for setup in [single(), quick(Setup::cluster(1))] {
        for operation in [Operation::Create, Operation::Delete] {
            simulate(setup.clone(), async move |sim| {
                fill(&sim).await;
                sim.kill(1);
                // As after a reboot, the directory's lock does not show that the last run has ended.
                sim.relocate(1);
                store::refuse(operation, Failure::Refused, |_| true);
                sim.start(1).await;
                assert_eq!(read(&sim, "local").await, "a");
                if operation == Operation::Create {
                    pass(10_000).await;
                    store::refuse_nothing();
                    pass(20_000).await;
                }
                write(&sim, "b").await;
                expect(&sim, ["ab"; 4]).await;
                assert!(!store::creates("health-probe").is_empty());
                assert!(sim.is_healthy().await);
            });
        }
    }
}

#[test]
fn the_clone_of_a_cluster_of_one_node_is_refused() {
    for has_restarted in [false, true] {
        simulate(quick(Setup::cluster(1)), async move |sim| {
            fill(&sim).await;
            let copy = sim.clone_machine(1);
            if has_restarted {
                sim.restart(1).await;
            }
            copy.launch(1);
            pass(15_000).await;
            write(&sim, "b").await;
            sim.stop(1).await;
            pass(25_000).await;
            assert_eq!(copy.state(1), State::Starting);
            sim.start(1).await;
            expect(&sim, ["ab"; 4]).await;
        });
    }
}

#[test]
fn a_cluster_refuses_older_copies_of_all_its_directories_but_not_of_one() {
    simulate(quick(Setup::cluster(3)), async |sim| {
        fill(&sim).await;
        let snapshots = |sim: &Sim| Vec::from_iter(sim.nodes().map(|node| sim.disk(node).snapshot()));
        let old = snapshots(&sim);
        sim.restart_all().await;
        write(&sim, "b").await;
        sim.nodes().for_each(|node| sim.kill(node));
        let new = snapshots(&sim);
        sim.nodes().zip(&old).for_each(|(node, disk)| sim.restore(node, disk));
        sim.nodes().for_each(|node| sim.launch(node));
        pass(30_000).await;
        assert!(sim.nodes().all(|node| sim.state(node) != State::Serving));

        sim.nodes().for_each(|node| sim.kill(node));
        sim.nodes().zip([&new[0], &new[1], &old[2]]).for_each(|(node, disk)| sim.restore(node, disk));
        sim.restart_all().await;
        expect(&sim, ["ab"; 4]).await;
    });
}

#[test]
fn every_node_refuses_a_store_that_lacks_the_commits_of_one_until_it_is_accepted() {
    simulate(quick(Setup::cluster(3)), async |sim| {
        fill(&sim).await;
        let url = store::copy_of_bucket();
        sim.produce("diskless", 0, &["b"]).await;
        let leader = sim.leader("diskless", 0).await;
        sim.nodes().for_each(|node| sim.kill(node));
        use_store(&sim, &url);
        sim.nodes().filter(|node| *node != leader).for_each(|node| sim.launch(node));
        pass(15_000).await;
        sim.launch(leader);
        pass(40_000).await;
        assert!(sim.nodes().all(|node| sim.state(node) == State::Starting));
        assert_eq!(store::creates_elsewhere(), 0);

        sim.nodes().for_each(|node| sim.kill(node));
        for node in sim.nodes() {
            sim.offline(node, accept).await.unwrap();
        }
        sim.restart_all().await;
        write(&sim, "c").await;
        sim.restart_all().await;
        expect(&sim, ["ac"; 4]).await;
    });
}

#[test]
fn the_last_topic_of_a_mode_leaves_the_store_after_a_restart() {
    for setup in [single(), quick(Setup::cluster(3))] {
        let setup =
            setup.with(|it| (it.broker.tier.gc_grace_ms, it.broker.tier.check_interval_ms) = (30_000, 1000));
        for (settings, wait_ms) in [(DISKLESS, 0), (DISKLESS, 25_000), (HYBRID, 0), (TIERED, 0)] {
            simulate(setup.clone(), async move |sim| {
                sim.create_topic("t", 1, settings).await;
                sim.produce("t", 0, &["personal"]).await;
                pass(3000).await;
                sim.produce("t", 0, &["personal"]).await;
                sim.delete_topic(1, sim.metadata(1, "t").await.unwrap().topic_id).await.unwrap();
                pass(wait_ms).await;
                assert!(!store::holding("personal").is_empty());
                sim.restart_all().await;
                pass(30_000).await;
                until("the records have left", async || store::holding("personal").is_empty()).await;
            });
        }
    }
}
