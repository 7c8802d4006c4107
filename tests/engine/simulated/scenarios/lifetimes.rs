//! A partition that outlives its busy neighbours costs what it keeps. All times are simulated.

use std::collections::VecDeque;

use thalweg::config::PartitionSettings;
use thalweg::internal::creating;
use thalweg::internal::segment::{TRAILER_BYTES, Trailer, decode_footer};
use thalweg::{Config, Partition, ReadFrom, Record, ShardStats};
use thalweg_io::sim::{OpKind, SimDisk, SimOptions, SimRandom};
use thalweg_tests::{Host, HostExt, Sim, block_on, simulated, small};

use crate::sampling::stride;
use crate::simulated::scenarios::{check, value};

const MB: u64 = 1_000_000;
const FILE_BYTES: u64 = 4 << 20;
/// A commit group has room for tiny batches in its padding, so that they change nothing else.
const RECORD_BYTES: u64 = 3700;
/// The load is too high for the disk to copy it, so shared WAL files are promoted.
const BANDWIDTH: u64 = 32 * MB;
const LOAD: u64 = BANDWIDTH * 3 / 8;
const BUSY_PARTITIONS: u64 = 49;
const KEYS: u64 = 5;

/// The partition that outlives the others.
#[derive(Clone, Copy)]
struct Kept {
    config: PartitionSettings,
    /// It gets a record with one in this many of the others.
    one_in: u64,
    record_bytes: u64,
}

impl Kept {
    fn small(change: impl FnOnce(&mut PartitionSettings)) -> Kept {
        let mut config = PartitionSettings::default();
        change(&mut config);
        Kept { config, one_in: LOAD / RECORD_BYTES / 10, record_bytes: 100 }
    }

    fn idle() -> Kept {
        Kept { one_in: u64::MAX, ..Kept::small(|_| {}) }
    }

    fn record(&self, offset: u64) -> Record {
        let value = format!("{offset:0width$}", width = self.record_bytes as usize);
        Record::new(value).with_key((offset % KEYS).to_string())
    }
}

struct Mixed {
    host: Sim,
    busy: Vec<Partition>,
    kept: Kept,
    kept_end: u64,
    random: SimRandom,
}

/// What a load has met.
#[derive(Debug)]
struct Outcome {
    p50_us: u64,
    p99_us: u64,
    reads: u64,
    read_bytes: u64,
    sealed: u64,
    recycled: u64,
    unwritten: u64,
}

impl Outcome {
    #[track_caller]
    fn assert_recycles(&self) {
        println!("{self:?}");
        assert!(self.sealed >= 4 && self.recycled + 1 >= self.sealed && self.unwritten == 0, "{self:?}");
    }
}

impl Mixed {
    /// Returns a log that has reached its retention.
    fn open(iops: u64, busy_partitions: u64, kept: Kept) -> Mixed {
        // The tests count in whole files, from the start.
        let mut config = thalweg::internal::with_full_wal(Config::new("data"));
        (config.wal.file_bytes, config.cache.bytes) = (FILE_BYTES, 4 * FILE_BYTES);
        config.group.bytes_max = config.group.bytes_max.min(1 << 20);
        config.limits.batch_bytes_max = 1 << 20;
        let mut host = Sim::new(config, 1);
        let (latency_ns_min, latency_ns_max) = (950_000, 1_050_000);
        host.disk.set_options(SimOptions { latency_ns_min, latency_ns_max, ..SimOptions::random() });
        host.disk.set_limits(iops, BANDWIDTH, 20_000);
        (host.maintenance.disk_iops, host.maintenance.disk_bytes_per_s) = (iops, BANDWIDTH);
        let (mut busy, mut brief) = (Vec::new(), PartitionSettings::default());
        brief.retention.bytes_max = Some(1);
        block_on(async {
            host.open().await;
            host.create_with("kept", creating(kept.config)).await.unwrap();
            for nth in 0..busy_partitions {
                busy.push(host.create_with(&format!("p{nth}"), creating(brief)).await.unwrap());
            }
        });
        let mut mixed = Mixed { host, busy, kept, kept_end: 0, random: SimRandom::new(1, "arrivals") };
        mixed.offer(6);
        mixed
    }

    fn stats(&mut self) -> ShardStats {
        block_on(self.host.stats())
    }

