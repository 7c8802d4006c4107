//! Sends an append to several partitions. `mailbox/atomic.rs` describes how the shards decide it.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use smallvec::SmallVec;
use thalweg_io::mutex::lock;

use crate::api::log::{AtomicAppendResult, Log};
use crate::api::partition::Partition;
use crate::api::ticket::Ticket;
use crate::append::admit::{all_keyed, check_batch_shape};
use crate::append::oversized::{exceeds_short_file, request_bytes_max};
use crate::ids::{Offset, PartitionId, ShardId};
use crate::mailbox::append::{Ack, AppendError};
use crate::mailbox::atomic::{AtomicAppend, AtomicPart};
use crate::mailbox::burst::burst_blocking;
use crate::mailbox::content::Content;
use crate::mailbox::gate::{Passage, UploadGate};
use crate::mailbox::refusal::{Destination, Refusal};
use crate::mailbox::request::{ATOMIC_OVERHEAD, AppendReply, AppendRequest, Part};
use crate::mailbox::slot::Slot;
use crate::mailbox::{Mailbox, Request, Waiting};
use crate::record::Batch;

/// One shard's batches of an atomic append.
struct ShardParts {
    shard: ShardId,
    /// For each batch, its index in the append as the caller gave it.
    indexes: Vec<usize>,
    parts: SmallVec<Part, 1>,
}

/// The parts of an atomic append that found their queues full.
type Sent = Result<Vec<Arc<Waiting>>, AppendError>;

impl Log {
    /// Appends to several partitions atomically: all batches are stored or none, even after a crash.
    ///
    /// Across shards, this costs each shard a commit group, and delays its later appends until the slowest
    /// shard has it on disk. If one of the shards has stopped or is out of space, the append is refused at
    /// once and takes no offset; the others continue. Each shard's batches must fit into one WAL file.
    pub fn append_atomic(&self, batches: Vec<(Partition, Batch)>) -> Ticket<AtomicAppendResult> {
        self.append_atomic_if(batches.into_iter().map(|(partition, batch)| (partition, None, batch)))
    }

