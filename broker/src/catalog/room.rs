//! The bound on the partitions of all topics together, `limits.partitions_max`.
//!
//! The broker that receives a request checks it. Requests to several nodes at once can therefore exceed it.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, OnceLock, Weak};

use kafka_protocol::ResponseError;
use thalweg_io::mutex::lock;
use thalweg_remote::internal::LogThrottle;

use crate::catalog::registry::Registry;
use crate::config::{BrokerConfig, Shares};
use crate::refusal::Refusal;

/// A topic's name, and the number of partitions that it is about to have. It counts until it is dropped.
pub(super) type Claim = (String, usize);

#[derive(Default)]
pub(crate) struct PartitionRoom {
    /// Unset if there is no bound.
    max: OnceLock<(u32, Shares)>,
    claims: Mutex<Vec<Weak<Claim>>>,
    refusals: LogThrottle,
}

impl PartitionRoom {
    pub(crate) fn configure(&self, config: &BrokerConfig, used: usize) {
        let (max, shares) = (config.limits.partitions_max, config.shares());
        if max < u32::MAX {
            self.max.get_or_init(|| (max, shares));
        }
        if used > max as usize && shares.is_limited() {
            tracing::warn!(
                "{used} partitions exceed limits.partitions_max={max}, so the broker may be killed under \
                 load: delete topics, or raise {shares}"
            );
        }
    }

    /// Makes room for a topic to have `count` partitions.
    pub(super) fn claim(&self, topics: &Registry, name: &str, count: usize) -> Result<Arc<Claim>, Refusal> {
        let claim = Arc::new((name.to_owned(), count));
        let Some(&(max, shares)) = self.max.get() else { return Ok(claim) };
        let mut claims = lock(&self.claims);
        claims.retain(|it| it.strong_count() > 0);
        let mut claimed = HashMap::<String, usize>::new();
        for other in claims.iter().filter_map(Weak::upgrade) {
            let most = claimed.entry(other.0.clone()).or_default();
            *most = other.1.max(*most);
        }
        let known = topics.read();
        let existing = |name: &str| known.by_name.get(name).map_or(0, |topic| topic.partitions.len());
        let others = claimed.iter().map(|(name, count)| count.saturating_sub(existing(name)));
        let used = known.partition_count() + others.sum::<usize>();
        let added = count.saturating_sub(existing(name).max(claimed.get(name).copied().unwrap_or(0)));
        if added == 0 || used + added <= max as usize {
            claims.push(Arc::downgrade(&claim));
            return Ok(claim);
        }
        let memory = if shares.is_limited() { format!(" or {shares}") } else { String::new() };
        let why = format!(
            "{added} more partitions do not fit: there are {used} of at most {max}; delete a topic, or raise \
             limits.partitions_max{memory}"
        );
        if self.refusals.allows() {
            tracing::warn!(topic = name, "refused new partitions: {why}");
        }
        Err(Refusal::new(ResponseError::PolicyViolation, why))
    }
}
