//! The idempotent producers of one partition: what is asked before each append.

use std::collections::{BTreeMap, VecDeque};

use crate::batch::BatchHeader;
use crate::producers::aborts::AbortIndex;
use crate::producers::batches::{Appended, Batches};
use crate::producers::transactions::Transactions;

/// Batches of a producer that are known again. Clients have 5 under way at most.
pub(crate) const BATCHES_KEPT: usize = 5;

/// A producer that was not heard of for so long is forgotten, ms. A day, as in Kafka
/// (`producer.id.expiration.ms`). It may go on with any sequence then.
pub(crate) const IDLE_MS_MAX: i64 = 86_400_000;

/// What becomes of a batch.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// Append it, before the next batch of this partition is asked about.
    Append(Ticket),
    /// It is in the log already: answer as the first time.
    Duplicate {
        /// The offset it got.
        base_offset: u64,
        /// When it was appended, ms since the Unix epoch.
        appended_ms: i64,
    },
    /// It depends on appends under way: the same batch's, or those behind a failed one. Ask again when one of
    /// this partition has ended.
    InFlight,
    /// It does not follow what the producer sent before.
    OutOfOrder {
        /// The sequence that would.
        expected: i32,
    },
    /// The producer has a newer epoch: this is an instance that was replaced.
    Fenced {
        /// The newest epoch.
        epoch: i16,
    },
}

/// An append under way. It has to come back, by [`Producers::appended`] or [`Producers::failed`], also if the
/// client has gone: without that the producer's next batches wait for ever.
#[derive(Debug, PartialEq, Eq)]
#[must_use = "the producer's next batches wait for it"]
pub(crate) struct Ticket {
    pub(super) number: u64,
    pub(super) producer_id: i64,
    pub(super) count: u64,
    pub(super) appended_ms: i64,
    pub(super) expected_offset: Option<u64>,
    /// For a marker, whether it commits.
    pub(super) marker: Option<bool>,
}

impl Ticket {
    /// The offset that the batch must get, if others of its producer are under way before it: should one of
    /// them fail, this one must not come into the log without it. Append it on that condition.
    #[must_use]
    pub(crate) fn expected_offset(&self) -> Option<u64> {
        self.expected_offset
    }

    pub(crate) fn appended_ms(&self) -> i64 {
        self.appended_ms
    }
}

/// One producer, as its last epoch.
#[derive(Clone, Debug)]
pub(super) struct Producer {
    pub epoch: i16,
    pub batches: Batches,
    /// When it was last heard of, ms since the Unix epoch.
    pub seen_ms: i64,
}

/// The time that the response to a batch carries. If the batch was stamped, it must be that stamp.
fn appended_ms(header: &BatchHeader, now_ms: i64) -> i64 {
    if header.has_append_time() { header.max_timestamp_ms } else { now_ms }
}

/// The idempotent producers of one partition. Knows no clock, no disk and no client.
#[derive(Debug, Default)]
pub(crate) struct Producers {
    pub(super) producers: BTreeMap<i64, Producer>,
    /// Appends under way by number, and where the log ended when each began: it gets no offset below that.
    pub(super) under_way: VecDeque<(u64, u64)>,
    pub(super) tickets: u64,
    /// Behind the last batch that is known to be in the log.
    pub(super) log_end: u64,
    /// Where the log ends once everything under way is in it. Not known after a failure, until nothing is
    /// under way.
    pub(super) expected_end: Option<u64>,
    /// None until the partition meets one.
    pub(super) transactions: Option<Box<Transactions>>,
    /// Only a committed table has one, from its first transactional batch on.
    pub(super) aborts: Option<Box<AbortIndex>>,
}

impl Producers {
    /// Decides about a batch that [`check_produced`](crate::batch::check_produced) has let through.
    ///
    /// A producer that is not known may begin with any sequence: it may have been forgotten.
    pub(crate) fn begin(&mut self, header: &BatchHeader, now_ms: i64) -> Verdict {
        let known = self.producers.get(&header.producer_id);
        let follows = header.is_idempotent() && known.is_some_and(|known| known.batches.in_flight());
        if follows && self.expected_end.is_none() {
            return Verdict::InFlight;
        }
        if header.is_idempotent()
            && let Err(verdict) = self.enter(header, now_ms, self.tickets)
        {
            return verdict;
        }
        let count = header.count.unsigned_abs().into();
        Verdict::Append(self.issue(header.producer_id, count, appended_ms(header, now_ms), follows))
    }

    /// Begins an append. If it `follows` others of its producer, it must get the expected offset.
    pub(super) fn issue(&mut self, producer_id: i64, count: u64, now_ms: i64, follows: bool) -> Ticket {
        let number = self.tickets;
        if self.under_way.is_empty() {
            self.expected_end = Some(self.log_end);
        }
        self.tickets += 1;
        self.under_way.push_back((number, self.log_end));
        let expected_offset = self.expected_end.filter(|_| follows);
        self.expected_end = self.expected_end.map(|end| end + count);
        Ticket { number, producer_id, count, appended_ms: now_ms, expected_offset, marker: None }
    }

