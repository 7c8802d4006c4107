//! The state of one transactional id, and the rules by which it changes. It has no clock and does no I/O.

use kafka_protocol::ResponseError;
use serde::{Deserialize, Serialize};

use crate::producers::ProducerEpoch;
use crate::transactions::Participants;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub(crate) enum State {
    Empty,
    Ongoing,
    /// The decision is made, and markers with this producer and epoch are due.
    Ending {
        is_commit: bool,
        marker: ProducerEpoch,
    },
    Ended {
        is_commit: bool,
    },
}

impl State {
    /// Kafka's name for it.
    pub(crate) fn name(self) -> &'static str {
        match self {
            State::Empty => "Empty",
            State::Ongoing => "Ongoing",
            State::Ending { is_commit: true, .. } => "PrepareCommit",
            State::Ending { is_commit: false, .. } => "PrepareAbort",
            State::Ended { is_commit: true } => "CompleteCommit",
            State::Ended { is_commit: false } => "CompleteAbort",
        }
    }

    pub(crate) fn is_open(self) -> bool {
        matches!(self, State::Ongoing | State::Ending { .. })
    }
}

/// A transactional id as it is stored. `docs/internals/format.md`, "Broker metadata".
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Record {
    pub producer: ProducerEpoch,
    /// What the same producer was before its last bump, so that it can retry that request.
    pub previous: Option<ProducerEpoch>,
    pub timeout_ms: u32,
    pub state: State,
    pub participants: Participants,
    /// When the last transaction began, ms since the Unix epoch; -1 before the first.
    pub started_ms: i64,
    pub updated_ms: i64,
}

/// What a request needs.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// Nothing: it repeats the request that led to this state.
    Retry,
    Change,
}

impl Record {
    pub(crate) fn new(producer: ProducerEpoch, previous: Option<ProducerEpoch>, timeout_ms: u32) -> Record {
        let participants = Participants::default();
        Record {
            producer,
            previous,
            timeout_ms,
            state: State::Empty,
            participants,
            started_ms: -1,
            updated_ms: 0,
        }
    }

    /// The producer's next epoch. None if it needs a new id: the very last epoch is reserved for markers.
    pub(crate) fn bumped(&self) -> Option<ProducerEpoch> {
        let epoch = self.producer.epoch.checked_add(1).filter(|epoch| *epoch < i16::MAX)?;
        Some(ProducerEpoch { epoch, ..self.producer })
    }

    pub(crate) fn check(&self, producer: ProducerEpoch) -> Result<(), ResponseError> {
        if producer == self.producer {
            Ok(())
        } else if producer.id == self.producer.id || self.previous.is_some_and(|it| it.id == producer.id) {
            Err(ResponseError::ProducerFenced)
        } else {
            Err(ResponseError::InvalidProducerIdMapping)
        }
    }

    /// InitProducerId. A producer that recovers from an error says who it was (KIP-360).
    pub(crate) fn init(&self, former: Option<ProducerEpoch>) -> Result<Step, ResponseError> {
        match former {
            Some(_) if former == self.previous => Ok(Step::Retry),
            Some(former) if former != self.producer => Err(ResponseError::ProducerFenced),
            _ => Ok(Step::Change),
        }
    }

    /// EndTxn. A producer that `bumps` gets a new epoch with each transaction (KIP-890), and may abort one
    /// that the coordinator has never heard of.
    pub(crate) fn end(
        &self,
        producer: ProducerEpoch,
        is_commit: bool,
        bumps: bool,
    ) -> Result<Step, ResponseError> {
        let is_retry = bumps && self.previous == Some(producer) && matches!(self.state, State::Ended { .. });
        if !is_retry {
            self.check(producer)?;
        }
        match self.state {
            State::Ongoing => Ok(Step::Change),
            state if (is_retry || !bumps) && state == (State::Ended { is_commit }) => Ok(Step::Retry),
            // Only the coordinator aborts behind a producer's back, after a timeout.
            State::Ended { is_commit: false } if is_retry => Err(ResponseError::ProducerFenced),
            _ if bumps && !is_retry && !is_commit => Ok(Step::Change),
            _ => Err(ResponseError::InvalidTxnState),
        }
    }

