//! Step 4: one write and one sync for the whole group, however many partitions it touches.

use thalweg_io::{BLOCK, Backend, Buffer, Op};

use crate::append::committer::{Committer, Proof};
use crate::append::feed::send_to_feeds;
use crate::append::formed::{Formed, InFlight};
use crate::append::group::{Assigned, GroupBuilder, GroupStart};
use crate::append::planted::{group_durability, is_written, proven};
use crate::ids::WalPosition;
use crate::maintain::backlog::update_wal_backlog;
use crate::planted::{Planted, planted};
use crate::read::fetch::serve_fetch;
use crate::wal::file_header::FILE_HEADER_BYTES;

/// Adds the controls, then the batches of each partition.
fn add_batches(builder: &mut GroupBuilder<'_>, assigned: &[Assigned], formed: &mut Formed) {
    formed.controls.iter().for_each(|(control, _)| builder.add_encoded(&control.encode()));
    let replica_controls = formed.replica_controls.iter().filter(|control| is_written(control));
    replica_controls.for_each(|control| builder.add_encoded(&control.encode()));
    for parts in assigned.chunk_by(|a, b| a.part.partition == b.part.partition) {
        builder.add_partition(parts, &mut formed.placed);
    }
}

impl<B: Backend> Committer<B> {
    /// Steps 3 and 4: lays the group out in the tail cache and sends it to the disk.
    pub(crate) fn write_group(&mut self, assigned: &mut [Assigned], mut formed: Formed) {
        let core = self.core.clone();
        let assigned = self.tear_atomic(assigned, &formed);
        let now_ms = core.reactor.wall_ms();
        let mut held = core.state_mut();
        let state = &mut *held;
        // Arrivals are sorted by partition only where there is more than one: stable by arrival.
        if assigned.windows(2).any(|pair| pair[0].part.partition != pair[1].part.partition) {
            assigned.sort_unstable_by_key(|each| (each.part.partition, each.arrival));
        }
        let wal = &mut state.wal;
        // `reserve_capacity` was asked first.
        let Some(active) = &mut wal.active else { unreachable!("a group has a WAL file") };
        formed.opens_file = active.position == 0;
        let lead = if formed.opens_file { BLOCK } else { 0 };
        let out = state.cache.spare();
        if formed.opens_file {
            out[..BLOCK].fill(0);
        }
        let byte = active.position + lead as u64;
        let start = GroupStart {
            number: wal.next_group,
            sequence: active.sequence,
            salt: active.salt,
            byte,
            position: WalPosition::new(active.sequence, byte, wal.file_bytes),
            durable: proven(wal.durable, wal.next_group),
            shard: wal.shard,
            previous: wal.previous,
            now_ms,
            directory: wal.directory as u64,
            revision: core.revision.get(),
        };
        let mut builder = GroupBuilder::new(&mut out[lead..], start);
        add_batches(&mut builder, assigned, &mut formed);
        let (padded, crc) = builder.finish(BLOCK);
        let total = lead + padded;
        if formed.opens_file {
            let Some(active) = &wal.active else { unreachable!("looked at above") };
            wal.file_header(active, now_ms).seal(&mut out[..FILE_HEADER_BYTES]);
        }
        let Some(active) = &mut wal.active else { unreachable!("looked at above") };
        let at = active.position;
        active.position += total as u64;
        (formed.number, wal.previous) = (wal.next_group, crc);
        wal.next_group = wal.next_group.next();
        let spanning = formed.atomics.iter().filter(|(part, _)| part.joint.spans_shards());
        active.joint = spanning.map(|(part, _)| part.joint.transaction).fold(active.joint, u64::max);
        let file = active.id;
        state.record_placed(&formed.placed, now_ms);
        let Some(view) = state.cache.publish(total) else { unreachable!("reserved above") };
        send_to_feeds(state, &formed);
        let early = state.take_early_readers(&formed.placed);
        update_wal_backlog(&core, &state.wal);
        self.record_submission(&mut formed, total as u64);
        self.share(&view[lead..], &mut formed);
        let (buf, durability) = (Buffer::View(view), group_durability());
        let pending = core.reactor.start(Op::Write { file, position: at, buf, durability });
        if planted(Planted::SyncBeforeWriteEnds) {
            drop(core.reactor.start(Op::Sync { file }));
        }
        if planted(Planted::AckBeforeSync) {
            formed.acks.drain(..).for_each(|(slot, at)| slot.fill(Ok(at)));
        }
        self.proof = if formed.marker { Proof::Recorded } else { Proof::Missing };
        self.in_flight.push_back(InFlight { pending, formed });
        drop(held);
        early.into_iter().for_each(|request| _ = serve_fetch(&core, request));
    }

    /// A group of so many bytes goes to the disk now.
    fn record_submission(&self, formed: &mut Formed, bytes: u64) {
        (formed.bytes, formed.formed_at) = (bytes, self.core.reactor.now());
        if !formed.marker {
            let batch_bytes = formed.placed.iter().map(|placed| u64::from(placed.len)).sum();
            self.core.scheduler.commit_started(formed.formed_at, batch_bytes, bytes);
        }
    }
}
