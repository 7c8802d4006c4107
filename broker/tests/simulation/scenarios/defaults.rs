//! Only a stated value shortens what is kept: neither an omitted default nor a recovery does.

use std::time::Duration;
use thalweg_broker::planted::{Planted, plant};

use thalweg::Engine;
use thalweg_broker::cluster::{self, recover_quorum};
use thalweg_broker::metadata::{Change, Journal};
use tokio::time::timeout;

use crate::client::Isolation::Committed;
use crate::client::Producer;
use crate::world::{Setup, Sim, network, pass, run, simulate, until};

const WEEK: &str = "604800000";
const YEAR_MS: u64 = 365 * 86_400_000;
const TIERED: &[(&str, &str)] = &[("remote.storage.enable", "true")];
const STORED: [&[(&str, &str)]; 3] = [TIERED, &[("storage.mode", "hybrid")], &[("storage.mode", "diskless")]];

fn keep_all(setup: &mut Setup) {
    setup.topic_defaults.set("retention.ms", "-1").unwrap();
    (setup.broker.groups.offsets_retention_ms, setup.broker.transactions.id_retention_ms) =
        (YEAR_MS, YEAR_MS);
}

fn omit_all(sim: &Sim) {
    let (setup, built_in) = (&mut *sim.setup.borrow_mut(), Setup::single());
    (setup.topic_defaults, setup.broker.transactions) =
        (built_in.topic_defaults, built_in.broker.transactions);
    setup.broker.groups = built_in.broker.groups;
}

async fn write(sim: &Sim, settings: &[(&str, &str)]) {
    sim.create_topic("t", 1, settings).await;
    sim.produce("t", 0, &["kept"]).await;
}

async fn pass_eight_days(sim: &Sim) {
    sim.skip_hours(8 * 24).await;
    pass(20_000).await;
}

async fn check(sim: &Sim, retention_ms: &str) {
    assert_eq!(sim.config(1, "t", "retention.ms").await.as_deref(), Ok(retention_ms));
    pass_eight_days(sim).await;
    match retention_ms {
        "-1" => assert_eq!(sim.read("t", 0, Committed).await, ["kept"]),
        _ => until("the record has expired", async || sim.start_offset("t", 0).await == 1).await,
    }
}

/// Deletes keys from the metadata log of a single broker that is down.
async fn lose_keys(sim: &Sim, keys: &'static [&'static str]) {
    let losing = async move |setup: Setup| {
        let engine = Engine::open(setup.broker.engine).unwrap();
        let (journal, _) = Journal::open(&engine).unwrap();
        journal.write_now(keys.iter().copied().map(Change::delete).collect()).unwrap();
        engine.close().unwrap();
    };
    sim.offline(1, losing).await;
}

#[test]
fn an_omitted_default_keeps_its_value_until_the_built_in_one_is_stated() {
    for setup in [Setup::single(), Setup::stateless(), Setup::cluster(1), Setup::cluster(3)] {
        simulate(setup.with(keep_all), async |sim| {
            write(&sim, &[]).await;
            sim.commit_offset("group", "t", 0, 1).await.unwrap();
            let teller = Producer::transactional(&sim, "teller").await;
            omit_all(&sim);
            for _ in 0..2 {
                sim.restart_all().await;
            }
            check(&sim, "-1").await;
            assert_eq!(sim.committed_offset("group", "t", 0).await, Ok(1));
            assert_eq!(Producer::transactional(&sim, "teller").await.id, teller.id);

            sim.setup.borrow_mut().topic_defaults.set("retention.ms", WEEK).unwrap();
            sim.setup.borrow_mut().broker.groups.offsets_retention_ms = WEEK.parse().unwrap();
            sim.restart_all().await;
            pass(2000).await;
            check(&sim, WEEK).await;
            until("the offset is gone", async || sim.committed_offset("group", "t", 0).await == Ok(-1)).await;
            assert_eq!(Producer::transactional(&sim, "teller").await.id, teller.id);
        });
    }
}

