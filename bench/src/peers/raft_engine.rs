//! raft-engine: the log of TiKV. Many logs ("regions") in one file, as Thalweg's partitions.

use std::collections::VecDeque;
use std::path::Path;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use protobuf::descriptor::UninterpretedOption;
use raft_engine::{Command, Config, Engine, LogBatch, MessageExt, ReadableSize};
use serde::{Deserialize, Serialize};

use super::load::{BATCH_RECORDS, Load, Shape, WRITERS};
use super::{About, Peer, Result};

/// Length of a file when they are prefilled, and how much is: more than a run appends.
pub(super) const FILE_BYTES: u64 = 32 << 20;
pub(super) const PREFILLED_BYTES: u64 = 1 << 30;

/// What the log is written into.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Files {
    /// As by default: `fallocate`d 2 MiB ahead, so some syncs write extents too.
    Growing,
    /// `prefill-for-recycle` (off by default): zeros written when the engine opens, so that `fdatasync`
    /// has no metadata to write.
    Prefilled,
}

impl Files {
    pub(super) fn about(self) -> About {
        let name = match self {
            Files::Growing => "raft-engine",
            Files::Prefilled => "raft-engine prefilled",
        };
        About { name, package: Some("raft-engine") }
    }

    /// The settings of an engine in `dir`. `prefilled_bytes` applies only to [`Files::Prefilled`].
    pub(super) fn config(self, dir: &Path, prefilled_bytes: u64) -> Config {
        let mut config = Config { dir: dir.display().to_string(), ..Config::default() };
        if self == Files::Prefilled {
            config.prefill_for_recycle = true;
            config.target_file_size = ReadableSize(FILE_BYTES);
            config.prefill_limit = Some(ReadableSize(prefilled_bytes));
        }
        config
    }
}

/// An entry of a log as the engine wants it: any protobuf message with an index. This one has a
/// number and bytes, as raft's own has, and comes with the protobuf crate.
pub(super) struct Entries;

impl MessageExt for Entries {
    type Entry = UninterpretedOption;

    fn index(entry: &UninterpretedOption) -> u64 {
        entry.get_positive_int_value()
    }
}

pub(super) fn entry(index: u64, record: &[u8]) -> UninterpretedOption {
    let mut entry = UninterpretedOption::new();
    entry.set_positive_int_value(index);
    entry.set_string_value(record.to_vec());
    entry
}

/// `write(batch, sync = true)`: page cache, then one `fdatasync` for all callers that came together. As by
/// default it compresses batches from 8 KiB on with LZ4.
pub(super) struct RaftEngine {
    files: Files,
    engine: Engine,
    /// By writer, each with a region of its own: the next index, which must be dense.
    next: Vec<Mutex<u64>>,
    /// How many of the newest records [`Peer::maintain`] keeps.
    retained_records: u64,
    /// The last index of every region at each earlier [`Peer::maintain`], oldest first.
    positions: Mutex<VecDeque<[u64; WRITERS]>>,
}

impl RaftEngine {
    /// Has the default settings, and keeps all records.
    pub(super) fn open(dir: &Path) -> Result<RaftEngine> {
        RaftEngine::with(Files::Growing, Files::Growing.config(&dir.join("raft-engine-default"), 0), u64::MAX)
    }

    /// Keeps all records, without compression. It prefills only when it opens, so a log that has grown for a
    /// while has no prefilled files.
    pub(super) fn keeping(dir: &Path) -> Result<RaftEngine> {
        let config = Config {
            batch_compression_threshold: ReadableSize(0),
            ..Files::Growing.config(&dir.join("raft-engine-keeping"), 0)
        };
        RaftEngine::with(Files::Growing, config, u64::MAX)
    }

