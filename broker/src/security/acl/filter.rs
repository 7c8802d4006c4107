//! Selects the ACLs that a request describes or deletes.

use super::entry::{Action, Coded, Entry, Matching, Permission, ResourceKind};

/// The code that matches any value of a field.
const ANY: i8 = 1;
/// Number for "all patterns that apply to this name".
const MATCH: i8 = 2;

/// A filter with the codes and strings of Kafka's requests (KIP-140, KIP-290). `None` matches any string.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Filter {
    /// Kind of resource.
    pub kind: i8,
    /// Its name.
    pub name: Option<String>,
    /// How names are compared.
    pub matching: i8,
    /// The ACL's principal.
    pub principal: Option<String>,
    /// Its host.
    pub host: Option<String>,
    /// Its operation.
    pub operation: i8,
    /// Whether it allows or denies.
    pub permission: i8,
}

impl Filter {
    /// Whether all its codes are known.
    #[must_use]
    pub(crate) fn is_known(&self) -> bool {
        is_known::<ResourceKind>(self.kind)
            && (self.matching == MATCH || is_known::<Matching>(self.matching))
            && is_known::<Option<Action>>(self.operation)
            && is_known::<Permission>(self.permission)
    }

    /// Whether it matches an ACL.
    #[must_use]
    pub(crate) fn picks(&self, entry: &Entry) -> bool {
        let host = |host: &String| Entry::host(host).is_ok_and(|host| host == entry.host);
        is(self.kind, entry.kind)
            && is(self.operation, entry.operation)
            && is(self.permission, entry.permission)
            && self.principal.as_ref().is_none_or(|principal| *principal == entry.principal)
            && self.host.as_ref().is_none_or(host)
            && self.picks_pattern(entry)
    }

    fn picks_pattern(&self, entry: &Entry) -> bool {
        let Some(name) = &self.name else {
            return self.matching == MATCH || is(self.matching, entry.matching);
        };
        match (self.matching, entry.matching) {
            (MATCH, Matching::Literal) => entry.name == *name || entry.name == "*",
            (MATCH, Matching::Prefixed) => name.starts_with(&entry.name),
            (code, matching) => is(code, matching) && entry.name == *name,
        }
    }
}

fn is_known<Word: Coded>(code: i8) -> bool {
    code == ANY || Word::of_code(code).is_ok()
}

fn is(wanted: i8, word: impl Coded) -> bool {
    wanted == ANY || wanted == word.code()
}