    /// Offers enough records to fill `files` WAL files, at random times.
    fn offer(&mut self, files: u64) -> Outcome {
        let (disk, before, kept) = (self.host.disk.clone(), self.stats(), self.host.partition("kept"));
        let (reads, read_bytes) = (disk.count(OpKind::Read), disk.bytes_read());
        let (mut left, record) = (files * FILE_BYTES / RECORD_BYTES, vec![b'v'; RECORD_BYTES as usize]);
        let (mut due, mut waiting, mut latencies) = (disk.now(), VecDeque::new(), Vec::new());
        while left > 0 || !waiting.is_empty() {
            while left > 0 && due <= disk.now() {
                if self.random.below(self.kept.one_in) == 0 {
                    waiting.push_back((due, kept.append(self.kept.record(self.kept_end))));
                    self.kept_end += 1;
                }
                let partition = &self.busy[self.random.below(self.busy.len() as u64) as usize];
                waiting.push_back((due, partition.append(record.clone())));
                due.0 += (-(1.0 - self.random.unit()).ln() * 1e9 * RECORD_BYTES as f64 / LOAD as f64) as u64;
                left -= 1;
            }
            if !self.host.shard().turn() {
                disk.advance_us(50);
            }
            while let Some((since, ticket)) = waiting.pop_front_if(|(_, ticket)| ticket.is_ready()) {
                self.host.shard().block_on(ticket).unwrap();
                latencies.push(disk.now().since(since) / 1000);
            }
        }
        latencies.sort_unstable();
        let after = self.stats();
        Outcome {
            p50_us: latencies[latencies.len() / 2],
            p99_us: latencies[latencies.len() * 99 / 100],
            reads: disk.count(OpKind::Read) - reads,
            read_bytes: disk.bytes_read() - read_bytes,
            sealed: after.files_sealed - before.files_sealed,
            recycled: after.files_recycled - before.files_recycled,
            unwritten: after.groups_unwritten - before.groups_unwritten,
        }
    }

    /// Checks the kept partition's records, and returns their number.
    fn check_kept(&mut self) -> u64 {
        let kept = self.host.partition("kept");
        let rows = block_on(self.host.read(&kept, ReadFrom::Earliest));
        assert!(rows.iter().all(|row| row.record.value == self.kept.record(row.offset).value));
        let needed = if self.kept.config.compact { self.kept_end - KEYS } else { 0 }..self.kept_end;
        assert!(
            rows.iter().map(|row| row.offset).filter(|offset| needed.contains(offset)).eq(needed.clone())
        );
        rows.len() as u64
    }

    fn has_quarantine(&self) -> bool {
        self.host.disk.files().iter().any(|(path, _)| path.to_string_lossy().contains("quarantine"))
    }
}

#[test]
fn a_small_partition_that_outlives_the_others_does_not_slow_them() {
    let without = Mixed::open(3000, BUSY_PARTITIONS, Kept::idle()).offer(6);
    without.assert_recycles();
    let longer = Kept::small(|it| it.retention.age_max_ms = Some(3_600_000));
    let compacted = Kept::small(|it| it.compact = true);
    let in_every_commit = Kept { one_in: 2, record_bytes: 10, ..Kept::idle() };
    let one_of_fifty = Kept { one_in: BUSY_PARTITIONS, record_bytes: RECORD_BYTES, ..Kept::idle() };
    for kept in [Kept::small(|_| {}), compacted, longer, in_every_commit, one_of_fifty] {
        let mut mixed = Mixed::open(3000, BUSY_PARTITIONS, kept);
        let with = mixed.offer(6);
        with.assert_recycles();
        assert!(with.read_bytes < with.sealed * FILE_BYTES / 5 && with.reads < with.sealed * 30, "{with:?}");
        assert!(with.p50_us < without.p50_us * 11 / 10 && with.p99_us < without.p99_us * 5 / 4, "{with:?}");
        // Nor does a reader of that partition have the others sorted.
        let (count, before) = (mixed.check_kept(), mixed.stats().rewritten_bytes);
        assert_eq!(count < mixed.kept_end, kept.config.compact);
        mixed.offer(2);
        assert!(mixed.stats().rewritten_bytes - before < FILE_BYTES / 4);
    }
}

#[test]
fn a_disk_with_few_operations_gets_fewer_and_larger_reads() {
    let load = |iops| {
        // It is too large to be copied when the file is promoted.
        let kept = Kept { one_in: 10, record_bytes: RECORD_BYTES, ..Kept::idle() };
        let outcome = Mixed::open(iops, BUSY_PARTITIONS, kept).offer(6);
        println!("{outcome:?}");
        assert!(outcome.recycled > 0, "{outcome:?}");
        outcome.read_bytes / outcome.reads
    };
    let (many, few) = (load(3000), load(250));
    assert!(few > 2 * many, "reads of {few} and {many} B");
}

#[test]
fn compaction_beside_one_busy_partition_waits_for_its_retention_or_for_a_deadline() {
    let load = |segment_age_max_ms| {
        let kept = Kept::small(|it| (it.compact, it.segment_age_max_ms) = (true, segment_age_max_ms));
        let mut mixed = Mixed::open(3000, 1, Kept { one_in: 30, ..kept });
        mixed.offer(2);
        assert!(mixed.check_kept() < mixed.kept_end, "{segment_age_max_ms:?}");
        mixed.stats().rewritten_bytes
    };
    assert!(load(None) < FILE_BYTES / 10 && load(Some(1)) > FILE_BYTES / 2);
}

