//! Three virtual weeks of a bucket. The nodes run for some seconds twice a day, and are paused in between.

use std::time::{Duration, Instant};

use thalweg_remote::internal::tier::read_catalog_root;
use thalweg_remote::tier::TierConfig;

use crate::client::Isolation::Committed;
use crate::client::{Producer, retry};
use crate::world::{Kind, Setup, Sim, pass, simulate, store, until};

const DAY: Duration = Duration::from_secs(86_400);
const RECORD_BYTES: usize = 12_000;
const RECORDS_PER_TURN: usize = 4;
/// The smallest object has a block for its batches, and one for its index. No record of a topic fits into it.
const PADDED_BYTES: u64 = 8192;
/// Those of the metadata log's runs: single uploads, and `merge_fan_in` of them joined.
const SIZE_TIERS: usize = 2;

struct Topic {
    name: &'static str,
    /// In days. None keeps all.
    retention: Option<u32>,
    /// Each record, and when it was written.
    written: Vec<(String, Instant)>,
    /// Retention may have dropped the records before this one.
    may_start_at: usize,
}

impl Topic {
    async fn create(sim: &Sim, name: &'static str, mode: (&str, &str), retention: Option<u32>) -> Topic {
        sim.create_topic(name, 1, &[mode, ("local.retention.ms", "1000")]).await;
        let mut topic = Topic { name, retention: None, written: Vec::new(), may_start_at: 0 };
        topic.retain(sim, retention).await;
        topic
    }

    async fn set(&self, sim: &Sim, key: &str, value: &str) {
        retry(async || sim.set_config(1, self.name, key, value).await).await.unwrap();
    }

    async fn retain(&mut self, sim: &Sim, days: Option<u32>) {
        self.set(sim, "retention.ms", &days.map_or(-1, |days| (DAY * days).as_millis() as i64).to_string())
            .await;
        self.retention = days;
    }

    async fn write(&mut self, sim: &Sim) {
        let mut producer = Producer::idempotent(sim).await;
        for _ in 0..RECORDS_PER_TURN {
            let record = format!("{} {};~{RECORD_BYTES}", self.name, self.written.len());
            self.written.push((record.clone(), Instant::now()));
            producer.send(self.name, 0, &[record]).await.unwrap();
        }
    }

    /// The records that are older than the retention times `factor`.
    fn older(&self, factor: f64) -> usize {
        let Some(days) = self.retention else { return 0 };
        self.written.partition_point(|(_, at)| at.elapsed() > (DAY * days).mul_f64(factor))
    }

    /// Returns the bytes that it retains.
    async fn check(&mut self, sim: &Sim, reads: bool) -> usize {
        self.may_start_at = self.may_start_at.max(self.older(1.0));
        until("old records have expired", async || {
            sim.start_offset(self.name, 0).await as usize >= self.older(1.25)
        })
        .await;
        let start = sim.start_offset(self.name, 0).await as usize;
        assert!(start <= self.may_start_at, "{} has lost records before {start}", self.name);
        if reads {
            let found = sim.read(self.name, 0, Committed).await;
            assert!(
                found.iter().eq(self.written[start..].iter().map(|it| &it.0)),
                "{} has other records",
                self.name
            );
        }
        (self.written.len() - start) * RECORD_BYTES
    }
}

/// Whether the bucket has at most 1.3 times the retained bytes, besides the padded objects of the metadata
/// log. Those wait until `merge_fan_in` of them are in one size tier, or half as many again if one has twice
/// the size of the others.
fn is_small(sim: &Sim, retained: usize) -> bool {
    let waiting_max = SIZE_TIERS * TierConfig::default().merge_fan_in as usize * 3 / 2;
    // A stateless broker stores the time in its metadata, which gets a checkpoint once it has 33 objects.
    let metadata_max = if sim.kind() == Kind::Stateless { 33 } else { 0 };
    let sizes = store::sizes("segment/").into_iter();
    let (padded, others): (Vec<u64>, _) = sizes.partition(|it| *it <= PADDED_BYTES);
    let bytes = others.iter().sum::<u64>() + store::bytes("index/");
    padded.len() <= waiting_max + metadata_max && 10 * bytes <= 13 * retained as u64
}

async fn live_for_weeks(sim: Sim) {
    let diskless = ("storage.mode", "diskless");
    let tiered = if sim.kind() == Kind::Stateless { diskless } else { ("remote.storage.enable", "true") };
    let mut topics = [
        Topic::create(&sim, "kept", tiered, None).await,
        Topic::create(&sim, "short", tiered, Some(2)).await,
        Topic::create(&sim, "changed", diskless, Some(30)).await,
    ];
    let mut worst: f64 = 0.0;
    for turn in 0..42 {
        match (turn, sim.kind()) {
            (16, Kind::Single | Kind::Cluster) => topics[0].set(&sim, tiered.0, "false").await,
            (19, Kind::Single | Kind::Cluster) => topics[0].set(&sim, tiered.0, "true").await,
            (22, _) => topics[1].retain(&sim, Some(5)).await,
            (27, Kind::Single | Kind::Cluster) => topics[1].set(&sim, "storage.mode", "hybrid").await,
            (36, _) => topics[2].retain(&sim, Some(8)).await,
            (9 | 31 | 38, kind) => {
                // Until it has stored the time, the pause would count as downtime.
                if kind == Kind::Stateless {
                    pass(2000).await;
                }
                sim.restart(sim.leader("changed", 0).await).await;
            }
            _ => {}
        }
        let mut retained = 0;
        for topic in &mut topics {
            topic.write(&sim).await;
        }
        // Uploads, a few passes and the grace period.
        pass(3000).await;
        for topic in &mut topics {
            retained += topic.check(&sim, turn % 10 == 1).await;
        }
        if turn >= 10 {
            until("the bucket has little more than is retained", async || is_small(&sim, retained)).await;
            worst = worst.max((store::bytes("segment/") + store::bytes("index/")) as f64 / retained as f64);
        }
        sim.skip_hours(12).await;
        topics.iter_mut().for_each(|it| it.may_start_at = it.may_start_at.max(it.older(1.0)));
        sim.healthy().await;
    }
    println!("the bucket had at most {worst:.2} times the retained bytes");
    assert!(store::bytes("index/") > 0, "no runs have moved to a page");
    assert!(store::holding("short 0;").is_empty() && store::holding("changed 0;").is_empty());
    if sim.kind() != Kind::Stateless {
        let root = read_catalog_root(&store::bucket()).await.unwrap();
        assert!(root.partitions.values().all(|it| it.runs.len() < 64));
    }
    sim.nodes().for_each(|node| sim.kill(node));
    let successor = sim.recover().await;
    topics[0].check(&successor, true).await;
    topics[2].check(&successor, true).await;
}

fn with_small_objects(setup: Setup) -> Setup {
    setup.with_store().with(|it| {
        let tier = &mut it.broker.tier;
        (tier.object_bytes_max, tier.upload_age_max_ms) = (128 << 10, 1000);
        (tier.check_interval_ms, tier.gc_grace_ms) = (500, 500);
    })
}

#[test]
fn a_single_broker_keeps_its_bucket_small() {
    simulate(with_small_objects(Setup::single()), live_for_weeks);
}

#[test]
fn a_stateless_broker_keeps_its_bucket_small() {
    simulate(with_small_objects(Setup::stateless()), live_for_weeks);
}

#[test]
fn a_cluster_keeps_its_bucket_small() {
    simulate(with_small_objects(Setup::cluster(3)), live_for_weeks);
}
