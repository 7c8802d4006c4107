//! Forwards a fetch to tiered storage when its first records have left the disk.

use crate::ids::Offset;
use crate::mailbox::fetch::{FetchError, FetchRequest, Found, ReadFrom};
use crate::mailbox::remote::{RemoteFetch, RemoteRange};
use crate::read::fetch::response;
use crate::state::{Core, State};

/// Whether a fetch needs no record before the disk's first one.
fn starts_on_disk(state: &State, request: &FetchRequest) -> bool {
    let id = request.partition;
    state.partitions.get(id).is_some_and(|it| match request.from {
        ReadFrom::Offset(from) => from >= it.log_start,
        ReadFrom::Timestamp(from_ms) => from_ms > state.prefix(id).newest_ms_before(it.log_start),
        ReadFrom::Earliest | ReadFrom::Latest => false,
    })
}

/// False if [`fetch_remote`] would certainly return the fetch unserved.
pub(super) fn may_be_remote(state: &State, request: &FetchRequest) -> bool {
    (state.remote_ranges.contains_key(&request.partition) || archived(state, request).is_some())
        && !starts_on_disk(state, request)
}

/// What the archive of a read-only log may have for a fetch. Only the archive knows where it starts.
fn archived(state: &State, request: &FetchRequest) -> Option<RemoteRange> {
    let archive = state.archive.as_ref().filter(|_| state.view_refusal(request.partition).is_none())?;
    let partition = state.partitions.get(request.partition)?;
    let is_probed = request.remote.is_probe && partition.config.tiered && state.remote_log.is_none();
    (is_probed || missing_tier(state, request).is_some()).then(|| RemoteRange {
        range: Offset(0)..partition.log_start,
        size: Default::default(),
        newest_ms: i64::MAX,
        by: archive.clone(),
    })
}

/// The error for a fetch that may need records of a tiered storage that does not run here.
pub(super) fn missing_tier(state: &State, request: &FetchRequest) -> Option<FetchError> {
    let partition = state.partitions.get(request.partition)?;
    // Replication and uploads ask for what the disk has, and handle its start themselves.
    let is_reader = !request.past_watermark && !request.for_history;
    let (id, local_start) = (request.partition, partition.log_start);
    let may_need_tier = request.in_tiered_range(Offset(0), local_start).is_some();
    (is_reader && may_need_tier && state.is_start_unknown(id, partition) && !starts_on_disk(state, request))
        .then_some(FetchError::NotOnDisk { partition: id, local_start })
}

/// Forwards a fetch to tiered storage if it begins there. Returns the fetch if the shard has to serve it.
pub(crate) fn fetch_remote(core: &Core, request: FetchRequest) -> Option<FetchRequest> {
    let state = core.state();
    let archived = archived(&state, &request);
    if request.remote.is_probe
        && archived.is_none()
        && let Some(partition) = state.partitions.get(request.partition)
    {
        let found = Found { log_start: state.first_offset(request.partition, partition), ..Found::default() };
        request.slot.fill(missing_tier(&state, &request).map_or(Ok(found), Err));
        return None;
    }
    let kept = archived.as_ref().or(state.remote_ranges.get(&request.partition));
    let (Some(kept), Some(partition)) = (kept, state.partitions.get(request.partition)) else {
        return Some(request);
    };
    if !request.remote.is_probe && starts_on_disk(&state, &request) {
        return Some(request);
    }
    let first = kept.first(partition.log_start).max(state.trimmed_to(request.partition, partition));
    if let ReadFrom::Offset(wanted) = request.from
        && !request.remote.is_probe
        && wanted < first
    {
        let error = FetchError::BelowLogStart { partition: request.partition, wanted, log_start: first };
        request.slot.fill(Err(error));
        return None;
    }
    let on_disk = response(&state, partition, &request);
    let viewed = (core.is_read_only || archived.is_some()).then(|| partition.name.clone());
    match RemoteFetch::new(request, first, &core.mailbox, &on_disk, core.scheduler.read_rate_min(), viewed) {
        Ok(fetch) => {
            let by = kept.by.clone();
            drop(state);
            by.fetch(fetch);
            None
        }
        Err(request) => Some(request),
    }
}
