//! The records of stored batches: the engine's own, and Kafka's in the partitions of a broker's topics.

use std::collections::BTreeMap;
use std::ops::{ControlFlow, Range};

use anyhow::Context;
use thalweg::{BatchView, Offset, PartitionInfo};
use thalweg_broker::batch::{BatchHeader, is_abort_marker, is_kafka_batch};

use crate::commands::log::ownership;
use crate::records::entry::{Entry, Visit, visit_kafka_batch};
use crate::records::reading::Start;
use crate::terminal::output::warn;

/// The header of a batch that a broker has stored in the partition `name`.
pub(super) fn kafka_header(name: &str, batch: &BatchView) -> Option<BatchHeader> {
    (ownership::is_topic(name) && is_kafka_batch(batch)).then(|| BatchHeader::read(batch.body()).ok())?
}

/// The transactions in a stretch of a partition that are not committed.
#[derive(Default)]
pub(super) struct Uncommitted {
    /// By producer and first offset, the offset of the abort marker.
    aborted: BTreeMap<(i64, Offset), Offset>,
    /// By producer, the first offset.
    open: BTreeMap<i64, Offset>,
    /// The end of the stretch.
    end: Offset,
}

impl Uncommitted {
    /// Takes the next batch of the partition `name`.
    pub(super) fn add(&mut self, name: &str, batch: &BatchView) {
        self.end = batch.end_offset();
        let Some(header) = kafka_header(name, batch).filter(BatchHeader::is_transactional) else { return };
        let (producer, offset) = (header.producer_id, batch.base_offset());
        if !header.is_control() {
            self.open.entry(producer).or_insert(offset);
        } else if let Some(first) = self.open.remove(&producer)
            && is_abort_marker(batch.body())
        {
            self.aborted.insert((producer, first), offset);
        }
    }

    fn contains(&self, producer: i64, offset: Offset) -> bool {
        let last = self.aborted.range((producer, Offset(0))..=(producer, offset)).next_back();
        last.is_some_and(|(_, marker)| offset < *marker)
            || self.open.get(&producer).is_some_and(|first| offset >= *first)
            || offset >= self.end
    }
}

/// What a decoder has left out on purpose, in offsets.
#[derive(Clone, Copy, Default)]
pub(crate) struct Hidden {
    pub markers: u64,
    pub uncommitted: u64,
}

/// Shows the records of one partition's batches, from a start on.
pub(super) struct Decoder {
    name: String,
    start: Start,
    /// A trim may have cut a Kafka batch, which is still stored whole.
    wanted: Range<Offset>,
    /// Only records before this time are shown.
    pub end_ms: Option<i64>,
    /// The transactions to hide. Without it all records are shown.
    pub uncommitted: Option<Uncommitted>,
    pub hidden: Hidden,
}

impl Decoder {
    /// It breaks at the offset `end`.
    pub(super) fn new(info: &PartitionInfo, start: Start, end: Offset) -> Decoder {
        let first = if let Start::Offset(first) = start { first.max(info.log_start) } else { info.log_start };
        Decoder {
            name: info.name.clone(),
            start,
            wanted: first..end,
            end_ms: None,
            uncommitted: None,
            hidden: Hidden::default(),
        }
    }

    pub(super) fn is_transactional(&self, batch: &BatchView) -> bool {
        kafka_header(&self.name, batch).is_some_and(|header| header.is_transactional())
    }

    /// Visits the records of a batch, until `visit` breaks.
    pub(super) fn visit(
        &mut self,
        batch: &BatchView,
        visit: &mut Visit<'_>,
    ) -> anyhow::Result<ControlFlow<()>> {
        let flow = self.visit_records(batch, visit)?;
        // The next batch is not needed, and may be unreadable.
        Ok(if batch.end_offset() >= self.wanted.end { ControlFlow::Break(()) } else { flow })
    }

    fn visit_records(&mut self, batch: &BatchView, visit: &mut Visit<'_>) -> anyhow::Result<ControlFlow<()>> {
        let (base, start, end) = (batch.base_offset(), &mut self.start, self.wanted.end);
        if base >= end {
            return Ok(ControlFlow::Break(()));
        }
        let mut show = |record: &Entry<'_>| match record.offset < end && start.shows(record, self.end_ms) {
            true => visit(record),
            false => Ok(ControlFlow::Continue(())),
        };
        let Some(header) = kafka_header(&self.name, batch) else {
            for record in batch.records() {
                let record = record.with_context(|| format!("batch at offset {base}"))?;
                if show(&Entry::from(&record))?.is_break() {
                    return Ok(ControlFlow::Break(()));
                }
            }
            return Ok(ControlFlow::Continue(()));
        };
        let offsets = batch.end_offset().min(end).0.saturating_sub(base.max(self.wanted.start).0);
        let hides = |uncommitted: &Uncommitted| uncommitted.contains(header.producer_id, base);
        if header.is_control() {
            self.hidden.markers += offsets;
            if self.uncommitted.is_none() && is_abort_marker(batch.body()) {
                warn(format_args!("{:?} has aborted transactions, whose records are shown too", self.name));
            }
        } else if header.is_transactional() && self.uncommitted.as_ref().is_some_and(hides) {
            self.hidden.uncommitted += offsets;
        } else {
            return visit_kafka_batch(batch.body(), base, &self.wanted, &mut show);
        }
        Ok(ControlFlow::Continue(()))
    }
}
