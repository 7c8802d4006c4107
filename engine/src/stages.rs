//! Thin wrappers around private steps of an append and a read, so that benchmarks can measure each step
//! alone. They need the feature `stages`, and are not part of the API.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use thalweg_io::sim::SimDisk;
use thalweg_io::{BLOCK, Region, View, Wake};

use crate::api::owned::OwnedShard;
use crate::append::group::{Assigned, GroupBuilder, GroupStart};
use crate::config::{Config, StoredSettings};
use crate::ids::{GroupNumber, Offset, PartitionId, ShardId, WalPosition, WalSequence};
use crate::mailbox::append::{Ack, Appended};
use crate::mailbox::content::Content;
use crate::mailbox::fetch::ReadFrom;
use crate::mailbox::request::{AppendReply, AppendRequest, Part};
use crate::mailbox::slot::Slot;
use crate::mailbox::write::Framing;
use crate::mailbox::{Mailbox, Refused, Request};
use crate::read::locate::{Located, locate};
use crate::record::{Batch, BatchHeader, BatchView};
use crate::recovery::open::OpenError;
use crate::segment::IndexEntry;
use crate::state::cache::TailCache;
use crate::state::partitions::Partition;
use crate::state::runs::RunRef;
use crate::wal::group::Placed;

fn part(partition: PartitionId, batch: Batch) -> Part {
    let bytes_max = batch.encoded_len_max();
    Part { partition, batch: Content::Batch(batch), expected: None, bytes_max }
}

/// The input of one commit group: appends that have their offsets.
pub struct GroupParts {
    assigned: Vec<Assigned>,
    placed: Vec<Placed>,
}

impl GroupParts {
    /// Distributes the batches round-robin over `partitions` partitions, which must be at least 1.
    pub fn new(batches: impl IntoIterator<Item = Batch>, partitions: u32) -> GroupParts {
        let mut ends = vec![Offset(0); partitions as usize];
        let assign = |(arrival, batch): (usize, Batch)| {
            let partition = arrival % ends.len();
            let at = Appended { base_offset: ends[partition], count: batch.count() };
            ends[partition] = at.end_offset();
            let part = part(PartitionId(partition as u32), batch);
            Assigned { part, at, framing: Framing::Shared, arrival: arrival as u32 }
        };
        let mut assigned: Vec<_> = batches.into_iter().enumerate().map(assign).collect();
        assigned.sort_unstable_by_key(|each| (each.part.partition, each.arrival));
        GroupParts { assigned, placed: Vec::new() }
    }

    /// Encodes the group into `out`, which must fit its maximum size. Returns its length, padded to a block.
    pub fn build(&mut self, out: &mut [u8]) -> usize {
        self.placed.clear();
        let start = GroupStart {
            number: GroupNumber(7),
            sequence: WalSequence(1),
            salt: 1,
            byte: BLOCK as u64,
            position: WalPosition(BLOCK as u64),
            durable: GroupNumber(6),
            shard: ShardId(0),
            version: crate::wire::NEWEST_VERSION,
            previous: 0,
            now_ms: 1_700_000_000_000,
            arrival_ms: 1_700_000_000_000,
            directory: 2,
            revision: 3,
        };
        let mut builder = GroupBuilder::new(out, start, None);
        for parts in self.assigned.chunk_by(|a, b| a.part.partition == b.part.partition) {
            builder.add_partition(parts, &mut self.placed);
        }
        builder.finish(BLOCK).0
    }
}

/// An append that passes through a mailbox.
pub struct Letter(Request);

impl Letter {
    /// An append of `batch`, with its own slot for the result.
    pub fn new(batch: impl Into<Batch>) -> Letter {
        let part = part(PartitionId(0), batch.into());
        let budget = part.bytes_max;
        let reply = AppendReply::One(Arc::new(Slot::new()));
        Letter(Request::Append(AppendRequest {
            parts: [part].into(),
            ack: Ack::Flushed,
            reply,
            budget,
            guard: crate::mailbox::chain::Guard::Epoch(0),
        }))
    }
}

/// A shard's mailbox without the shard.
pub struct Letterbox(Arc<Mailbox>);

impl Letterbox {
    /// Creates a mailbox for `requests_max` appends with `bytes_max` bytes in total.
    ///
    /// # Errors
    /// The `eventfd` could not be created.
    pub fn new(requests_max: u32, bytes_max: u64) -> io::Result<Letterbox> {
        Ok(Letterbox(Arc::new(Mailbox::new(ShardId(0), requests_max, bytes_max, Arc::new(Wake::new()?)))))
    }

