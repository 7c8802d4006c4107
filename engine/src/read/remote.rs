//! Forwards a fetch to tiered storage when its first records have left the disk.

use crate::ids::Offset;
use crate::mailbox::fetch::{FetchError, FetchRequest, ReadFrom};
use crate::read::locate::visible_end;
use crate::state::{Core, State};

/// False if [`fetch_remote`] would certainly return the fetch unserved.
pub(super) fn may_be_remote(state: &State, request: &FetchRequest) -> bool {
    let starts_on_disk =
        |from| state.partitions.get(request.partition).is_some_and(|it| from >= it.log_start);
    state.remote_ranges.contains_key(&request.partition)
        && !matches!(request.from, ReadFrom::Offset(from) if starts_on_disk(from))
}

/// The error for a fetch that may need records of a tiered storage that does not run here.
pub(super) fn missing_tier(state: &State, request: &FetchRequest) -> Option<FetchError> {
    let partition = state.partitions.get(request.partition)?;
    // Replication and uploads ask for what the disk has, and handle its start themselves.
    let is_reader = !request.past_watermark && !request.for_history;
    let (id, local_start) = (request.partition, partition.log_start);
    let may_need_tier = || request.in_tiered_range(Offset(0), local_start).is_some();
    (state.is_start_unknown(id, partition) && is_reader && may_need_tier())
        .then_some(FetchError::NotOnDisk { partition: id, local_start })
}

/// Forwards a fetch to tiered storage if it begins there. Returns the fetch if the shard has to serve it.
pub(crate) fn fetch_remote(core: &Core, request: FetchRequest) -> Option<FetchRequest> {
    let state = core.state();
    let (Some(kept), Some(partition)) =
        (state.remote_ranges.get(&request.partition), state.partitions.get(request.partition))
    else {
        return Some(request);
    };
    let (log_start, first) = (partition.log_start, kept.first(partition.log_start));
    if let ReadFrom::Offset(wanted) = request.from
        && wanted < first
    {
        let error = FetchError::BelowLogStart { partition: request.partition, wanted, log_start: first };
        request.slot.fill(Err(error));
        return None;
    }
    let end = visible_end(partition, &request);
    match kept.take(request, &core.mailbox, log_start, end, core.scheduler.read_rate_min()) {
        Ok(fetch) => {
            let by = kept.by.clone();
            drop(state);
            by.fetch(fetch);
            None
        }
        Err(request) => Some(request),
    }
}
