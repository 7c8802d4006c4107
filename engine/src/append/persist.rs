//! Step 4: one write and one sync for the whole group, however many partitions it touches.

use thalweg_io::{BLOCK, Backend, Buffer, ChunkView, FileId, Nanos, Op};

use crate::append::committer::{Committer, Proof};
use crate::append::compress::Compression;
use crate::append::derive::show_to_derived;
use crate::append::feed::send_to_feeds;
use crate::append::formed::{Formed, InFlight, Writer};
use crate::append::group::{Assigned, GroupBuilder, GroupStart};
use crate::append::pipeline::Pipeline;
use crate::append::planted::{self, group_durability, is_written, proven};
use crate::append::share::share;
use crate::ids::WalPosition;
use crate::maintain::backlog::update_wal_backlog;
use crate::maintain::prepare::should_roll_early;
use crate::planted::{Planted, planted};
use crate::read::fetch::{serve_deferred, serve_from_memory};
use crate::state::State;
use crate::state::partitions::Partitions;
use crate::wal::file_header::FILE_HEADER_BYTES;
use crate::wal::ring::stride;

/// What a group records of the shard's background work.
#[derive(Clone, Copy)]
pub(super) struct Stamp {
    /// The manifest's last durable revision.
    revision: u64,
    files_recycled: u64,
}

/// The write that makes a group durable.
pub(super) struct GroupWrite {
    pub file: FileId,
    pub position: u64,
    pub bytes: ChunkView,
}

impl GroupWrite {
    pub(super) fn into_op(self) -> Op {
        let GroupWrite { file, position, bytes } = self;
        Op::Write { file, position, buf: Buffer::View(bytes), durability: group_durability() }
    }
}

/// What the I/O scheduler learns of a write.
pub(super) struct Submission {
    at: Nanos,
    batch_bytes: u64,
    bytes: u64,
}

impl Submission {
    pub(super) fn of(formed: &Formed) -> Submission {
        let batch_bytes = formed.placed.iter().map(|placed| u64::from(placed.len)).sum();
        Submission { at: formed.formed_at, batch_bytes, bytes: formed.bytes }
    }
}

/// Adds the controls, then the batches of each partition.
fn add_batches(
    builder: &mut GroupBuilder<'_>,
    assigned: &mut [Assigned],
    compression: &mut Compression,
    partitions: &Partitions,
    formed: &mut Formed,
) {
    // Sort only if there are several partitions. Each partition's parts keep their arrival order.
    if assigned.windows(2).any(|pair| pair[0].part.partition != pair[1].part.partition) {
        assigned.sort_unstable_by_key(|each| (each.part.partition, each.arrival));
    }
    formed.controls.iter().for_each(|(control, _)| builder.add_encoded(&control.encode()));
    let replica_controls = formed.replica_controls.iter().filter(|control| is_written(control));
    replica_controls.for_each(|control| builder.add_encoded(&control.encode()));
    for parts in assigned.chunk_by(|a, b| a.part.partition == b.part.partition) {
        match compression.encoder(partitions, parts) {
            Some(encoder) => builder.add_packed(parts, encoder, &mut formed.placed),
            None => builder.add_partition(parts, &mut formed.placed),
        }
    }
    compression.end_group(&formed.placed);
}

impl Pipeline {
    /// Step 3: lays the group out in the tail cache, and passes it to the feeds, readers and derived states
    /// that do not wait until it is durable.
    pub(super) fn lay_out(
        &mut self,
        state: &mut State,
        formed: &mut Formed,
        stamp: Stamp,
        now_ms: i64,
    ) -> GroupWrite {
        assert!(state.halted.is_none(), "a halted shard writes no group");
        assert!(self.open.is_none(), "no group overtakes the open one, whose offsets are acknowledged");
        self.spacing.commit_started(formed.started_at);
        state.backup.save_wal(&state.wal);
        let arrival_ms = state.clock.now_at(now_ms);
        let wal = &mut state.wal;
        let Some(active) = &wal.active else { unreachable!("space was reserved for the group") };
        let (file, position) = (active.id, active.position);
        formed.opens_file = position == 0;
        wal.check_next_group();
        let in_wal = WalPosition::new(active.sequence, position, wal.stride());
        assert_eq!(state.cache.end(), Some(in_wal), "a group has the same position in the cache and the WAL");
        let lead = if formed.opens_file { BLOCK } else { 0 };
        let out = state.cache.spare();
        if formed.opens_file {
            out[..BLOCK].fill(0);
            wal.file_header(active, now_ms).seal(&mut out[..FILE_HEADER_BYTES]);
        }
        let byte = position + lead as u64;
        let start = GroupStart {
            number: wal.next_group,
            sequence: active.sequence,
            salt: active.salt,
            byte,
            position: WalPosition::new(active.sequence, byte, wal.stride()),
            durable: proven(wal.durable, wal.next_group),
            shard: wal.shard,
            version: self.mailbox.format_version(),
            previous: wal.previous,
            now_ms,
            arrival_ms,
            directory: wal.directory as u64,
            revision: stamp.revision,
        };
        let mut builder = GroupBuilder::new(&mut out[lead..], start, self.config.opaque.as_ref());
        add_batches(&mut builder, &mut self.assigned, &mut self.compression, &state.partitions, formed);
        let (padded, crc) = builder.finish(BLOCK);
        formed.bytes = (lead + padded) as u64;
        (formed.number, wal.previous) = (wal.next_group, crc);
        wal.next_group = wal.next_group.next();
        wal.count_written(formed.bytes);
        let Some(active) = &mut wal.active else { unreachable!("looked at above") };
        active.position += formed.bytes;
        assert!(active.position <= stride(wal.file_bytes), "the positions of two files never overlap");
        formed.is_unwritten = active.position > active.filled_to;
        let ends_in_extension = active.position > active.listed_len;
        active.seal_within(ends_in_extension.then_some(0), now_ms);
        let spanning = formed.atomics.iter().map(|(part, _)| &part.atomic).filter(|it| it.spans_shards());
        active.last_atomic = spanning.map(|atomic| atomic.transaction).fold(active.last_atomic, u64::max);
        state.record_placed(&formed.placed, now_ms);
        let Some(bytes) = state.cache.publish(lead + padded) else { unreachable!("space was reserved") };
        send_to_feeds(state, formed);
        share(state, &bytes[lead..], stamp.files_recycled, formed);
        state.sweep_early_readers(now_ms);
        for request in state.take_early_readers(formed.placed.iter().map(|it| it.partition)) {
            serve_from_memory(&self.config.read, state, request);
        }
        if !formed.is_admitted_early {
            show_to_derived(&state.derived, &self.assigned);
        }
        self.release_parts(formed);
        GroupWrite { file, position, bytes }
    }