    /// Keeps the newest `bytes` of records, in prefilled and recycled files, without compression.
    pub(super) fn retaining(dir: &Path, bytes: u64, record_bytes: usize) -> Result<RaftEngine> {
        let config = Config {
            // A purge may rewrite live entries in the oldest 70% of the files, so those should have none.
            purge_threshold: ReadableSize(4 * bytes),
            batch_compression_threshold: ReadableSize(0),
            ..Files::Prefilled.config(&dir.join("raft-engine"), 5 * bytes)
        };
        RaftEngine::with(Files::Prefilled, config, bytes / record_bytes as u64)
    }

    fn with(files: Files, config: Config, retained_records: u64) -> Result<RaftEngine> {
        let next = (0..WRITERS).map(|_| Mutex::new(1)).collect();
        let peer = RaftEngine {
            files,
            engine: Engine::open(config)?,
            next,
            retained_records,
            positions: Mutex::default(),
        };
        if files == Files::Prefilled {
            peer.leave_first_file()?;
        }
        Ok(peer)
    }

    /// The first file is never a prefilled one: fills it, unsynced.
    fn leave_first_file(&self) -> Result<()> {
        let load = Load::idle();
        let mut bytes = 0;
        while bytes <= FILE_BYTES {
            bytes += self.write(0, &Vec::from_iter((0..BATCH_RECORDS).map(|nth| load.record(nth))), false)?;
        }
        self.engine.sync()?;
        Ok(())
    }

    fn write(&self, writer: usize, records: &[&[u8]], sync: bool) -> Result<u64> {
        let mut next = self.next[writer].lock().map_err(|_| "a writer panicked")?;
        let entries: Vec<_> =
            records.iter().zip(*next..).map(|(record, index)| entry(index, record)).collect();
        *next += entries.len() as u64;
        let mut batch = LogBatch::with_capacity(1);
        batch.add_entries::<Entries>(writer as u64 + 1, &entries)?;
        Ok(self.engine.write(&mut batch, sync)? as u64)
    }
}

/// The records per second at the default settings, from threads that each wait for `count` of the values.
pub(crate) fn rate(
    dir: &Path,
    values: &[&[u8]],
    count: usize,
    threads: usize,
    time: Duration,
) -> Result<f64> {
    let (peer, next) = (RaftEngine::open(dir)?, AtomicUsize::new(0));
    let batches = Vec::from_iter(values.chunks_exact(count));
    let loaded = Load::new(Shape::threads(threads), time).on_threads(|writer, _| {
        peer.append_batch(writer, batches[next.fetch_add(1, Ordering::Relaxed) % batches.len()])
    })?;
    Ok(loaded.per_s() * count as f64)
}

impl Peer for RaftEngine {
    fn about(&self) -> About {
        self.files.about()
    }

    fn append(&self, writer: usize, record: &[u8]) -> Result<()> {
        self.append_batch(writer, &[record])
    }

    fn append_batch(&self, writer: usize, records: &[&[u8]]) -> Result<()> {
        self.write(writer, records, true)?;
        Ok(())
    }

    fn maintain(&self) -> Result<()> {
        let mut positions = self.positions.lock().map_err(|_| "maintenance panicked")?;
        let now: [u64; WRITERS] =
            std::array::from_fn(|writer| self.engine.last_index(writer as u64 + 1).unwrap_or(0));
        // A region that is compacted to its end has no last index.
        let before = positions.back().copied().unwrap_or(now);
        let now: [u64; WRITERS] = std::array::from_fn(|writer| now[writer].max(before[writer]));
        positions.push_back(now);
        let expired_records = now.iter().sum::<u64>().saturating_sub(self.retained_records);
        let expired = positions.partition_point(|position| position.iter().sum::<u64>() < expired_records);
        if let Some(position) = positions.drain(..expired).next_back() {
            let mut batch = LogBatch::default();
            for (region, last) in (1..).zip(position).filter(|(_, last)| *last > 0) {
                batch.add_command(region, Command::Compact { index: last + 1 });
            }
            self.engine.write(&mut batch, false)?;
        }
        self.engine.purge_expired_files()?;
        Ok(())
    }
}
