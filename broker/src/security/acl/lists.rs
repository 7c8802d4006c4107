//! All ACLs, indexed so that the cost of a check does not depend on their number.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::net::IpAddr;
use std::sync::{RwLock, RwLockReadGuard, RwLockWriteGuard};

use thalweg_io::mutex::unpoisoned;

use super::entry::{Action, Entry, Matching, Permission, ResourceKind};
use crate::security::access::Operation;
use crate::session::Identity;

/// The maximum number of ACLs.
pub(crate) const ENTRIES_MAX: usize = 100_000;
/// The principal that matches all users.
const EVERYBODY: &str = "User:*";
/// The resource name that matches all resources.
const ALL_NAMES: &str = "*";

/// The ACLs, shared between connections.
#[derive(Debug, Default)]
pub(crate) struct Lists(RwLock<Acls>);

impl Lists {
    // Poisoning is ignored, because a change is a single insertion or removal.
    pub(crate) fn read(&self) -> RwLockReadGuard<'_, Acls> {
        unpoisoned(self.0.read())
    }

    pub(crate) fn write(&self) -> RwLockWriteGuard<'_, Acls> {
        unpoisoned(self.0.write())
    }
}

/// The ACLs and their index by principal. Whatever none of them allows is denied.
#[derive(Debug, Default)]
pub(crate) struct Acls {
    entries: BTreeSet<Entry>,
    rules: HashMap<String, HashMap<ResourceKind, Patterns>>,
}

/// The ACLs for one user and one kind of resource.
#[derive(Debug, Default)]
struct Patterns {
    literal: HashMap<String, HashSet<Rule>>,
    /// By the length of the prefix. There are few lengths, and a name has one prefix of each.
    prefixed: BTreeMap<usize, HashMap<String, HashSet<Rule>>>,
}

/// An ACL without its principal and resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Rule {
    host: Option<IpAddr>,
    operation: Option<Action>,
    is_allowed: bool,
}

impl Acls {
    /// All ACLs, grouped by resource.
    pub(crate) fn entries(&self) -> impl ExactSizeIterator<Item = &Entry> {
        self.entries.iter()
    }

    /// Adds an ACL.
    pub(crate) fn insert(&mut self, entry: Entry) {
        let kinds = self.rules.entry(entry.principal.clone()).or_default();
        let patterns = kinds.entry(entry.kind).or_default();
        let names = match entry.matching {
            Matching::Literal => &mut patterns.literal,
            Matching::Prefixed => patterns.prefixed.entry(entry.name.len()).or_default(),
        };
        names.entry(entry.name.clone()).or_default().insert(Rule::of(&entry));
        self.entries.insert(entry);
    }

    /// Removes an ACL.
    pub(crate) fn remove(&mut self, entry: &Entry) {
        if !self.entries.remove(entry) {
            return;
        }
        let Some(kinds) = self.rules.get_mut(&entry.principal) else { return };
        let Some(patterns) = kinds.get_mut(&entry.kind) else { return };
        patterns.remove(entry);
        if patterns.literal.is_empty() && patterns.prefixed.is_empty() {
            kinds.remove(&entry.kind);
        }
        if kinds.is_empty() {
            self.rules.remove(&entry.principal);
        }
    }

    /// Whether an ACL allows the operation and none denies it, under any of the client's names.
    #[must_use]
    pub(crate) fn allows(
        &self,
        client: &Identity,
        host: IpAddr,
        operation: impl Into<Action>,
        kind: ResourceKind,
        name: &str,
    ) -> bool {
        let operation = operation.into();
        let mut allowed = false;
        for patterns in self.patterns(client, kind) {
            for rule in patterns.about(name).filter(|rule| rule.host.is_none_or(|only| only == host)) {
                if !rule.is_allowed && rule.operation.is_none_or(|denied| denied == operation) {
                    return false;
                }
                allowed |= rule.is_allowed && rule.operation.is_none_or(|given| given.implies(operation));
            }
        }
        allowed
    }

    /// Whether the operation is allowed on some resource name of this kind.
    #[must_use]
    pub(crate) fn allows_any(
        &self,
        client: &Identity,
        host: IpAddr,
        operation: Operation,
        kind: ResourceKind,
    ) -> bool {
        // A name that only `*` and prefixes can match, because no ACL contains a NUL.
        let some = |prefix: &str| format!("{prefix}\0");
        let allows = |name: &str| self.allows(client, host, operation, kind, name);
        self.patterns(client, kind).any(|patterns| {
            let mut literal = patterns.literal.keys();
            let mut prefixes = patterns.prefixed.values().flat_map(HashMap::keys);
            literal.any(|name| if name == ALL_NAMES { allows(&some("")) } else { allows(name) })
                || prefixes.any(|prefix| allows(&some(prefix)))
        })
    }

    fn patterns(&self, client: &Identity, kind: ResourceKind) -> impl Iterator<Item = &Patterns> {
        client.names().chain([EVERYBODY]).filter_map(move |name| self.rules.get(name)?.get(&kind))
    }
}

impl Patterns {
    /// The rules whose pattern matches this name.
    fn about(&self, name: &str) -> impl Iterator<Item = &Rule> {
        let literal = [self.literal.get(name), self.literal.get(ALL_NAMES)];
        let prefixes = self.prefixed.range(..=name.len());
        let prefixed = prefixes.filter_map(move |(length, prefixes)| prefixes.get(name.get(..*length)?));
        literal.into_iter().flatten().chain(prefixed).flatten()
    }

    fn remove(&mut self, entry: &Entry) {
        let length = entry.name.len();
        let names = match entry.matching {
            Matching::Literal => Some(&mut self.literal),
            Matching::Prefixed => self.prefixed.get_mut(&length),
        };
        let Some(names) = names else { return };
        if let Some(rules) = names.get_mut(&entry.name) {
            rules.remove(&Rule::of(entry));
            if rules.is_empty() {
                names.remove(&entry.name);
            }
        }
        if entry.matching == Matching::Prefixed && names.is_empty() {
            self.prefixed.remove(&length);
        }
    }
}

impl Rule {
    fn of(entry: &Entry) -> Rule {
        let is_allowed = entry.permission == Permission::Allow;
        Rule { host: entry.host, operation: entry.operation, is_allowed }
    }
}

#[cfg(test)]
mod tests;