    /// Frees the callers' records, which are in the tail cache now.
    fn release_parts(&mut self, formed: &Formed) {
        self.assigned.clear();
        if self.compression.has_shrunk() {
            // Two such groups empty an appender's buffer, so it has to refill that during their writes.
            formed.appenders.iter().for_each(|(status, _)| status.notify());
        }
    }
}

impl Committer {
    /// Steps 3 and 4: lays the group out in the tail cache and sends it to the disk.
    pub(crate) fn write_group(&mut self, mut formed: Formed) {
        planted::tear_atomic(self, &formed);
        let (core, stamp) = (self.core.clone(), self.stamp());
        let write = self.pipeline.lay_out(&mut core.state_mut(), &mut formed, stamp, core.reactor.wall_ms());
        let has_header = self.in_flight.back().map(|last| last.formed.opens_file || formed.opens_file);
        assert_ne!(has_header, Some(true), "the write with a file's header is the only one in flight");
        formed.formed_at = core.reactor.now();
        formed.is_overlapped =
            !self.in_flight.is_empty() && formed.bytes < self.pipeline_bytes(&core.scheduler.budget());
        self.note_wal_growth();
        if !formed.marker {
            self.record_submission(&Submission::of(&formed));
        }
        // A backend may block as it takes the write.
        core.mailbox.forecast.set_busy(true, formed.formed_at);
        let file = write.file;
        let writer = Writer::Shard(core.reactor.start(write.into_op()));
        if planted(Planted::SyncBeforeWriteEnds) {
            drop(core.reactor.start(Op::Sync { file }));
        }
        if planted(Planted::AckBeforeSync) {
            formed.acks.drain(..).for_each(|(slot, at)| slot.fill(Ok(at)));
        }
        if planted(Planted::AppenderDurableBeforeSync) {
            formed.appenders.iter().for_each(|(status, end)| status.set_durable_end(*end));
        }
        if formed.opens_file {
            self.unshare_file();
        }
        self.proof = if formed.marker { Proof::Recorded } else { Proof::Missing };
        self.in_flight.push_back(InFlight { writer, formed });
        serve_deferred(&core);
    }

    /// Prepares for the groups after those that were just written: applies backpressure, has short files
    /// grow, leaves a file whose written blocks are used up, and faults in the tail cache ahead of them.
    pub(super) fn note_wal_growth(&self) {
        let core = &self.core;
        update_wal_backlog(core, &core.state());
        if std::mem::take(&mut core.state_mut().wal.growth.is_due) {
            core.maintain.notify(usize::MAX);
        }
        let rolls_early = should_roll_early(core);
        let mut state = core.state_mut();
        state.roll_wanted |= rolls_early;
        state.wal.large_bytes =
            core.config.large_commit_bytes().max(core.scheduler.budget().estimate.bytes_per_latency() / 4);
        while let Some(page) = state.cache.next_to_fault_in() {
            core.reactor.with_backend(|backend| backend.prefault_aside(state.cache.region(), page));
        }
    }

    pub(super) fn stamp(&self) -> Stamp {
        Stamp {
            revision: self.core.revision.get(),
            files_recycled: self.core.metrics.borrow().files_recycled,
        }
    }

    pub(super) fn record_submission(&self, &Submission { at, batch_bytes, bytes }: &Submission) {
        self.core.scheduler.commit_started(at, batch_bytes, bytes);
    }
}