#[test]
fn a_single_broker_becomes_a_cluster_without_its_configuration() {
    simulate(Setup::single().with(keep_all), async |sim| {
        write(&sim, &[]).await;
        sim.commit_offset("group", "t", 0, 1).await.unwrap();
        sim.stop(1).await;
        sim.setup.replace(Setup::cluster(1));
        sim.bring_up().await;
        sim.restart(1).await;
        check(&sim, "-1").await;
        assert_eq!(sim.committed_offset("group", "t", 0).await, Ok(1));
    });
}

#[test]
fn a_recovery_without_the_configuration_keeps_the_defaults() {
    for setup in [Setup::single(), Setup::cluster(3)] {
        simulate(setup.with_store().with(keep_all), async |old| {
            write(&old, TIERED).await;
            pass(14_000).await;
            old.nodes().for_each(|node| old.kill(node));
            omit_all(&old);
            let new = old.recover().await;
            new.create_topic("later", 1, &[]).await;
            assert_eq!(new.config(1, "later", "retention.ms").await.as_deref(), Ok("-1"));
            check(&new, "-1").await;
        });
    }
}

#[test]
fn a_restore_keeps_a_retention_that_was_raised_after_the_backup() {
    simulate(Setup::cluster(1).with_store(), async |old| {
        write(&old, &[]).await;
        old.create_topic("own", 1, &[("retention.ms", "3600000")]).await;
        let backup = old.back_up(1, "first").await.unwrap();
        keep_all(&mut old.setup.borrow_mut());
        old.restart(1).await;
        old.set_config(1, "own", "retention.ms", "7200000").await.unwrap();
        pass(14_000).await;
        old.kill(1);
        omit_all(&old);
        let new = Sim::new(old.setup.borrow().clone());
        new.restore_cluster(&backup, "").await.unwrap();
        new.start(1).await;
        assert_eq!(new.config(1, "own", "retention.ms").await.as_deref(), Ok("7200000"));
        check(&new, "-1").await;
    });
}

#[test]
fn a_rebuilt_quorum_keeps_the_defaults_that_its_only_node_omits() {
    simulate(Setup::cluster(3).with(keep_all), async |sim| {
        write(&sim, &[]).await;
        sim.nodes().for_each(|node| sim.kill(node));
        omit_all(&sim);
        sim.offline(1, async |it| recover_quorum(&it.broker)).await.unwrap();
        sim.start(1).await;
        pass(10_000).await;
        assert_eq!(sim.config(1, "t", "retention.ms").await.as_deref(), Ok("-1"));
    });
}

#[test]
fn the_defaults_of_a_release_that_did_not_store_them_are_found_in_the_partitions() {
    for (settings, retention_ms) in
        STORED.into_iter().chain([&[][..]]).flat_map(|it| [(it, "-1"), (it, WEEK)])
    {
        let setup = Setup::single().with_store();
        simulate(if retention_ms == WEEK { setup } else { setup.with(keep_all) }, async move |sim| {
            write(&sim, settings).await;
            pass(14_000).await;
            sim.stop(1).await;
            lose_keys(&sim, &["stated-defaults"]).await;
            omit_all(&sim);
            sim.start(1).await;
            check(&sim, retention_ms).await;
        });
    }
}

#[test]
fn a_former_default_is_found_in_a_topic_that_has_changed_its_mode() {
    for mode in ["hybrid", "diskless"] {
        simulate(Setup::single().with_store().with(keep_all), async move |sim| {
            write(&sim, &[]).await;
            sim.set_config(1, "t", "storage.mode", mode).await.unwrap();
            sim.await_mode("t", mode).await;
            pass(14_000).await;
            sim.stop(1).await;
            lose_keys(&sim, &["stated-defaults"]).await;
            omit_all(&sim);
            sim.start(1).await;
            check(&sim, "-1").await;
        });
    }
}

