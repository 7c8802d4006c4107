//! Subscriptions by regular expression.

use std::collections::BTreeSet;
use std::sync::Arc;

use kafka_protocol::ResponseError;
use serde::{Deserialize, Serialize};

use super::machine::Rejection;
use super::target::Topics;
use crate::re2;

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
        let version = topics.version();
        let matched = re2::matching(&self.regex, topics.names(), |name| name).map_err(invalid)?;
        let visible = matched.into_iter().filter(|name| is_visible(name));
        Ok(Matches { topics: visible.collect(), found: Some((version, now_ms)) })
    }
}
