//! The metrics that say how full the disk is, and whether it holds appends up.

use prometheus_client::metrics::MetricType;
use prometheus_client::registry::Unit;
use thalweg::ShardStats;
use thalweg::detail::DiskStats;

use crate::admin::exposition::{Family, Value};
use crate::admin::families::{counter, gauge, one};
use crate::space::Space;

/// All shards share the disk. An idle one may have an older view of its limits.
pub(super) fn of(shards: &[ShardStats]) -> DiskStats {
    shards.iter().max_by_key(|stats| stats.groups).map(|stats| stats.disk).unwrap_or_default()
}

pub(super) fn families(shards: &[ShardStats], space: Option<Space>) -> Vec<Family> {
    let disk = of(shards);
    let each = |figure: fn(&ShardStats) -> u64| {
        shards.iter().map(move |stats| (vec![("shard", stats.shard.to_string())], figure(stats)))
    };
    let limited = [("iops", disk.iops_limited_ns), ("bandwidth", disk.bandwidth_limited_ns)];
    let limited =
        limited.map(|(limit, ns)| (vec![("limit", limit.to_owned())], Value::Total(ns as f64 / 1e9)));
    let bytes = |name, help, figure: fn(Space) -> u64| {
        gauge(name, help, Some(Unit::Bytes), space.map(figure).into_iter().flat_map(one))
    };
    vec![
        bytes("disk_free", "Free space on the file system of the data directory.", |it| it.free_bytes),
        bytes("disk_size", "The size of the file system of the data directory.", |it| it.total_bytes),
        Family {
            name: "disk_limited",
            help: "Time in which commits were slow or spaced while the disk was at one of its limits.",
            unit: Some(Unit::Seconds),
            kind: MetricType::Counter,
            series: limited.into(),
        },
        gauge("disk_iops_limit", "The disk's operations per second; 0 if not known.", None, one(disk.iops)),
        gauge(
            "disk_bandwidth_limit",
            "The disk's bandwidth limit.",
            Some(Unit::Bytes),
            one(disk.bytes_per_s),
        ),
        counter(
            "wal_groups_overlapped",
            "Small group commits that started while another was in flight.",
            None,
            each(|stats| stats.groups_overlapped),
        ),
        counter(
            "wal_groups_unwritten",
            "Group commits into blocks that were not prewritten, which take longer.",
            None,
            each(|stats| stats.groups_unwritten),
        ),
    ]
}
