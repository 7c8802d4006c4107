//! The costs of a large bucket's index: `cargo bench -p thalweg-remote --bench bucket [TERABYTES]`.
//!
//! It generates a manifest in format 1, lets maintenance migrate it, and uploads the short runs that wait for
//! rewriting at worst. Each trial then starts a new process on that bucket, and one on an empty one.
#![forbid(unsafe_code)]
#![allow(clippy::unwrap_used, clippy::print_stdout)]

#[path = "../../tests/tier/format_1.rs"]
mod format_1;
mod store;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use futures_util::future::{BoxFuture, try_join_all};
use thalweg::{Config, Engine, Offset, Partition, PartitionConfig, PartitionId, ReadFrom, Record, Retention};
use thalweg_remote::internal::tier::edit::TieredPartition;
use thalweg_remote::internal::tier::{Ownership, Roles, TierExt, open_tier, read_catalog_root};
use thalweg_remote::store::{Memory, ObjectStore};
use thalweg_remote::tier::{Tier, TierConfig};

use crate::store::{Bucket, PARTITIONS, RUN_BYTES, RUN_MS, RUN_RECORDS, old_object};

const OWNER: u128 = 7;
const TRIALS: usize = 5;
/// Runs of each partition in the root: two full size tiers, and nearly enough for a page.
const RECENT_RUNS: usize = 120;
const MB: f64 = 1e6;

type Figures = BTreeMap<String, f64>;

struct LeadsAll;

impl Roles for LeadsAll {
    fn leads(&self, _: &str) -> bool {
        true
    }

    fn maintains(&self) -> bool {
        true
    }

    fn retentions(&self, _: Vec<String>) -> BoxFuture<'_, BTreeMap<String, Retention>> {
        Box::pin(async { BTreeMap::new() })
    }

    fn deleted(&self, _: Vec<String>) -> BoxFuture<'_, Vec<String>> {
        Box::pin(async { Vec::new() })
    }
}

/// As long as a broker's.
fn name(number: u64) -> String {
    format!("topics/{:032x}/{}", number / 50, number % 50)
}

fn tiered() -> PartitionConfig {
    PartitionConfig::default().with_tiered(true)
}

async fn write_format_1(bucket: &Bucket, runs: u64) {
    let entry = |number: u32| {
        let (id, name, retention) = (PartitionId(number), name(number.into()), Retention::default());
        TieredPartition {
            number,
            id,
            name,
            config: tiered().into(),
            retention,
            start: Offset(0),
            tombstones_end: Offset(0),
            clean_end: Offset(0),
            cursors: Default::default(),
        }
    };
    let (mut partitions, mut previous) = (Vec::from_iter((0..PARTITIONS as u32).map(entry)), 0);
    let steps = (0..runs).step_by(64).map(|run| run * PARTITIONS..runs.min(run + 64) * PARTITIONS);
    for (number, indexes) in (1..).zip(std::iter::once(0..0).chain(steps)) {
        let objects = Vec::from_iter(indexes.map(old_object).map(|(object, run)| (object, vec![run])));
        let (bytes, crc) =
            format_1::encode((number, previous), OWNER, &std::mem::take(&mut partitions), &objects);
        bucket.create(&format!("catalog/{number:020}"), bytes.into()).await.unwrap();
        previous = crc;
    }
}

/// An engine in memory whose partitions begin at `end`.
async fn engine(end: u64) -> (Engine, Vec<Partition>) {
    let engine = Engine::open_in_memory(Config::default()).unwrap();
    let partitions =
        try_join_all((0..PARTITIONS).map(|it| engine.start_create(&name(it), tiered()))).await.unwrap();
    try_join_all(partitions.iter().filter(|_| end > 0).map(|it| it.begin_at(Offset(end)))).await.unwrap();
    (engine, partitions)
}

/// It uploads and maintains only on request.
async fn tier(engine: &Engine, bucket: &Arc<Bucket>) -> Tier {
    let (upload_bytes_min, upload_age_max_ms, check_interval_ms) = (u64::MAX, 1 << 40, u64::MAX);
    let config = TierConfig {
        upload_bytes_min,
        upload_age_max_ms,
        check_interval_ms,
        gc_grace_ms: 0,
        ..Default::default()
    };
    let (copy, ownership) = (Arc::new(Memory::default()), Ownership::Shared(OWNER, Arc::new(LeadsAll)));
    open_tier(engine, bucket.clone(), Some(copy), config, ownership, None).await.unwrap()
}

async fn upload(tier: &Tier, partitions: &[Partition], rounds: usize) {
    for _ in 0..rounds {
        try_join_all(partitions.iter().map(|it| it.append(Record::new(vec![0; 200])))).await.unwrap();
        tier.flush().await.unwrap();
    }
}

fn memory_mib(field: &str) -> f64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix(field)).unwrap();
    line.split_whitespace().next().unwrap().parse::<f64>().unwrap() / 1024.0
}

fn cpu_ms() -> f64 {
    let stat = std::fs::read_to_string("/proc/self/stat").unwrap();
    let fields = stat.rsplit(')').next().unwrap().split_whitespace();
    fields.skip(11).take(2).map(|ticks| ticks.parse::<f64>().unwrap() * 10.0).sum()
}

