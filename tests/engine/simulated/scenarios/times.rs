//! Reads of a range of times, in logs whose timestamps are out of order: what they return, and what it costs.

use std::ops::Range;

use futures_lite::StreamExt;
use thalweg::internal::{LogExt, with_format_version, with_full_wal};
use thalweg::{Batch, Config, FetchError, Offset, Partition, PartitionConfig, ReadFrom, Record};
use thalweg_io::sim::{OpKind, SimRandom};
use thalweg_tests::{Host, HostExt, Sim, block_on, small};

use crate::contract::storing::seal;

const FIRST_MS: i64 = 1_600_000_000_000;
const YEAR_MS: i64 = 365 * 86_400_000;

/// Offsets, with their timestamps.
type Times = Vec<(u64, i64)>;

fn time_of(offset: u64) -> i64 {
    FIRST_MS + 1000 * offset as i64
}

fn as_times(records: Vec<Result<(Offset, Record), FetchError>>) -> Times {
    records.into_iter().map(Result::unwrap).map(|(offset, it)| (offset.0, it.timestamp_ms.unwrap())).collect()
}

async fn forward(host: &mut Sim, p: &Partition, times: &Range<i64>) -> Times {
    let reader = p.read(ReadFrom::Timestamp(times.start)).until(ReadFrom::Timestamp(times.end));
    as_times(host.drive(reader.records().stream().collect()).await)
}

async fn backward(host: &mut Sim, p: &Partition, times: &Range<i64>) -> Times {
    let reader = p.read_backward(ReadFrom::Timestamp(times.end)).until(ReadFrom::Timestamp(times.start));
    as_times(host.drive(reader.stream().collect()).await).into_iter().rev().collect()
}

/// Appends batches of several sizes. Most records are a little late, and a few have absurd times.
async fn write(host: &mut Sim, p: &Partition, random: &mut SimRandom, batches: u64) {
    let info = host.describe(p).await;
    let mut offset = info.log_end.0;
    for _ in 0..batches {
        let (count, len) = [(1, 8), (40, 8), (6, 3000), (1, 9000)][random.below(4) as usize];
        let mut time = |offset: u64| match random.below(400) {
            0 => time_of(offset) + YEAR_MS,
            1 => time_of(offset) * 1000,
            2 => [0, -1, -5000, i64::MIN, i64::MAX][random.below(5) as usize],
            3..8 => time_of(random.below(offset + 1)),
            _ => time_of(offset) - random.below(5000) as i64,
        };
        let batch = if !info.config.compact && offset.is_multiple_of(5) {
            Batch::Opaque { bytes: vec![1; len].into(), count: count as u32, max_timestamp_ms: time(offset) }
        } else {
            let key = |offset: u64| if offset % 7 < 2 { offset } else { offset % 3 }.to_string();
            let record = |offset| Record::new(vec![1; len]).with_key(key(offset)).at_ms(time(offset));
            Vec::from_iter((offset..offset + count).map(record)).into()
        };
        host.append(p, batch).await;
        offset += count;
    }
}

/// Compares reads of random ranges with a filter over all records.
async fn compare(host: &mut Sim, random: &mut SimRandom, stage: &str) {
    host.settled().await;
    let p = host.partition("p");
    let all = as_times(host.drive(p.read(ReadFrom::Earliest).to_end().records().stream().collect()).await);
    for round in 0..10 {
        // Half of the ranges begin or end exactly at a record.
        let known_ms = all[random.below(all.len() as u64) as usize].1;
        let near_ms = time_of(random.below(all[all.len() - 1].0));
        let width_ms = 1 << random.below(22);
        let times = match round % 4 {
            0 => known_ms..known_ms.saturating_add(width_ms),
            1 => known_ms.saturating_sub(width_ms)..known_ms,
            _ if round == 2 => i64::MIN..FIRST_MS - 5000,
            _ if round == 3 => FIRST_MS + YEAR_MS..FIRST_MS * 2000,
            _ => near_ms..near_ms + width_ms,
        };
        if times.end < i64::MAX {
            let wanted = Vec::from_iter(all.iter().copied().filter(|it| times.contains(&it.1)));
            assert_eq!(backward(host, &p, &times).await, wanted, "{stage}: back through {times:?}");
            assert_eq!(forward(host, &p, &times).await, wanted, "{stage}: {times:?}");
        }
    }
}