    fn enter(&mut self, header: &BatchHeader, now_ms: i64, ticket: u64) -> Result<(), Verdict> {
        let BatchHeader { producer_epoch: epoch, base_sequence: first, count, .. } = *header;
        match self.producers.get_mut(&header.producer_id) {
            Some(known) if epoch < known.epoch => return Err(Verdict::Fenced { epoch: known.epoch }),
            Some(known) if epoch == known.epoch => {
                known.seen_ms = known.seen_ms.max(now_ms);
                return known.batches.begin(first, count, ticket);
            }
            // A new epoch starts to count anew.
            Some(_) if first != 0 => return Err(Verdict::OutOfOrder { expected: 0 }),
            _ => {}
        }
        let mut batches = Batches::new(first);
        batches.begin(first, count, ticket)?;
        self.producers.insert(header.producer_id, Producer { epoch, batches, seen_ms: now_ms });
        Ok(())
    }

    /// The batch is in the log, from this offset on.
    pub(crate) fn appended(&mut self, ticket: Ticket, base_offset: u64) {
        debug_assert!(ticket.number < self.tickets, "the ticket belongs to this partition");
        self.log_end = self.log_end.max(base_offset + ticket.count);
        if let Some(transactions) = &mut self.transactions {
            transactions.appended(&ticket, base_offset);
        }
        let appended = Appended { base_offset, appended_ms: ticket.appended_ms };
        self.finish(&ticket, Some(appended));
    }

    /// The batch is not in the log, and will not come there.
    ///
    /// Later ones of the same producer do not come there either, if they were appended with the
    /// [offset they must get](Ticket::expected_offset): clients then send all of them again, in order. If one
    /// does, this batch is refused from then on, and its sender told so, rather than put behind it.
    pub(crate) fn failed(&mut self, ticket: Ticket) {
        self.expected_end = None;
        self.finish(&ticket, None);
    }

    fn finish(&mut self, ticket: &Ticket, appended: Option<Appended>) {
        // Numbers ascend, and they end nearly in that order.
        if let Ok(at) = self.under_way.binary_search_by_key(&ticket.number, |(number, _)| *number) {
            self.under_way.remove(at);
        }
        if let Some(producer) =
            self.producers.get_mut(&ticket.producer_id).filter(|_| ticket.marker.is_none())
        {
            producer.batches.end(ticket.number, appended);
        }
    }

    /// Learns of a batch from the log itself, in its order: what is there was decided before.
    ///
    /// Batches that are known already change nothing, so a replay may begin too early.
    pub(crate) fn replay(&mut self, header: &BatchHeader, base_offset: u64, now_ms: i64) {
        // Compaction lowers the count, but a retry has all records.
        let count = header.count.max(header.last_offset_delta.saturating_add(1));
        let end = base_offset + u64::from(count.unsigned_abs());
        if header.is_transactional() && end > self.log_end {
            self.transactions().replay(header, base_offset);
        }
        self.log_end = self.log_end.max(end);
        if !header.is_idempotent() || header.is_control() {
            return;
        }
        let BatchHeader { producer_epoch: epoch, base_sequence: first, .. } = *header;
        let appended_ms = appended_ms(header, now_ms);
        let fresh = || Producer { epoch, batches: Batches::new(first), seen_ms: now_ms };
        let known = self.producers.entry(header.producer_id).or_insert_with(fresh);
        let last = known.batches.appended().last().map(|(_, _, appended)| appended.base_offset);
        if last.is_some_and(|last| base_offset <= last) || epoch < known.epoch {
            return;
        }
        if epoch > known.epoch {
            *known = fresh();
        }
        known.seen_ms = known.seen_ms.max(now_ms);
        known.batches.push_appended(first, count, Appended { base_offset, appended_ms });
    }

    /// To be called after a replay: the log ends here. Its last records may have been deleted.
    pub(crate) fn log_ends_at(&mut self, end: u64) {
        self.log_end = self.log_end.max(end);
    }

    /// To be called after a replay that may have missed a producer's last batches, because they were
    /// compacted or deleted: each may go on ahead of what was found, once.
    pub(crate) fn allow_skips(&mut self) {
        self.producers.values_mut().for_each(|known| known.batches.may_skip = true);
    }

    /// Lets the producers that were last seen by a clock that was ahead count as seen at `now_ms`.
    pub(crate) fn correct_times(&mut self, now_ms: i64) {
        let ahead = self
            .producers
            .values_mut()
            .filter(|known| thalweg::internal::record::is_ahead(known.seen_ms, now_ms));
        ahead.for_each(|known| known.seen_ms = now_ms);
    }

    /// Every batch below this offset has been heard of.
    pub(super) fn complete_to(&self) -> u64 {
        // The oldest append under way has the lowest bound.
        self.under_way.front().map_or(self.log_end, |(_, log_end)| *log_end)
    }
}
