//! Fits the default settings of all parts of a broker to its memory limit. `engine/src/config/memory.rs`
//! explains the method.

use std::fmt;

use thalweg::config::memory::{Fit, MIB, Memory, Stored, total};
use thalweg_cluster::config::ClusterConfig;
use thalweg_remote::modes::Storage;

use crate::config::{BrokerConfig, GroupsConfig, LimitsConfig, Shares};
use crate::fetch_sessions::SESSION_PARTITIONS_MAX;
use crate::node::BrokerOptions;
use crate::transactions::TransactionsConfig;

/// The stacks, the runtimes and the metadata of a few topics. The kernel can reclaim the program's code.
const PROCESS_BYTES: u64 = 12 * MIB;
/// What a connection takes on average: 10 KiB while it is idle, and more for its unreserved buffers.
const CONNECTION_BYTES: u64 = 32 << 10;
/// What an idempotent producer takes in a leader's two tables and their snapshot.
const PRODUCER_BYTES: u64 = 256;
/// The defaults leave one part in this many of the limit to the allocator and the kernel.
const SPARE_ONE_IN: u64 = 8;
/// Up to this amount, the bounds on connections, groups and transactions are at their minimums.
const SCANT_BYTES: u64 = 32 * MIB;

/// How a broker's bounds relate to a memory limit.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct MemoryPlan {
    /// The limit.
    pub limit_bytes: u64,
    /// The sum of the bounds.
    pub bounds_bytes: u64,
    /// The default settings that were lowered, as `key=value`.
    pub lowered: Vec<String>,
    /// Whether the defaults that refuse clients are at their minimums.
    is_scant: bool,
}

impl fmt::Display for MemoryPlan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (bounds, limit) = (self.bounds_bytes.div_ceil(MIB), self.limit_bytes / MIB);
        write!(f, "the bounds add up to {bounds} MiB, under a limit of {limit} MiB")
    }
}

/// The settings that bound memory.
#[derive(Clone)]
struct Bounded {
    options: BrokerOptions,
    cluster: Option<ClusterConfig>,
    stored: Option<Stored>,
    limit: Memory,
    lowered: Vec<String>,
}

impl Bounded {
    /// The amount of which the defaults take their shares.
    fn amount(&self) -> Memory {
        let limit = self.limit;
        // If no amount makes the explicit settings fit, the smallest would only refuse clients.
        let can_fit = self.fitted(Memory(0)).bytes() <= limit.0;
        let counted = if can_fit { self.clone() } else { self.with_default_bounds() };
        Memory::largest(limit.0 - limit.0 / SPARE_ONE_IN, |it| counted.fitted(it).bytes())
    }

    /// The same deployment and shards, without explicit bounds.
    fn with_default_bounds(&self) -> Bounded {
        let mut options = BrokerOptions::default();
        options.config.engine.shards = self.options.config.engine.shards;
        options.config.store.url.clone_from(&self.options.config.store.url);
        let cluster = self.cluster.is_some().then(ClusterConfig::default);
        Bounded { options, cluster, stored: self.stored, limit: self.limit, lowered: Vec::new() }
    }

    fn fitted(&self, memory: Memory) -> Bounded {
        let (mut fitted, given) = (self.clone(), &self.options.given);
        let mut fit = Fit { memory: self.limit, given, prefix: "", lowered: self.lowered.clone() };
        let BrokerOptions { config, maintenance, transactions, .. } = &mut fitted.options;
        let shards = config.engine.shards_of(self.stored);
        // It takes its share of the limit itself, whatever the explicit settings leave to the others.
        let (producers, usual) = (&mut config.limits.producers_max, LimitsConfig::default().producers_max);
        fit.lower("limits.producers_max", producers, usual, (32 * PRODUCER_BYTES, 10_000));
        fit.memory = memory;
        fit_limits(&mut config.limits, self.batch_bytes(), &mut fit);
        let (groups, usual) = (&mut config.groups.bytes_max, GroupsConfig::default().bytes_max);
        fit.lower("groups.bytes_max", groups, usual, (16, 2 * MIB));
        let usual = TransactionsConfig::default().bytes_max;
        fit.lower("transactions.bytes_max", &mut transactions.bytes_max, usual, (32, MIB));
        maintenance.fit(&mut fit, shards);
        fitted.cluster.iter_mut().for_each(|cluster| cluster.fit(&mut fit, shards));
        if config.store.url.is_some() {
            config.tier.fit(&mut fit);
        }
        fit.prefix = "engine.";
        config.engine.fit(&mut fit, self.stored);
        Bounded { lowered: fit.lowered, ..fitted }
    }

