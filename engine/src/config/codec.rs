//! The stored form of a partition's name and settings, shared by the WAL and the manifest.

use std::ops::Range;

use crate::config::request::{COMPRESS, COUNT, SETTINGS};
use crate::config::stated::{ALL, COUNT_0_2_0, Statement};
use crate::config::{PartitionSettings, Retention, StoredSettings};
use crate::wire::{Fields, HISTORY_VERSION, Malformed, NEWEST_VERSION};

/// The two groups of settings in which release 0.2.0 stored a statement, with defaults for the omitted ones.
const STATED_LOCAL: Range<usize> = 0..4;
const STATED_STORE: Range<usize> = 4..COUNT_0_2_0;
/// The longest stored form: two bytes of flags, eight numbers, and a statement of every setting.
pub(crate) const SETTINGS_BYTES_MAX: usize = 2 + 8 * 8 + 2 + COUNT * 8;

/// In a statement, the number of `compress` also holds the protected settings, from this bit on. Release
/// 0.3.0 takes such a number for a changed value, so it only applies the program's `compress` once more.
const PROTECTED_SHIFT: u32 = 16;
/// Set in that number if the program has not stated `compress`.
const COMPRESS_OMITTED: u64 = 2;

/// The stored form of a setting's default.
fn default_number(at: usize) -> u64 {
    (SETTINGS[at].number)(&PartitionSettings::default())
}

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
fn more_flags(config: &StoredSettings) -> u8 {
    let last = &config.statement;
    let has_group = |mut group: Range<usize>| !last.is_current() && group.any(|at| last.get(at).is_some());
    u8::from(config.expire_by_timestamp)
        | u8::from(has_group(STATED_LOCAL)) << 1
        | u8::from(config.store_retention.bytes_max.is_some()) << 2
        | u8::from(config.store_retention.age_max_ms.is_some()) << 3
        | u8::from(has_group(STATED_STORE)) << 4
        | u8::from(last.is_current()) << 5
        | u8::from(config.compress) << 6
}

/// The first format version that can store these settings.
pub(crate) fn format_version(config: &StoredSettings) -> u8 {
    match more_flags(config) {
        0 => 1,
        _ if config.statement.is_current() || config.compress => NEWEST_VERSION,
        _ => HISTORY_VERSION,
    }
}

/// Appends a partition's settings.
///
/// ```text
/// settings := flags:u8 (1 compact, 2 bytes bound, 4 age bound, 8 lag, 16 segment age, 32 segment bytes,
///                      64 tiered, 128 more)
///             [bytes_max:u64] [age_max_ms:u64] tombstone_age_ms:u64
///             [compact_lag_ms:u64] [segment_age_max_ms:u64] [segment_bytes_max:u64]
///             [more:u8 (1 expire by timestamp, 2 stated, 4 store bytes, 8 store age,
///                       16 stated for the store, 32 statement, 64 compress)]
///             [stated:4*u64] [store_bytes_max:u64] [store_age_max_ms:u64] [stated_store:3*u64]
///             [statement: settings:u16, and a u64 for each of its bits]
/// ```
/// A bracketed field is present only if its flag is set. Booleans are stored only as flags. A
/// build rejects flags that it does not know.
pub fn push_settings(out: &mut Vec<u8>, config: &StoredSettings) {
    let Retention { bytes_max, age_max_ms } = config.retention;
    let compact_lag_ms = Some(config.compact_lag_ms).filter(|lag| *lag > 0);
    let before = [bytes_max, age_max_ms];
    let behind = [compact_lag_ms, config.segment_age_max_ms, config.segment_bytes_max];
    let given = before.iter().chain(&behind).zip(1..);
    let flags =
        given.fold(u8::from(config.compact), |flags, (field, bit)| flags | u8::from(field.is_some()) << bit);
    let more = more_flags(config);
    out.push(flags | u8::from(config.tiered) << 6 | u8::from(more != 0) << 7);
    let fields = before.into_iter().flatten().chain([config.tombstone_age_ms]);
    fields.chain(behind.into_iter().flatten()).for_each(|field| out.extend_from_slice(&field.to_le_bytes()));
    out.extend(Some(more).filter(|more| *more != 0));
    let last = &config.statement;
    let group = |flag: u8, group: Range<usize>| {
        group.filter(move |_| more & flag != 0).map(|at| last.get(at).unwrap_or_else(|| default_number(at)))
    };
    let Retention { bytes_max, age_max_ms } = config.store_retention;
    let fields = group(2, STATED_LOCAL).chain(bytes_max).chain(age_max_ms).chain(group(16, STATED_STORE));
    out.extend(fields.flat_map(u64::to_le_bytes));
    if last.is_current() {
        push_statement(out, last);
    }
}

