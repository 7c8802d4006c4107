//! What a bucket costs while many nodes write to it, and while none does. The store has a cloud's latency.

use std::time::Instant;

use futures_util::future::join_all;
use thalweg_remote::store::{ObjectStore, Operation};

use crate::client::{Producer, retry};
use crate::world::{Setup, Sim, number_from_env, pass, simulate, store, until};

const TIERED: (&str, &str) = ("remote.storage.enable", "true");
const DISKLESS: (&str, &str) = ("storage.mode", "diskless");
const FOR_EVER: (&str, &str) = ("retention.ms", "-1");

fn cluster(nodes: i32) -> Setup {
    Setup::cluster(nodes).with_store().with(|it| it.cluster.replication_factor = 1)
}

/// Writes a record to each partition at this interval, so many times.
async fn load(sim: &Sim, (topic, partitions): (&str, i32), record: &str, interval_ms: u64, count: u32) {
    join_all((0..partitions).map(async |partition| {
        let (mut producer, records) = (Producer::plain(&sim.new_client()), [record]);
        for _ in 0..count {
            tokio::join!(producer.send(topic, partition, &records), pass(interval_ms)).0.unwrap();
        }
    }))
    .await;
}

/// `THALWEG_NODES` changes their number.
#[test]
fn no_node_waits_a_second_for_its_commit() {
    let nodes = number_from_env("THALWEG_NODES").unwrap_or(8) as i32;
    simulate(
        cluster(nodes).with(|it| (it.seeds, it.broker.tier.upload_age_max_ms) = (3, 80)),
        async move |sim| {
            sim.create_topic("t", nodes, &[TIERED]).await;
            load(&sim, ("t", nodes), "first", 500, 4).await;
            store::set_cloud_latency();
            let (before, earlier) = (
                Vec::from_iter(sim.nodes().map(|node| sim.manifest(node))),
                store::creates("catalog/").len(),
            );
            let at_start_ms = before.iter().map(|it| it.commit_wait_max_us / 1000).max().unwrap();
            println!("the longest of the first commits to the empty bucket took {at_start_ms} ms");
            let lost = store::creates("catalog/").iter().filter(|(_, has_won)| !has_won).count() as i32;
            assert!(lost <= 2 * nodes, "the first commits have lost {lost} races");
            load(&sim, ("t", nodes), "record", 200, 100).await;
            let after = Vec::from_iter(sim.nodes().map(|node| sim.manifest(node)));
            let commits = Vec::from_iter(
                after.iter().zip(before).map(|(after, before)| after.commits - before.commits),
            );
            let longest_ms = after.iter().map(|it| it.commit_wait_max_us / 1000).max().unwrap();
            let versions = &store::creates("catalog/")[earlier..];
            println!(
                "{nodes} nodes: {} commits in {} versions, the longest {longest_ms} ms",
                commits.iter().sum::<u64>(),
                versions.len()
            );
            assert!(
                longest_ms <= 1000 && commits.iter().all(|count| *count >= 15),
                "{longest_ms} ms; {commits:?}"
            );
            assert!(versions.iter().all(|(_, has_won)| *has_won), "nodes have raced");
        },
    );
}

#[test]
fn uploads_go_on_without_the_committer() {
    simulate(cluster(3).with(|it| it.broker.tier.upload_age_max_ms = 200), async |sim| {
        sim.create_topic("t", 3, &[TIERED]).await;
        load(&sim, ("t", 3), "before", 500, 4).await;
        sim.nodes().for_each(|node| sim.isolate(&[node]));
        for partition in 0..3 {
            let batch = Producer::plain(&sim).batch("t", partition, &[format!("isolated {partition}")]);
            sim.send(&batch).await.unwrap();
        }
        pass(15_000).await;
        let catalog = thalweg_remote::internal::tier::read_catalog(&store::bucket()).await.unwrap();
        assert_eq!(
            catalog
                .partitions
                .values()
                .filter(|it| it.meta.name.starts_with("topics/") && it.end().0 == 5)
                .count(),
            3
        );
    });
}

#[test]
fn expired_records_leave_a_busy_bucket_and_each_node_joins_its_short_runs() {
    let setup = cluster(3).with(|it| {
        let tier = &mut it.broker.tier;
        (tier.object_bytes_max, tier.upload_bytes_min, tier.merge_fan_in) = (64 << 10, 16 << 10, 4);
        (tier.check_interval_ms, tier.gc_grace_ms) = (1000, 2000);
    });
    simulate(setup, async |sim| {
        sim.create_topic("short", 6, &[TIERED, ("retention.ms", "3000")]).await;
        sim.create_topic("long", 24, &[TIERED, FOR_EVER]).await;
        store::set_cloud_latency();
        let (expires, stays) = ("EXPIRES~4000", "STAYS~1001");
        tokio::join!(load(&sim, ("short", 6), expires, 500, 80), load(&sim, ("long", 24), stays, 500, 80));
        let (short, long) = (store::holding("EXPIRES"), store::holding("STAYS"));
        assert!(short.iter().all(|name| !long.contains(name)), "different retentions share an object");
        // Of 80 rounds, those that are retained, and those of two passes and the grace period.
        assert!(short.len() <= 3 * 20, "{} objects", short.len());
        let catalog = thalweg_remote::internal::tier::read_catalog(&store::bucket()).await.unwrap();
        assert!(catalog.partitions.values().all(|it| it.runs.len() <= 24), "rewriting is behind");
    });
}