    /// The largest batch that topics take by default, or that the engine was explicitly set to take.
    fn batch_bytes(&self) -> u32 {
        let BrokerOptions { config, topic_defaults, given, .. } = &self.options;
        let engine = config.engine.limits.batch_bytes_max;
        let is_given = engine != BrokerConfig::default().engine.limits.batch_bytes_max
            || given.iter().any(|key| key == "engine.limits.batch_bytes_max");
        topic_defaults.batch_bytes_max().max(if is_given { engine } else { 0 })
    }

    fn bytes(&self) -> u64 {
        let limit = self.limit;
        let BrokerOptions { config, maintenance, transactions, .. } = &self.options;
        let (limits, shards) = (&config.limits, config.engine.shards_of(self.stored));
        // Diskless topics have tiered storage of their own, and may be created at any time.
        let tier = config.tier.memory_bytes();
        let store = total([tier, tier, Storage::memory_bytes(limit), limit.key_bytes(1)]);
        total([
            PROCESS_BYTES,
            config.engine.memory_bytes(maintenance, self.stored, limit),
            u64::from(limits.connections_max) * CONNECTION_BYTES,
            limits.requests_bytes_max,
            limits.answers_bytes_max,
            config.groups.bytes_max,
            transactions.bytes_max,
            u64::from(limits.producers_max) * PRODUCER_BYTES,
            Shares(limit).bytes(SESSION_PARTITIONS_MAX),
            if config.store.url.is_some() { store } else { 0 },
            self.cluster.as_ref().map_or(0, |cluster| cluster.memory_bytes(shards, limit)),
        ])
    }
}

fn fit_limits(limits: &mut LimitsConfig, batch_bytes: u32, fit: &mut Fit<'_>) {
    let usual = LimitsConfig::default();
    // A request of an explicit size must still find its memory.
    let is_given = limits.frame_bytes_max != usual.frame_bytes_max
        || fit.given.iter().any(|key| key == "limits.frame_bytes_max");
    let needed = if is_given { u32::MAX } else { batch_bytes.saturating_add(1 << 20) };
    let frame = limits.unauthenticated_frame_bytes_max.max(limits.frame_bytes_max.min(needed));
    let (requests, least) = (&mut limits.requests_bytes_max, (u64::from(frame) + 4).max(4 * MIB));
    fit.lower("limits.requests_bytes_max", requests, usual.requests_bytes_max, (4, least));
    let responses = &mut limits.answers_bytes_max;
    fit.lower("limits.responses_bytes_max", responses, usual.answers_bytes_max, (8, 4 * MIB));
    let (connections, share) = (&mut limits.connections_max, (8 * CONNECTION_BYTES, 128));
    fit.lower("limits.connections_max", connections, usual.connections_max, share);
}

impl BrokerOptions {
    /// Lowers the defaults of valid settings, and those of a node's `cluster`, until all bounds fit a limit.
    #[doc(hidden)]
    pub fn fit_memory(&mut self, cluster: Option<&mut ClusterConfig>, limit_bytes: u64) -> MemoryPlan {
        let (limit, stored) = (Memory(limit_bytes), thalweg::read_stored(&self.config.engine.data_dir));
        let (options, lowered) = (self.clone(), Vec::new());
        let mut bounded = Bounded { options, cluster: cluster.as_deref().cloned(), stored, limit, lowered };
        if stored.is_none() {
            // Settle what the directory will store first, so that later starts arrive at the same bounds.
            let Bounded { options, mut lowered, .. } = bounded.fitted(bounded.amount());
            let (engine, wal_file_bytes) = (&options.config.engine, options.config.engine.wal.file_bytes);
            lowered.retain(|it| it.starts_with("engine.wal."));
            bounded.options.config.engine.wal.file_bytes = wal_file_bytes;
            bounded.stored = Some(Stored { shards: engine.shards.unwrap_or(1), wal_file_bytes });
            bounded.lowered = lowered;
        }
        let amount = bounded.amount();
        let fitted = bounded.fitted(amount);
        let bounds_bytes = fitted.bytes();
        *self = fitted.options;
        if let Some((cluster, fitted)) = cluster.zip(fitted.cluster) {
            *cluster = fitted;
        }
        MemoryPlan { limit_bytes, bounds_bytes, lowered: fitted.lowered, is_scant: amount.0 <= SCANT_BYTES }
    }

