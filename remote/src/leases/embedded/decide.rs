//! Evaluates requests in order, in memory. Each sees the changes of those before it.

use std::collections::BTreeMap;
use std::time::Duration;

use super::leases;
use super::table::Table;
use crate::leases::{Change, Condition, Entry, LeaseId, MetadataError, Put, Revision};

/// A request that may change something. Each is answered with a revision.
#[derive(Debug)]
pub(super) enum Operation {
    Put(Put, Vec<Condition>),
    Delete(String, Vec<Condition>),
    /// Answered with the lease's number.
    Grant(Duration),
    KeepAlive(LeaseId),
    Revoke(LeaseId),
    /// Changes nothing. The table then has what other processes had written before.
    CatchUp,
}

/// Bytes of keys that go with leases in one turn, about: it is one batch of the log.
const ENDED_BYTES_MAX: usize = 256 << 10;

/// Changes that are decided and not yet flushed, over a table that does not have them.
pub(super) struct Staged<'a> {
    table: &'a Table,
    revision: Revision,
    changes: Vec<Change>,
    /// The keys they are about, as they leave them.
    touched: BTreeMap<String, Option<Entry>>,
    ended_bytes: usize,
    /// Leases that have ended, and have keys for another turn.
    unfinished: Vec<LeaseId>,
}

impl<'a> Staged<'a> {
    pub(super) fn over(table: &'a Table) -> Staged<'a> {
        Staged {
            table,
            revision: table.revision(),
            changes: Vec::new(),
            touched: BTreeMap::new(),
            ended_bytes: 0,
            unfinished: Vec::new(),
        }
    }

    /// The changes, in order, and leases that have to be ended again behind them.
    pub(super) fn into_changes(self) -> (Vec<Change>, Vec<LeaseId>) {
        (self.changes, self.unfinished)
    }

    /// Decides one request.
    pub(super) fn decide(&mut self, ask: &Operation) -> Result<Revision, MetadataError> {
        match ask {
            Operation::Put(put, conditions) => {
                self.check(conditions)?;
                if let Some(lease) = put.lease {
                    self.check_lease(lease)?;
                }
                Ok(self.put(put.clone()))
            }
            Operation::Delete(key, conditions) => {
                self.check(conditions)?;
                self.delete(key);
                Ok(self.revision)
            }
            Operation::Grant(ttl) => {
                let lease = LeaseId(self.revision.0 + 1);
                let put = Put::new(leases::key(lease), ttl.as_millis().to_string());
                Ok(self.put(put.with_lease(lease)))
            }
            Operation::CatchUp => Ok(self.revision),
            Operation::KeepAlive(lease) => self.check_lease(*lease).map(|()| self.revision),
            Operation::Revoke(lease) => {
                self.end(*lease);
                Ok(self.revision)
            }
        }
    }

    /// Removes the keys of a lease, its own entry first: nothing can be bound to it from then on. What is
    /// too much for one turn is left for the next.
    pub(super) fn end(&mut self, lease: LeaseId) {
        let staged = self.touched.values().flatten().filter(|entry| entry.lease == Some(lease));
        let mut keys: Vec<_> =
            self.table.bound_to(lease).chain(staged).map(|entry| entry.key.clone()).collect();
        let own = leases::key(lease);
        keys.sort_unstable_by(|a, b| (*a != own, a).cmp(&(*b != own, b)));
        keys.dedup();
        keys.retain(|key| self.get(key).is_some_and(|entry| entry.lease == Some(lease)));
        for key in keys {
            if self.ended_bytes >= ENDED_BYTES_MAX {
                self.unfinished.push(lease);
                return;
            }
            self.ended_bytes += key.len();
            self.delete(&key);
        }
    }

    fn get(&self, key: &str) -> Option<&Entry> {
        match self.touched.get(key) {
            Some(left) => left.as_ref(),
            None => self.table.get(key),
        }
    }

    fn check(&self, conditions: &[Condition]) -> Result<(), MetadataError> {
        let broken = conditions.iter().find(|condition| !condition.holds(self.get(&condition.key)));
        broken.map_or(Ok(()), |condition| {
            let found = self.get(&condition.key).cloned().map(Box::new);
            Err(MetadataError::Conflict { key: condition.key.clone(), found })
        })
    }

    fn check_lease(&self, lease: LeaseId) -> Result<(), MetadataError> {
        let there = self.get(&leases::key(lease)).is_some();
        if there { Ok(()) } else { Err(MetadataError::NoSuchLease(lease)) }
    }

    fn next_revision(&mut self) -> Revision {
        self.revision.0 += 1;
        self.revision
    }

    fn put(&mut self, put: Put) -> Revision {
        let revision = self.next_revision();
        let entry = Entry { key: put.key, value: put.value, revision, lease: put.lease };
        self.touched.insert(entry.key.clone(), Some(entry.clone()));
        self.changes.push(Change::Put(entry));
        revision
    }

    fn delete(&mut self, key: &str) {
        if self.get(key).is_some() {
            let revision = self.next_revision();
            self.touched.insert(key.to_owned(), None);
            self.changes.push(Change::Deleted { key: key.to_owned(), revision });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn of_two_in_one_turn_the_first_wins() {
        let table = Table::default();
        let mut staged = Staged::over(&table);
        let ask = |value: &'static str| Operation::Put(Put::new("/a", value), vec![Condition::absent("/a")]);
        assert_eq!(staged.decide(&ask("first")).unwrap(), Revision(1));
        let lost = staged.decide(&ask("second"));
        assert!(matches!(lost, Err(MetadataError::Conflict { found: Some(it), .. }) if it.value == "first"));
        assert_eq!(staged.into_changes().0.len(), 1);
    }

    #[test]
    fn a_lease_takes_what_is_bound_to_it_and_nothing_else() {
        let mut table = Table::default();
        let mut staged = Staged::over(&table);
        let lease = LeaseId(staged.decide(&Operation::Grant(Duration::from_secs(1))).unwrap().0);
        for key in ["/bound", "/freed"] {
            staged.decide(&Operation::Put(Put::new(key, "").with_lease(lease), vec![])).unwrap();
        }
        table.apply(staged.into_changes().0);
        let mut staged = Staged::over(&table);
        staged.decide(&Operation::Put(Put::new("/freed", ""), vec![])).unwrap();
        staged.decide(&Operation::Revoke(lease)).unwrap();
        assert!(matches!(staged.decide(&Operation::KeepAlive(lease)), Err(MetadataError::NoSuchLease(_))));
        table.apply(staged.into_changes().0);
        assert_eq!(table.list("").entries.iter().map(|entry| &entry.key).collect::<Vec<_>>(), ["/freed"]);
    }
}
