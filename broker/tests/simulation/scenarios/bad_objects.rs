//! Single objects that the store loses, archives or refuses to delete, and what maintenance reads.

use std::time::Duration;

use thalweg_remote::store::{Failure, Operation};

use crate::client::Isolation::Committed;
use crate::world::{Setup, Sim, pass, simulate, store, until};

const TIERED: &[(&str, &str)] = &[("remote.storage.enable", "true"), ("retention.ms", "-1")];
const DISKLESS: &[(&str, &str)] = &[("storage.mode", "diskless"), ("remote.storage.batch.timeout.ms", "20")];

/// A few megabytes need an index page.
fn quick(setup: Setup) -> Setup {
    setup.with_store().with(|it| {
        let tier = &mut it.broker.tier;
        (tier.object_bytes_max, tier.upload_age_max_ms) = (64 << 10, 200);
        (tier.check_interval_ms, tier.gc_grace_ms) = (500, 1000);
    })
}

/// Creates a topic with so many records, each of which fills an object and has the name in capitals.
async fn fill(sim: &Sim, topic: &str, count: usize) {
    sim.create_topic(topic, 1, TIERED).await;
    let record = format!("{}~40000", topic.to_uppercase());
    for _ in 0..count {
        sim.produce(topic, 0, &[&record]).await;
    }
    pass(4000).await;
}

async fn delete(sim: &Sim, topic: &str) {
    sim.delete_topic(1, sim.metadata(1, topic).await.unwrap().topic_id).await.unwrap();
}

fn overdue(sim: &Sim) -> u64 {
    sim.nodes().map(|node| sim.manifest(node).overdue_deletions).sum()
}

fn kill_all(sim: &Sim) {
    sim.nodes().for_each(|node| sim.kill(node));
}

#[test]
fn diskless_writes_go_on_while_deletions_keep_failing() {
    simulate(quick(Setup::single()), async |sim| {
        sim.create_topic("t", 1, DISKLESS).await;
        sim.produce("t", 0, &["first"]).await;
        until("there is a snapshot", async || !store::objects("diskless/state/").is_empty()).await;
        let held =
            [store::objects("diskless/state/").remove(0), store::objects("diskless/wal/stream/").remove(0)];
        let refused = held.clone();
        store::refuse(Operation::Delete, Failure::Other, move |name| refused.iter().any(|it| it == name));
        // More flushes than the object WAL allows without a merge.
        for _ in 0..500 {
            let sent = std::time::Instant::now();
            sim.produce("t", 0, &["record"]).await;
            assert!(sent.elapsed() < Duration::from_secs(1), "{:?}", sent.elapsed());
        }
        pass(20_000).await;
        assert!(
            store::objects("diskless/wal/stream/").len() <= 3
                && store::objects("diskless/state/").len() <= 10
        );
        store::refuse_nothing();
        until("they are deleted", async || held.iter().all(|name| store::objects(name).is_empty())).await;
    });
}

#[test]
fn old_streams_cost_no_uploads_while_deletions_are_refused() {
    simulate(quick(Setup::single()), async |sim| {
        sim.create_topic("t", 1, DISKLESS).await;
        store::refuse(Operation::Delete, Failure::Refused, |name| name.contains("/wal/"));
        for _ in 0..3 {
            sim.produce("t", 0, &["record"]).await;
            sim.restart(1).await;
        }
        pass(30_000).await;
        let (uploads, claims) =
            (|| store::creates("/wal/").len(), || store::objects("diskless/wal/claim").len());
        let before = uploads();
        pass(30_000).await;
        assert_eq!((uploads(), claims()), (before, 4));
        store::refuse_nothing();
        until("the old streams are deleted", async || claims() == 1).await;
        sim.restart(1).await;
        assert_eq!(sim.read("t", 0, Committed).await, ["record"; 3]);
    });
}

#[test]
fn a_held_object_is_counted_and_keeps_no_other_in_the_bucket() {
    for (setup, failure) in [(Setup::single(), Failure::Other), (Setup::cluster(3), Failure::Refused)] {
        simulate(quick(setup), async move |sim| {
            fill(&sim, "first", 3).await;
            fill(&sim, "second", 3).await;
            let held = store::holding("FIRST").remove(0);
            store::refuse(Operation::Delete, failure, move |name| name == held);
            delete(&sim, "first").await;
            until("the deletion is overdue", async || overdue(&sim) > 0).await;
            delete(&sim, "second").await;
            pass(5000).await;
            assert_eq!([store::holding("FIRST").len(), store::holding("SECOND").len()], [1, 0]);
            store::refuse_nothing();
            until("it is deleted", async || overdue(&sim) == 0 && store::holding("FIRST").is_empty()).await;
        });
    }
}

#[test]
fn garbage_is_deleted_although_no_controller_outlives_the_grace_period() {
    simulate(quick(Setup::cluster(3)).with(|it| it.broker.tier.gc_grace_ms = 30_000), async |sim| {
        fill(&sim, "first", 3).await;
        // The process that has written an object would delete it too.
        sim.restart_all().await;
        delete(&sim, "first").await;
        let deleted_at = std::time::Instant::now();
        for victim in [1, 2].into_iter().cycle() {
            pass(3000).await;
            if store::holding("FIRST").is_empty() {
                break;
            }
            assert!(deleted_at.elapsed() < Duration::from_secs(50));
            sim.kill(victim);
            let has_moved = async || sim.status(3).await.is_ok_and(|it| it.controller == Some(3 - victim));
            until("the other victim is the controller", has_moved).await;
            sim.start(victim).await;
            sim.healthy().await;
        }
        assert!(deleted_at.elapsed() >= Duration::from_secs(30));
    });
}

