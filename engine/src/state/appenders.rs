//! The shard's side of its appenders: it cuts their buffers into batches, and queues those as appends.

use std::sync::Arc;

use thalweg_io::Nanos;
use thalweg_io::spsc::Consumer;

use crate::ids::{Offset, PartitionId};
use crate::mailbox::append::{Ack, AppendError};
use crate::mailbox::appender::AppenderStatus;
use crate::mailbox::content::Content;
use crate::mailbox::request::{AppendReply, AppendRequest, Arrival, Part};
use crate::record::entries::Entries;
use crate::state::State;

/// One appender.
pub(crate) struct Source {
    pub status: Arc<AppenderStatus>,
    pub buffer: Consumer,
    /// The offset of the first record that is not queued.
    pub next_offset: Offset,
    pub batch_bytes_max: usize,
}

impl Source {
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
            loss_epoch: 0,
        }))
    }
}

/// The appenders whose buffers a shard reads.
#[derive(Default)]
pub(crate) struct Appenders {
    sources: Vec<Source>,
    /// The index of the appender whose turn is next.
    next: usize,
    /// Whether the last look at the buffers found records.
    pub are_active: bool,
}

impl Appenders {
    pub(crate) fn is_empty(&self) -> bool {
        self.sources.is_empty()
    }

    pub(crate) fn insert(&mut self, source: Source) {
        self.sources.push(source);
    }

    fn running(&self) -> impl Iterator<Item = &Source> {
        self.sources.iter().filter(|source| !source.status.is_stopped())
    }

    pub(crate) fn status(&self, partition: PartitionId) -> Option<&AppenderStatus> {
        self.running().map(|source| &*source.status).find(|status| status.partition == partition)
    }

    /// Whether a buffer has records that are not queued.
    pub(crate) fn have_records(&self) -> bool {
        self.running().any(|source| !source.status.is_held() && source.buffer.has_more())
    }

    /// The bytes of the batches that are queued, and not yet copied into a commit group.
    pub(crate) fn queued_bytes(&self) -> u64 {
        self.running().map(|source| source.buffer.lent()).sum()
    }

    /// The bytes that the last look left in the buffers.
    pub(crate) fn backlog(&self) -> u64 {
        self.running().filter(|source| !source.status.is_held()).map(|source| source.buffer.backlog()).sum()
    }

    /// Ends all appenders, because the shard has ended.
    pub(crate) fn fail(&mut self, error: &AppendError) {
        self.sources.drain(..).for_each(|source| source.status.fail(error.clone()));
    }
}

impl State {
    /// Queues batches from each appender in turn, until they amount to `bytes_max`. Returns whether there
    /// were any.
    pub(crate) fn queue_appended(&mut self, bytes_max: u64, now: Nanos) -> bool {
        let mut appenders = std::mem::take(&mut self.appenders);
        appenders.sources.retain(|source| !source.status.is_stopped());
        appenders.sources.iter_mut().for_each(|source| source.buffer.refresh());
        let (before, count) = (self.arrivals.len(), appenders.sources.len());
        let (mut bytes, mut empty) = (appenders.queued_bytes(), 0);
        while bytes < bytes_max && empty < count {
            let index = appenders.next % count;
            (appenders.next, empty) = (index + 1, empty + 1);
            if !appenders.sources[index].status.is_held()
                && let Some(batch) = appenders.sources[index].cut()
            {
                (bytes, empty) = (bytes + batch.bytes_max(), 0);
                self.queue(batch, now);
            }
        }
        appenders.are_active = bytes > 0;
        self.appenders = appenders;
        self.arrivals.len() > before
    }

    /// Queues all records of the appenders that `ends` gives an error for, and ends them after those.
    pub(crate) fn close_appenders(&mut self, now: Nanos, ends: impl Fn(PartitionId) -> Option<AppendError>) {
        let closing = self.appenders.sources.extract_if(.., |source| ends(source.status.partition).is_some());
        for mut source in Vec::from_iter(closing).into_iter().filter(|source| !source.status.is_stopped()) {
            let error = ends(source.status.partition).expect("the appender is closing");
            source.status.clone().stop_after(error, || {
                source.buffer.refresh();
                while let Some(batch) = source.cut() {
                    self.queue(batch, now);
                }
                source.next_offset
            });
        }
    }
}
