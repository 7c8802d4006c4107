//! Partition table and manifest changes, as a dump shows them. Field names follow `docs/internals/format.md`.

use serde::Serialize;

use crate::config::StoredSettings;
use crate::manifest::{Change, SegmentKind, TieredPrefix};
use crate::wal::control::Control;

/// Settings of a partition.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[allow(missing_docs)] // the fields are those of `docs/internals/format.md`
pub struct DumpedSettings {
    pub compact: bool,
    pub bytes_max: Option<u64>,
    pub age_max_ms: Option<u64>,
    pub tombstone_age_ms: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub compact_lag_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub segment_age_max_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub segment_bytes_max: Option<u64>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub tiered: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub expire_by_timestamp: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub compress: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub store_bytes_max: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub store_age_max_ms: Option<u64>,
}

impl From<&StoredSettings> for DumpedSettings {
    fn from(config: &StoredSettings) -> DumpedSettings {
        DumpedSettings {
            compact: config.compact,
            bytes_max: config.retention.bytes_max,
            age_max_ms: config.retention.age_max_ms,
            tombstone_age_ms: config.tombstone_age_ms,
            compact_lag_ms: Some(config.compact_lag_ms).filter(|lag| *lag > 0),
            segment_age_max_ms: config.segment_age_max_ms,
            segment_bytes_max: config.segment_bytes_max,
            tiered: config.tiered,
            expire_by_timestamp: config.expire_by_timestamp,
            compress: config.compress,
            store_bytes_max: config.store_retention.bytes_max,
            store_age_max_ms: config.store_retention.age_max_ms,
        }
    }
}

/// A control batch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(tag = "change", rename_all = "snake_case")]
#[allow(missing_docs)] // the fields are those of `docs/internals/format.md`
pub enum DumpedControl {
    Create { partition: u32, settings: DumpedSettings, name: String },
    Delete { partition: u32 },
    Trim { partition: u32, log_start: u64 },
    TieredTrim { partition: u32, start: u64, end: u64, newest_ms: i64 },
    Configure { partition: u32, settings: DumpedSettings },
    Joint { transaction: u64, shards: Vec<u16> },
}

impl From<&Control> for DumpedControl {
    fn from(control: &Control) -> DumpedControl {
        match control {
            Control::Create { partition, config, name } => {
                DumpedControl::Create { partition: partition.0, settings: config.into(), name: name.clone() }
            }
            Control::Delete { partition } => DumpedControl::Delete { partition: partition.0 },
            Control::Trim { partition, log_start } => {
                DumpedControl::Trim { partition: partition.0, log_start: log_start.0 }
            }
            &Control::TieredTrim { partition, prefix: TieredPrefix { start, end, newest_ms } } => {
                DumpedControl::TieredTrim { partition: partition.0, start: start.0, end: end.0, newest_ms }
            }
            Control::Configure { partition, config } => {
                DumpedControl::Configure { partition: partition.0, settings: config.into() }
            }
            Control::Joint { transaction, shards } => {
                let shards = shards.iter().map(|shard| shard.0).collect();
                DumpedControl::Joint { transaction: *transaction, shards }
            }
        }
    }
}

/// A change in an edit of the manifest.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(tag = "change", rename_all = "snake_case")]
#[allow(missing_docs)] // the fields are those of `docs/internals/format.md`
pub enum DumpedChange {
    WalFileAdded {
        file: u64,
    },
    WalFileRemoved {
        file: u64,
    },
    WalFileLength {
        file: u64,
        bytes: u64,
    },
    Floor {
        sequence: u64,
        group: u64,
    },
    SegmentAdded {
        file: u64,
        file_bytes: u64,
        batch_bytes: u64,
        footer_crc: u32,
        runs: u32,
        kind: &'static str,
    },
    SegmentRemoved {
        file: u64,
    },
    PartitionCreated {
        partition: u32,
        settings: DumpedSettings,
        log_start: u64,
        name: String,
    },
    PartitionDeleted {
        partition: u32,
    },
    Trimmed {
        partition: u32,
        log_start: u64,
    },
    Configured {
        partition: u32,
        settings: DumpedSettings,
    },
    NextPartition {
        id: u32,
    },
    NextFile {
        number: u64,
    },
    JointResolved {
        transaction: u64,
    },
    Durable {
        group: u64,
    },
    TombstonesDropped {
        partition: u32,
        end: u64,
    },
    TieredPrefix {
        partition: u32,
        start: u64,
        end: u64,
        newest_ms: i64,
    },
    History {
        /// Each opening's id and first group.
        openings: Vec<(u64, u64)>,
    },
}

impl DumpedChange {
    /// None for a change of a replica, which has an entry of its own.
    pub(super) fn of(change: &Change) -> Option<DumpedChange> {
        Some(match change {
            Change::WalFileAdded(file) => DumpedChange::WalFileAdded { file: file.0 },
            Change::WalFileRemoved(file) => DumpedChange::WalFileRemoved { file: file.0 },
            &Change::WalFileLength { file, bytes } => DumpedChange::WalFileLength { file: file.0, bytes },
            Change::Floor { sequence, group } => DumpedChange::Floor { sequence: sequence.0, group: group.0 },
            Change::SegmentAdded(meta) => DumpedChange::SegmentAdded {
                file: meta.file.0,
                file_bytes: meta.file_bytes,
                batch_bytes: meta.batch_bytes,
                footer_crc: meta.footer_crc,
                runs: meta.runs,
                kind: segment_kind(meta.kind),
            },
            Change::SegmentRemoved(file) => DumpedChange::SegmentRemoved { file: file.0 },
            Change::PartitionCreated { partition, config, log_start, name } => {
                DumpedChange::PartitionCreated {
                    partition: partition.0,
                    settings: config.into(),
                    log_start: log_start.0,
                    name: name.to_string(),
                }
            }
            Change::PartitionDeleted(partition) => DumpedChange::PartitionDeleted { partition: partition.0 },
            Change::Trimmed { partition, log_start } => {
                DumpedChange::Trimmed { partition: partition.0, log_start: log_start.0 }
            }
            Change::Configured { partition, config } => {
                DumpedChange::Configured { partition: partition.0, settings: config.into() }
            }
            Change::NextPartition(id) => DumpedChange::NextPartition { id: id.0 },
            Change::NextFile(number) => DumpedChange::NextFile { number: number.0 },
            Change::JointResolved(transaction) => DumpedChange::JointResolved { transaction: *transaction },
            Change::Durable(group) => DumpedChange::Durable { group: group.0 },
            Change::TombstonesDropped { partition, end } => {
                DumpedChange::TombstonesDropped { partition: partition.0, end: end.0 }
            }
            &Change::TieredPrefix(partition, TieredPrefix { start, end, newest_ms }) => {
                DumpedChange::TieredPrefix { partition: partition.0, start: start.0, end: end.0, newest_ms }
            }
            Change::History(history) => DumpedChange::History {
                openings: history.openings().iter().map(|it| (it.id, it.first_group.0)).collect(),
            },
            Change::Replica(_) => return None,
        })
    }
}

pub(super) fn segment_kind(kind: SegmentKind) -> &'static str {
    match kind {
        SegmentKind::Promoted => "promoted",
        SegmentKind::Shared => "shared",
        SegmentKind::Own => "own",
        SegmentKind::Merged => "merged",
    }
}
