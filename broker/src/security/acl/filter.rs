//! Which lines of the access lists a request is about.

use super::entry::{Action, Coded, Entry, Matching, Permission, ResourceKind};

/// Number for "whatever it is" in every part of a filter.
const ANY: i8 = 1;
/// Number for "all patterns that apply to this name".
const MATCH: i8 = 2;

/// Picks lines, by the numbers and texts of Kafka's requests (KIP-140, KIP-290). A text that is not
/// there is any text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Filter {
    /// Kind of resource.
    pub kind: i8,
    /// Its name.
    pub name: Option<String>,
    /// How names are compared.
    pub matching: i8,
    /// Whom the line is about.
    pub principal: Option<String>,
    /// From where.
    pub host: Option<String>,
    /// What he wants to do.
    pub operation: i8,
    /// Whether he may.
    pub permission: i8,
}

impl Filter {
    /// Whether every number in it can stand for something.
    #[must_use]
    pub(crate) fn is_known(&self) -> bool {
        is_known::<ResourceKind>(self.kind)
            && (self.matching == MATCH || is_known::<Matching>(self.matching))
            && is_known::<Option<Action>>(self.operation)
            && is_known::<Permission>(self.permission)
    }

    /// Whether it picks a line.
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
