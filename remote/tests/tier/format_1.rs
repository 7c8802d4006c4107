//! Writes the remote manifest as releases up to 0.1.1 did, for the test and the benchmark of its migration.

use thalweg::internal::wal::control::push_settings;
use thalweg::internal::wire::push_prefixed;
use thalweg_remote::internal::tier::edit::{ObjectMeta, TieredPartition, TieredRun};

/// Version `number` in format 1, and its checksum. It only adds, and version 1 is the snapshot.
pub(crate) fn encode(
    (number, previous): (u64, u32),
    owner: u128,
    partitions: &[TieredPartition],
    objects: &[(ObjectMeta, Vec<TieredRun>)],
) -> (Vec<u8>, u32) {
    let (snapshot, epoch, count, attempt) = (1_u64, 1_u32, (partitions.len() + objects.len()) as u32, 0_u128);
    let mut out = Vec::from(previous.to_le_bytes());
    out.extend([number, snapshot].map(u64::to_le_bytes).concat());
    out.extend([epoch, count].map(u32::to_le_bytes).concat());
    out.extend([owner, attempt].map(u128::to_le_bytes).concat());
    for partition in partitions {
        out.push(1);
        out.extend([partition.number, partition.id.0].map(u32::to_le_bytes).concat());
        out.extend(partition.start.0.to_le_bytes());
        push_settings(&mut out, &partition.config.into());
        for bound in [partition.retention.bytes_max, partition.retention.age_max_ms] {
            out.push(bound.is_some().into());
            out.extend(bound.unwrap_or_default().to_le_bytes());
        }
        push_prefixed(&mut out, partition.name.as_bytes());
    }
    for (object, runs) in objects {
        out.push(3);
        out.extend([object.file.0, object.bytes, object.footer_position].map(u64::to_le_bytes).concat());
        out.extend(object.crc.to_le_bytes());
        out.extend(object.created_ms.to_le_bytes());
        out.extend([0, runs.len() as u32].map(u32::to_le_bytes).concat());
        for TieredRun { partition, run } in runs {
            let numbers = [*partition, run.partition.0, run.first_entry, run.entry_count];
            out.extend(numbers.map(u32::to_le_bytes).concat());
            out.extend([run.base_offset.0, run.end_offset.0].map(u64::to_le_bytes).concat());
            out.extend([run.min_timestamp_ms, run.max_timestamp_ms].map(i64::to_le_bytes).concat());
            out.extend([run.bytes, run.records].map(u64::to_le_bytes).concat());
        }
    }
    let crc = crc32c::crc32c(&out);
    ([b"TLWHIS\x00\x01", &crc.to_le_bytes()[..], &out].concat(), crc)
}
