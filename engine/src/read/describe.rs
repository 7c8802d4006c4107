//! A partition's offsets, size and settings.

use crate::ids::{Offset, PartitionId};
use crate::mailbox::query::PartitionInfo;
use crate::state::State;

pub(crate) fn describe(state: &State, id: PartitionId) -> Option<PartitionInfo> {
    let partition = state.partitions.get(id)?;
    let stored = state.remote_ranges.get(&id);
    let (size, store_size) = (partition.size(), stored.map(|it| it.size).unwrap_or_default());
    Some(PartitionInfo {
        id,
        name: partition.name.to_string(),
        config: partition.config.values,
        log_start: state.first_offset(id, partition),
        local_start: partition.log_start,
        flushed: partition.flushed,
        log_end: partition.log_end,
        bytes: size.bytes,
        unpacked_bytes: size.unpacked_bytes,
        store_end: stored.map(|it| it.range.end).filter(|end| *end > Offset(0)),
        store_bytes: store_size.bytes,
        store_unpacked_bytes: store_size.unpacked_bytes,
        segments: partition.runs.count(),
        merged: partition.runs.merged(),
        tombstones_end: partition.tombstones_end,
        clean_end: partition.clean_end(),
    })
}
