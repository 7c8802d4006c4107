//! Sends an append to several partitions. `mailbox/atomic.rs` describes how the shards decide it.

use std::sync::atomic::Ordering;
use std::sync::{Arc, MutexGuard};

use smallvec::SmallVec;
use thalweg_io::mutex::lock;

use crate::api::log::{AtomicAppendResult, Log};
use crate::api::partition::Partition;
use crate::api::ticket::Ticket;
use crate::append::admit::check_shape;
use crate::append::oversized::request_bytes_max;
use crate::ids::{Offset, ShardId};
use crate::mailbox::append::{Ack, AppendError};
use crate::mailbox::atomic::{AtomicAppend, AtomicPart, AtomicRequest};
use crate::mailbox::burst::burst_blocking;
use crate::mailbox::chain::{Guard, Place};
use crate::mailbox::content::Content;
use crate::mailbox::gate::Passage;
use crate::mailbox::refusal::{Destination, Refusal};
use crate::mailbox::request::{ATOMIC_OVERHEAD, AppendReply, AppendRequest, Part};
use crate::mailbox::slot::Slot;
use crate::mailbox::{Request, Waiting};
use crate::record::Batch;

/// One shard's batches of an atomic append.
struct ShardParts {
    shard: ShardId,
    /// For each batch, its index in the append as the caller gave it.
    indexes: Vec<usize>,
    parts: SmallVec<Part, 1>,
}

/// The parts of an atomic append that found their queues full.
pub(super) type Sent = Result<Vec<Arc<Waiting>>, AppendError>;

impl Log {
    /// Appends to several partitions atomically: all batches are stored or none, even after a crash.
    ///
    /// Across shards, each shard waits until the append is first in the others' queues, spends a commit group
    /// on it, and delays its later appends until the slowest shard has it on disk. If one of the shards has
    /// stopped or is out of space, the append is refused and takes no offset; the others continue. Each
    /// shard's batches must fit into one WAL file.
    pub fn append_atomic(&self, batches: Vec<(Partition, Batch)>) -> Ticket<AtomicAppendResult> {
        self.append_atomic_if(batches.into_iter().map(|(partition, batch)| (partition, None, batch)))
    }

    /// As [`append_atomic`](Self::append_atomic), but only if each batch with an expected offset gets it.
    /// Otherwise nothing is stored, and the error is [`AppendError::UnexpectedOffset`], which waits as that
    /// of [`at`](crate::PreparedAppend::at) does.
    pub fn append_atomic_if(
        &self,
        batches: impl IntoIterator<Item = (Partition, Option<Offset>, Batch)>,
    ) -> Ticket<AtomicAppendResult> {
        if let Err(error) = self.check_process() {
            return Ticket::ready(Err(error));
        }
        let split = |(partition, expected, batch)| (partition, (expected, batch));
        let (partitions, batches): (Vec<_>, Vec<_>) = batches.into_iter().map(split).unzip();
        let with_records = partitions.iter().zip(&batches).filter(|(_, (_, batch))| batch.count() > 0);
        let destinations = Vec::from_iter(with_records.map(|(to, _)| to.destination()));
        if let Some(foreign) = partitions.iter().find(|partition| !self.owns(partition)) {
            // Ids begin at 0 in each log, so this error must not excuse one of our partitions.
            let error = AppendError::NoSuchPartition(foreign.id);
            return Ticket::refused(Refusal::losing(&error, destinations.iter()), error);
        }
        let Some(mailbox) = partitions.first().map(|first| first.link.mailbox.clone()) else {
            return Ticket::ready(Ok(Vec::new()));
        };
        let parts = Vec::from_iter(partitions.iter().zip(batches).map(|(to, (expected, batch))| {
            let bytes_max = batch.encoded_len_max();
            Part { partition: to.id, batch: Content::Batch(batch), expected, bytes_max }
        }));
        let slot = Arc::new(Slot::new());
        let request =
            AtomicRequest { parts, destinations: destinations.clone(), place: None, slot: slot.clone() };
        let sent = match self.guest() {
            Some(guest) => self
                .check_shapes(&request.parts)
                .and_then(|()| self.check_fences(&destinations).map(drop))
                .and_then(|()| guest.send_atomic(request, &mailbox)),
            None => self.submit_atomic(request),
        };
        match sent {
            Ok(waiting) => Ticket::sent_in_parts(&mailbox, slot, waiting),
            Err(error) => Ticket::refused(Refusal::by_caller(&error, &destinations), error),
        }
    }