async fn generate(folder: &Path, runs: u64) {
    let bucket = Arc::new(Bucket::empty().await);
    write_format_1(&bucket, runs).await;
    let ((engine, partitions), began) = (engine(runs * RUN_RECORDS).await, Instant::now());
    let (before, tier) = (bucket.moved.load(Relaxed), tier(&engine, &bucket).await);
    for _ in 0..3 {
        tier.run_maintenance().await.unwrap();
    }
    let (seconds, peak, pages) =
        (began.elapsed().as_secs(), memory_mib("VmHWM:"), tier.manifest_status().index_pages);
    upload(&tier, &partitions, if runs > 0 { RECENT_RUNS } else { 1 }).await;
    if runs > 0 {
        println!(
            "migrated {:.0} MB of format 1 to {pages} pages in {seconds} s, with {peak:.0} MiB",
            before as f64 / MB
        );
        println!("the root has {} runs", tier.manifest_status().root_runs);
    }
    drop(tier);
    bucket.save(folder).await;
    bucket.clear().await;
}

async fn measure(folder: &Path, runs: u64) -> Figures {
    let (bucket, mut figures) = (Arc::new(Bucket::load(folder).await), Figures::new());
    let (engine, partitions) = engine(0).await;
    let (before, tier) = (memory_mib("RssAnon:"), tier(&engine, &bucket).await);
    figures.insert("index read at the start, MB".into(), bucket.moved.load(Relaxed) as f64 / MB);
    for partition in &partitions {
        partition.begin_at(tier.remote_range(partition.id()).unwrap().end).await.unwrap();
        tier.attach(partition).await;
    }
    // Each read needs another page, so they fill the cache.
    let mut gets = 0;
    for (index, partition) in partitions.iter().enumerate().filter(|_| runs > 0) {
        let (run, is_counted) = (fastrand::u64(..runs), index % 49 == 0);
        if is_counted {
            // Until the earlier readers have stopped reading ahead.
            while !std::mem::take(&mut *bucket.gets.lock().unwrap()).is_empty() {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        }
        let from =
            [ReadFrom::Offset(Offset(run * RUN_RECORDS + 9)), ReadFrom::Timestamp(run as i64 * RUN_MS + 9)];
        let batch = partition.read(from[index % 2]).next_batch().await.unwrap().unwrap();
        assert_eq!(batch.base_offset().0, run * RUN_RECORDS);
        if is_counted {
            gets = gets.max(bucket.gets_for(run * PARTITIONS + index as u64));
        }
    }
    figures.insert("GETs for a cold offset or time, at most".into(), gets as f64);
    // Enough commits to include snapshots.
    for (count, rounds) in [(1, 512), (PARTITIONS as usize, 20)] {
        let (began, listed) = (cpu_ms(), bucket.listed.each_ref().map(|it| it.load(Relaxed)));
        upload(&tier, &partitions[..count], rounds).await;
        figures.insert(
            format!("CPU for an upload of {count} partitions, ms"),
            (cpu_ms() - began) / rounds as f64,
        );
        for (at, name) in ["LISTs for an upload", "names listed for an upload"].into_iter().enumerate() {
            let each = (bucket.listed[at].load(Relaxed) - listed[at]) as f64 / rounds as f64;
            figures.entry(name.into()).or_insert(each);
        }
        figures.entry("memory of tiered storage, MiB".into()).or_insert(memory_mib("RssAnon:") - before);
    }
    assert!(read_catalog_root(&*bucket).await.unwrap().object_bytes() >= runs * PARTITIONS * RUN_BYTES);
    drop(tier);
    bucket.clear().await;
    figures
}

fn child(step: &str, folder: &Path, runs: u64) -> String {
    let mut command = std::process::Command::new(std::env::current_exe().unwrap());
    let output = command
        .arg(step)
        .arg(folder)
        .arg(runs.to_string())
        .stderr(std::process::Stdio::inherit())
        .output()
        .unwrap();
    assert!(output.status.success(), "{step} has failed");
    String::from_utf8(output.stdout).unwrap()
}

fn compare(terabytes: f64) {
    let folder = tempfile::tempdir().unwrap();
    let sizes = [0, (terabytes * 1e12) as u64 / (PARTITIONS * RUN_BYTES)]
        .map(|runs| (folder.path().join(runs.to_string()), runs));
    sizes.iter().for_each(|(folder, runs)| print!("{}", child("generate", folder, *runs)));
    let trial = |(folder, runs): &(std::path::PathBuf, u64)| {
        serde_json::from_str::<Figures>(&child("measure", folder, *runs)).unwrap()
    };
    let trials = [(); TRIALS].map(|()| sizes.each_ref().map(trial));
    println!("median (range) of {TRIALS} trials: an empty bucket; {terabytes} TB");
    for name in trials[0][0].keys() {
        let [empty, large] = [0, 1].map(|size| {
            let mut values = trials.each_ref().map(|trial| trial[size][name]);
            values.sort_by(f64::total_cmp);
            format!("{:.1} ({:.1} to {:.1})", values[TRIALS / 2], values[0], values[TRIALS - 1])
        });
        println!("{name:45}{empty:26}{large}");
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() {
    let arguments = Vec::from_iter(std::env::args().skip(1).filter(|it| it != "--bench"));
    match &arguments[..] {
        [step, folder, runs] if step == "generate" => generate(folder.as_ref(), runs.parse().unwrap()).await,
        [_, folder, runs] => {
            println!("{}", serde_json::json!(measure(folder.as_ref(), runs.parse().unwrap()).await))
        }
        other => compare(other.first().map_or(100.0, |it| it.parse().expect("a number of terabytes"))),
    }
}