#[test]
fn offset_commits_cause_no_rewrite_of_records() {
    let setup = Setup::stateless().with(|it| {
        let tier = &mut it.broker.tier;
        (tier.object_bytes_max, tier.upload_bytes_min, tier.upload_age_max_ms) = (256 << 10, 128 << 10, 400);
        (tier.check_interval_ms, tier.gc_grace_ms) = (200, 0);
    });
    simulate(setup, async |sim| {
        sim.create_topic("t", 1, &[FOR_EVER]).await;
        for offset in 0..60 {
            sim.commit_offset("group", "t", 0, offset).await.unwrap();
            load(&sim, ("t", 1), "x~200000", 150, 1).await;
        }
        pass(10_000).await;
        let uploaded: usize = store::creates("segment/").iter().map(|it| it.0).sum();
        assert!((60 * 200_000..60 * 230_000).contains(&uploaded), "{uploaded} B");
    });
}

#[test]
fn a_trickle_expires_on_time_although_its_runs_are_joined() {
    let setup = Setup::stateless().with(|it| {
        let tier = &mut it.broker.tier;
        (tier.upload_age_max_ms, tier.check_interval_ms, tier.merge_fan_in) = (20, 300, 2);
    });
    simulate(setup, async |sim| {
        sim.create_topic("t", 2, &[("retention.ms", "10000"), ("remote.storage.batch.timeout.ms", "0")])
            .await;
        let mut times = Vec::new();
        for _ in 0..200 {
            load(&sim, ("t", 2), "record", 100, 1).await;
            times.push(Instant::now());
            let age = times[sim.start_offset("t", 0).await as usize].elapsed();
            assert!(age.as_millis() < 12_500, "a record is served after {age:?}");
        }
    });
}

#[test]
fn an_upload_that_arrives_after_the_sweep_is_deleted() {
    // The whole bucket is listed only every 30 passes, which is after the end of this test.
    let setup = Setup::single().with_store().with(|it| {
        let tier = &mut it.broker.tier;
        (tier.upload_age_max_ms, tier.check_interval_ms, tier.gc_grace_ms) = (100, 20_000, 1000);
    });
    simulate(setup, async |sim| {
        sim.create_topic("t", 1, &[TIERED, FOR_EVER, ("local.retention.ms", "1")]).await;
        sim.produce("t", 0, &["committed"]).await;
        until("the record is uploaded", async || !store::holding("committed").is_empty()).await;
        let epoch = store::objects("segment/").pop().unwrap()[.."segment/".len() + 8].to_owned();
        sim.restart(1).await;
        // The sweep finds the first upload of the killed process, and settles the rest of its epoch.
        for name in ["00001000", "00001001"].map(|counter| format!("{epoch}{counter}.log")) {
            store::bucket().create(&name, "never used".into()).await.unwrap();
            until(&format!("{name} is deleted"), async || store::objects(&name).is_empty()).await;
        }
        assert!(!store::holding("committed").is_empty());
    });
}

#[test]
fn three_idle_nodes_cost_under_ten_dollars_a_month() {
    // Rare heartbeats make the simulation faster, and have no effect on the store.
    simulate(Setup::cluster(3).with_store().with(|it| it.cluster.failure_timeout_ms = 20_000), async |sim| {
        for (topic, mode) in
            [("tiered", TIERED), ("hybrid", ("storage.mode", "hybrid")), ("diskless", DISKLESS)]
        {
            sim.create_topic(topic, 3, &[mode]).await;
            load(&sim, (topic, 3), "record", 0, 1).await;
        }
        pass(190_000).await;
        // S3's prices for a thousand requests. Deletions are free.
        let prices = [
            (Operation::Create, 0.005),
            (Operation::List, 0.005),
            (Operation::Get, 0.0004),
            (Operation::GetRange, 0.0004),
            (Operation::Info, 0.0004),
        ];
        let spent = || {
            prices
                .iter()
                .map(|(operation, price)| store::requests(*operation) as f64 * price / 1000.0)
                .sum::<f64>()
        };
        let before = spent();
        pass(120_000).await;
        let monthly = (spent() - before) * 30.0 * 24.0 * 30.0;
        println!("${monthly:.2} a month");
        assert!(monthly <= 10.0, "${monthly:.2} a month");
    });
}

#[test]
fn a_planned_change_of_leader_pauses_diskless_writes_briefly() {
    simulate(Setup::cluster(3).with_store(), async |sim| {
        sim.create_topic("t", 12, &[DISKLESS]).await;
        store::set_cloud_latency();
        let write = async |partition| {
            let (client, mut waits) = (sim.new_client(), Vec::new());
            for _ in 0..40 {
                let (batch, sent) =
                    (Producer::plain(&client).batch("t", partition, &["record"]), Instant::now());
                // Without a client's growing backoff, which would hide the end of the pause.
                while client.send_to(client.leader("t", partition).await, &batch).await.is_err() {
                    pass(20).await;
                }
                waits.push(sent.elapsed().as_millis());
            }
            waits.sort_unstable();
            waits[39] - waits[20]
        };
        let moves = async {
            pass(4000).await;
            let (old, new) = (sim.leader("t", 0).await, sim.leader("t", 0).await % 3 + 1);
            let leaders = join_all((0..12).map(|partition| sim.leader("t", partition))).await;
            let moved = (0..12).filter(|partition| leaders[*partition as usize] == old);
            join_all(
                moved.map(async |it| retry(async || sim.reassign(1, "t", it, &[new]).await).await.unwrap()),
            )
            .await;
            until("the leader has changed", async || sim.leader("t", 0).await == new).await;
        };
        let pause_ms = tokio::join!(join_all((0..12).map(write)), moves).0.into_iter().max().unwrap();
        println!("the longest write took {pause_ms} ms more than the median");
        assert!(pause_ms <= 1000, "{pause_ms} ms");
    });
}
