//! The transactions in one partition: which are open, and which were aborted.
//!
//! Snapshots have the open ones. The outcome of an older one is in its marker, for which a fetch searches the
//! log.

use std::collections::{BTreeMap, VecDeque};

use kafka_protocol::ResponseError;

use crate::batch::BatchHeader;
use crate::producers::batches::precedes;
use crate::producers::{Fences, Marker, ProducerEpoch, Producers, Stamp, Ticket, Verdict};

/// Aborted transactions, and searches, that a partition remembers.
const REMEMBERED_MAX: usize = 256;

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

#[derive(Debug)]
struct Aborted {
    producer: i64,
    first: u64,
    marker: u64,
}

/// How far the log has been searched for the marker of a producer's transaction that is open at `from`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Search {
    pub producer: i64,
    from: u64,
    /// The marker is here or later.
    pub to: u64,
    pub is_aborted: Option<bool>,
}

impl Search {
    pub(crate) fn new(producer: i64, from: u64) -> Search {
        Search { producer, from, to: from, is_aborted: None }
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
    /// Every aborted transaction whose marker is at `aborted_from` or later.
    aborted: VecDeque<Aborted>,
    aborted_from: u64,
    searches: VecDeque<Search>,
}

impl Transactions {
    pub(super) fn appended(&mut self, ticket: &Ticket, offset: u64) {
        let producer = ticket.producer_id;
        let Some(open) = self.open.get_mut(&producer) else { return };
        if open.ticket == Some(ticket.number) {
            open.first = offset;
        }
        // A repeated marker may complete after the producer's next transaction has begun.
        let Some(is_commit) = ticket.marker.filter(|_| open.is_closed && open.first <= offset) else {
            return;
        };
        let first = open.first;
        self.open.remove(&producer);
        self.ending.push((first, offset));
        if !is_commit {
            let place = self.aborted.partition_point(|it| it.marker < offset);
            self.aborted.insert(place, Aborted { producer, first, marker: offset });
        }
        if self.aborted.len() > REMEMBERED_MAX
            && let Some(oldest) = self.aborted.pop_front()
        {
            self.aborted_from = self.aborted_from.max(oldest.marker + 1);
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
        // The replay may have started inside a transaction, so its aborts are left to the search.
        self.aborted_from = offset + 1;
    }
}

impl Producers {
    pub(super) fn transactions(&mut self) -> &mut Transactions {
        let aborted_from = self.log_end;
        self.transactions
            .get_or_insert_with(|| Box::new(Transactions { aborted_from, ..Transactions::default() }))
    }

    fn open(&self, producer: i64) -> Option<&Open> {
        self.transactions.as_ref()?.open.get(&producer)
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

    /// Advances a search as far as earlier ones have come.
    pub(crate) fn resume(&mut self, search: &mut Search) {
        let covers = |it: &Search| it.producer == search.producer && (it.from..=it.to).contains(&search.to);
        if let Some(earlier) = self.transactions().searches.iter().rfind(|it| covers(it)) {
            (search.to, search.is_aborted) = (earlier.to, earlier.is_aborted);
        }
    }

    /// Advances a search as far as memory knows. Its transaction has records before the last stable offset.
    pub(crate) fn recall(&mut self, search: &mut Search) {
        self.resume(search);
        let Transactions { aborted, aborted_from, .. } = self.transactions();
        if search.is_aborted.is_none() && search.to >= *aborted_from {
            let mut later = aborted.range(aborted.partition_point(|it| it.marker < search.to)..);
            let next = later.find(|it| it.producer == search.producer);
            search.is_aborted = Some(next.is_some_and(|it| it.first < search.to));
        }
    }

    /// Remembers a search, so that the next fetch of a long transaction does not repeat it.
    pub(crate) fn remember(&mut self, search: Search) {
        let searches = &mut self.transactions().searches;
        searches.retain(|it| (it.producer, it.from) != (search.producer, search.from));
        searches.push_back(search);
        searches.drain(..searches.len().saturating_sub(REMEMBERED_MAX));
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
