//! What one producer has sent to one partition lately.

use std::collections::VecDeque;

use crate::producers::NewestConnection;
use crate::producers::partition::{BATCHES_KEPT, Verdict};

/// The number of a record that comes `steps` after another: 2^31 - 1 is followed by 0.
pub(super) fn after(sequence: i32, steps: i32) -> i32 {
    sequence.wrapping_add(steps) & i32::MAX
}

/// Sequence numbers wrap, so half of them count as earlier than `other`.
pub(super) fn precedes(sequence: i32, other: i32) -> bool {
    sequence.wrapping_sub(other) & i32::MAX > i32::MAX / 2
}

/// How far a batch has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// Its append is under way, with the ticket of this number.
    InFlight(u64),
    /// Its append failed while others were under way.
    Failed,
    /// It is in the log.
    Appended(Appended),
}

/// What the answer to a duplicate repeats.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Appended {
    pub base_offset: u64,
    pub appended_ms: i64,
}

#[derive(Clone, Copy, Debug)]
struct Sent {
    first: i32,
    count: i32,
    state: State,
}

/// The batches of one epoch of one producer, in order of their sequences and without a gap.
///
/// After a failed append, no batch is admitted until those in flight have ended. The producer then continues
/// after its last batch in the log: clients retry all that failed, in order.
#[derive(Clone, Debug)]
pub(super) struct Batches {
    sent: VecDeque<Sent>,
    /// Sequence of the next record.
    next: i32,
    /// Whether the next batch may leave some out.
    pub may_skip: bool,
    /// Of a transactional producer, under this leader.
    pub connection: NewestConnection,
}

impl Batches {
    /// None yet; the first has this sequence.
    pub(super) fn new(next: i32) -> Batches {
        Batches { sent: VecDeque::new(), next, may_skip: false, connection: NewestConnection::default() }
    }

    /// Whether a batch that starts at `sequence` would leave a gap.
    pub(super) fn ends_before(&self, sequence: i32) -> bool {
        precedes(self.next, sequence)
    }

    /// Those that a log or a snapshot has.
    pub(super) fn push_appended(&mut self, first: i32, count: i32, appended: Appended) {
        self.sent.push_back(Sent { first, count, state: State::Appended(appended) });
        (self.next, self.may_skip) = (after(first, count), false);
        self.settle();
    }

    /// Whether appends are under way.
    pub(super) fn in_flight(&self) -> bool {
        self.sent.iter().any(|sent| matches!(sent.state, State::InFlight(_)))
    }

    /// Those in the log: first sequence, count, and where.
    pub(super) fn appended(&self) -> impl Iterator<Item = (i32, i32, Appended)> {
        self.sent.iter().filter_map(|sent| match sent.state {
            State::Appended(appended) => Some((sent.first, sent.count, appended)),
            _ => None,
        })
    }

    /// The verdict on the retry of a batch that is stored or in flight. None for any other batch.
    pub(super) fn on_retry(&self, first: i32, count: i32) -> Option<Verdict> {
        let mut same = self.sent.iter().filter(|sent| (sent.first, sent.count) == (first, count));
        same.find_map(|sent| match sent.state {
            State::Appended(Appended { base_offset, appended_ms }) => {
                Some(Verdict::Duplicate { base_offset, appended_ms })
            }
            State::InFlight(_) => Some(Verdict::InFlight),
            State::Failed => None,
        })
    }

    /// Takes a batch, or says why not.
    pub(super) fn begin(&mut self, first: i32, count: i32, ticket: u64) -> Result<(), Verdict> {
        self.on_retry(first, count).map_or(Ok(()), Err)?;
        if self.sent.iter().any(|sent| sent.state == State::Failed) {
            return Err(Verdict::InFlight);
        }
        if first != self.next && (!self.may_skip || precedes(first, self.next)) {
            return Err(Verdict::OutOfOrder { expected: self.next });
        }
        self.may_skip = false;
        self.sent.push_back(Sent { first, count, state: State::InFlight(ticket) });
        self.next = after(first, count);
        Ok(())
    }

    /// An append has ended: at a place in the log, or not.
    pub(super) fn end(&mut self, ticket: u64, appended: Option<Appended>) {
        if let Some(sent) = self.sent.iter_mut().find(|sent| sent.state == State::InFlight(ticket)) {
            sent.state = appended.map_or(State::Failed, State::Appended);
            self.settle();
        }
    }

    /// Forgets what no client asks for again, and failures as soon as nothing is under way.
    fn settle(&mut self) {
        let appended = self.appended().count();
        for _ in BATCHES_KEPT..appended {
            // Answers may come out of order; the oldest in the log goes first all the same.
            let oldest = self.sent.iter().position(|sent| matches!(sent.state, State::Appended(_)));
            oldest.and_then(|at| self.sent.remove(at));
        }
        if self.in_flight() {
            return;
        }
        let in_log = |sent: &Sent| matches!(sent.state, State::Appended(_));
        let behind = self.sent.iter().rposition(in_log).map_or(0, |last| last + 1);
        if let Some(failed) = self.sent.get(behind) {
            self.next = failed.first;
        }
        self.sent.retain(in_log);
    }
}
