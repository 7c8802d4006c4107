//! Chooses the `auto` sizes of all parts of a broker together, so that they fit its memory limit.
//! `engine/src/config/memory.rs` explains the method.

use std::fmt;

use thalweg::config::AUTO;
use thalweg::internal::adopt_directory;
use thalweg::internal::memory::{Fit, MIB, Memory, engine_bytes, shard_count, total};
use thalweg_remote::internal::modes::Storage;
use thalweg_remote::internal::tier::{fit_tier, tier_bytes};

use crate::config::{BrokerConfig, CONNECTION_BYTES, ConfigError, PARTITION_BYTES, PRODUCER_BYTES, Shares};
use crate::fetch_sessions::SESSION_PARTITIONS_MAX;
use crate::node::Deployment;

/// The stacks, the runtimes and the metadata of a few topics. The kernel can reclaim the program's code.
const PROCESS_BYTES: u64 = 12 * MIB;
/// An eighth of the limit is left to the allocator and the kernel.
const HEADROOM_DIVISOR: u64 = 8;
/// Up to this budget, the bounds on connections, groups and transactions are at their minimums.
const MINIMAL_BUDGET_BYTES: u64 = 32 * MIB;

/// A broker's settings without `auto` sizes, and how their bounds relate to a memory limit.
#[derive(Clone, Debug)]
pub struct MemoryPlan {
    /// The settings.
    pub config: BrokerConfig,
    /// The sum of their bounds.
    pub bounds_bytes: u64,
    limit: Memory,
    budget: Memory,
    /// The settings that got less than their usual values, as `key=value`.
    lowered: Vec<String>,
}

impl fmt::Display for MemoryPlan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (bounds, limit) = (self.bounds_bytes.div_ceil(MIB), self.limit.0 / MIB);
        write!(f, "the bounds add up to {bounds} MiB, under a limit of {limit} MiB")
    }
}

impl MemoryPlan {
    /// The plan for valid settings under a limit.
    #[must_use]
    pub fn new(config: &BrokerConfig, deployment: Deployment, limit_bytes: u64) -> MemoryPlan {
        let (mut config, limit) = (config.clone(), Memory(limit_bytes));
        adopt_directory(&mut config.engine);
        let mut lowered = Vec::new();
        if config.engine.wal.file_bytes == AUTO {
            // A new directory keeps this length. Choose it first, so that later starts get the same plan.
            let first = MemoryPlan::largest(&config, deployment, limit);
            config.engine.wal.file_bytes = first.config.engine.wal.file_bytes;
            lowered.extend(first.lowered.into_iter().filter(|it| it.starts_with("engine.wal.")));
        }
        let mut plan = MemoryPlan::largest(&config, deployment, limit);
        plan.lowered.splice(..0, lowered);
        plan
    }

    /// The plan with the largest budget that fits the limit.
    fn largest(config: &BrokerConfig, deployment: Deployment, limit: Memory) -> MemoryPlan {
        let plan = |config: &BrokerConfig, budget| MemoryPlan::with_budget(config, deployment, limit, budget);
        // If the explicit sizes alone exceed the limit, minimal `auto` sizes would refuse clients in vain.
        // The budget is then that of a broker without explicit sizes.
        let can_fit = plan(config, Memory(0)).bounds_bytes <= limit.0;
        let counted = if can_fit { config.clone() } else { without_explicit_sizes(config) };
        let available = limit.0 - limit.0 / HEADROOM_DIVISOR;
        plan(config, Memory::largest_budget(available, |budget| plan(&counted, budget).bounds_bytes))
    }

    fn with_budget(
        config: &BrokerConfig,
        deployment: Deployment,
        limit: Memory,
        budget: Memory,
    ) -> MemoryPlan {
        let (mut config, mut fit, mut engine_fit) = (config.clone(), Fit::new(budget), Fit::new(budget));
        let shards = shard_count(&config.engine);
        config.fit(&mut fit, limit);
        engine_fit.engine(&mut config.engine);
        let mut bounds_bytes = total([own_bytes(&config, limit), engine_bytes(&config.engine, limit)]);
        if deployment == Deployment::Cluster {
            config.cluster.fit(&mut fit, shards);
            bounds_bytes = total([bounds_bytes, config.cluster.memory_bytes(shards, limit)]);
        }
        if config.store.url.is_some() {
            fit_tier(&mut config.tier, &mut fit);
            // Diskless topics have a tier of their own, and may be created at any time.
            let tiers = tier_bytes(&config.tier).saturating_mul(2);
            bounds_bytes = total([bounds_bytes, tiers, Storage::memory_bytes(limit), limit.key_bytes(1)]);
        }
        fit.lowered.extend(engine_fit.lowered.iter().map(|it| format!("engine.{it}")));
        MemoryPlan { config, bounds_bytes, limit, budget, lowered: fit.lowered }
    }

    fn is_minimal(&self) -> bool {
        self.budget.0 <= MINIMAL_BUDGET_BYTES
    }

    fn report(&self) {
        let lowered = self.lowered.join(" ");
        if self.bounds_bytes > self.limit.0 {
            tracing::warn!(
                lowered,
                "{self}, so the broker may be killed under load: raise the limit, or lower the explicit \
                 settings that bound memory"
            );
        } else if self.is_minimal() {
            tracing::warn!(
                lowered,
                "{self}, with the default bounds on connections, groups and transactions at their minimums: \
                 raise the limit if clients are refused"
            );
        } else if !lowered.is_empty() {
            tracing::info!(lowered, "lowered default settings to fit the memory limit: {self}");
        }
    }
}