    /// Sends an atomic append to this process's shards. One that waits for uploads is checked and numbered
    /// when it is released.
    pub(super) fn submit_atomic(&self, request: AtomicRequest) -> Sent {
        let first = &self.link(request.parts[0].partition).mailbox;
        let Some(gate) = first.active_gate() else { return self.check_and_send(request) };
        request.destinations.iter().try_for_each(|to| to.losses.check_new(&to.partition))?;
        let partitions = request.parts.iter().map(|part| part.partition);
        first.check_held(partitions.clone())?;
        let bytes = request.parts.iter().map(|part| part.bytes_max).sum();
        let (passage, log) = (Passage { partitions: partitions.collect(), bytes }, self.clone());
        gate.pass(passage, Box::new(move || log.submit_late(request, Log::check_and_send)));
        Ok(Vec::new())
    }

    /// Sends an atomic append whose caller has its ticket already, so that a refusal goes to that.
    pub(super) fn submit_late(&self, request: AtomicRequest, submit: fn(&Log, AtomicRequest) -> Sent) {
        let (slot, destinations) = (request.slot.clone(), request.destinations.clone());
        let guest = request.place.clone().map(|place| {
            (
                place,
                Vec::from_iter(request.parts.iter().map(|part| self.link(part.partition).mailbox.shard())),
            )
        });
        if let Err(error) = submit(self, request) {
            guest.inspect(|(place, shards)| shards.iter().for_each(|shard| place.refuse(*shard)));
            slot.track(Refusal::by_shard(&error, &destinations));
            slot.fill(Err(error));
        }
    }