#[test]
fn a_repair_finds_nothing_missing_in_a_promoted_segment_with_copies_whose_index_is_corrupt() {
    let mut mixed = Mixed::open(3000, BUSY_PARTITIONS, Kept { one_in: 4, ..Kept::small(|_| {}) });
    block_on(mixed.host.close());
    let disk = mixed.host.disk.clone();
    let promoted = disk.files().into_iter().find_map(|(path, len)| {
        let bytes = disk.contents(&path).filter(|_| len > FILE_BYTES / 2)?;
        let trailer = Trailer::read(&bytes[bytes.len() - TRAILER_BYTES..]).ok()?;
        (trailer.run_count > 1).then_some((path, trailer))
    });
    let (path, trailer) = promoted.unwrap();
    disk.flip_bit(&path, trailer.footer_position * 8);
    let report = simulated::repair(&disk, true).unwrap();
    block_on(mixed.host.open());
    let kept = mixed.host.partition("kept");
    assert_eq!(block_on(mixed.host.append(&kept, "next")), mixed.kept_end, "{report:?}");
}

#[test]
fn kept_records_survive_while_their_former_files_wait_to_be_recycled() {
    let mut mixed = Mixed::open(3000, BUSY_PARTITIONS, Kept { one_in: 4, ..Kept::small(|_| {}) });
    for is_clean in [true, true, false, false] {
        let names = Vec::from_iter(mixed.busy.iter().map(|it| it.name().to_string()));
        block_on(mixed.host.end_and_open(is_clean));
        assert!(!is_clean || !mixed.has_quarantine());
        mixed.busy = names.iter().map(|name| mixed.host.partition(name)).collect();
        mixed.check_kept();
        mixed.offer(3);
    }
    block_on(mixed.host.close());
    assert!(simulated::verify(&mixed.host.disk).unwrap().is_clean());
}

/// Whether a file of two partitions has consecutive batches of one, which no commit group of the test has.
fn has_copies(disk: &SimDisk) -> bool {
    let footer = |bytes: Vec<u8>| {
        let trailer = Trailer::read(&bytes[bytes.len().checked_sub(TRAILER_BYTES)?..]).ok()?;
        decode_footer(&bytes[trailer.footer_position as usize..], &trailer).ok()
    };
    let mut footers = disk.files().into_iter().filter_map(|(path, _)| footer(disk.contents(path)?));
    footers.any(|it| it.runs.len() == 2 && it.entries.iter().any(|entry| entry.batches > 1))
}

/// Cuts the power of a copy of the disk, on which `acknowledged` records of "p" must survive.
async fn check_power_cut(config: &Config, disk: &SimDisk, acknowledged: u64) {
    let mut host = Sim::new(config.clone(), 0);
    host.disk = disk.snapshot();
    host.disk.crash();
    host.open().await;
    let p = host.partition("p");
    let found = host.values(&p).await.1.len() as u64;
    assert!(found >= acknowledged, "{found} of {acknowledged} records");
    // The file whose promotion was cut short is sealed again.
    assert_eq!(host.append(&p, value(found)).await, found);
    host.settled().await;
    host.end_and_open(false).await;
    check(&mut host, 0, found + 1).await;
    host.close().await;
    assert!(simulated::verify(&host.disk).unwrap().is_clean());
}

#[test]
fn kept_records_survive_a_power_cut_at_any_step_from_promotion_to_recycling() {
    let (mut config, mut brief) = (small(), PartitionSettings::default());
    (config.wal.file_bytes, brief.retention.bytes_max) = (320 << 10, Some(1));
    config.segment.promote_partitions_max = 2;
    let mut host = Sim::new(config.clone(), 1);
    block_on(host.open());
    let (p, busy) =
        (block_on(host.create("p")), block_on(host.create_with("busy", creating(brief))).unwrap());
    let (disk, mut steps, mut has_copied) = (host.disk.clone(), 0u64, false);
    let large = vec![b'v'; 32_000];
    for end in 0..24 {
        let tickets = [p.append(value(end)), busy.append(large.clone()), busy.append(large.clone())];
        let until = disk.now().plus_us(2000);
        while disk.now() < until || !tickets.iter().all(|ticket| ticket.is_ready()) {
            let ops = disk.op_count();
            if !host.shard().turn() {
                disk.advance_us(50);
            }
            steps += u64::from(disk.op_count() > ops);
            if disk.op_count() > ops && steps.is_multiple_of(stride()) {
                block_on(check_power_cut(&config, &disk, end));
                has_copied = has_copied || has_copies(&disk);
            }
        }
        tickets.into_iter().for_each(|ticket| _ = host.shard().block_on(ticket).unwrap());
    }
    let stats = block_on(host.stats());
    assert!(has_copied && stats.files_recycled > 0, "{has_copied}, {stats:?}");
}