/// The default settings, with the same store, shards and WAL files.
fn without_explicit_sizes(config: &BrokerConfig) -> BrokerConfig {
    let mut usual = BrokerConfig::default();
    (usual.engine.shards, usual.engine.wal) = (config.engine.shards, config.engine.wal.clone());
    usual.store.url.clone_from(&config.store.url);
    usual
}

/// The sum of the bounds outside the engine, the store and the cluster.
fn own_bytes(config: &BrokerConfig, limit: Memory) -> u64 {
    let BrokerConfig { limits, groups, transactions, .. } = config;
    total([
        PROCESS_BYTES,
        u64::from(limits.connections_max) * CONNECTION_BYTES,
        limits.requests_bytes_max,
        limits.responses_bytes_max,
        groups.bytes_max,
        transactions.bytes_max,
        u64::from(limits.producers_max) * PRODUCER_BYTES,
        u64::from(limits.partitions_max) * PARTITION_BYTES,
        Shares(limit).bytes(limits, SESSION_PARTITIONS_MAX),
    ])
}

/// Validates the settings, and chooses the `auto` sizes for this process. Without a memory limit, the engine,
/// the tier and the cluster choose their own.
pub(super) fn fitted(mut config: BrokerConfig, deployment: Deployment) -> Result<BrokerConfig, ConfigError> {
    config.validate()?;
    let Some(limit_bytes) = Memory::adopt_limit(&config.engine) else {
        config.fit(&mut Fit::new(Memory::UNLIMITED), Memory::UNLIMITED);
        return Ok(config);
    };
    let plan = MemoryPlan::new(&config, deployment, limit_bytes);
    plan.report();
    Ok(plan.config)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plan(limit_mib: u64, change: impl FnOnce(&mut BrokerConfig)) -> MemoryPlan {
        let mut config = BrokerConfig::default();
        config.engine.data_dir = "/nonexistent".into();
        change(&mut config);
        let deployment = if config.cluster.enabled { Deployment::Cluster } else { Deployment::Single };
        MemoryPlan::new(&config, deployment, limit_mib * MIB)
    }

    #[test]
    fn the_defaults_of_every_deployment_fit_and_stay_valid() {
        for limit in [128, 256, 512, 1024, 4096] {
            for (has_store, is_node) in [(false, false), (true, false), (false, true), (true, true)] {
                // A node with a store has more minimums than fit 128 MiB, and warns of that.
                let limit = if has_store && is_node { limit.max(144) } else { limit };
                let url = has_store.then(|| "s3://b".to_owned());
                let plan = plan(limit, |it| (it.store.url, it.cluster.enabled) = (url, is_node));
                assert!((limit * MIB / 2..=limit * MIB).contains(&plan.bounds_bytes), "{plan:?}");
                assert_eq!(plan.config.validate(), Ok(()));
            }
        }
    }

    #[test]
    fn partitions_are_bounded_only_under_a_limit() {
        let partitions = [128, 256, 1024].map(|limit| plan(limit, |_| {}).config.limits.partitions_max);
        assert!(partitions.is_sorted() && (4000..5500).contains(&partitions[0]), "{partitions:?}");
        let mut unlimited = BrokerConfig::default();
        unlimited.fit(&mut Fit::new(Memory::UNLIMITED), Memory::UNLIMITED);
        assert_eq!((unlimited.limits.partitions_max, unlimited.shares().is_limited()), (u32::MAX, false));
    }

    #[test]
    fn a_generous_limit_lowers_nothing() {
        let MemoryPlan { config, lowered, .. } = plan(16 << 10, |_| {});
        assert_eq!(lowered, [""; 0]);
        assert_eq!((config.engine.cache.bytes, config.limits.frame_bytes_max), (128 * MIB, 100 << 20));
    }

    #[test]
    fn explicit_settings_stay_even_at_their_usual_values_and_leave_less_for_the_others() {
        let (usual, cached) = (plan(256, |_| {}), plan(256, |it| it.engine.cache.bytes = 128 * MIB));
        assert!(cached.bounds_bytes <= 256 * MIB);
        assert_eq!(cached.config.engine.cache.bytes, 128 * MIB);
        assert!(cached.config.limits.requests_bytes_max < usual.config.limits.requests_bytes_max);

        let excessive = plan(256, |it| it.limits.frame_bytes_max = 300 << 20);
        assert!(excessive.bounds_bytes > 300 * MIB);
        assert_eq!(
            (excessive.config.validate(), excessive.config.limits.frame_bytes_max),
            (Ok(()), 300 << 20)
        );
    }

    #[test]
    fn a_setting_that_cannot_fit_leaves_the_others_as_they_are_without_it() {
        let (usual, excessive) = (plan(2048, |_| {}), plan(2048, |it| it.groups.bytes_max = 2048 * MIB));
        let others = Vec::from_iter(usual.lowered.into_iter().filter(|it| !it.starts_with("groups.")));
        assert!(excessive.bounds_bytes > 2048 * MIB && !excessive.is_minimal(), "{excessive:?}");
        assert_eq!(excessive.lowered, others);
    }

    #[test]
    fn a_plan_tells_when_long_wal_files_leave_clients_the_minimum() {
        assert!(!plan(128, |_| {}).is_minimal());
        let long_files = |limit| plan(limit, |it| it.engine.wal.file_bytes = 32 * MIB);
        assert!(long_files(128).is_minimal());
        assert!(!long_files(256).is_minimal());
    }

    #[test]
    fn a_request_has_room_for_a_batch_of_an_explicit_size() {
        for mib in [65, 80] {
            let plan = plan(256, |it| it.engine.limits.batch_bytes_max = mib << 20);
            assert!(plan.config.limits.frame_bytes_max >= (mib + 1) << 20);
        }
    }
}
