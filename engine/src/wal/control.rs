//! Changes to a shard's partition table (its *catalog*), stored in the WAL as control batches.
//!
//! A control batch is a batch of kind 2 whose body is one change. Its `partition` field names the
//! partition; offsets and timestamps are those of the change where they mean something, else zero.
//!
//! | first byte | change    | what follows                                                  |
//! |------------|-----------|---------------------------------------------------------------|
//! | 1          | create    | settings (`docs/internals/format.md`, "Partition settings"), name: prefixed |
//! | 2          | delete    | nothing                                                       |
//! | 3          | trim      | new log start offset: 8 B                                     |
//! | 4          | configure | settings                                                      |
//! | 5          | joint     | transaction: 8 B, shards: count:uvarint (shard:uvarint)*      |
//! | 8          | tiered trim | start: 8 B, new log start offset: 8 B, newest timestamp: 8 B |
//!
//! A *joint* change starts a commit group that holds one shard's part of a cross-shard atomic append.

use crate::config::StoredSettings;
use crate::config::codec::{SETTINGS_BYTES_MAX, format_version};
pub use crate::config::codec::{push_settings, read_name, read_settings};
use crate::ids::{LeaderEpoch, Offset, PartitionId, ShardId};
use crate::manifest::TieredPrefix;
use crate::record::{BATCH_HEADER_BYTES, BatchHeader, BatchKind};
use crate::wire::{Fields, Malformed, PREFIX_VERSION, push_prefixed, push_uvarint};

/// One change to the partition table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Control {
    /// Creates a partition.
    Create {
        /// The new partition's id.
        partition: PartitionId,
        /// The new partition's settings.
        config: StoredSettings,
        /// The new partition's name.
        name: String,
    },
    /// Deletes a partition and its records.
    Delete {
        /// The partition to delete.
        partition: PartitionId,
    },
    /// The log start offset moves forward.
    Trim {
        /// The partition.
        partition: PartitionId,
        /// The first offset that is kept.
        log_start: Offset,
    },
    /// A tiered partition is trimmed, on disk or everywhere. It needs format version 4.
    TieredTrim {
        /// The partition.
        partition: PartitionId,
        /// What precedes the disk from now on. Its end is the first offset that the disk keeps.
        prefix: TieredPrefix,
    },
    /// A partition's settings change.
    Configure {
        /// The partition.
        partition: PartitionId,
        /// The new settings, all of them.
        config: StoredSettings,
    },
    /// Marks the commit group as one shard's part of a cross-shard atomic append.
    Joint {
        /// The append's number, which increases across all shards of the engine.
        transaction: u64,
        /// Every shard that has a part.
        shards: Vec<ShardId>,
    },
}

/// An upper bound on the size of the kind byte and of a number.
const FIXED_BYTES_MAX: usize = 16;
const VARINT_BYTES_MAX: usize = 10;
/// The most shards that an atomic append may name. Bounds what a decoder allocates.
const SHARDS_MAX: u64 = 1 << 16;

/// A control batch around `body`.
pub(super) fn control_batch(partition: PartitionId, body: &[u8]) -> Vec<u8> {
    let mut batch = vec![0; BATCH_HEADER_BYTES];
    batch.extend_from_slice(body);
    let header = BatchHeader {
        crc: 0,
        len: batch.len() as u32,
        partition,
        leader_epoch: LeaderEpoch(0),
        base_offset: Offset(0),
        offset_span: 0,
        record_count: 0,
        base_timestamp_ms: 0,
        max_timestamp_ms: 0,
        spread: Default::default(),
        kind: BatchKind::Control,
    };
    header.seal(&mut batch);
    batch
}

impl Control {
    fn partition(&self) -> PartitionId {
        match self {
            Control::Create { partition, .. }
            | Control::Delete { partition }
            | Control::Trim { partition, .. }
            | Control::TieredTrim { partition, .. }
            | Control::Configure { partition, .. } => *partition,
            Control::Joint { .. } => PartitionId(0),
        }
    }

    fn body(&self) -> Vec<u8> {
        let mut out = Vec::new();
        match self {
            Control::Create { config, name, .. } => {
                out.push(1);
                push_settings(&mut out, config);
                push_prefixed(&mut out, name.as_bytes());
            }
            Control::Delete { .. } => out.push(2),
            Control::Trim { log_start, .. } => {
                out.push(3);
                out.extend_from_slice(&log_start.0.to_le_bytes());
            }
            Control::TieredTrim { prefix, .. } => {
                out.push(8);
                prefix.push(&mut out);
            }
            Control::Configure { config, .. } => {
                out.push(4);
                push_settings(&mut out, config);
            }
            Control::Joint { transaction, shards } => {
                out.push(5);
                out.extend_from_slice(&transaction.to_le_bytes());
                push_uvarint(&mut out, shards.len() as u64);
                shards.iter().for_each(|shard| push_uvarint(&mut out, u64::from(shard.0)));
            }
        }
        out
    }

    /// An upper bound on the size of the encoded batch, computed without encoding it.
    #[must_use]
    pub fn encoded_len_max(&self) -> usize {
        let variable = match self {
            Control::Create { name, .. } => name.len() + VARINT_BYTES_MAX + SETTINGS_BYTES_MAX,
            // The shard adds the partition's other settings to those of a request.
            Control::Configure { .. } => SETTINGS_BYTES_MAX,
            Control::Joint { shards, .. } => (shards.len() + 1) * VARINT_BYTES_MAX,
            // The shard may store a requested trim as a tiered one.
            Control::Trim { .. } | Control::TieredTrim { .. } => 2 * size_of::<u64>(),
            Control::Delete { .. } => 0,
        };
        BATCH_HEADER_BYTES + FIXED_BYTES_MAX + variable
    }