#[test]
fn a_range_of_times_equals_a_filter_wherever_its_records_are() {
    for seed in crate::sampling::sample(4, 0) {
        println!("seed {seed}");
        let mut config = small();
        config.read.fetch_bytes_max = [4096, 256 << 10][seed as usize / 2];
        let (mut host, mut random) =
            (Sim::new(with_format_version(config, 3), seed), SimRandom::new(seed, "times"));
        let (host, random) = (&mut host, &mut random);
        block_on(async {
            host.open().await;
            let config = PartitionConfig::default().with_compact(seed % 2 == 1);
            let p = host.create_with("p", config).await.unwrap();
            write(host, &p, random, 60).await;
            compare(host, random, "format version 3").await;
            let log = host.log();
            host.drive(log.upgrade_format()).await.unwrap();
            write(host, &p, random, 20).await;
            compare(host, random, "both versions").await;
            write(host, &p, random, 200).await;
            compare(host, random, "segments, WAL and cache").await;
            seal(host, &p).await;
            write(host, &p, random, 20).await;
            host.end_and_open(false).await;
            compare(host, random, "after a crash").await;
            let p = host.partition("p");
            host.drive(p.trim(Offset(1003))).await.unwrap();
            compare(host, random, "after a trim").await;
        });
    }
}

/// Settings with which each append gets a segment, and most runs go to index files.
async fn paging(seed: u64) -> Sim {
    let mut config = small();
    config.segment.seal_age_max_ms = 20;
    config.segment.run_bytes_min = 0;
    let mut host = Sim::new(config, seed);
    host.maintenance.index_bytes_max = 256 << 10;
    host.open().await;
    host
}

#[test]
fn a_range_of_times_equals_a_filter_in_index_files() {
    block_on(async {
        let (mut host, mut random) = (paging(1).await, SimRandom::new(1, "times"));
        let p = host.create("p").await;
        for sealed in 0..150 {
            write(&mut host, &p, &mut random, 1).await;
            host.until("sealed", |stats| stats.files_sealed > sealed).await;
        }
        compare(&mut host, &mut random, "as written").await;
        assert!(host.stats().await.index_files >= 3);
        host.reopen().await;
        compare(&mut host, &mut random, "as read back").await;
    });
}

/// Appends records of 100 bytes, one for each second. Two are dated a year ahead, and two in 1970.
async fn append_ticks(host: &mut Sim, p: &Partition, offsets: Range<u64>, end: u64) {
    let time = |offset| match offset {
        _ if offset == 3 || offset == end / 3 => time_of(offset) + YEAR_MS,
        _ if offset == end / 3 * 2 || offset == end - 3 => 0,
        _ => time_of(offset),
    };
    host.append(p, Vec::from_iter(offsets.map(|it| Record::new(vec![1; 100]).at_ms(time(it))))).await;
}

/// The requests and bytes that reading these ticks takes from the disk, in each direction.
async fn costs(host: &mut Sim, offsets: Range<u64>) -> [(u64, u64); 2] {
    let (p, times) = (host.partition("p"), time_of(offsets.start)..time_of(offsets.end));
    let mut costs = [(0, 0); 2];
    for (direction, cost) in costs.iter_mut().enumerate() {
        let before = (host.disk.count(OpKind::Read), host.disk.bytes_read());
        let found =
            if direction == 0 { forward(host, &p, &times).await } else { backward(host, &p, &times).await };
        assert!(found.iter().map(|it| it.0).eq(offsets.clone()));
        host.pause(10).await;
        *cost = (host.disk.count(OpKind::Read) - before.0, host.disk.bytes_read() - before.1);
    }
    println!("{offsets:?}: {costs:?}");
    costs
}

fn with_long_files() -> Config {
    let mut config = with_full_wal(small());
    config.wal.file_bytes = 16 << 20;
    config
}

#[test]
fn a_wrong_timestamp_costs_only_its_batch_in_the_wal_and_its_block_in_a_segment() {
    const END: u64 = 60_000;
    block_on(async {
        let mut host = Sim::new(with_long_files(), 1);
        host.open().await;
        let p = host.create("p").await;
        for base in (0..END).step_by(100) {
            append_ticks(&mut host, &p, base..base + 100, END).await;
        }
        host.settled().await;
        // The log has 6.6 MB, and the range 22 kB.
        for (requests, bytes) in costs(&mut host, 30_050..30_250).await {
            assert!(requests <= 8 && bytes < 150_000, "{requests} requests for {bytes} B of the WAL");
        }
        seal(&mut host, &p).await;
        host.reopen().await;
        host.settled().await;
        for (requests, bytes) in costs(&mut host, 30_050..30_250).await {
            assert!(requests <= 16 && bytes < 600_000, "{requests} requests for {bytes} B of a segment");
        }
    });
}

#[test]
fn a_wrong_timestamp_costs_only_its_page_and_its_run() {
    const END: u64 = 3000;
    block_on(async {
        let mut host = paging(1).await;
        let p = host.create("p").await;
        for base in (0..END).step_by(10) {
            append_ticks(&mut host, &p, base..base + 10, END).await;
            host.until("sealed", |stats| stats.files_sealed > base / 10).await;
        }
        host.settled().await;
        host.reopen().await;
        host.settled().await;
        assert!(host.stats().await.index_files >= 10);
        // Reading all 300 segments would take over 900 requests.
        for (requests, _) in costs(&mut host, 1505..1515).await {
            assert!(requests <= 40, "{requests} requests");
        }
    });
}
