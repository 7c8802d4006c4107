//! The producers of a replica's committed batches. Such a table only replays, so it is exact at its end.

use crate::producers::Producers;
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

    pub(super) fn open_transactions(&self) -> impl Iterator<Item = (&i64, &Open)> {
        self.transactions.iter().flat_map(|it| &it.open)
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

    /// What the table still knows of the batches before `log_start`. The log has to supply the rest.
    pub(crate) fn rewound(&self, log_start: u64) -> Producers {
        Producers::restore(&self.snapshot().cut(log_start)).with_transactions_of(self)
    }

    /// The records of the open transactions were deleted unread, and perhaps their markers too. A later
    /// batch opens its transaction again.
    pub(crate) fn forget_transactions(&mut self) {
        self.transactions = None;
    }

    /// Drops from a leader's table the producers that the `committed` one has forgotten.
    pub(crate) fn forget_like(&mut self, committed: &Producers) {
        self.producers.retain(|id, known| {
            committed.producers.contains_key(id)
                || known.batches.in_flight()
                || known.batches.appended().any(|(_, _, at)| at.base_offset >= committed.log_end)
        });
    }
}
