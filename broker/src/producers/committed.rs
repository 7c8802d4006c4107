//! The producers of a replica's committed batches. Such a table only replays, so it is exact at its end.

use crate::batch::BatchHeader;
use crate::producers::Producers;
use crate::producers::aborts::{AbortIndex, Lookup};
use crate::producers::transactions::Open;

impl Producers {
    /// The offset up to which the table reflects the log.
    pub(crate) fn end(&self) -> u64 {
        self.log_end
    }

    /// Every batch before `end` has been replayed, and is committed.
    pub(crate) fn commit_to(&mut self, end: u64) {
        assert!(self.under_way.is_empty(), "a committed table has no append in flight");
        self.log_ends_at(end);
        self.transactions.iter_mut().for_each(|it| it.ending.clear());
    }

    /// Replays the next batch, which `is_abort` if it is such a marker.
    pub(crate) fn replay_committed(
        &mut self,
        header: &BatchHeader,
        offset: u64,
        is_abort: bool,
        now_ms: i64,
    ) {
        if header.is_transactional() {
            let first = self.open(header.producer_id).map(|open| open.first);
            let index = self.abort_index();
            if let Some(first) = first.filter(|_| is_abort) {
                index.insert(header.producer_id, first, offset);
            }
        }
        self.replay(header, offset, now_ms);
    }

    pub(super) fn abort_index(&mut self) -> &mut AbortIndex {
        self.aborts.get_or_insert_with(|| Box::new(AbortIndex::starting_at(self.log_end)))
    }

    /// None if the table has not reached the transaction's marker, or if its index cannot tell.
    pub(super) fn is_aborted(&self, lookup: &Lookup) -> Option<bool> {
        let decided_to = self.open(lookup.producer).map_or(self.log_end, |open| open.first);
        self.aborts.as_ref().filter(|_| lookup.offset < decided_to)?.is_aborted(lookup)
    }

    pub(crate) fn has_aborts_before(&self, offset: u64) -> bool {
        self.aborts.as_ref().is_some_and(|index| index.has_entries_before(offset))
    }

    pub(crate) fn trim_aborts(&mut self, log_start: u64) {
        self.aborts.iter_mut().for_each(|index| index.trim(log_start));
    }

    /// The table has skipped batches, so its index may lack some aborts. A new one starts at its end.
    pub(crate) fn forget_aborts(&mut self) {
        self.aborts = None;
    }

    pub(super) fn open_transactions(&self) -> impl Iterator<Item = (&i64, &Open)> {
        self.transactions.iter().flat_map(|it| &it.open)
    }

    /// Where the oldest transaction without a marker starts.
    pub(crate) fn first_open(&self) -> Option<thalweg::Offset> {
        self.first_open_except(|_| false)
    }

    /// As [`first_open`](Self::first_open), without the transactions of some producers.
    pub(crate) fn first_open_except(&self, is_exempt: impl Fn(i64) -> bool) -> Option<thalweg::Offset> {
        let others = self.open_transactions().filter(|(producer, _)| !is_exempt(**producer));
        others.map(|(_, open)| thalweg::Offset(open.first)).min()
    }

    fn with_transactions_of(mut self, other: &Producers) -> Producers {
        let end = self.log_end;
        for (id, open) in other.open_transactions().filter(|(_, open)| open.first < end) {
            self.transactions().open.insert(*id, open.clone());
        }
        self
    }

    /// A copy for a leader, which continues it with its appends.
    pub(crate) fn fork(&self) -> Producers {
        let (producers, log_end) = (self.producers.clone(), self.log_end);
        Producers { producers, log_end, ..Producers::default() }.with_transactions_of(self)
    }

    /// A copy that goes on replaying committed batches.
    pub(crate) fn fork_committed(&self) -> Producers {
        Producers { aborts: self.aborts.clone(), ..self.fork() }
    }

    /// What the table still knows of the batches before `log_start`. The log has to supply the rest.
    pub(crate) fn rewound(&self, log_start: u64) -> Producers {
        Producers::restore(&self.snapshot().cut(log_start)).with_transactions_of(self)
    }

    /// The records of the open transactions were deleted unread, and perhaps their markers too. A later
    /// batch opens its transaction again.
    pub(crate) fn forget_transactions(&mut self) {
        self.transactions = None;
    }

    /// Drops from a leader's table the producers that the `committed` one has forgotten, unless they were
    /// seen after `idle_ms`. Only the leader's table knows of their retries.
    pub(crate) fn forget_like(&mut self, committed: &Producers, idle_ms: i64) {
        self.producers.retain(|id, known| {
            committed.producers.contains_key(id)
                || known.seen_ms > idle_ms
                || known.batches.in_flight()
                || known.batches.appended().any(|(_, _, at)| at.base_offset >= committed.log_end)
        });
    }
}