#[test]
fn a_former_default_that_only_an_unreachable_store_shows_is_not_given_up() {
    for (retention_ms, restarts) in [("-1", false), ("-1", true), (WEEK, true)] {
        let setup = Setup::single().with_store();
        simulate(if retention_ms == WEEK { setup } else { setup.with(keep_all) }, async move |sim| {
            write(&sim, STORED[2]).await;
            pass(14_000).await;
            sim.stop(1).await;
            lose_keys(&sim, &["stated-defaults"]).await;
            omit_all(&sim);
            sim.cut_store();
            sim.start(1).await;
            if restarts {
                sim.kill(1);
            }
            network::heal();
            if restarts {
                sim.start(1).await;
            }
            check(&sim, retention_ms).await;
        });
    }
}

#[test]
fn a_repaired_directory_starts_on_a_full_disk() {
    simulate(Setup::single(), async |sim| {
        write(&sim, &[]).await;
        sim.create_topic("big", 1, &[]).await;
        sim.disk(1).leave_free(28 << 20);
        sim.fill("big").await;
        sim.disk(1).repair();
        sim.disk(1).files.put("REPAIRED", b"1700000000000\n");
        sim.disk(1).leave_free(0);
        // These use up the room that the WAL has for ordinary records.
        let commit = async || timeout(Duration::from_secs(10), sim.commit_offset("group", "t", 0, 1)).await;
        let mut commits = 0;
        while matches!(commit().await, Ok(Ok(()))) {
            commits += 1;
            assert!(commits < 2000, "the disk is not full");
            pass(25).await;
        }
        sim.restart(1).await;
        assert_eq!(sim.read("t", 0, Committed).await, ["kept"]);
    });
}

#[test]
fn a_cluster_that_compares_no_settings_keeps_the_defaults_that_its_partitions_show() {
    run(0, async || {
        plant(Some(Planted::NoTerms));
        let sim = Sim::deploy(Setup::cluster(3).with(keep_all)).await;
        write(&sim, &[]).await;
        omit_all(&sim);
        sim.restart_all().await;
        check(&sim, "-1").await;

        sim.nodes().for_each(|node| sim.kill(node));
        let copies = sim.nodes().map(|node| (node, sim.disk(node).snapshot())).collect();
        let restored = sim.beside(1, None);
        restored.restore_cluster(&copies, "--new-cluster").await.unwrap();
        restored.start(1).await;
        check(&restored, "-1").await;
        restored.kill(1);

        plant(None);
        sim.restart_all().await;
        sim.restart_all().await;
        check(&sim, "-1").await;
    });
}

#[test]
fn a_repair_that_loses_metadata_deletes_no_partition_and_shortens_no_retention() {
    for settings in STORED.into_iter().chain([&[][..], &[("cleanup.policy", "compact")]]) {
        simulate(Setup::single().with_store(), async move |sim| {
            sim.create_topic("t", 2, &[settings, &[("retention.ms", "-1")]].concat()).await;
            sim.produce("t", 1, &["key=kept"]).await;
            sim.create_topic("ordinary", 1, &[]).await;
            pass(14_000).await;
            sim.stop(1).await;
            lose_keys(&sim, &["topic/t"]).await;
            sim.disk(1).files.put("REPAIRED", b"1700000000000\n");

            let init = async |it: Setup| cluster::init(&it.config(), it.member());
            assert!(sim.offline(1, init).await.unwrap_err().to_string().contains("start it once"));
            sim.start(1).await;
            pass_eight_days(&sim).await;
            assert_eq!(sim.read("t", 1, Committed).await, ["key=kept"]);
            assert_eq!(sim.config(1, "ordinary", "retention.ms").await.as_deref(), Ok(WEEK));

            sim.stop(1).await;
            sim.offline(1, init).await.unwrap();
        });
    }
}
