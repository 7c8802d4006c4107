//! How close the broker is to each limit at which it refuses new clients, or what they need.
//!
//! Fetch sessions, idle producers and idle transactional ids do not count, because they make room for new
//! ones.

use crate::admin::exposition::Family;
use crate::admin::families::gauge;
use crate::admin::survey::Survey;
use crate::quotas::ENTITIES_MAX;
use crate::server::connection_limit;
use crate::services::Broker;

pub(super) fn families(broker: &Broker, survey: &Survey) -> [Family; 2] {
    let connections_max = connection_limit(&broker.config, &broker.log, &*broker.topology);
    let partitions = survey.shards.iter().map(|stats| stats.partitions).max().unwrap_or(0);
    let (transactions, config) = (&survey.transactions, broker.transactions.config());
    let mut limits = vec![
        ("limits.connections_max", broker.metrics.traffic.connected(), connections_max),
        ("limits.producers_max", broker.topics.producers.active(), broker.config.limits.producers_max.into()),
        ("engine.limits.partitions_max", partitions, broker.config.engine.limits.partitions_max.into()),
        ("transactions.ids_max", transactions.open, config.ids_max),
        ("transactions.open_max", transactions.open, config.open_max),
        ("transactions.bytes_max", transactions.open_bytes, config.bytes_max),
        ("quota_entities", broker.quotas.entity_count() as u64, ENTITIES_MAX as u64),
    ];
    if broker.config.limits.partitions_max < u32::MAX {
        let all = broker.topics.partition_count() as u64;
        limits.push(("limits.partitions_max", all, broker.config.limits.partitions_max.into()));
    }
    limits.extend(broker.security.limits());
    limits.extend(&survey.group_limits);
    let label = |name: &str| vec![("limit", name.to_owned())];
    let (used, max): (Vec<_>, Vec<_>) =
        limits.into_iter().map(|(name, used, max)| ((label(name), used), (label(name), max))).unzip();
    let help = "Use of a limit that refuses new clients. A limit for each shard or group shows the fullest.";
    [gauge("limit_used", help, None, used), gauge("limit_max", "The value of that limit.", None, max)]
}