    pub(crate) fn has(&self, participants: &Participants) -> bool {
        self.state == State::Ongoing && self.participants.includes(participants)
    }

    pub(crate) fn with(&self, more: &Participants, now_ms: i64) -> Record {
        let started_ms = if self.state == State::Ongoing { self.started_ms } else { now_ms };
        let mut next = Record { state: State::Ongoing, started_ms, ..self.clone() };
        next.participants.extend(more.iter());
        next
    }

    /// The decision. With a `successor`, the markers fence the producer's present epoch.
    pub(crate) fn ending(&self, is_commit: bool, successor: Option<ProducerEpoch>) -> Record {
        let Some(producer) = successor else {
            return Record { state: State::Ending { is_commit, marker: self.producer }, ..self.clone() };
        };
        let marker = ProducerEpoch { epoch: self.producer.epoch.saturating_add(1), ..self.producer };
        let state = State::Ending { is_commit, marker };
        Record { producer, previous: Some(self.producer), state, ..self.clone() }
    }

    /// Gives the id to another `producer`. An open transaction is aborted, and a decision still holds.
    pub(crate) fn fenced(&self, producer: ProducerEpoch) -> Record {
        let next = match self.state {
            State::Ongoing => self.ending(false, Some(producer)),
            State::Ending { .. } => self.clone(),
            State::Empty | State::Ended { .. } => Record::new(producer, None, self.timeout_ms),
        };
        Record { producer, previous: None, updated_ms: self.updated_ms, ..next }
    }

    /// The marker that is due, if the decision is to commit.
    pub(crate) fn commit_marker(&self) -> Option<ProducerEpoch> {
        if let State::Ending { is_commit: true, marker } = self.state { Some(marker) } else { None }
    }

    /// Whether it is the decision about a transaction that has begun, or its completion. These may use the
    /// disk's reserve. Each follows one record that may not, so clients cannot repeat them on a full disk.
    pub(crate) fn ends_transaction(&self) -> bool {
        match self.state {
            State::Ending { .. } => self.participants != Participants::default(),
            State::Ended { .. } => true,
            State::Empty | State::Ongoing => false,
        }
    }

    /// Whether `next` may replace this state.
    pub(crate) fn allows(&self, next: &Record) -> bool {
        let (before, after) = (self.producer, next.producer);
        let is_bumped = if after.id == before.id { after.epoch > before.epoch } else { after.epoch == 0 };
        match (self.state, next.state) {
            (State::Ending { is_commit, .. }, state) => {
                state == State::Ended { is_commit } && after == before
            }
            (_, State::Ongoing) => after == before && next.participants.includes(&self.participants),
            (state, State::Ending { is_commit, marker }) => {
                (state == State::Ongoing || (is_bumped && !is_commit))
                    && (is_bumped || after == before)
                    && marker
                        == ProducerEpoch { epoch: before.epoch.saturating_add(is_bumped.into()), ..before }
                    && next.participants == self.participants
            }
            (State::Ongoing, _) => false,
            (_, State::Empty) => is_bumped,
            (state, ended) => state == ended && after == before,
        }
    }

    pub(crate) fn has_timed_out(&self, now_ms: i64) -> bool {
        self.state == State::Ongoing && now_ms.saturating_sub(self.started_ms) >= self.timeout_ms.into()
    }
}

#[cfg(test)]
mod tests {
    use ResponseError::{InvalidProducerIdMapping, InvalidTxnState, ProducerFenced};

    use super::*;

    const fn at(epoch: i16) -> ProducerEpoch {
        ProducerEpoch { id: 7, epoch }
    }

