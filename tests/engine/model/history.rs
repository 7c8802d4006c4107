//! The calls of one run of the flush model, and the contract that they must have kept. The engine and
//! `ObjectLog` share it.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::ops::Range;

use thalweg::Offset;
use thalweg::detail::Mark;
use thalweg_io::sim::SimRandom;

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
    Resumed(Mark),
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

/// A mark of one partition. The default is the opening.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Since {
    pub mark: Mark,
    pub taken: u64,
    /// The appends before this time were stored or refused before the mark was taken.
    pub settled: u64,
}

/// A flush or a `resume`.
#[derive(Debug)]
pub(super) struct Wait {
    pub since: Since,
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
    /// Each partition's marks, oldest first.
    marks: BTreeMap<usize, Vec<Since>>,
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

    /// Records a mark that was taken just now.
    pub(super) fn add_mark(&mut self, partition: usize, mark: Mark, settled: u64) {
        let since = Since { mark, taken: self.tick(), settled };
        self.marks.entry(partition).or_default().push(since);
    }

    /// Records a call that has just ended.
    pub(super) fn add_wait(&mut self, partition: usize, since: Since, began: u64, outcome: Outcome) {
        if let Outcome::Resumed(mark) = outcome {
            self.add_mark(partition, mark, began);
        }
        let ended = self.tick();
        self.waits.push(Wait { since, partition, began, ended, outcome });
    }

    /// The partition's mark that has `age` newer ones, or else the opening.
    pub(super) fn mark(&self, partition: usize, age: usize) -> Since {
        self.marks.get(&partition).and_then(|marks| marks.iter().nth_back(age)).copied().unwrap_or_default()
    }

    /// The mark of one of the partition's callers. Most have a recent one.
    pub(super) fn draw_mark(&self, partition: usize, random: &mut SimRandom) -> Since {
        self.mark(partition, [0, 0, 0, 0, 1, 1, 2, usize::MAX][random.below(8) as usize])
    }

    pub(super) fn check(&self) {
        for (index, append) in self.appends.iter().enumerate() {
            for &partition in append.partitions.iter().filter(|it| append.conditional != Some(**it)) {
                let offset = self.stored.get(&(index, partition));
                let covers = |it: &&Wait| (it.since.taken..it.began).contains(&append.made);
                for flush in self.waits.iter().filter(|it| it.partition == partition).filter(covers) {
                    let Outcome::Flushed(end) = flush.outcome else { continue };
                    let was_read =
                        matches!(append.fate, Fate::Read { at, error: Some(_) } if at < flush.ended);
                    assert!(offset.map_or(was_read, |at| *at < end), "{flush:?} confirms {append:?}");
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

    fn ended_in(&self, partition: usize, period: &Range<u64>) -> impl Iterator<Item = &Wait> {
        self.waits.iter().filter(move |it| it.partition == partition && period.contains(&it.ended))
    }

    fn resumes(&self, partition: usize, period: &Range<u64>) -> bool {
        self.ended_in(partition, period).any(|it| matches!(it.outcome, Outcome::Resumed(_)))
    }

    /// A mark that has failed for a loss fails permanently, whichever caller resumes.
    fn check_repeated(&self, failed: &Wait) {
        let was_held = |it: &Append| {
            let is_over =
                matches!(it.fate, Fate::Read { at, .. } | Fate::Dropped { at } if at < failed.ended);
            it.to.contains(&failed.partition) && it.made < failed.ended && !is_over
        };
        if self.appends.iter().any(was_held) {
            return;
        }
        let is_repeated = |it: &&Wait| it.since == failed.since && matches!(it.outcome, Outcome::Flushed(_));
        let next = self.ended_in(failed.partition, &(failed.ended..u64::MAX)).find(is_repeated);
        assert!(next.is_none(), "{next:?} only repeats {failed:?}");
    }

    /// Whether an append returned a loss of the partition in that period, or a caller resumed it.
    fn lifts(&self, partition: usize, period: Range<u64>) -> bool {
        let reports = |it: &Append| match &it.fate {
            Fate::Read { at, error: Some(Refusal::EarlierAppendLost) } => {
                it.to.contains(&partition) && period.contains(at)
            }
            _ => false,
        };
        self.resumes(partition, &period) || self.appends.iter().any(reports)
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
            assert!(self.resumes(partition, &(dropped..closed)), "close hides {lost:?}");
        }
    }

    fn has_unseen_refusal(&self, flush: &Wait) -> bool {
        self.appends.iter().enumerate().any(|(index, append)| {
            let is_seen = matches!(append.fate, Fate::Read { at, .. } if at < flush.ended);
            // An append that a stopped shard has failed may be stored all the same.
            let may_be_refused = !self.stored.contains_key(&(index, flush.partition))
                || matches!(flush.outcome, Outcome::Lost { may_be_stored: true, .. });
            let is_covered = (flush.since.settled..flush.ended).contains(&append.made);
            append.to.contains(&flush.partition) && is_covered && !is_seen && may_be_refused
        })
    }
}