    /// Returns the lock of the order, which also keeps `Log::resume` from lifting only some of the fences.
    fn check_fences(&self, destinations: &[Destination]) -> Result<MutexGuard<'_, ()>, AppendError> {
        let order = lock(&self.inner.atomic_order);
        destinations.iter().try_for_each(|to| to.losses.check_new(&to.partition)).map(|()| order)
    }

    fn check_and_send(&self, request: AtomicRequest) -> Sent {
        let AtomicRequest { parts, destinations, place, slot } = request;
        let by_shard = self.split_by_shard(parts)?;
        let _one_order = self.check_fences(&destinations)?;
        for id in by_shard.iter().flat_map(|each| &each.parts).map(|part| part.partition) {
            let mailbox = &self.link(id).mailbox;
            mailbox.appenders.check(id)?;
            mailbox.active_gate().map_or(Ok(()), |gate| gate.check(id))?;
        }
        self.send_atomic(&destinations, place, by_shard, slot)
    }

    /// As [`append_atomic_if`](Self::append_atomic_if), and waits for the result. On one shard it is as fast
    /// as [`Partition::append_blocking`].
    ///
    /// # Errors
    /// [`AppendError`].
    pub fn append_atomic_blocking(
        &self,
        batches: impl IntoIterator<Item = (Partition, Option<Offset>, Batch)>,
    ) -> AtomicAppendResult {
        let batches = Vec::from_iter(batches);
        burst_blocking(|| self.append_atomic_if(batches)).wait()
    }

    fn owns(&self, partition: &Partition) -> bool {
        // The losses identify a shard's mailboxes before and after a takeover.
        let ours = self.inner.links.get(usize::from(partition.link.mailbox.shard().0));
        ours.is_some_and(|link| Arc::ptr_eq(link.mailbox.losses(), partition.link.mailbox.losses()))
    }

    fn check_shapes(&self, parts: &[Part]) -> Result<(), AppendError> {
        let (mut total, limit) = (0, self.inner.limits.batch_bytes_max);
        for Part { partition, batch, bytes_max, .. } in parts {
            total += check_shape(&self.inner.limits, *partition, batch.count(), *bytes_max)?;
            if total > u64::from(limit) {
                return Err(AppendError::BatchTooLarge { partition: *partition, size: total, limit });
            }
        }
        Ok(())
    }

    /// Checks the batches of an atomic append, and sorts them by shard.
    fn split_by_shard(&self, parts: Vec<Part>) -> Result<Vec<ShardParts>, AppendError> {
        self.check_shapes(&parts)?;
        let mut by_shard: Vec<ShardParts> = Vec::new();
        for (index, part) in parts.into_iter().enumerate() {
            let shard = self.link(part.partition).mailbox.shard();
            match by_shard.iter_mut().find(|known| known.shard == shard) {
                Some(known) => {
                    known.indexes.push(index);
                    known.parts.push(part);
                }
                None => by_shard.push(ShardParts { shard, indexes: vec![index], parts: [part].into() }),
            }
        }
        if by_shard.len() > 1 {
            by_shard.iter().try_for_each(|each| self.check_fits_file(&each.parts))?;
        }
        Ok(by_shard)
    }

    /// Bounds the space that a shard reserves for its part while the other shards wait for its vote.
    fn check_fits_file(&self, parts: &[Part]) -> Result<(), AppendError> {
        let limit = request_bytes_max(self.inner.wal_file_bytes).saturating_sub(ATOMIC_OVERHEAD);
        let limit = u32::try_from(limit).unwrap_or(u32::MAX);
        let size: u64 = parts.iter().map(|part| part.bytes_max).sum();
        if size > u64::from(limit) {
            return Err(AppendError::BatchTooLarge { partition: parts[0].partition, size, limit });
        }
        Ok(())
    }

    /// The caller holds `atomic_order`, so that atomic appends have the same order on every shard.
    fn send_atomic(
        &self,
        destinations: &[Destination],
        place: Option<Place>,
        by_shard: Vec<ShardParts>,
        slot: Arc<Slot<AtomicAppendResult>>,
    ) -> Sent {
        let link = |shard: ShardId| &self.inner.links[shard.0 as usize];
        let mailboxes: Vec<_> = by_shard.iter().map(|each| Arc::clone(&link(each.shard).mailbox)).collect();
        // Check all shards first: once one part is sent, all parts must be.
        if let Some(error) = mailboxes.iter().find_map(|mailbox| mailbox.refusal()) {
            return Err(error);
        }
        mailboxes.iter().try_for_each(|mailbox| mailbox.check_backlog())?;
        let spans = by_shard.len() > 1;
        let transaction = if spans { self.inner.next_atomic.fetch_add(1, Ordering::Relaxed) } else { 0 };
        let batches = by_shard.iter().map(|each| each.parts.len()).sum();
        let atomic = AtomicAppend::new(transaction, mailboxes, batches, destinations.to_vec(), slot);
        let mut waiting = Vec::new();
        for ShardParts { shard, indexes, parts } in by_shard {
            let budget = parts.iter().map(|part| part.bytes_max).sum();
            let guard =
                place.clone().map_or_else(|| Guard::Epoch(destinations[indexes[0]].epoch), Guard::Guest);
            let reply = AppendReply::Atomic(AtomicPart { atomic: atomic.clone(), indexes: indexes.into() });
            let request = AppendRequest { parts, ack: Ack::Flushed, reply, budget, guard };
            match link(shard).mailbox.send(Request::Append(request)) {
                Ok(waiter) => waiting.extend(waiter),
                Err((request, error)) => request.refuse(error),
            }
        }
        Ok(waiting)
    }
}