    /// The first format version that can store the change.
    pub(crate) fn format_version(&self) -> u8 {
        match self {
            Control::Create { config, .. } | Control::Configure { config, .. } => format_version(config),
            Control::TieredTrim { .. } => PREFIX_VERSION,
            _ => 1,
        }
    }

    /// Encodes the change as a complete control batch.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        control_batch(self.partition(), &self.body())
    }

    /// Reads the change from a checked control batch.
    ///
    /// # Errors
    /// [`Malformed`] if the body is not a valid change of a kind that this build writes.
    pub fn decode(header: &BatchHeader, batch: &[u8]) -> Result<Control, Malformed> {
        let partition = header.partition;
        let mut fields = Fields::new(&batch[BATCH_HEADER_BYTES..header.len as usize]);
        let control = match fields.u8("control kind")? {
            1 => {
                let config = read_settings(&mut fields)?;
                Control::Create { partition, config, name: read_name(&mut fields)? }
            }
            2 => Control::Delete { partition },
            3 => Control::Trim { partition, log_start: Offset(fields.u64("log start")?) },
            4 => Control::Configure { partition, config: read_settings(&mut fields)? },
            5 => {
                let transaction = fields.u64("transaction")?;
                let count = fields.uvarint("atomic append shards")?;
                if count > SHARDS_MAX.min(fields.remaining() as u64) {
                    return Err(Malformed::Impossible { field: "atomic append shards", value: count });
                }
                let shards = (0..count).map(|_| {
                    let shard = fields.uvarint("atomic append shard")?;
                    let narrow = u16::try_from(shard);
                    narrow
                        .map(ShardId)
                        .map_err(|_| Malformed::Impossible { field: "atomic append shard", value: shard })
                });
                Control::Joint { transaction, shards: shards.collect::<Result<_, _>>()? }
            }
            8 => Control::TieredTrim { partition, prefix: TieredPrefix::read(&mut fields)? },
            kind => return Err(Malformed::Impossible { field: "control kind", value: u64::from(kind) }),
        };
        if fields.remaining() > 0 {
            let value = fields.remaining() as u64;
            return Err(Malformed::Impossible { field: "bytes after the control change", value });
        }
        Ok(control)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::request::{creating, replacing};
    use crate::config::{PartitionConfig, PartitionSettings, Retention};
    use crate::record::check_batch;

    #[track_caller]
    fn check(control: Control) {
        let batch = control.encode();
        assert!(batch.len() <= control.encoded_len_max());
        let header = check_batch(&batch).unwrap();
        assert_eq!(Control::decode(&header, &batch), Ok(control));
    }

    #[test]
    fn every_change_comes_back_as_written() {
        let values = PartitionSettings {
            compact: true,
            retention: Retention { bytes_max: Some(4), age_max_ms: Some(5) },
            compact_lag_ms: 6,
            segment_age_max_ms: Some(7),
            segment_bytes_max: Some(8),
            ..PartitionSettings::default()
        };
        check(Control::Create { partition: PartitionId(1), config: values.into(), name: "größe".into() });
        let config =
            StoredSettings::created(replacing(values).with_expire_by_timestamp(true).with_compress(true));
        check(Control::Configure { partition: PartitionId(1), config });
        check(Control::Delete { partition: PartitionId(2) });
        check(Control::Trim { partition: PartitionId(3), log_start: Offset(u64::MAX) });
        check(Control::Configure { partition: PartitionId(4), config: StoredSettings::default() });
        let prefix = TieredPrefix { start: Offset(1), end: Offset(2), newest_ms: i64::MIN };
        check(Control::TieredTrim { partition: PartitionId(3), prefix });
        check(Control::Joint { transaction: 8, shards: vec![ShardId(0), ShardId(3)] });
    }

    #[test]
    fn settings_that_are_not_given_take_no_bytes() {
        let mut config = StoredSettings::default();
        let len = |config: &StoredSettings| {
            let mut out = Vec::new();
            push_settings(&mut out, config);
            assert_eq!(read_settings(&mut Fields::new(&out)), Ok(*config));
            out.len()
        };
        assert_eq!(len(&config), 9, "as before there were any others");
        config.values.segment_bytes_max = Some(0);
        assert_eq!(len(&config), 17);
        config.values.compact_lag_ms = 1;
        assert_eq!(len(&config), 25);
        config.values.segment_age_max_ms = Some(7);
        config.values.retention = Retention { bytes_max: Some(8), age_max_ms: Some(9) };
        assert_eq!(len(&config), 49);
        config.values.tiered = true;
        assert_eq!(len(&config), 49, "a flag by itself");
        config.values.expire_by_timestamp = true;
        assert_eq!(len(&config), 50);
        config.statement = StoredSettings::created(creating(config.values)).statement.of_release_0_2_0();
        assert_eq!(len(&config), 106);
        config.values.store_retention = Retention { bytes_max: Some(10), age_max_ms: Some(11) };
        assert_eq!(len(&config), 122);
        let tiered = StoredSettings::created(PartitionConfig::default().with_tiered(true));
        config.statement = tiered.statement.of_release_0_2_0();
        assert_eq!(len(&config), 90);
        assert_eq!(len(&StoredSettings::created(replacing(config.values))), SETTINGS_BYTES_MAX);
        assert_eq!(len(&StoredSettings::created(PartitionConfig::default())), 12);
        assert!(read_settings(&mut Fields::new(&[128; 99])).is_err(), "a flag nobody knows yet");
    }
}
