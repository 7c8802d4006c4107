//! The stored form of a partition's name and settings, shared by the WAL and the manifest.

use crate::config::{PartitionConfig, Retention, Stated};
use crate::wire::{Fields, Malformed};

/// How many of the stated settings come before those of tiered storage.
const STATED_LOCAL: usize = 4;

/// Reads a partition's name.
///
/// # Errors
/// [`Malformed`] if it is not UTF-8.
pub fn read_name(fields: &mut Fields<'_>) -> Result<String, Malformed> {
    let name = fields.prefixed("partition name")?;
    let name = std::str::from_utf8(name).map_err(|error| Malformed::Impossible {
        field: "partition name",
        value: error.valid_up_to() as u64,
    })?;
    Ok(name.to_owned())
}

/// The second byte of flags. It is stored only if it is not 0.
fn more_flags(config: &PartitionConfig) -> u8 {
    let (stated, nothing) = (config.stated.0, Stated::default().0);
    u8::from(config.expire_by_timestamp)
        | u8::from(stated[..STATED_LOCAL] != nothing[..STATED_LOCAL]) << 1
        | u8::from(config.store_retention.bytes_max.is_some()) << 2
        | u8::from(config.store_retention.age_max_ms.is_some()) << 3
        | u8::from(stated[STATED_LOCAL..] != nothing[STATED_LOCAL..]) << 4
}

/// Whether the stored form of these settings needs format version 3.
pub(crate) fn needs_version_3(config: &PartitionConfig) -> bool {
    more_flags(config) != 0
}

/// The most bytes that version 3 adds to these settings.
pub(crate) fn more_bytes_max(config: &PartitionConfig) -> usize {
    if needs_version_3(config) { 1 + size_of::<Stated>() + 2 * size_of::<u64>() } else { 0 }
}

/// Appends a partition's settings.
///
/// ```text
/// settings := flags:u8 (1 compact, 2 bytes bound, 4 age bound, 8 lag, 16 segment age, 32 segment bytes,
///                      64 tiered, 128 more)
///             [bytes_max:u64] [age_max_ms:u64] tombstone_age_ms:u64
///             [compact_lag_ms:u64] [segment_age_max_ms:u64] [segment_bytes_max:u64]
///             [more:u8 (1 expire by timestamp, 2 stated, 4 store bytes, 8 store age,
///                       16 stated for the store)]
///             [stated:4*u64] [store_bytes_max:u64] [store_age_max_ms:u64] [stated_store:3*u64]
/// ```
/// A bracketed field is present only if its flag is set. Booleans are stored only as flags. A
/// build rejects flags that it does not know.
pub fn push_settings(out: &mut Vec<u8>, config: &PartitionConfig) {
    let Retention { bytes_max, age_max_ms } = config.retention;
    let compact_lag_ms = Some(config.compact_lag_ms).filter(|lag| *lag > 0);
    let before = [bytes_max, age_max_ms];
    let behind = [compact_lag_ms, config.segment_age_max_ms, config.segment_bytes_max];
    let given = before.iter().chain(&behind).zip(1..);
    let flags =
        given.fold(u8::from(config.compact), |flags, (field, bit)| flags | u8::from(field.is_some()) << bit);
    out.push(flags | u8::from(config.tiered) << 6 | u8::from(needs_version_3(config)) << 7);
    let fields = before.into_iter().flatten().chain([config.tombstone_age_ms]);
    fields.chain(behind.into_iter().flatten()).for_each(|field| out.extend_from_slice(&field.to_le_bytes()));
    let (more, (local, store)) = (more_flags(config), config.stated.0.split_at(STATED_LOCAL));
    out.extend(Some(more).filter(|more| *more != 0));
    let Retention { bytes_max, age_max_ms } = &config.store_retention;
    let groups = [(2, local), (4, bytes_max.as_slice()), (8, age_max_ms.as_slice()), (16, store)];
    let fields = groups.into_iter().filter(|(flag, _)| more & flag != 0).flat_map(|(_, fields)| fields);
    out.extend(fields.flat_map(|field| field.to_le_bytes()));
}

/// Reads what [`push_settings`] wrote.
///
/// # Errors
/// [`Malformed`] if the input is truncated or has flags that this build does not know.
pub fn read_settings(fields: &mut Fields<'_>) -> Result<PartitionConfig, Malformed> {
    let flags = fields.u8("settings flags")?;
    let mut given = |bit: u8, field| -> Result<Option<u64>, Malformed> {
        if flags & bit == bit { fields.u64(field).map(Some) } else { Ok(None) }
    };
    let bytes_max = given(2, "settings bytes_max")?;
    let age_max_ms = given(4, "settings age_max_ms")?;
    let mut config = PartitionConfig {
        compact: flags & 1 != 0,
        retention: Retention { bytes_max, age_max_ms },
        tombstone_age_ms: given(0, "settings tombstone_age_ms")?.unwrap_or_default(),
        compact_lag_ms: given(8, "settings compact_lag_ms")?.unwrap_or_default(),
        segment_age_max_ms: given(16, "settings segment_age_max_ms")?,
        segment_bytes_max: given(32, "settings segment_bytes_max")?,
        tiered: flags & 64 != 0,
        ..PartitionConfig::default()
    };
    if flags & 128 == 0 {
        return Ok(config);
    }
    let more = fields.u8("settings flags")?;
    config.expire_by_timestamp = more & 1 != 0;
    let mut given = |flag: u8, field| (more & flag != 0).then(|| fields.u64(field)).transpose();
    let (local, store) = config.stated.0.split_at_mut(STATED_LOCAL);
    for limit in local {
        *limit = given(2, "settings stated")?.unwrap_or(*limit);
    }
    config.store_retention.bytes_max = given(4, "settings store_bytes_max")?;
    config.store_retention.age_max_ms = given(8, "settings store_age_max_ms")?;
    for limit in store {
        *limit = given(16, "settings stated_store")?.unwrap_or(*limit);
    }
    if more == 0 || more != more_flags(&config) {
        return Err(Malformed::Impossible { field: "settings flags", value: u64::from(more) << 8 | 128 });
    }
    Ok(config)
}
