//! The calls of one run of `flush.rs`, and the contract that they must have kept.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use thalweg::{AppendError, Offset};

/// What became of a ticket. Times are those of [`History::tick`].
#[derive(Debug)]
pub(super) enum Fate {
    Held,
    Read { at: u64, error: Option<AppendError> },
    Dropped { at: u64 },
}

#[derive(Debug)]
pub(super) struct Append {
    pub thread: usize,
    pub made: u64,
    /// The partitions that it names, and those for which it has records.
    pub to: Vec<usize>,
    pub partitions: Vec<usize>,
    /// The partition for which it expects an offset.
    pub conditional: Option<usize>,
    pub fate: Fate,
}

#[derive(Debug)]
pub(super) enum Outcome {
    Flushed(Offset),
    Resumed,
    Lost(Arc<AppendError>),
    Ended,
}

impl Outcome {
    /// The name of its variant, or for a loss that of the cause.
    pub(super) fn name(&self) -> String {
        let text = if let Outcome::Lost(cause) = self { format!("{cause:?}") } else { format!("{self:?}") };
        text.chars().take_while(char::is_ascii_alphabetic).collect()
    }
}

/// A flush or a `resume`.
#[derive(Debug)]
pub(super) struct Wait {
    pub thread: usize,
    pub partition: usize,
    pub began: u64,
    pub ended: u64,
    pub outcome: Outcome,
}

#[derive(Default)]
pub(super) struct History {
    now: u64,
    pub appends: Vec<Append>,
    pub waits: Vec<Wait>,
    /// When `close` succeeded, if it did.
    pub closed: Option<u64>,
    /// The offsets in the reopened log, by the index of the append and the partition.
    pub stored: BTreeMap<(usize, usize), Offset>,
}

impl History {
    pub(super) fn tick(&mut self) -> u64 {
        self.now += 1;
        self.now
    }

    pub(super) fn check(&self) {
        for (index, append) in self.appends.iter().enumerate() {
            for &partition in append.partitions.iter().filter(|it| append.conditional != Some(**it)) {
                let offset = self.stored.get(&(index, partition));
                let later =
                    self.waits.iter().filter(|it| it.partition == partition && it.began > append.made);
                for flush in later {
                    let Outcome::Flushed(end) = flush.outcome else { continue };
                    let is_right = offset.map_or_else(|| self.was_reported(append, flush), |at| *at < end);
                    assert!(is_right, "{flush:?} confirms {append:?}");
                }
                match (offset, &append.fate) {
                    (None, Fate::Dropped { at }) => self.check_fence(append, partition, *at),
                    (None, Fate::Held) => assert!(self.closed.is_none(), "close confirms {append:?}"),
                    _ => {}
                }
            }
        }
        for flush in self.waits.iter().filter(|it| matches!(it.outcome, Outcome::Lost(_))) {
            assert!(self.has_unseen_refusal(flush), "{flush:?} fails without a reason");
        }
    }

    /// Whether callers knew enough of an append that was not stored for `flush` to succeed.
    fn was_reported(&self, append: &Append, flush: &Wait) -> bool {
        match &append.fate {
            Fate::Held => false,
            Fate::Read { at, error } => *at < flush.ended && error.is_some(),
            Fate::Dropped { at } => {
                let has_reported = |it: &Wait| {
                    it.partition == flush.partition
                        && (*at..flush.ended).contains(&it.ended)
                        && match it.outcome {
                            Outcome::Lost(_) => it.thread == append.thread || flush.thread != append.thread,
                            Outcome::Resumed => it.thread == append.thread,
                            _ => false,
                        }
                };
                self.waits.iter().any(has_reported) && self.lifts(flush.partition, append.made..flush.ended)
            }
        }
    }

    /// Whether an append returned a loss of the partition in that period, or a caller resumed it.
    fn lifts(&self, partition: usize, period: Range<u64>) -> bool {
        let resumes = |it: &Wait| {
            it.partition == partition && matches!(it.outcome, Outcome::Resumed) && period.contains(&it.ended)
        };
        let reports = |it: &Append| match &it.fate {
            Fate::Read { at, error: Some(AppendError::EarlierAppendLost { .. }) } => {
                it.to.contains(&partition) && period.contains(at)
            }
            _ => false,
        };
        self.waits.iter().any(resumes) || self.appends.iter().any(reports)
    }

    /// After the drop of a lost append, neither a new append nor `close` succeeds until a caller knows.
    fn check_fence(&self, lost: &Append, partition: usize, dropped: u64) {
        let is_stored_later = |(index, it): &(usize, &Append)| {
            it.made > dropped && self.stored.contains_key(&(*index, partition))
        };
        let next_stored = self.appends.iter().enumerate().find(is_stored_later).map(|(_, it)| it.made);
        if let Some(success) = next_stored.or(self.closed) {
            assert!(self.lifts(partition, lost.made..success), "the call at {success} hides {lost:?}");
        }
    }

    fn has_unseen_refusal(&self, flush: &Wait) -> bool {
        self.appends.iter().enumerate().any(|(index, append)| {
            let is_seen = matches!(append.fate, Fate::Read { at, .. } if at < flush.ended);
            // An append that a stopped shard has failed may be stored all the same.
            let may_be_refused = !self.stored.contains_key(&(index, flush.partition))
                || matches!(&flush.outcome, Outcome::Lost(cause) if cause.needs_reopen());
            append.to.contains(&flush.partition) && append.made < flush.ended && !is_seen && may_be_refused
        })
    }
}
