//! Subscriptions by regular expression.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use kafka_protocol::ResponseError;
use regex_automata::meta::Regex;
use regex_automata::util::syntax;
use serde::{Deserialize, Serialize};

use super::machine::Rejection;
use super::target::Topics;

const REGEX_BYTES_MAX: usize = 32 << 10;
const COMPILED_BYTES_MAX: usize = 2 << 20;
/// The longest time for matching all topics. Ordinary expressions need milliseconds.
const MATCHING_MAX: Duration = Duration::from_secs(10);
/// Matches are renewed this often even if no topic changes, because ACLs may have.
const RENEW_MS: u64 = 30_000;

/// A regular expression and its user. Users may see different topics, so they do not share matches.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Pattern {
    pub(crate) regex: String,
    pub(crate) principal: String,
}

/// The topics that a pattern stands for.
#[derive(Clone, Debug)]
pub(crate) struct Matches {
    pub(super) topics: BTreeSet<Arc<str>>,
    /// The [`Topics::version`] and the time at which they were found.
    found: Option<(u64, u64)>,
}

impl Matches {
    /// Stands in until the pattern is matched.
    pub(super) fn assumed(topics: BTreeSet<Arc<str>>) -> Matches {
        Matches { topics, found: None }
    }

    pub(crate) fn is_current(&self, topics: &dyn Topics, now_ms: u64) -> bool {
        self.found.is_some_and(|(version, at_ms)| version == topics.version() && now_ms < at_ms + RENEW_MS)
    }

    /// Approximate memory, bytes. The names are shared with the topics.
    pub(super) fn weight(&self, pattern: &Pattern) -> u64 {
        (256 + pattern.regex.len() + pattern.principal.len() + 32 * self.topics.len()) as u64
    }
}

impl Pattern {
    /// The visible topics whose whole name matches. This may block for a while.
    pub(crate) fn resolve(
        &self,
        now_ms: u64,
        topics: &dyn Topics,
        is_visible: impl Fn(&str) -> bool,
    ) -> Result<Matches, Rejection> {
        let invalid = |reason: String| {
            let message = format!("the subscription's regular expression is not valid: {reason}");
            Rejection::new(ResponseError::InvalidRegularExpression, message)
        };
        let regex = compile(&self.regex).map_err(invalid)?;
        let (began, version, mut matched) = (Instant::now(), topics.version(), BTreeSet::new());
        for name in topics.names() {
            if began.elapsed() > MATCHING_MAX {
                return Err(invalid(format!("matching the topics takes more than {MATCHING_MAX:?}")));
            }
            if regex.is_match(name.as_bytes()) && is_visible(&name) {
                matched.insert(name);
            }
        }
        Ok(Matches { topics: matched, found: Some((version, now_ms)) })
    }
}

fn compile(regex: &str) -> Result<Regex, String> {
    if regex.len() > REGEX_BYTES_MAX {
        return Err(format!("it is longer than {REGEX_BYTES_MAX} B"));
    }
    // Topic names are ASCII, and so are RE2's `\w`, `\d` and `\b`.
    let syntax = syntax::Config::new().unicode(false).utf8(false).octal(true);
    let regex = unquote(regex);
    // On its own first, because the parentheses below would balance `a)(b`.
    let last_line = |error: String| error.lines().last().unwrap_or_default().replace("error: ", "");
    syntax::parse_with(&regex, &syntax).map_err(|error| last_line(error.to_string()))?;
    let config = Regex::config().nfa_size_limit(Some(COMPILED_BYTES_MAX)).utf8_empty(false);
    let built = Regex::builder().syntax(syntax).configure(config).build(&format!(r"\A(?:{regex})\z"));
    built.map_err(|error| match error.size_limit() {
        Some(limit) => format!("it compiles to more than {limit} B"),
        None => error.to_string(),
    })
}

/// Rewrites RE2's `\Q...\E`, which Java's `Pattern.quote` produces, as single escapes.
fn unquote(regex: &str) -> String {
    let (mut result, mut rest) = (String::new(), regex);
    while let Some((before, escaped)) = rest.split_once('\\') {
        result.push_str(before);
        if let Some(quoted) = escaped.strip_prefix('Q') {
            let literal;
            (literal, rest) = quoted.split_once(r"\E").unwrap_or((quoted, ""));
            result.extend(literal.bytes().map(|byte| format!(r"\x{byte:02x}")));
        } else {
            let mut chars = escaped.chars();
            result.push('\\');
            result.extend(chars.next());
            rest = chars.as_str();
        }
    }
    result + rest
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_expression_must_match_the_whole_name() {
        for (regex, matching, other) in [
            ("orders", "orders", "orders-eu"),
            ("a|ab", "ab", "abc"),
            (r"(^a\.\w+)|(^b.*)", "a.x_1", "xb"),
            (r"(?i)\Qa.b\E-\d", "A.B-7", "axb-7"),
            (r"\\Q|[^a]", "b", "a"),
        ] {
            let compiled = compile(regex).unwrap();
            assert!(compiled.is_match(matching) && !compiled.is_match(other), "{regex}");
        }
    }

    #[test]
    fn invalid_and_oversized_expressions_are_rejected() {
        for regex in ["[", "a)(b", "*a", "(?=a)", "a\\", "((a{1000}){1000}){1000}", &"a".repeat(40_000)] {
            assert!(compile(regex).is_err(), "{regex}");
        }
    }
}
