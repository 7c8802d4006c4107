//! `Log::erase` leaves no byte of what was removed, and loses nothing else.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use thalweg::detail::{EraseError, EraseOptions, Erased, Remains};
use thalweg::internal::segment::{TRAILER_BYTES, Trailer};
use thalweg::{AppendError, Batch, Offset, PartitionConfig, ReadFrom, Record};
use thalweg_io::sim::{OpKind, SimRandom};
use thalweg_io::staging::StagingBackend;
use thalweg_tests::files::logs;
use thalweg_tests::{Host, HostExt, Sim, block_on, small, unpacked};

use crate::sampling::sample;
use crate::simulated::scenarios::{EIO, append_until_refused, check, fill, value};

const COMPACT: EraseOptions = EraseOptions { compact: true, keep_tombstones: false };
const MARKER_BYTES: usize = 16;

fn marker(number: u64) -> String {
    format!("#secret{number:08}#")
}

fn markers_in(bytes: &[u8]) -> Vec<String> {
    let text = String::from_utf8_lossy(bytes);
    let found = text.match_indices("#secret").filter_map(|(at, _)| text.get(at..at + MARKER_BYTES));
    found.filter(|it| it.ends_with('#')).map(str::to_owned).collect()
}

fn markers_of(record: &Record) -> impl Iterator<Item = String> {
    record.key.iter().chain(&record.value).flat_map(|bytes| markers_in(bytes))
}

/// The markers in the log's files, each with one of those files.
fn stored(host: &Sim) -> BTreeMap<String, PathBuf> {
    let files =
        host.disk.files().into_iter().filter(|(path, _)| !path.to_string_lossy().starts_with("backup"));
    let each = |(path, _): (PathBuf, u64)| {
        markers_in(&unpacked(&host.disk.contents(&path).unwrap()))
            .into_iter()
            .map(move |it| (it, path.clone()))
    };
    files.flat_map(each).collect()
}

async fn erase(host: &mut Sim, options: EraseOptions) -> Result<Erased, EraseError> {
    let log = host.log();
    host.drive(log.erase_async(options)).await
}

fn segments(host: &Sim) -> Vec<PathBuf> {
    let is_segment = |path: &PathBuf| {
        let bytes = host.disk.contents(path).unwrap();
        Trailer::read(&bytes[bytes.len() - TRAILER_BYTES..]).is_ok()
    };
    logs(&host.disk).into_iter().filter(is_segment).collect()
}

async fn opened(seed: u64) -> Sim {
    let mut host = Sim::new(small(), seed);
    host.open().await;
    host
}

type Records = BTreeMap<u64, Record>;

/// The last value of each key.
fn latest(records: &Records) -> Records {
    let by_key = BTreeMap::from_iter(records.iter().map(|(at, it)| (it.key.clone(), (*at, it.clone()))));
    by_key.into_values().filter(|(_, it)| it.value.is_some()).collect()
}

struct World {
    host: Sim,
    random: SimRandom,
    /// Whether each partition is compacted, and its records that are not trimmed.
    model: BTreeMap<String, (bool, Records)>,
    markers: std::ops::RangeFrom<u64>,
}

impl World {
    fn marker(&mut self) -> String {
        marker(self.markers.next().unwrap())
    }

    async fn create(&mut self) {
        let (name, compact) = (self.marker(), self.random.chance(0.4));
        let compact_lag_ms = self.random.below(2) * 3_600_000;
        let config = PartitionConfig::default().with_compact(compact).with_compact_lag_ms(compact_lag_ms);
        self.host.create_with(&name, config.with_compress(self.random.chance(0.5))).await.unwrap();
        self.model.insert(name, (compact, Records::new()));
    }

    async fn append(&mut self, name: &str) {
        let (partition, padding) = (self.host.partition(name), "x".repeat(self.random.below(3000) as usize));
        for _ in 0..=self.random.below(12) {
            let records = Vec::from_iter((0..=self.random.below(8)).map(|_| {
                let key = marker(90_000_000 + u64::from(partition.id().0) * 100 + self.random.below(9));
                let record = Record::new(self.marker() + &padding).with_key(key.clone());
                let record = if self.random.chance(0.2) { Record::tombstone(key) } else { record };
                record.at_ms(self.random.below(1 << 40) as i64)
            }));
            let base = self.host.append(&partition, records.clone()).await;
            self.model.get_mut(name).unwrap().1.extend((base..).zip(records));
        }
    }

