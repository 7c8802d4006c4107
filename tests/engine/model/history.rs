//! The calls of one run of the flush model, and the contract that they must have kept. The engine and
//! `ObjectLog` share it.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::ops::Range;

use thalweg::Offset;

use super::actors::Who;

#[derive(Debug)]
pub(super) enum Refusal {
    EarlierAppendLost,
    Other,
}

/// What became of a ticket. Times are those of [`History::tick`].
#[derive(Debug)]
pub(super) enum Fate {
    Held,
    Read { at: u64, error: Option<Refusal> },
    Dropped { at: u64 },
}

#[derive(Debug)]
pub(super) struct Append {
    pub who: Who,
    pub made: u64,
    /// The partitions that it names, and those for which it has records.
    pub to: Vec<usize>,
    pub partitions: Vec<usize>,
    /// The partition for which it expects an offset.
    pub conditional: Option<usize>,
    pub fate: Fate,
}

#[derive(Clone, Debug)]
pub(super) enum Outcome {
    Flushed(Offset),
    Resumed,
    Lost { cause: String, may_be_stored: bool },
    Ended,
}

impl Outcome {
    pub(super) fn lost(cause: &impl Debug, may_be_stored: bool) -> Outcome {
        Outcome::Lost { cause: format!("{cause:?}"), may_be_stored }
    }

    /// The name of its variant, or for a loss that of the cause.
    pub(super) fn name(&self) -> String {
        let text = if let Outcome::Lost { cause, .. } = self { cause.clone() } else { format!("{self:?}") };
        text.chars().take_while(char::is_ascii_alphabetic).collect()
    }
}

/// A flush or a `resume`.
#[derive(Debug)]
pub(super) struct Wait {
    pub who: Who,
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
        for flush in self.waits.iter().filter(|it| matches!(it.outcome, Outcome::Lost { .. })) {
            assert!(self.has_unseen_refusal(flush), "{flush:?} fails without a reason");
            self.check_repeated(flush);
        }
    }

    /// Whether callers knew enough of an append that was not stored for `flush` to succeed.
    fn was_reported(&self, append: &Append, flush: &Wait) -> bool {
        match &append.fate {
            Fate::Held => false,
            Fate::Read { at, error } => *at < flush.ended && error.is_some(),
            Fate::Dropped { at } => {
                let (partition, period) = (flush.partition, *at..flush.ended);
                let resumes = |by: &dyn Fn(Who) -> bool| self.resumes(partition, &period, by);
                if flush.who.actor == append.who.actor {
                    return resumes(&|who| who.actor == append.who.actor);
                }
                // One caller may flush for all, so another thread's `resume` alone is not enough.
                let has_failed = |it: &Wait| matches!(it.outcome, Outcome::Lost { .. });
                resumes(&|who| who.thread == append.who.thread || who.actor == flush.who.actor)
                    || (resumes(&|_| true) && self.ended_in(partition, &period).any(has_failed))
            }
        }
    }

    fn ended_in(&self, partition: usize, period: &Range<u64>) -> impl Iterator<Item = &Wait> {
        self.waits.iter().filter(move |it| it.partition == partition && period.contains(&it.ended))
    }

    fn resumes(&self, partition: usize, period: &Range<u64>, by: &dyn Fn(Who) -> bool) -> bool {
        self.ended_in(partition, period).any(|it| matches!(it.outcome, Outcome::Resumed) && by(it.who))
    }

    /// A flush that has failed for a loss does not succeed when it is repeated, whoever else resumes.
    fn check_repeated(&self, failed: &Wait) {
        let was_held = |it: &Append| {
            let is_over =
                matches!(it.fate, Fate::Read { at, .. } | Fate::Dropped { at } if at < failed.ended);
            it.to.contains(&failed.partition) && it.made < failed.ended && !is_over
        };
        if failed.who.is_temporary || self.appends.iter().any(was_held) {
            return;
        }
        let is_repeated = |it: &&Wait| it.who == failed.who && matches!(it.outcome, Outcome::Flushed(_));
        if let Some(next) = self.ended_in(failed.partition, &(failed.ended..u64::MAX)).find(is_repeated) {
            let is_own = |who: Who| who.actor == failed.who.actor;
            let has_resumed = self.resumes(failed.partition, &(failed.ended..next.ended), &is_own);
            assert!(has_resumed, "{next:?} only repeats {failed:?}");
        }
    }

    /// Whether an append returned a loss of the partition in that period, or a caller resumed it.
    fn lifts(&self, partition: usize, period: Range<u64>) -> bool {
        let reports = |it: &Append| match &it.fate {
            Fate::Read { at, error: Some(Refusal::EarlierAppendLost) } => {
                it.to.contains(&partition) && period.contains(at)
            }
            _ => false,
        };
        self.resumes(partition, &period, &|_| true) || self.appends.iter().any(reports)
    }

    /// After the drop of a lost append, no new append succeeds until a caller knows, and `close` needs a
    /// `resume`.
    fn check_fence(&self, lost: &Append, partition: usize, dropped: u64) {
        let is_stored_later = |(index, it): &(usize, &Append)| {
            it.made > dropped && self.stored.contains_key(&(*index, partition))
        };
        let next_stored = self.appends.iter().enumerate().find(is_stored_later).map(|(_, it)| it.made);
        if let Some(success) = next_stored {
            assert!(self.lifts(partition, lost.made..success), "the call at {success} hides {lost:?}");
        }
        if let Some(closed) = self.closed {
            assert!(self.resumes(partition, &(dropped..closed), &|_| true), "close hides {lost:?}");
        }
    }

    fn has_unseen_refusal(&self, flush: &Wait) -> bool {
        self.appends.iter().enumerate().any(|(index, append)| {
            let is_seen = matches!(append.fate, Fate::Read { at, .. } if at < flush.ended);
            // An append that a stopped shard has failed may be stored all the same.
            let may_be_refused = !self.stored.contains_key(&(index, flush.partition))
                || matches!(flush.outcome, Outcome::Lost { may_be_stored: true, .. });
            append.to.contains(&flush.partition) && append.made < flush.ended && !is_seen && may_be_refused
        })
    }
}