#[test]
fn a_lost_index_page_costs_only_its_records() {
    simulate(quick(Setup::single()), async |old| {
        fill(&old, "paged", 40).await;
        fill(&old, "intact", 2).await;
        let page = store::objects("index/").pop().unwrap();
        kill_all(&old);
        store::remove(&page);
        let new = old.recover().await;
        assert_eq!(new.read("intact", 0, Committed).await.len(), 2);
        new.produce("paged", 0, &["PAGED later"]).await;
        delete(&new, "paged").await;
        until("the page's objects are deleted", async || store::holding("PAGED").is_empty()).await;
        assert_eq!(store::holding("INTACT").len(), 2);
    });
}

#[test]
fn archived_segments_prevent_no_recovery_and_no_start() {
    for setup in [Setup::single(), Setup::stateless(), Setup::cluster(3)] {
        simulate(quick(setup), async |old| {
            old.create_topic("old", 1, DISKLESS).await;
            old.produce("old", 0, &["archived"]).await;
            old.commit_offset("group", "old", 0, 1).await.unwrap();
            old.create_topic("recent", 1, DISKLESS).await;
            pass(5000).await;
            store::archive("segment/");
            old.produce("recent", 0, &["kept"]).await;
            kill_all(&old);
            let new = old.recover().await;
            assert_eq!(new.read("recent", 0, Committed).await, ["kept"]);
            assert_eq!(new.committed_offset("group", "old", 0).await, Ok(1));
        });
    }
}

#[test]
fn the_scrub_reads_the_bucket_once_in_its_period() {
    for (period_ms, times) in [(30 * 86_400_000, 0), (0, 0), (20_000, 1)] {
        let setup =
            quick(Setup::single()).with(|it| it.broker.engine.maintenance.scrub_period_ms = period_ms);
        simulate(setup, async move |sim| {
            fill(&sim, "t", 10).await;
            let before = store::gets("segment/");
            pass(20_000).await;
            let count = store::gets("segment/") - before;
            let objects = store::objects("segment/").len();
            assert!(
                count.abs_diff(times * objects) <= 1,
                "{count} reads of {objects} in a period of {period_ms} ms"
            );
        });
    }
}

#[test]
fn only_one_node_reads_the_snapshots_of_the_others() {
    simulate(quick(Setup::cluster(4)), async |sim| {
        sim.create_topic("t", 4, TIERED).await;
        let write = async || {
            for partition in (0..4).cycle().take(40) {
                sim.produce("t", partition, &["record"]).await;
                pass(100).await;
            }
        };
        write().await;
        let counts = || (store::gets("state/"), store::creates("state/").len());
        let before = counts();
        write().await;
        pass(3000).await;
        let (gets, bundles) = (counts().0 - before.0, counts().1 - before.1);
        // Each read is confirmed by a second.
        assert!(bundles >= 8 && gets <= 2 * (bundles + 4), "{gets} reads of {bundles} bundles");
    });
}

#[test]
fn a_running_owner_makes_up_for_a_lost_version_of_the_manifest() {
    for setup in [Setup::single(), Setup::stateless(), Setup::cluster(3)] {
        simulate(quick(setup), async |old| {
            old.create_topic("t", 1, DISKLESS).await;
            for _ in 0..3 {
                old.produce("t", 0, &["kept"]).await;
                pass(1000).await;
            }
            for folder in ["catalog/", "diskless/catalog/"] {
                let versions = store::objects(folder);
                versions.first().into_iter().chain(versions.last()).for_each(|name| store::remove(name));
            }
            pass(7000).await;
            kill_all(&old);
            assert_eq!(old.recover().await.read("t", 0, Committed).await, ["kept"; 3]);
        });
    }
}

#[test]
fn a_starting_broker_takes_a_lost_version_from_its_copy() {
    for is_newest in [false, true] {
        simulate(quick(Setup::single()), async move |sim| {
            fill(&sim, "t", 2).await;
            sim.stop(1).await;
            let versions = store::objects("catalog/");
            store::remove(&versions[if is_newest { versions.len() - 1 } else { 1 }]);
            sim.start(1).await;
            pass(2000).await;
            kill_all(&sim);
            assert_eq!(sim.recover().await.read("t", 0, Committed).await.len(), 2);
        });
    }
}

#[test]
fn a_lost_claim_is_written_again_before_a_successor_needs_it() {
    simulate(Setup::stateless().with(|it| it.broker.tier.upload_age_max_ms = 3_600_000), async |old| {
        old.create_topic("t", 1, DISKLESS).await;
        store::objects("diskless/wal/claim/").iter().for_each(|name| store::remove(name));
        pass(11_000).await;
        old.produce("t", 0, &["only in the WAL"]).await;
        kill_all(&old);
        assert_eq!(old.recover().await.read("t", 0, Committed).await, ["only in the WAL"]);
    });
}

#[test]
fn a_cluster_writes_its_lost_mark_again() {
    // Rare heartbeats make the simulation faster.
    simulate(quick(Setup::cluster(3)).with(|it| it.cluster.failure_timeout_ms = 20_000), async |sim| {
        sim.create_topic("t", 3, DISKLESS).await;
        pass(2000).await;
        let mark = store::objects("identity/").remove(0);
        store::remove(&mark);
        pass(65_000).await;
        assert_eq!(store::objects("identity/"), [mark.as_str()]);
        sim.produce("t", 0, &["before"]).await;

        kill_all(&sim);
        store::remove(&mark);
        sim.nodes().for_each(|node| sim.launch(node));
        sim.produce("t", 0, &["after"]).await;
        assert_eq!(store::objects("identity/"), [mark]);
    });
}