    async fn step(&mut self) {
        let pick = self.random.below(self.model.len() as u64 + 1) as usize;
        let Some(name) = self.model.keys().nth(pick).cloned() else { return self.create().await };
        match self.random.below(20) {
            0 | 1 => {
                self.host.delete(&name).await.unwrap();
                self.model.remove(&name);
            }
            2..=5 => {
                let partition = self.host.partition(&name);
                let start = self.random.below(self.host.describe(&partition).await.flushed.0 + 1);
                self.host.drive(partition.trim(Offset(start))).await.unwrap();
                self.model.get_mut(&name).unwrap().1.retain(|at, _| *at >= start);
            }
            6 => self.host.end_and_open(self.random.chance(0.5)).await,
            7 | 8 => self.host.pause(self.random.below(300)).await,
            _ => self.append(&name).await,
        }
    }

    /// Checks all records against the model, and returns the markers that a reader can find.
    async fn readable(&mut self, is_compacted: bool) -> BTreeSet<String> {
        let mut markers = BTreeSet::from_iter(self.model.keys().cloned());
        for (name, (compact, records)) in &self.model {
            let rows = self.host.read(&self.host.partition(name), ReadFrom::Earliest).await;
            let found = Records::from_iter(rows.into_iter().map(|row| (row.offset, row.record)));
            assert!(found.iter().all(|(at, record)| records.get(at) == Some(record)), "{name}");
            let is_whole = match (compact, is_compacted) {
                (false, _) => found == *records,
                (true, false) => latest(&found) == latest(records),
                (true, true) => found == latest(records),
            };
            assert!(is_whole, "{name} has {:?}", found.keys());
            markers.extend(found.values().flat_map(markers_of));
        }
        markers
    }

    /// Erases under a fault, and restarts.
    async fn erase_under_fault(&mut self, options: EraseOptions) {
        use OpKind::{Allocate, List, Open, Read, Remove, Rename, Write};
        let before = self.readable(false).await;
        match [Allocate, List, Open, Read, Remove, Rename, Write].get(self.random.below(14) as usize) {
            Some(op) => self.host.disk.fail_next(*op, "", EIO),
            None => self.host.disk.crash_after(self.random.below(200)),
        }
        if erase(&mut self.host, options).await.is_ok() {
            assert_eq!(stored(&self.host).into_iter().find(|(it, _)| !before.contains(it)), None);
        }
        self.host.crash().await;
        self.host.disk.clear_faults();
        self.host.open().await;
    }

    async fn erase(&mut self) {
        let options = EraseOptions { compact: self.random.chance(0.5), keep_tombstones: false };
        if self.random.chance(0.5) {
            self.erase_under_fault(options).await;
        }
        let mut allowed = self.readable(false).await;
        let erased = erase(&mut self.host, options).await.unwrap();
        if self.random.chance(0.5) {
            self.host.crash().await;
        }
        let stored = stored(&self.host);
        if !self.host.is_open() {
            self.host.open().await;
        }
        let after = self.readable(options.compact).await;
        if options.compact {
            allowed.clone_from(&after);
            assert!(!erased.remains.contains(&Remains::Uncompacted));
        }
        assert!(!erased.remains.contains(&Remains::OpaqueBatches));
        assert_eq!(stored.iter().find(|(it, _)| !allowed.contains(*it)), None);
        assert!(after.iter().all(|it| stored.contains_key(it)), "the search finds live records");
    }
}

#[test]
fn only_live_records_remain_after_trims_deletions_compactions_and_crashes() {
    for seed in sample(18, 0) {
        println!("seed {seed}");
        let mut config = small();
        config.segment.seal_age_max_ms = [50, 600_000][seed as usize % 2];
        let (mut host, random) = (Sim::new(config, seed), SimRandom::new(seed, "erasing"));
        host.maintenance.index_bytes_max = 256 << 10;
        let mut world = World { host, random, model: BTreeMap::new(), markers: 0.. };
        block_on(async {
            world.host.open().await;
            for _ in 0..3 {
                for _ in 0..20 {
                    world.step().await;
                }
                world.erase().await;
            }
        });
    }
}