    /// As [`append_atomic`](Self::append_atomic), but only if each batch with an expected offset gets it.
    /// Otherwise nothing is stored, and the error is [`AppendError::UnexpectedOffset`], which waits as that
    /// of [`at`](crate::PreparedAppend::at) does.
    ///
    /// Across shards, each shard also waits until this append is first in the others' queues.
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
        let slot = Arc::new(Slot::new());
        let sent = match mailbox.active_gate() {
            Some(gate) => self.send_through(gate, partitions, batches, &destinations, slot.clone()),
            None => self.check_and_send(&partitions, batches, &destinations, slot.clone()),
        };
        match sent {
            Ok(waiting) => Ticket::sent_in_parts(&mailbox, slot, waiting),
            Err(error) => Ticket::refused(Refusal::by_caller(&error, &destinations), error),
        }
    }

    /// An append that waits for uploads is checked and numbered when it is released.
    fn send_through(
        &self,
        gate: &UploadGate,
        partitions: Vec<Partition>,
        batches: Vec<(Option<Offset>, Batch)>,
        destinations: &[Destination],
        slot: Arc<Slot<AtomicAppendResult>>,
    ) -> Sent {
        destinations.iter().try_for_each(|to| to.losses.check_new(&to.partition))?;
        partitions[0].link.mailbox.check_held(partitions.iter().map(Partition::id))?;
        let bytes = batches.iter().map(|(_, batch)| batch.encoded_len_max()).sum();
        let passage = Passage { partitions: partitions.iter().map(Partition::id).collect(), bytes };
        let (log, destinations) = (self.clone(), destinations.to_vec());
        let release = move || {
            if let Err(error) = log.check_and_send(&partitions, batches, &destinations, slot.clone()) {
                slot.track(Refusal::by_shard(&error, &destinations));
                slot.fill(Err(error));
            }
        };
        gate.pass(passage, Box::new(release));
        Ok(Vec::new())
    }

    fn check_and_send(
        &self,
        partitions: &[Partition],
        batches: Vec<(Option<Offset>, Batch)>,
        destinations: &[Destination],
        slot: Arc<Slot<AtomicAppendResult>>,
    ) -> Sent {
        let by_shard = self.split_by_shard(partitions, batches)?;
        // It also keeps `Log::resume` from lifting only some of the fences that this append meets.
        let _one_order = lock(&self.inner.atomic_order);
        destinations.iter().try_for_each(|to| to.losses.check_new(&to.partition))?;
        for to in partitions {
            to.link.mailbox.appenders.check(to.id)?;
            to.link.mailbox.active_gate().map_or(Ok(()), |gate| gate.check(to.id))?;
        }
        self.send_atomic(destinations, by_shard, slot)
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
        let ours = self.inner.links.get(usize::from(partition.link.mailbox.shard().0));
        ours.is_some_and(|link| Arc::ptr_eq(&link.mailbox, &partition.link.mailbox))
    }

    /// Checks the batches of an atomic append, and sorts them by shard.
    fn split_by_shard(
        &self,
        partitions: &[Partition],
        batches: Vec<(Option<Offset>, Batch)>,
    ) -> Result<Vec<ShardParts>, AppendError> {
        if let Some(gone) = self.find_deleted(partitions) {
            return Err(AppendError::NoSuchPartition(gone));
        }
        let (mut total, limit) = (0, self.inner.limits.batch_bytes_max);
        let mut by_shard: Vec<ShardParts> = Vec::new();
        for (index, (partition, (expected, batch))) in partitions.iter().zip(batches).enumerate() {
            let bytes_max = check_batch_shape(&self.inner.limits, partition.id, &batch)?;
            total += bytes_max;
            if total > u64::from(limit) {
                return Err(AppendError::BatchTooLarge { partition: partition.id, size: total, limit });
            }
            let mailbox = &partition.link.mailbox;
            let part = Part { partition: partition.id, batch: Content::Batch(batch), expected, bytes_max };
            match by_shard.iter_mut().find(|known| known.shard == mailbox.shard()) {
                Some(known) => {
                    known.indexes.push(index);
                    known.parts.push(part);
                }
                None => by_shard.push(ShardParts {
                    shard: mailbox.shard(),
                    indexes: vec![index],
                    parts: [part].into(),
                }),
            }
        }
        if by_shard.len() > 1 {
            by_shard.iter().try_for_each(|each| self.check_fits_file(&each.parts))?;
        }
        Ok(by_shard)
    }

    /// Extending a WAL file can fail, but a shard can't refuse its part once another may have stored one.
    fn check_fits_file(&self, parts: &[Part]) -> Result<(), AppendError> {
        let limit = request_bytes_max(self.inner.wal_file_bytes).saturating_sub(ATOMIC_OVERHEAD);
        let limit = u32::try_from(limit).unwrap_or(u32::MAX);
        let size: u64 = parts.iter().map(|part| part.bytes_max).sum();
        if size > u64::from(limit) {
            return Err(AppendError::BatchTooLarge { partition: parts[0].partition, size, limit });
        }
        Ok(())
    }

    /// Finds a deleted partition in a cross-shard append. This must be checked before sending, because no
    /// shard can refuse its part once the first is sent.
    fn find_deleted(&self, partitions: &[Partition]) -> Option<PartitionId> {
        let known = |partition: &Partition| {
            let found = self.inner.directory.find(&partition.name);
            found.is_some_and(|(_, id)| id == partition.id)
        };
        let spans =
            partitions.windows(2).any(|pair| pair[0].link.mailbox.shard() != pair[1].link.mailbox.shard());
        partitions.iter().find(|partition| spans && !known(partition)).map(|partition| partition.id)
    }

    /// The caller holds `atomic_order`, so that atomic appends have the same order on every shard.
    fn send_atomic(
        &self,
        destinations: &[Destination],
        by_shard: Vec<ShardParts>,
        slot: Arc<Slot<AtomicAppendResult>>,
    ) -> Sent {
        let link = |shard: ShardId| &self.inner.links[shard.0 as usize];
        let mailboxes: Vec<_> = by_shard.iter().map(|each| link(each.shard).mailbox.clone()).collect();
        // Check all shards first: once one part is sent, all parts must be.
        if let Some(error) = mailboxes.iter().find_map(|mailbox| mailbox.refusal()) {
            return Err(error);
        }
        mailboxes.iter().try_for_each(|mailbox| mailbox.check_backlog())?;
        let spans = by_shard.len() > 1;
        // A part stored on one shard would block that shard's later appends until the full shard has space.
        if let Some(error) = mailboxes.iter().filter(|_| spans).find_map(|mailbox| mailbox.full()) {
            return Err(error);
        }
        let transaction = if spans { self.inner.next_atomic.fetch_add(1, Ordering::Relaxed) } else { 0 };
        let may_refuse = |(each, mailbox): (&ShardParts, &Arc<Mailbox>)| {
            let may_need_keys = mailbox.may_need_keys.load(Ordering::Relaxed);
            mailbox.not_owner().is_some()
                || each
                    .parts
                    .iter()
                    .any(|part| part.expected.is_some() || may_need_keys && !all_keyed(part, false))
        };
        let is_large = |each: &ShardParts| {
            let bytes = each.parts.iter().map(|part| part.bytes_max).sum::<u64>() + ATOMIC_OVERHEAD;
            exceeds_short_file(bytes, self.inner.wal_file_bytes)
        };
        let needs_votes =
            spans && (by_shard.iter().zip(&mailboxes).any(may_refuse) || by_shard.iter().any(is_large));
        let atomic = AtomicAppend::new(transaction, mailboxes, destinations.to_vec(), needs_votes, slot);
        let mut waiting = Vec::new();
        for ShardParts { shard, indexes, parts } in by_shard {
            let budget = parts.iter().map(|part| part.bytes_max).sum();
            let loss_epoch = destinations[indexes[0]].epoch;
            let reply = AppendReply::Atomic(AtomicPart { atomic: atomic.clone(), indexes: indexes.into() });
            let request = AppendRequest { parts, ack: Ack::Flushed, reply, budget, loss_epoch };
            match link(shard).mailbox.send(Request::Append(request)) {
                Ok(waiter) => waiting.extend(waiter),
                Err((request, error)) => request.refuse(error),
            }
        }
        Ok(waiting)
    }
}
