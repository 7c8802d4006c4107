//! The stored form of a partition's name and settings, shared by the WAL and the manifest.

use crate::config::{PartitionConfig, Retention, Stated};
use crate::wire::{Fields, Malformed};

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
    u8::from(config.expire_by_timestamp) | u8::from(!config.stated.is_nothing()) << 1
}

/// Whether the stored form of these settings needs format version 3.
pub(crate) fn needs_version_3(config: &PartitionConfig) -> bool {
    more_flags(config) != 0
}

/// The most bytes that version 3 adds to these settings.
pub(crate) fn more_bytes_max(config: &PartitionConfig) -> usize {
    if needs_version_3(config) { 1 + size_of::<Stated>() } else { 0 }
}

/// Appends a partition's settings.
///
/// ```text
/// settings := flags:u8 (1 compact, 2 bytes bound, 4 age bound, 8 lag, 16 segment age, 32 segment bytes,
///                      64 tiered, 128 more)
///             [bytes_max:u64] [age_max_ms:u64] tombstone_age_ms:u64
///             [compact_lag_ms:u64] [segment_age_max_ms:u64] [segment_bytes_max:u64]
///             [more:u8 (1 expire by timestamp, 2 stated)] [stated:4*u64]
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
    out.extend(Some(more_flags(config)).filter(|more| *more != 0));
    if !config.stated.is_nothing() {
        out.extend(config.stated.0.into_iter().flat_map(u64::to_le_bytes));
    }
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
    if more & 2 != 0 {
        let mut limit = || fields.u64("settings stated");
        config.stated = Stated([limit()?, limit()?, limit()?, limit()?]);
    }
    if more == 0 || more != more_flags(&config) {
        return Err(Malformed::Impossible { field: "settings flags", value: u64::from(more) << 8 | 128 });
    }
    Ok(config)
}
