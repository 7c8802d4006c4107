//! The open transactions of one partition.

use std::collections::BTreeMap;

use kafka_protocol::ResponseError;

use crate::batch::BatchHeader;
use crate::producers::batches::precedes;
use crate::producers::{Fences, Marker, ProducerEpoch, Producers, Stamp, Ticket, Verdict};

#[derive(Clone, Debug)]
pub(super) struct Open {
    pub epoch: i16,
    /// A lower bound, until the append with the number `ticket` has completed.
    pub first: u64,
    ticket: Option<u64>,
    pub started_ms: i64,
    /// Its marker is being appended.
    is_closed: bool,
}

impl Open {
    /// One whose first batch is in the log.
    pub(super) fn stored(epoch: i16, first: u64, started_ms: i64) -> Open {
        Open { epoch, first, ticket: None, started_ms, is_closed: false }
    }
}

/// A producer as DescribeProducers shows it.
#[derive(Debug)]
pub(crate) struct ActiveProducer {
    pub producer: ProducerEpoch,
    pub last_sequence: i32,
    pub seen_ms: i64,
    pub coordinator_epoch: Option<u32>,
    /// The first offset of its open transaction.
    pub open_from: Option<u64>,
}

#[derive(Debug, Default)]
pub(super) struct Transactions {
    pub open: BTreeMap<i64, Open>,
    /// The first offset and the marker of those whose markers may not be committed yet.
    pub ending: Vec<(u64, u64)>,
    fences: Fences<i64>,
}

impl Transactions {
    pub(super) fn appended(&mut self, ticket: &Ticket, offset: u64) {
        let producer = ticket.producer_id;
        let Some(open) = self.open.get_mut(&producer) else { return };
        if open.ticket == Some(ticket.number) {
            open.first = offset;
        }
        // A repeated marker may complete after the producer's next transaction has begun.
        if ticket.marker.is_some() && open.is_closed && open.first <= offset {
            self.ending.push((open.first, offset));
            self.open.remove(&producer);
        }
    }

    pub(super) fn replay(&mut self, header: &BatchHeader, offset: u64) {
        if !header.is_control() {
            let open = Open::stored(header.producer_epoch, offset, header.max_timestamp_ms);
            self.open.entry(header.producer_id).or_insert(open);
        } else if let Some(open) = self.open.remove(&header.producer_id) {
            assert!(open.first <= offset, "a marker follows the records of its transaction");
            self.ending.push((open.first, offset));
        }
    }
}

impl Producers {
    pub(super) fn transactions(&mut self) -> &mut Transactions {
        self.transactions.get_or_insert_default()
    }

    pub(super) fn open(&self, producer: i64) -> Option<&Open> {
        self.transactions.as_ref()?.open.get(&producer)
    }

    /// Whether the producer has records here that no stored marker ends.
    pub(crate) fn has_open(&self, producer: i64) -> bool {
        self.open(producer).is_some()
    }

    /// Whether a batch continues an open transaction, so that the coordinator need not verify it.
    pub(crate) fn is_in_transaction(&self, header: &BatchHeader) -> bool {
        self.open(header.producer_id).is_some_and(|it| it.epoch == header.producer_epoch && !it.is_closed)
    }

    /// Refuses a batch that does not fit its producer's transaction, or lacks the verification to open one.
    pub(crate) fn check_transaction(
        &mut self,
        header: &BatchHeader,
        verified: Option<Stamp>,
    ) -> Result<(), ResponseError> {
        let (id, epoch) = (header.producer_id, header.producer_epoch);
        match (self.open(id), header.is_transactional()) {
            (None, false) => Ok(()),
            (Some(open), _) if epoch < open.epoch => Err(ResponseError::InvalidProducerEpoch),
            (Some(_), true) if self.is_in_transaction(header) => Ok(()),
            (Some(open), true) if open.is_closed => Err(ResponseError::ConcurrentTransactions),
            (Some(_), _) => Err(ResponseError::InvalidTxnState),
            // The retry is verified.
            (None, true) => {
                let stamp = verified.ok_or(ResponseError::ConcurrentTransactions)?;
                self.transactions().fences.pass(id, epoch, stamp)
            }
        }
    }