    #[test]
    fn end_txn_follows_kafkas_table() {
        let (committed, aborted) = (State::Ended { is_commit: true }, State::Ended { is_commit: false });
        // The state, the request's epoch and whether it bumps; then the result of an abort and of a commit.
        let table = [
            (State::Ongoing, 5, false, Ok(Step::Change), Ok(Step::Change)),
            (State::Empty, 5, false, Err(InvalidTxnState), Err(InvalidTxnState)),
            (committed, 5, false, Err(InvalidTxnState), Ok(Step::Retry)),
            (aborted, 5, false, Ok(Step::Retry), Err(InvalidTxnState)),
            (aborted, 4, false, Err(ProducerFenced), Err(ProducerFenced)),
            (State::Ongoing, 5, true, Ok(Step::Change), Ok(Step::Change)),
            (State::Ongoing, 4, true, Err(ProducerFenced), Err(ProducerFenced)),
            (State::Empty, 5, true, Ok(Step::Change), Err(InvalidTxnState)),
            (State::Empty, 4, true, Err(ProducerFenced), Err(ProducerFenced)),
            (committed, 5, true, Ok(Step::Change), Err(InvalidTxnState)),
            (committed, 4, true, Err(InvalidTxnState), Ok(Step::Retry)),
            (aborted, 4, true, Ok(Step::Retry), Err(ProducerFenced)),
            (aborted, 3, true, Err(ProducerFenced), Err(ProducerFenced)),
        ];
        for (state, epoch, bumps, abort, commit) in table {
            let record = Record { state, ..Record::new(at(5), Some(at(4)), 1000) };
            let results = (record.end(at(epoch), false, bumps), record.end(at(epoch), true, bumps));
            assert_eq!(results, (abort, commit), "{state:?}, epoch {epoch}, bumps: {bumps}");
        }
    }

    #[test]
    fn a_transaction_ends_only_by_its_decision_and_epochs_only_rise() {
        let empty = Record::new(at(5), None, 1);
        let open = empty.with(&Participants::default(), 0);
        let ending = open.ending(true, Some(at(6)));
        let ended = |is_commit| Record { state: State::Ended { is_commit }, ..ending.clone() };
        assert!(empty.allows(&open) && open.allows(&ending) && ending.allows(&ended(true)));
        assert!(!empty.allows(&ending) && !open.allows(&ended(true)) && !ending.allows(&ended(false)));
        let restarts = [5, 6, 7].map(|epoch| Record::new(at(epoch), None, 1));
        assert_eq!(restarts.each_ref().map(|next| ended(true).allows(next)), [false, false, true]);
        assert!(!open.allows(&restarts[2]));
    }

    #[test]
    fn the_last_epoch_is_left_for_markers() {
        let (last, successor) = (at(i16::MAX - 1), ProducerEpoch { id: 8, epoch: 0 });
        assert_eq!(Record::new(at(i16::MAX - 2), None, 1).bumped(), Some(last));
        let record = Record::new(last, None, 1);
        assert_eq!(record.bumped(), None);
        let ending = record.ending(true, Some(successor));
        assert_eq!(ending.state, State::Ending { is_commit: true, marker: at(i16::MAX) });
        let ended = Record { state: State::Ended { is_commit: true }, ..ending };
        assert_eq!((ended.end(last, true, true), ended.init(Some(last))), (Ok(Step::Retry), Ok(Step::Retry)));
        assert_eq!(ended.check(last), Err(ProducerFenced));
        assert_eq!(ended.check(ProducerEpoch { id: 9, epoch: 0 }), Err(InvalidProducerIdMapping));
    }

    #[test]
    fn the_stored_form_is_stable() {
        let stored = r#"{"producer":{"id":7,"epoch":5},"previous":{"id":7,"epoch":4},"timeout_ms":60000,
            "state":{"ending":{"is_commit":true,"marker":{"id":7,"epoch":5}}},
            "participants":{"partitions":{"00000000-0000-0000-0000-000000000009":[0,2]},"groups":["g"]},
            "started_ms":10,"updated_ms":20}"#;
        let stored: String = stored.split_whitespace().collect();
        let record: Record = serde_json::from_str(&stored).unwrap();
        assert_eq!((record.state.name(), record.participants.iter().count()), ("PrepareCommit", 3));
        assert_eq!(serde_json::to_string(&record).unwrap(), stored);
    }
}