fn push_statement(out: &mut Vec<u8>, statement: &Statement) {
    let mut numbers: [Option<u64>; COUNT] = std::array::from_fn(|at| statement.get(at));
    if statement.protected != 0 {
        let compress = numbers[COMPRESS].unwrap_or(COMPRESS_OMITTED);
        numbers[COMPRESS] = Some(u64::from(statement.protected) << PROTECTED_SHIFT | compress);
    }
    let known: u16 = (0..COUNT).map(|at| u16::from(numbers[at].is_some()) << at).sum();
    out.extend(known.to_le_bytes());
    out.extend(numbers.into_iter().flatten().flat_map(u64::to_le_bytes));
}

fn read_statement(fields: &mut Fields<'_>) -> Result<Statement, Malformed> {
    let known = fields.u16("settings statement")?;
    if known & !ALL != 0 {
        return Err(Malformed::Impossible { field: "settings statement", value: known.into() });
    }
    let mut statement = Statement::protecting(0);
    for at in (0..COUNT).filter(|at| known & 1 << at != 0) {
        let number = fields.u64("settings statement")?;
        if at != COMPRESS {
            statement.set(at, number);
            continue;
        }
        statement.protected = (number >> PROTECTED_SHIFT) as u16 & ALL;
        if number & COMPRESS_OMITTED == 0 {
            statement.set(at, number & 1);
        }
    }
    Ok(statement)
}

/// Reads what [`push_settings`] wrote.
///
/// # Errors
/// [`Malformed`] if the input is truncated or has flags that this build does not know.
pub fn read_settings(fields: &mut Fields<'_>) -> Result<StoredSettings, Malformed> {
    let flags = fields.u8("settings flags")?;
    let mut given = |bit: u8, field| -> Result<Option<u64>, Malformed> {
        if flags & bit == bit { fields.u64(field).map(Some) } else { Ok(None) }
    };
    let bytes_max = given(2, "settings bytes_max")?;
    let age_max_ms = given(4, "settings age_max_ms")?;
    let mut config = StoredSettings::from(PartitionSettings {
        compact: flags & 1 != 0,
        retention: Retention { bytes_max, age_max_ms },
        tombstone_age_ms: given(0, "settings tombstone_age_ms")?.unwrap_or_default(),
        compact_lag_ms: given(8, "settings compact_lag_ms")?.unwrap_or_default(),
        segment_age_max_ms: given(16, "settings segment_age_max_ms")?,
        segment_bytes_max: given(32, "settings segment_bytes_max")?,
        tiered: flags & 64 != 0,
        ..PartitionSettings::default()
    });
    if flags & 128 == 0 {
        return Ok(config);
    }
    let more = fields.u8("settings flags")?;
    config.values.expire_by_timestamp = more & 1 != 0;
    config.values.compress = more & 64 != 0;
    let mut given = |flag: u8, field| (more & flag != 0).then(|| fields.u64(field)).transpose();
    for at in STATED_LOCAL {
        let number = given(2, "settings stated")?.filter(|it| *it != default_number(at));
        number.inspect(|number| config.statement.set(at, *number));
    }
    config.values.store_retention.bytes_max = given(4, "settings store_bytes_max")?;
    config.values.store_retention.age_max_ms = given(8, "settings store_age_max_ms")?;
    for at in STATED_STORE {
        let number = given(16, "settings stated_store")?.filter(|it| *it != default_number(at));
        number.inspect(|number| config.statement.set(at, *number));
    }
    if more & 32 != 0 {
        config.statement = read_statement(fields)?;
    }
    if more == 0 || more != more_flags(&config) {
        return Err(Malformed::Impossible { field: "settings flags", value: u64::from(more) << 8 | 128 });
    }
    Ok(config)
}
