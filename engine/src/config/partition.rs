//! The settings of a partition.

use serde::{Deserialize, Serialize};

/// How long a partition's records are kept. If both limits are set, the stricter one applies.
///
/// ```
/// # use thalweg::*;
/// # let engine = Engine::open_in_memory(Config::small("unused"))?;
/// let retention = Retention { bytes_max: Some(10 << 30), age_max_ms: Some(7 * 24 * 3_600_000) };
/// engine.create("clicks", PartitionConfig::default().with_retention(retention))?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Retention {
    /// Keep at least this many of the newest bytes. Whole sealed runs are deleted, oldest first, as long as
    /// the later runs hold this many bytes.
    pub bytes_max: Option<u64>,
    /// Keep records at least this long, ms. Age counts from a record's arrival, so old events stay for as
    /// long as new ones. Whole sealed runs are deleted. Once a partition's newest record is this old, all its
    /// records are deleted, sealed or not.
    pub age_max_ms: Option<u64>,
}

/// The values of a partition's settings, as [`PartitionInfo`](crate::PartitionInfo) reports them. No call
/// takes them: state a change with a [`PartitionConfig`](crate::PartitionConfig).
///
/// ```
/// # use thalweg::*;
/// # let engine = Engine::open_in_memory(Config::small("unused"))?;
/// let prices = engine.create("prices", PartitionConfig::default().with_compact(true))?;
/// let settings = prices.info().wait()?.config;
/// assert!(settings.compact && settings.retention.age_max_ms.is_none());
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct PartitionSettings {
    /// How long records are kept on disk. Default: forever. It also applies to a compacted partition.
    pub retention: Retention,
    /// How long a `tiered` partition keeps its records in all. What exceeds it leaves the object store and
    /// the disk. Default: forever.
    pub store_retention: Retention,
    /// Count a record's age from its timestamp alone, so that old events can expire as soon as they arrive.
    /// If the timestamp is negative or in the future, it counts from the record's sealing. Default: false.
    pub expire_by_timestamp: bool,
    /// Keep only the last record of each key among sealed records. Every record needs a key.
    pub compact: bool,
    /// How long a compacted partition keeps a tombstone so that readers see it, ms. It counts both by the
    /// tombstone's age and, while the log stays open, from when compaction first found it. Default: one day.
    pub tombstone_age_ms: u64,
    /// How long records are exempt from compaction, by their age, ms. A reader that lags by less sees
    /// every record. Default: 0, so records can be compacted as soon as they are sealed.
    pub compact_lag_ms: u64,
    /// The age at which the partition's records are sealed even if the WAL file is not full, ms. Retention
    /// and compaction act on sealed records. By default only `segment.seal_age_max_ms` applies. A short age
    /// is costly, because each seal creates a segment for all partitions of the shard.
    pub segment_age_max_ms: Option<u64>,
    /// The approximate size of a run, the unit that retention deletes. Each such run gets its own file, so it
    /// is never split below `segment.dedicated_bytes_min`. By default, runs are as sealed or merged.
    pub segment_bytes_max: Option<u64>,
    /// Upload the records to the log's object store, which `thalweg_remote::open` gives it. `retention` then
    /// only frees the disk, and readers get older records from the store. A record stays on disk until it is
    /// uploaded: without a store, retention deletes nothing, and logs a warning. While it is off, `retention`
    /// deletes records that were never uploaded, and the store's records before that gap are lost too.
    ///
    /// With compaction, everything compacted so far leaves the disk the first time that retention applies,
    /// because it may lack tombstones for remote records. For the same reason, a compacted partition stays
    /// tiered unless `tombstone_age_ms` is [`u64::MAX`]. It keeps its tombstones while some records exist
    /// only remotely or a retention is set, and rejects a local trim until tiered storage has started. Never
    /// turn this back on for a compacted partition: trims and retention may have removed tombstones since.
    /// A log with a store refuses to turn it off while some records are only there.
    ///
    /// A new partition is tiered by default if its data directory has a store, unless it is a replica. An
    /// existing local one for which nobody has stated this setting is then *undecided*: uploads and the close
    /// fail with its name. Until this setting is stated, a first `retention` is refused, unless the partition
    /// is tiered and has a `store_retention`. So is a shorter `retention` for an undecided partition.
    pub tiered: bool,
    /// Compress the records on disk: large batches as they are committed, and the others when sealing or a
    /// rewrite copies them. Readers get the same batches, and `retention` counts the compressed bytes. A
    /// change applies to what is written from then on. Default: false.
    pub compress: bool,
}

impl PartitionSettings {
    /// Whether it limits what an object store keeps, but uploads nothing.
    pub(crate) fn lacks_tiered(&self) -> bool {
        !self.tiered && self.store_retention != Retention::default()
    }
}

/// The default of [`PartitionSettings::tombstone_age_ms`].
const TOMBSTONE_AGE_MS_DEFAULT: u64 = 86_400_000;

impl Default for PartitionSettings {
    fn default() -> PartitionSettings {
        PartitionSettings {
            retention: Retention::default(),
            store_retention: Retention::default(),
            expire_by_timestamp: false,
            compact: false,
            tombstone_age_ms: TOMBSTONE_AGE_MS_DEFAULT,
            compact_lag_ms: 0,
            segment_age_max_ms: None,
            segment_bytes_max: None,
            tiered: false,
            compress: false,
        }
    }
}
