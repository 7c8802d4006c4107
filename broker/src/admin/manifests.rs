//! The remote manifests, for the metrics and the page: that of the data directory, which has the tiered and
//! hybrid topics, and that of the diskless topics.

use prometheus_client::metrics::MetricType;
use prometheus_client::registry::Unit;
use serde::{Deserialize, Serialize};
use thalweg_remote::modes::{ModeStats, StorageMode};
use thalweg_remote::tier::{ManifestStatus, TierStatus};

use crate::admin::exposition::{Family, Labels, Value};
use crate::admin::families::{counter, gauge};
use crate::services::Broker;

#[derive(Debug)]
pub(super) struct ManifestFigures {
    /// `disk` or `diskless`.
    name: &'static str,
    /// Its overdue deletions include those of the object WAL that merges into it.
    status: ManifestStatus,
    tier: TierStatus,
}

/// A manifest as one node sees it, or as all nodes do.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct ManifestRow {
    pub name: String,
    object_bytes: u64,
    upload_backlog_bytes: u64,
    rewrite_backlog_bytes: u64,
    garbage_bytes: u64,
    pub stalled_ms: u64,
}

impl ManifestFigures {
    /// `disk` is the status of the data directory's tier. The hybrid mode shares that tier.
    pub(super) fn of(
        broker: &Broker,
        disk: Option<&TierStatus>,
        modes: &[ModeStats],
    ) -> Vec<ManifestFigures> {
        let with_wal = |mut status: ManifestStatus, mode| {
            let wals = modes.iter().filter(|it| it.mode == mode);
            status.overdue_deletions += wals.map(|it| it.wal.overdue_deletions).sum::<u64>();
            status
        };
        let disk = broker.history.as_ref().zip(disk).map(|(tiering, tier)| ManifestFigures {
            name: "disk",
            status: with_wal(tiering.manifest_status(), StorageMode::Hybrid),
            tier: tier.clone(),
        });
        let diskless = modes.iter().filter(|it| it.mode == StorageMode::Diskless);
        let diskless = diskless.map(|it| ManifestFigures {
            name: "diskless",
            status: with_wal(it.manifest, it.mode),
            tier: it.tier.clone(),
        });
        disk.into_iter().chain(diskless).collect()
    }

    pub(super) fn row(&self) -> ManifestRow {
        ManifestRow {
            name: self.name.to_owned(),
            object_bytes: self.tier.object_bytes,
            upload_backlog_bytes: self.tier.backlog_bytes,
            rewrite_backlog_bytes: self.status.rewrite_backlog_bytes,
            garbage_bytes: self.status.garbage_bytes,
            stalled_ms: self.status.stalled_ms,
        }
    }

    pub(super) fn overdue_deletions(&self) -> u64 {
        self.status.overdue_deletions
    }

    fn labels(&self) -> Labels {
        vec![("manifest", self.name.to_owned())]
    }
}

/// One row for each manifest. Nodes share its objects, and each has backlogs of its own.
pub(super) fn merge<'a>(rows: impl Iterator<Item = &'a ManifestRow>) -> Vec<ManifestRow> {
    let mut merged: Vec<ManifestRow> = Vec::new();
    for row in rows {
        let Some(all) = merged.iter_mut().find(|it| it.name == row.name) else {
            merged.push(row.clone());
            continue;
        };
        all.object_bytes = all.object_bytes.max(row.object_bytes);
        all.garbage_bytes = all.garbage_bytes.max(row.garbage_bytes);
        all.stalled_ms = all.stalled_ms.max(row.stalled_ms);
        all.upload_backlog_bytes += row.upload_backlog_bytes;
        all.rewrite_backlog_bytes += row.rewrite_backlog_bytes;
    }
    merged
}

pub(super) fn families(manifests: &[ManifestFigures]) -> Vec<Family> {
    if manifests.is_empty() {
        return Vec::new();
    }
    let each = |figure: fn(&ManifestStatus) -> u64| {
        manifests.iter().map(move |it| (it.labels(), figure(&it.status)))
    };
    let bytes = || Some(Unit::Bytes);
    let objects = manifests.iter().map(|it| (it.labels(), it.tier.object_bytes));
    let failures = manifests.iter().map(|it| (it.labels(), it.tier.failures));
    let mut families = vec![
        gauge("manifest_format", "The remote manifest's format.", None, each(|it| it.format.into())),
        gauge(
            "manifest_root",
            "Bytes of the manifest that a start reads.",
            bytes(),
            each(|it| it.root_bytes),
        ),
        gauge("manifest_root_runs", "Runs in the manifest's root.", None, each(|it| it.root_runs)),
        gauge("manifest_index_pages", "Index pages of the manifest.", None, each(|it| it.index_pages)),
        gauge("manifest_objects_size", "Bytes of the manifest's objects.", bytes(), objects),
        gauge(
            "manifest_cached",
            "Memory of cached blocks and index pages.",
            bytes(),
            each(|it| it.cached_bytes),
        ),
        gauge(
            "manifest_rewrite_backlog",
            "Bytes in the store that this broker has planned to rewrite.",
            bytes(),
            each(|it| it.rewrite_backlog_bytes),
        ),
        gauge(
            "manifest_garbage",
            "Bytes of objects that await deletion.",
            bytes(),
            each(|it| it.garbage_bytes),
        ),
        gauge(
            "manifest_overdue_deletions",
            "Objects that this broker has failed to delete, and keeps trying to.",
            None,
            each(|it| it.overdue_deletions),
        ),
        counter(
            "manifest_commits",
            "Commits to the manifest, including failed ones.",
            None,
            each(|it| it.commits),
        ),
        counter("manifest_commit_failures", "Commits that failed.", None, each(|it| it.commit_failures)),
        counter("manifest_work_failures", "Uploads and maintenance jobs that failed.", None, failures),
    ];
    families.extend(times(manifests));
    families
}

fn times(manifests: &[ManifestFigures]) -> [Family; 3] {
    let seconds = |name, help, kind, value: fn(&ManifestStatus) -> Value| Family {
        name,
        help,
        unit: Some(Unit::Seconds),
        kind,
        series: manifests.iter().map(|it| (it.labels(), value(&it.status))).collect(),
    };
    [
        seconds("manifest_commit_wait", "Time that commits took.", MetricType::Counter, |it| {
            Value::Total(it.commit_wait_us as f64 / 1e6)
        }),
        seconds("manifest_commit_wait_max", "The slowest commit since startup.", MetricType::Gauge, |it| {
            Value::Measure(it.commit_wait_max_us as f64 / 1e6)
        }),
        seconds("manifest_stalled", "How long commits have waited or failed.", MetricType::Gauge, |it| {
            Value::Measure(it.stalled_ms as f64 / 1e3)
        }),
    ]
}

#[test]
fn shared_objects_count_once_and_backlogs_add_up() {
    let row = |name: &str, shared, own| ManifestRow {
        name: name.to_owned(),
        object_bytes: shared,
        upload_backlog_bytes: own,
        rewrite_backlog_bytes: own,
        garbage_bytes: shared,
        stalled_ms: shared,
    };
    let rows = [row("disk", 90, 1), row("diskless", 7, 2), row("disk", 100, 4)];
    assert_eq!(merge(rows.iter()), [row("disk", 100, 5), row("diskless", 7, 2)]);
}