#[test]
fn the_name_of_an_empty_partition_leaves_a_file_that_could_be_promoted() {
    for restarts in [false, true] {
        block_on(async {
            let mut host = opened(1).await;
            host.create("p").await;
            host.create(&marker(1)).await;
            if restarts {
                host.end_and_open(false).await;
            }
            let p = host.partition("p");
            let end = fill(&mut host, &p, 0, 400).await;
            host.until("a later file is promoted", |stats| stats.files_promoted > 0).await;
            host.delete(&marker(1)).await.unwrap();
            erase(&mut host, EraseOptions::default()).await.unwrap();
            assert_eq!(stored(&host), BTreeMap::new());
            check(&mut host, 0, end).await;
        });
    }
}

#[test]
fn a_last_tombstone_leaves_unless_it_is_kept_and_readers_reach_the_end() {
    block_on(async {
        let mut host = opened(2).await;
        let config = PartitionConfig::default().with_compact(true);
        let p = host.create_with("p", config).await.unwrap();
        host.append(&p, Record::new("stays").with_key("bob")).await;
        host.append(&p, Record::new(marker(1)).with_key(marker(2))).await;
        host.append(&p, Record::tombstone(marker(2))).await;
        let erased = erase(&mut host, EraseOptions { keep_tombstones: true, ..COMPACT }).await.unwrap();
        assert!(erased.remains.contains(&Remains::Uncompacted));
        assert_eq!(Vec::from_iter(stored(&host).into_keys()), [marker(2)]);

        let erased = erase(&mut host, COMPACT).await.unwrap();
        assert_eq!(erased.remains, [Remains::Backups, Remains::Readers, Remains::FreedBlocks].into());
        assert_eq!((stored(&host), host.describe(&p).await.tombstones_end), (BTreeMap::new(), Offset(3)));
        assert_eq!(erase(&mut host, COMPACT).await.unwrap().rewritten_bytes, 0);
        host.reopen().await;
        let p = host.partition("p");
        assert_eq!(host.values(&p).await, (0, vec!["stays".to_owned()]));
        assert_eq!(host.drive(p.last(5)).await.unwrap().len(), 1);
        assert_eq!(host.append(&p, Record::new("next").with_key("eve")).await, 3);
    });
}

#[test]
fn secrets_leave_the_compressed_units_that_they_share_with_live_records() {
    block_on(async {
        let mut host = opened(8).await;
        let config = PartitionConfig::default().with_compress(true);
        let trimmed = host.create_with("trimmed", config).await.unwrap();
        let keyed = host.create_with("keyed", config.with_compact(true)).await.unwrap();
        for number in 0..40 {
            host.append(&trimmed, marker(number)).await;
            host.append(&keyed, Record::new(marker(100 + number)).with_key((number % 30).to_string())).await;
        }
        let markers = |trimmed, keyed| Vec::from_iter((trimmed..40).chain(keyed..140).map(marker));
        // The first erasure only seals, and replaces the WAL.
        erase(&mut host, EraseOptions::default()).await.unwrap();
        let raw = logs(&host.disk).into_iter().flat_map(|it| markers_in(&host.disk.contents(it).unwrap()));
        assert!(raw.count() < 10, "a search of the stored bytes misses the secrets");
        assert!(markers(0, 110).iter().all(|it| stored(&host).contains_key(it)));

        host.drive(trimmed.trim(Offset(17))).await.unwrap();
        erase(&mut host, COMPACT).await.unwrap();
        assert_eq!(Vec::from_iter(stored(&host).into_keys()), markers(17, 110));
    });
}

#[test]
fn a_trimmed_opaque_batch_is_reported() {
    block_on(async {
        let mut host = opened(3).await;
        let p = host.create("p").await;
        host.append(&p, Batch::Opaque { bytes: marker(1).into(), count: 4, max_timestamp_ms: 5 }).await;
        for (start, remains) in [(2, true), (4, false)] {
            host.drive(p.trim(Offset(start))).await.unwrap();
            let erased = erase(&mut host, EraseOptions::default()).await.unwrap();
            assert_eq!(erased.remains.contains(&Remains::OpaqueBatches), remains);
            assert_eq!(stored(&host).len(), usize::from(remains));
        }
    });
}