    /// Queues a request as an append does. Returns it if the mailbox is full.
    #[allow(clippy::result_large_err, reason = "the letter moves either way")]
    pub fn send(&self, letter: Letter) -> Result<(), Letter> {
        self.0.try_send(letter.0).map_err(|refused| match refused {
            Refused::Full(request) | Refused::Ended(request, _) => Letter(request),
        })
    }

    /// Takes the next request as a shard does, and releases its bytes from the mailbox's budget.
    pub fn receive(&self) -> Option<Letter> {
        let request = self.0.receive()?;
        if let Request::Append(append) = &request {
            self.0.release(append.budget);
        }
        Some(Letter(request))
    }
}

/// A shard's tail cache.
pub struct Tail(TailCache);

impl Tail {
    /// A cache of `chunks` chunks.
    ///
    /// # Errors
    /// The memory could not be allocated.
    pub fn new(chunk_bytes: usize, chunks: usize) -> io::Result<Tail> {
        Ok(Tail(TailCache::new(Region::new(chunk_bytes, chunks)?)))
    }

    /// Caches bytes at a WAL position. Returns false if readers hold every chunk.
    pub fn write(&mut self, position: u64, bytes: &[u8]) -> bool {
        let reserved = self.0.reserve(WalPosition(position), bytes.len());
        if reserved {
            self.0.spare()[..bytes.len()].copy_from_slice(bytes);
            self.0.publish(bytes.len());
        }
        reserved
    }

    /// A reader's view of the bytes at a position, or `None` if they are no longer cached.
    pub fn lend(&self, position: u64, len: usize) -> Option<View> {
        self.0.lend([(WalPosition(position), len)]).next()
    }

    /// A reader's view of the batch of `len` bytes at a position, with its header decoded.
    pub fn lend_batch(&self, position: u64, len: usize) -> Option<BatchView> {
        let view = self.lend(position, len)?;
        let header = BatchHeader::read(&view).ok()?;
        Some(BatchView::checked(header, view))
    }
}

/// A partition stored in segments whose indexes are in memory, as they are while it is being read.
pub struct Indexed {
    partition: Partition,
    entries: Vec<Vec<IndexEntry>>,
}

impl Indexed {
    /// `runs` segments of `entries` index entries of `records` offsets each.
    pub fn new(runs: u32, entries: u32, records: u64) -> Indexed {
        let mut partition = Partition::new("p".into(), Arc::new(StoredSettings::default()), Offset(0));
        let entry = |nth: u64| IndexEntry {
            base_offset: Offset(nth * records),
            end_offset: Offset((nth + 1) * records),
            position: nth * 4096,
            max_timestamp_ms: nth as i64,
            spread: Default::default(),
            behind_s: 0,
            expansion: 0,
            bytes: 4096,
            batches: 1,
        };
        let in_run = |run: u64| run * u64::from(entries)..(run + 1) * u64::from(entries);
        for run in 0..u64::from(runs) {
            let Range { start, end } = in_run(run);
            let (offsets, bytes) = (start * records..end * records, u64::from(entries) * 4096);
            let example = RunRef::example(offsets, run, bytes, end as i64 - 1);
            partition.runs.insert(RunRef { entry_count: entries, ..example });
        }
        let end = Offset(u64::from(runs) * u64::from(entries) * records);
        (partition.flushed, partition.log_end) = (end, end);
        let entries = (0..u64::from(runs)).map(|run| in_run(run).map(entry).collect()).collect();
        Indexed { partition, entries }
    }

    /// The index entry that holds `offset`; none if it is out of range.
    pub fn find(&self, offset: u64) -> Option<&IndexEntry> {
        let from = ReadFrom::Offset(Offset(offset));
        let located = locate(PartitionId(0), &self.partition, from, self.partition.flushed).ok()?;
        let Located::Run { index, target } = located else { return None };
        let entries = self.entries.get(index)?;
        entries.get(target.first_of(entries))
    }
}

/// Opens a log on the simulated disk. This compiles the engine for that disk here, optimised, and the
/// unoptimised tests of other crates then link this copy instead of compiling their own.
///
/// # Errors
/// [`OpenError`].
#[inline(never)]
pub fn open_simulated(disk: &SimDisk, config: Config) -> Result<OwnedShard, OpenError> {
    OwnedShard::open_on(disk.backend(), config, None)
}
