//! Tells a group's nodes from those of another group, which may have the same node ids and group id.
//!
//! A group has a random *identity*, and a node *claims* it in each message. Founders do not talk before the
//! first election, so the identity is agreed along with the first entry:
//!
//! 1. A node whose log has nothing beyond the founding draws a *provisional* identity.
//! 2. It replaces that by the identity of each leader that it follows, before it takes the leader's entries.
//! 3. Once it knows a later entry to be committed, its identity is *settled*, and it refuses any other.
//!
//! Every later leader has that entry, and so has the identity of the entry's leader, or none. A node has none
//! if a release before 0.2.0 wrote its log, or led it. Such a node is never refused. As a leader, it waits
//! until all members have said what they have, and then takes their identity or draws the group's first.

use std::hash::{BuildHasher, RandomState};

use crate::log::IdentityState;
use crate::{Error, GroupLog, HardState, Result, Saving};

/// Every identity has this bit and no higher one. A claim then has a fixed length, and is below `NUMBER_END`.
const TOP_BIT: u64 = 1 << 60;

/// What a message says about its sender's group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Claim {
    /// Nothing: the sender is a client, or runs a release before 0.2.0.
    Silent,
    /// The sender has no identity yet.
    Missing,
    Provisional(u64),
    Settled(u64),
}

impl Claim {
    pub(crate) fn to_number(self) -> u64 {
        match self {
            Claim::Silent => 0,
            Claim::Missing => 1,
            Claim::Provisional(id) => id << 1,
            Claim::Settled(id) => id << 1 | 1,
        }
    }

    pub(crate) fn from_number(number: u64) -> Claim {
        match (number >> 1, number & 1 == 1) {
            (0, true) => Claim::Missing,
            (id, _) if !(TOP_BIT..2 * TOP_BIT).contains(&id) => Claim::Silent,
            (id, false) => Claim::Provisional(id),
            (id, true) => Claim::Settled(id),
        }
    }

    pub(crate) fn id(self) -> Option<u64> {
        if let Claim::Provisional(id) | Claim::Settled(id) = self { Some(id) } else { None }
    }
}

/// The sender of a message that is not refused outright.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Sender {
    /// Nothing shows that it belongs to another group.
    Member,
    /// It has committed nothing and has another identity: it is founding another group, or is a founder of
    /// this one that has not heard from a leader. In neither case may it lead, or raise this node's term.
    Founding,
}

fn draw() -> u64 {
    RandomState::new().hash_one(()) % TOP_BIT + TOP_BIT
}

fn claim(own: &IdentityState, state: HardState) -> Claim {
    match (own.id, own.founded_at) {
        (_, None) => Claim::Silent,
        (None, _) => Claim::Missing,
        (Some(id), Some(founded_at)) if state.commit > founded_at => Claim::Settled(id),
        (Some(id), _) => Claim::Provisional(id),
    }
}

/// The identity of the node that runs on a log.
#[derive(Clone)]
pub(crate) struct Identity(GroupLog);

impl Identity {
    /// For a node that starts. `founded_at` is the index of the last entry that founding writes.
    pub(crate) fn start(log: GroupLog, founded_at: u64) -> Identity {
        let is_new = log.last_index() <= founded_at;
        log.with_identity(|own, _| {
            *own = IdentityState { id: own.id, founded_at: Some(founded_at), ..IdentityState::default() };
            own.id = own.id.or_else(|| is_new.then(draw));
        });
        Identity(log)
    }

    /// Unless a node has [started](Self::start) it, it claims and refuses nothing.
    #[cfg(feature = "openraft")]
    pub(crate) fn of(log: GroupLog) -> Identity {
        Identity(log)
    }

    pub(crate) fn claim(&self) -> Claim {
        self.0.with_identity(|own, state| claim(own, state))
    }

    /// Refuses a message of another group.
    pub(crate) fn check(&self, sender: Claim) -> Result<Sender> {
        let (Claim::Settled(own), Some(other)) = (self.claim(), sender.id()) else {
            return Ok(Sender::Member);
        };
        if own == other {
            return Ok(Sender::Member);
        }
        let is_news = self.0.with_identity(|own, _| own.refused.replace(other) != Some(other));
        if sender == Claim::Settled(other) {
            if is_news {
                tracing::warn!("{}", self.refusal());
            }
            return Err(self.refusal());
        }
        if is_news {
            tracing::info!(
                log = ?self.0,
                "ignoring a node that is still founding a Raft group; if it is not a founder of this group, \
                 correct the address that it has for this node"
            );
        }
        Ok(Sender::Founding)
    }

    pub(crate) fn refusal(&self) -> Error {
        Error::Refused(format!(
            "{:?} belongs to another Raft group than the sender: correct the address that the sender has for \
             this node. To discard this replica and join the sender's group instead, call \
             RaftStore::remove_group, and start with an empty state machine",
            self.0
        ))
    }

