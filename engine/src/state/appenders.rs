//! The shard's side of its appenders: it cuts their buffers into batches, and queues those as appends.
//!
//! The shard looks only at *active* appenders. One that has had no record for a while is *idle*, and costs
//! nothing until it rings the [`Doorbell`].

use std::collections::BTreeMap;
use std::sync::Arc;

use thalweg_io::Nanos;
use thalweg_io::spsc::Consumer;

use crate::ids::{Offset, PartitionId};
use crate::mailbox::append::{Ack, AppendError};
use crate::mailbox::appender::AppenderStatus;
use crate::mailbox::chain::Guard;
use crate::mailbox::content::Content;
use crate::mailbox::doorbell::{Doorbell, bit_of};
use crate::mailbox::request::{AppendReply, AppendRequest, Arrival, Part};
use crate::record::entries::Entries;
use crate::state::State;
use crate::state::early::EarlyReaders;

/// An appender is idle after this long without a record. Its next one then costs it a few cache misses, which
/// a steady stream should not pay.
const IDLE_AFTER_NS: u64 = 1_000_000;

#[cfg(test)]
thread_local! {
    /// How often this thread's shards have looked at an appender.
    pub(crate) static LOOKS: std::cell::Cell<u64> = const { std::cell::Cell::new(0) };
}

/// One appender.
pub(crate) struct Source {
    status: Arc<AppenderStatus>,
    buffer: Consumer,
    /// The offset of the first record that is not queued.
    next_offset: Offset,
    batch_bytes_max: usize,
    /// When the shard last found records in the buffer.
    last_active: Nanos,
}

impl Source {
    pub(crate) fn new(
        status: Arc<AppenderStatus>,
        buffer: Consumer,
        next_offset: Offset,
        batch_bytes_max: usize,
    ) -> Source {
        Source { status, buffer, next_offset, batch_bytes_max, last_active: Nanos(0) }
    }

    fn is_running(&self) -> bool {
        #[cfg(test)]
        LOOKS.set(LOOKS.get() + 1);
        !self.status.is_stopped()
    }

    /// Looks at the buffer. Returns whether the appender has become idle, and so rings for its next record.
    fn refresh(&mut self, now: Nanos) -> bool {
        self.buffer.refresh();
        if self.buffer.backlog() > 0 || self.buffer.lent() > 0 {
            self.last_active = now;
        }
        if now.since(self.last_active) < IDLE_AFTER_NS {
            return false;
        }
        let has_records = self.status.bell.arm(|| self.buffer.has_more());
        if has_records {
            self.status.bell.disarm();
            self.buffer.refresh();
        }
        !has_records
    }

    /// The next batch. It expects its offset, so after one refusal the shard refuses all later ones.
    fn cut(&mut self) -> Option<Arrival> {
        let (entries, bytes_max) = Entries::take(&mut self.buffer, self.batch_bytes_max)?;
        let expected = Some(self.next_offset);
        self.next_offset = self.next_offset.plus(entries.count.into());
        let batch = Content::Entries(entries);
        Some(Arrival::Append(AppendRequest {
            parts: [Part { partition: self.status.partition, batch, expected, bytes_max }].into(),
            ack: Ack::Flushed,
            reply: AppendReply::Appender(self.status.clone()),
            budget: 0,
            guard: Guard::Epoch(0),
        }))
    }
}

/// Orders idle appenders by their bit in the doorbell.
fn idle_key(partition: PartitionId) -> (u32, PartitionId) {
    (bit_of(partition.0), partition)
}

/// The appenders whose buffers a shard reads.
#[derive(Default)]
pub(crate) struct Appenders {
    active: Vec<Source>,
    /// These have no queued batches, and their bells were armed while their buffers were empty.
    idle: BTreeMap<(u32, PartitionId), Source>,
    /// The index of the active appender whose turn is next.
    next: usize,
    /// Whether the last look at the buffers found records.
    pub are_active: bool,
}

impl Appenders {
    pub(crate) fn is_empty(&self) -> bool {
        self.active.is_empty() && self.idle.is_empty()
    }

    pub(crate) fn insert(&mut self, source: Source) {
        let partition = source.status.partition;
        assert!(!self.idle.contains_key(&idle_key(partition)), "a partition has one appender at a time");
        self.active.push(source);
    }

    fn remove(&mut self, partition: PartitionId) -> Option<Source> {
        self.idle.remove(&idle_key(partition)).or_else(|| {
            let index = self.active.iter().position(|it| it.status.partition == partition)?;
            Some(self.active.remove(index))
        })
    }

    fn remove_all(&mut self) -> Vec<Source> {
        self.active.drain(..).chain(std::mem::take(&mut self.idle).into_values()).collect()
    }

    fn running(&self) -> impl Iterator<Item = &Source> {
        self.active.iter().filter(|source| source.is_running())
    }

    pub(crate) fn status(&self, partition: PartitionId) -> Option<&AppenderStatus> {
        let active = || self.active.iter().find(|source| source.status.partition == partition);
        self.idle.get(&idle_key(partition)).or_else(active).map(|source| &*source.status)
    }

