//! A value that clients set and read: a setting, a credential, an ACL, a topic or a group's offset.

use super::{Outcome, Time, now};
use crate::campaign::plan::{Partition, Topic};

/// The numbers make names unique.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Key {
    Setting(Topic, &'static str),
    /// With its mechanism.
    Credential(i64, i8),
    Acl(i64),
    Topic(i64),
    Offset(&'static str, Partition),
}

#[derive(Debug)]
struct Change {
    value: Option<i64>,
    sent: Time,
    outcome: Outcome,
}

#[derive(Debug)]
pub(crate) struct Register {
    key: Key,
    changes: Vec<Change>,
}

impl Register {
    pub(crate) fn new(key: Key, value: Option<i64>) -> Register {
        Register { key, changes: vec![Change { value, sent: 0, outcome: Outcome::Done(0) }] }
    }

    /// Call this before the request is sent. Returns the change's index.
    pub(crate) fn begin(&mut self, value: Option<i64>) -> usize {
        self.changes.push(Change { value, sent: now(), outcome: Outcome::Unknown });
        self.changes.len() - 1
    }

    pub(crate) fn end(&mut self, index: usize, outcome: Outcome) {
        self.changes[index].outcome = outcome;
        tracing::debug!("{:?}: {:?}", self.key, self.changes[index]);
    }

    /// The values that it may have had at some moment from `since` on.
    pub(crate) fn possible(&self, since: Time) -> impl Iterator<Item = Option<i64>> {
        let complete =
            self.changes.iter().filter(|it| matches!(it.outcome, Outcome::Done(at) if at <= since));
        let overwritten = complete.map(|it| it.sent).max().unwrap_or(0);
        self.changes.iter().filter_map(move |it| match it.outcome {
            Outcome::Unknown => Some(it.value),
            Outcome::Done(at) => (at > overwritten || it.sent == overwritten).then_some(it.value),
            Outcome::Failed => None,
        })
    }

    pub(crate) fn allows(&self, value: Option<i64>, since: Time) -> bool {
        self.possible(since).any(|it| it == value)
    }

    /// A read that may be as old as `since` has returned `value`.
    #[track_caller]
    pub(crate) fn saw(&self, value: Option<i64>, since: Time) {
        let (key, last) = (self.key, &self.changes[self.changes.len().saturating_sub(6)..]);
        promise!(
            self.allows(value, since),
            "{key:?} is {value:?} after {since}; its last changes are {last:?}"
        );
    }
}