    /// Takes the identity of the leader of `term`, unless that is a former leader. It must be saved before
    /// the node responds.
    pub(crate) fn follow(&self, leader: Claim, term: u64) -> Result<()> {
        let is_foreign = self.0.with_identity(|own, state| {
            if let Claim::Settled(id) = claim(own, state) {
                // It may have settled since the check.
                return leader.id().is_some_and(|other| other != id);
            }
            if own.founded_at.is_some() && term >= state.term.max(own.followed_term) {
                (own.id, own.followed_term) = (leader.id(), term);
            }
            false
        });
        if is_foreign { Err(self.refusal()) } else { Ok(()) }
    }

    /// Notes the claim of a follower that has accepted this node as the leader of `term`.
    pub(crate) fn followed_by(&self, follower: u64, claim: Claim, term: u64) {
        self.0.with_identity(|own, _| {
            if own.id.is_some() || term < own.reports.0 {
                return;
            } else if term > own.reports.0 {
                own.reports = (term, Default::default());
            }
            match claim {
                Claim::Missing | Claim::Settled(_) => own.reports.1.insert(follower, claim.id()),
                Claim::Silent | Claim::Provisional(_) => own.reports.1.remove(&follower),
            };
        });
    }

    /// Gives the leader of `term` an identity if it has none, and all `others` of its group have reported.
    /// With fewer reports, a member that is down might have another one.
    pub(crate) fn agree(&self, term: u64, others: impl IntoIterator<Item = u64>) {
        self.0.with_identity(|own, state| {
            if own.id.is_some() || term < state.term.max(own.followed_term) {
                return;
            }
            let report = |id| own.reports.1.get(&id).copied().filter(|_| own.reports.0 == term);
            let Some(reports) = others.into_iter().map(report).collect::<Option<Vec<_>>>() else { return };
            let id = reports.iter().find_map(|it| *it).unwrap_or_else(draw);
            own.id = reports.iter().flatten().all(|it| *it == id).then_some(id);
        });
    }

    /// Stores the identity if it has changed, which happens a few times in a node's life.
    pub(crate) fn start_save(&self) -> Result<Saving> {
        if self.0.has_unsaved_identity() { self.0.start_save(None, &[]) } else { Ok(Saving::default()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Entry;

    /// A node whose log an earlier release has written.
    fn upgraded() -> Identity {
        let log = GroupLog::in_memory();
        log.save(Some(HardState::new(2, 1, 2)), &[Entry::new(1, 1, ""), Entry::new(2, 2, "")]).unwrap();
        Identity::start(log, 1)
    }

    /// These numbers are sent: they never change.
    #[test]
    fn claims_have_the_documented_numbers() {
        let claims =
            [Claim::Silent, Claim::Missing, Claim::Provisional(TOP_BIT), Claim::Settled(TOP_BIT + 1)];
        let numbers = [0, 1, 1 << 61, (1 << 61) + 3];
        assert_eq!((claims.map(Claim::to_number), numbers.map(Claim::from_number)), (numbers, claims));
    }

    #[test]
    fn a_founder_takes_the_identity_of_its_latest_leader_until_an_entry_is_committed() {
        let (node, [first, second]) = (Identity::start(GroupLog::in_memory(), 1), [draw(), draw()]);
        for (leader, term, expected) in [
            (Claim::Provisional(first), 2, Claim::Provisional(first)),
            (Claim::Silent, 3, Claim::Missing),
            (Claim::Provisional(second), 4, Claim::Provisional(second)),
            (Claim::Provisional(first), 2, Claim::Provisional(second)),
        ] {
            node.follow(leader, term).unwrap();
            assert_eq!(node.claim(), expected);
        }
        node.0.save(Some(HardState::new(4, 1, 2)), &[Entry::new(1, 1, ""), Entry::new(4, 2, "")]).unwrap();
        node.follow(Claim::Silent, 5).unwrap();
        assert_eq!(node.claim(), Claim::Settled(second));
        assert_eq!(node.check(Claim::Provisional(first)).unwrap(), Sender::Founding);
        assert!(node.check(Claim::Settled(first)).is_err() && node.follow(Claim::Settled(first), 6).is_err());
    }

    #[test]
    fn an_upgraded_leader_waits_for_every_member_and_keeps_an_identity_that_one_has() {
        let (leader, id) = (upgraded(), draw());
        for (follower, claim, term) in [(3, Claim::Missing, 1), (2, Claim::Missing, 2), (3, Claim::Silent, 2)]
        {
            leader.followed_by(follower, claim, term);
            leader.agree(2, [2, 3]);
            assert_eq!(leader.claim(), Claim::Missing);
        }
        leader.followed_by(3, Claim::Settled(id), 2);
        leader.agree(2, [2, 3]);
        assert_eq!(leader.claim(), Claim::Settled(id));

        let deposed = upgraded();
        deposed.followed_by(2, Claim::Missing, 2);
        deposed.follow(Claim::Missing, 3).unwrap();
        deposed.agree(2, [2]);
        assert_eq!(deposed.claim(), Claim::Missing);
    }
}