    /// Fits the defaults to this process's limit, if it has one, and logs the outcome.
    pub(super) fn fitted(mut self, cluster: Option<&mut ClusterConfig>) -> BrokerOptions {
        let Some(limit) = thalweg_io::cgroup::memory_limit().filter(|_| self.validate().is_ok()) else {
            return self;
        };
        Memory::set_planned();
        let plan = self.fit_memory(cluster, limit);
        let lowered = plan.lowered.join(" ");
        if plan.bounds_bytes > limit {
            tracing::warn!(
                lowered,
                "{plan}, so the broker may be killed under load: raise the limit, or lower the explicit \
                 settings that bound memory"
            );
        } else if plan.is_scant {
            tracing::warn!(
                lowered,
                "{plan}, with the default bounds on connections, groups and transactions at their minimums: \
                 raise the limit if clients are refused"
            );
        } else if !lowered.is_empty() {
            tracing::info!(lowered, "lowered default settings to fit the memory limit: {plan}");
        }
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn options(change: impl FnOnce(&mut BrokerOptions)) -> BrokerOptions {
        let mut options = BrokerOptions::default();
        options.config.engine.data_dir = "/nonexistent".into();
        change(&mut options);
        options
    }

    #[test]
    fn the_defaults_of_every_deployment_fit_and_stay_valid() {
        for limit in [128, 256, 512, 1024, 4096].map(|mib| mib * MIB) {
            for (has_store, is_node) in [(false, false), (true, false), (false, true), (true, true)] {
                let mut options = options(|it| it.config.store.url = has_store.then(|| "s3://b".to_owned()));
                let mut cluster = ClusterConfig::default();
                let plan = options.fit_memory(is_node.then_some(&mut cluster), limit);
                assert!((limit / 2..=limit).contains(&plan.bounds_bytes), "{has_store} {is_node}: {plan:?}");
                assert!(options.validate().is_ok() && cluster.validate().is_ok(), "{plan:?}");
            }
        }
    }

    #[test]
    fn a_generous_limit_changes_nothing() {
        let mut fitted = options(|_| {});
        assert_eq!(fitted.fit_memory(None, 16 << 30).lowered, [""; 0]);
        assert_eq!(fitted.config, options(|_| {}).config);
    }

    #[test]
    fn explicit_settings_stay_and_leave_less_for_the_others() {
        let mut usual = options(|_| {});
        usual.fit_memory(None, 256 * MIB);
        let mut cached = options(|it| it.given = vec!["engine.cache.bytes".to_owned()]);
        assert!(cached.fit_memory(None, 256 * MIB).bounds_bytes <= 256 * MIB);
        assert_eq!(cached.config.engine.cache.bytes, 128 * MIB);
        assert!(cached.config.limits.requests_bytes_max < usual.config.limits.requests_bytes_max);

        let mut excessive = options(|it| it.config.limits.frame_bytes_max = 300 << 20);
        assert!(excessive.fit_memory(None, 256 * MIB).bounds_bytes > 300 * MIB);
        assert_eq!((excessive.validate(), excessive.config.limits.request_bytes_max()), (Ok(()), 300 << 20));
    }

    #[test]
    fn a_setting_that_cannot_fit_leaves_the_others_as_they_are_without_it() {
        let usual = options(|_| {}).fit_memory(None, 2048 * MIB);
        let plan = options(|it| it.config.groups.bytes_max = 2048 * MIB).fit_memory(None, 2048 * MIB);
        let others = Vec::from_iter(usual.lowered.into_iter().filter(|it| !it.starts_with("groups.")));
        assert!(plan.bounds_bytes > plan.limit_bytes && !plan.is_scant, "{plan:?}");
        assert_eq!(plan.lowered, others);
    }

    #[test]
    fn a_plan_tells_when_long_wal_files_leave_clients_the_minimum() {
        assert!(!options(|_| {}).fit_memory(None, 128 * MIB).is_scant);
        let long_files = || options(|it| it.given = vec!["engine.wal.file_bytes".to_owned()]);
        assert!(long_files().fit_memory(None, 128 * MIB).is_scant);
        assert!(!long_files().fit_memory(None, 256 * MIB).is_scant);
    }

    #[test]
    fn a_request_has_room_for_a_batch_of_an_explicit_size() {
        let mut options = options(|it| it.config.engine.limits.batch_bytes_max = 80 << 20);
        options.fit_memory(None, 256 * MIB);
        assert!(options.config.limits.request_bytes_max() >= 81 << 20);
    }
}