#[test]
fn the_cost_follows_what_was_removed_and_a_linked_backup_stays_as_it_is() {
    block_on(async {
        let mut host = Sim::new(small(), 4);
        host.maintenance.index_bytes_max = 256 << 10;
        host.open().await;
        let (p, doomed) = (host.create("p").await, host.create("doomed").await);
        host.append(&doomed, marker(1)).await;
        let end = fill(&mut host, &p, 0, 2000).await;
        host.settled().await;
        let link = |(index, segment): (usize, PathBuf)| {
            let link = PathBuf::from(format!("backup-{index}"));
            host.disk.backend().link(None, &segment, &link).unwrap();
            (host.disk.contents(&link).unwrap(), link)
        };
        let backup = Vec::from_iter(segments(&host).into_iter().enumerate().map(link));
        host.delete("doomed").await.unwrap();
        host.drive(p.trim(Offset(2))).await.unwrap();
        let read = host.disk.bytes_read();
        let erased = erase(&mut host, EraseOptions::default()).await.unwrap();
        assert!(erased.rewritten_bytes < 1 << 20 && host.disk.bytes_read() - read < 4 << 20, "of 8 MB");
        assert_eq!(stored(&host), BTreeMap::new());
        assert!(backup.iter().all(|(bytes, link)| host.disk.contents(link).as_ref() == Some(bytes)));
        assert!(backup.iter().any(|(bytes, _)| !markers_in(bytes).is_empty()));
        check(&mut host, 2, end).await;
    });
}

#[test]
fn it_ends_beside_continuous_appends_and_trims() {
    block_on(async {
        let mut host = opened(5).await;
        let (log, p) = (host.log(), host.create("p").await);
        host.append(&p, marker(1)).await;
        host.drive(p.trim(Offset(1))).await.unwrap();
        let (mut erasing, mut end) = (Box::pin(log.erase_async(EraseOptions::default())), 1);
        let context = &mut std::task::Context::from_waker(std::task::Waker::noop());
        let erased = loop {
            if let std::task::Poll::Ready(erased) = erasing.as_mut().poll(context) {
                break erased;
            }
            host.drive(p.trim(Offset(end))).await.unwrap();
            end = fill(&mut host, &p, end, 8).await;
            assert!(end < 1_000_000);
        };
        assert_eq!((erased.map(drop), stored(&host)), (Ok(()), BTreeMap::new()));
        check(&mut host, end - 32, end).await;
    });
}

#[test]
fn a_corrupt_segment_is_reported_and_the_others_are_erased() {
    block_on(async {
        let mut host = opened(6).await;
        let (p, doomed) = (host.create("p").await, host.create("doomed").await);
        for round in 0..2 {
            host.append(&p, value(round)).await;
            host.append(&doomed, marker(round)).await;
            erase(&mut host, EraseOptions::default()).await.unwrap();
        }
        host.disk.flip_bit(&stored(&host)[&marker(0)], 8 * 500);
        host.delete("doomed").await.unwrap();
        let erased = erase(&mut host, EraseOptions::default()).await.unwrap();
        assert!(erased.remains.contains(&Remains::Corrupt));
        assert_eq!(Vec::from_iter(stored(&host).into_keys()), [marker(0)]);
    });
}

#[test]
fn it_fails_on_a_full_or_hung_disk_without_a_tier_and_when_the_log_closes() {
    block_on(async {
        let mut host = opened(7).await;
        let p = host.create("p").await;
        host.disk.set_capacity((1 << 40) - host.disk.free_bytes() + (2 << 20));
        let (end, _) = append_until_refused(&mut host, &p, 0).await;
        assert!(matches!(erase(&mut host, COMPACT).await, Err(EraseError::NoSpace(_))));
        host.disk.set_capacity(1 << 40);
        host.pause(2000).await;
        erase(&mut host, COMPACT).await.unwrap();

        host.disk.hang_until(host.disk.now().plus_us(40_000_000));
        assert!(
            matches!(erase(&mut host, COMPACT).await, Err(EraseError::Disk(it)) if it.contains("timed out"))
        );
        host.pause(20_000).await;

        let log = host.log();
        let mut erasing = Box::pin(log.erase_async(COMPACT));
        let context = &mut std::task::Context::from_waker(std::task::Waker::noop());
        assert!(erasing.as_mut().poll(context).is_pending());
        host.reopen().await;
        assert_eq!(erasing.await, Err(AppendError::Closed.into()));

        host.create_with("t", PartitionConfig::default().with_tiered(true)).await.unwrap();
        assert_eq!(erase(&mut host, COMPACT).await, Err(EraseError::NoTieredStorage));
        check(&mut host, 0, end).await;
    });
}