    /// Whether a transactional batch has used sequence numbers, and is no retry within its transaction.
    ///
    /// When librdkafka aborts, it drops the batches that await a retry, and gives their numbers to new
    /// records. If the dropped batch was stored, the new one looks like its duplicate.
    pub(crate) fn reuses_sequence(&self, header: &BatchHeader, verdict: &Verdict) -> bool {
        match *verdict {
            _ if !header.is_transactional() => false,
            Verdict::Duplicate { base_offset, .. } => {
                self.open(header.producer_id).is_none_or(|open| base_offset < open.first)
            }
            Verdict::OutOfOrder { expected } => precedes(header.base_sequence, expected),
            _ => false,
        }
    }

    /// Opens the transaction of a batch that is about to be appended, unless it is open.
    pub(crate) fn open_transaction(&mut self, header: &BatchHeader, ticket: &Ticket, high_watermark: u64) {
        let open = Open {
            epoch: header.producer_epoch,
            first: high_watermark.max(self.log_end),
            ticket: Some(ticket.number),
            started_ms: ticket.appended_ms,
            is_closed: false,
        };
        self.transactions().open.entry(header.producer_id).or_insert(open);
    }

    /// Admits a marker, which must be appended before the partition's next batch is decided.
    pub(crate) fn begin_marker(&mut self, marker: &Marker, now_ms: i64) -> Result<Ticket, ResponseError> {
        let (ProducerEpoch { id, epoch }, transactions) = (marker.producer, self.transactions());
        transactions.fences.pass(id, epoch, marker.stamp)?;
        transactions.open.entry(id).and_modify(|open| open.is_closed = true);
        Ok(Ticket { marker: Some(marker.is_commit), ..self.issue(id, 1, now_ms, false) })
    }

    /// The marker with which an operator aborts a transaction that is open in this epoch.
    pub(crate) fn forced_abort(&mut self, producer: ProducerEpoch) -> Result<Marker, ResponseError> {
        if self.open(producer.id).ok_or(ResponseError::InvalidTxnState)?.epoch > producer.epoch {
            return Err(ResponseError::InvalidProducerEpoch);
        }
        let stamp = self.transactions().fences.get(&producer.id).unwrap_or_default().1;
        Ok(Marker { producer, is_commit: false, stamp })
    }

    /// The last stable offset: every transaction with records before it has a committed marker.
    pub(crate) fn stable_offset(&mut self, high_watermark: u64) -> u64 {
        let Some(transactions) = &mut self.transactions else { return high_watermark };
        transactions.ending.retain(|(_, marker)| *marker >= high_watermark);
        let ending = transactions.ending.iter().map(|(first, _)| *first);
        transactions.open.values().map(|open| open.first).chain(ending).fold(high_watermark, u64::min)
    }

    pub(crate) fn expire_fences(&mut self, now_ms: i64) {
        self.transactions.iter_mut().for_each(|it| it.fences.expire(now_ms));
    }

    /// When the oldest open transaction began, ms since the Unix epoch.
    pub(crate) fn oldest_open_ms(&self) -> Option<i64> {
        self.transactions.as_ref()?.open.values().map(|open| open.started_ms).min()
    }

    /// The producers that are remembered or have an open transaction.
    pub(crate) fn active(&self) -> Vec<ActiveProducer> {
        let open = self.transactions.iter().flat_map(|it| it.open.keys());
        let ids = std::collections::BTreeSet::from_iter(self.producers.keys().chain(open).copied());
        let describe = |id| {
            let (known, open) = (self.producers.get(&id), self.open(id));
            let fence = self.transactions.as_ref().and_then(|it| it.fences.get(&id));
            let epoch = known.map(|it| it.epoch).max(open.map(|it| it.epoch)).max(fence.map(|it| it.0));
            let last = known.and_then(|it| it.batches.appended().last());
            ActiveProducer {
                producer: ProducerEpoch { id, epoch: epoch.unwrap_or(-1) },
                last_sequence: last.map_or(-1, |(first, count, _)| first.wrapping_add(count - 1) & i32::MAX),
                seen_ms: known.map_or(-1, |it| it.seen_ms),
                coordinator_epoch: fence.map(|(_, stamp)| stamp.coordinator_epoch),
                open_from: open.map(|it| it.first),
            }
        };
        ids.into_iter().map(describe).collect()
    }
}