    /// Looks at the buffers of the appenders that are active or have rung, and sets the idle ones aside.
    fn refresh(&mut self, doorbell: &Doorbell, now: Nanos) {
        for bit in doorbell.take_bits() {
            let rung = self.idle.extract_if((bit, PartitionId(0))..(bit + 1, PartitionId(0)), |_, _| true);
            self.active.extend(rung.map(|(_, source)| source));
        }
        self.active.retain(Source::is_running);
        for source in self.active.extract_if(.., |source| source.refresh(now)) {
            self.idle.insert(idle_key(source.status.partition), source);
        }
    }

    /// Whether a buffer may have records that are not queued.
    pub(crate) fn have_records(&self, doorbell: &Doorbell) -> bool {
        // An appender that has ended may have left its bit.
        (!self.is_empty() && doorbell.has_bits())
            || self.running().any(|source| !source.status.is_held() && source.buffer.has_more())
    }

    /// As [`have_records`](Self::have_records), for the partitions that have early readers.
    pub(crate) fn have_early_records(&self, doorbell: &Doorbell, early: &EarlyReaders) -> bool {
        let is_wanted =
            |source: &&Source| early.contains(source.status.partition) && !source.status.is_held();
        (!self.is_empty() && doorbell.has_bits())
            || self.running().filter(is_wanted).any(|it| it.buffer.has_more())
    }

    /// The bytes of the batches that are queued, and not yet copied into a commit group.
    pub(crate) fn queued_bytes(&self) -> u64 {
        self.running().map(|source| source.buffer.lent()).sum()
    }

    /// The bytes that the last look left in the buffers.
    pub(crate) fn backlog(&self) -> u64 {
        self.running().filter(|source| !source.status.is_held()).map(|source| source.buffer.backlog()).sum()
    }

    /// Ends the partition's appender at its last durable record, unless it has stopped.
    pub(crate) fn end(&mut self, partition: PartitionId, error: AppendError) {
        if let Some(source) = self.remove(partition).filter(Source::is_running) {
            source.status.fail(error);
        }
    }

    /// Ends all appenders, because the shard has ended.
    pub(crate) fn fail(&mut self, error: &AppendError) {
        self.remove_all().into_iter().for_each(|source| source.status.fail(error.clone()));
    }
}

impl State {
    /// Queues batches from each appender in turn, until they amount to `bytes_max`. Returns whether there
    /// were any.
    pub(crate) fn queue_appended(&mut self, doorbell: &Doorbell, bytes_max: u64, now: Nanos) -> bool {
        let mut appenders = std::mem::take(&mut self.appenders);
        appenders.refresh(doorbell, now);
        let (before, count) = (self.arrivals.len(), appenders.active.len());
        let (mut bytes, mut empty) = (appenders.queued_bytes(), 0);
        while bytes < bytes_max && empty < count {
            let index = appenders.next % count;
            (appenders.next, empty) = (index + 1, empty + 1);
            if !appenders.active[index].status.is_held()
                && let Some(batch) = appenders.active[index].cut()
            {
                (bytes, empty) = (bytes + batch.bytes_max(), 0);
                self.queue(batch, now);
            }
        }
        appenders.are_active = bytes > 0;
        self.appenders = appenders;
        self.arrivals.len() > before
    }

    /// Queues one batch from each appender whose partition has early readers. Returns whether there was any.
    pub(crate) fn queue_appended_early(&mut self, doorbell: &Doorbell, now: Nanos) -> bool {
        let (mut appenders, before) = (std::mem::take(&mut self.appenders), self.arrivals.len());
        appenders.refresh(doorbell, now);
        for source in &mut appenders.active {
            if self.early.contains(source.status.partition)
                && !source.status.is_held()
                && let Some(batch) = source.cut()
            {
                self.queue(batch, now);
            }
        }
        self.appenders = appenders;
        self.arrivals.len() > before
    }

    /// Whether the shard looks at appenders' buffers during a commit. It stops while a batch that it has
    /// taken cannot join the open group, and so takes no more than a group.
    pub(crate) fn awaits_early_records(&self) -> bool {
        self.early.have_appenders && !self.may_have_accepted && !self.appenders.is_empty()
    }

    /// Queues all records of the partition's appender, and ends it after those.
    pub(super) fn close_appender(&mut self, partition: PartitionId, now: Nanos) {
        if let Some(source) = self.appenders.remove(partition) {
            self.close_source(source, AppendError::AppenderClosed(partition), now);
        }
    }

    /// The same for all appenders, because the log is closing.
    pub(crate) fn close_appenders(&mut self, now: Nanos) {
        for source in self.appenders.remove_all() {
            self.close_source(source, AppendError::Closed, now);
        }
    }

    fn close_source(&mut self, mut source: Source, error: AppendError, now: Nanos) {
        if !source.is_running() {
            return;
        }
        source.status.clone().stop_after(error, || {
            source.buffer.refresh();
            while let Some(batch) = source.cut() {
                self.queue(batch, now);
            }
            source.next_offset
        });
    }
}
