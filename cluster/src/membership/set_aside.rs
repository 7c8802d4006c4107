//! Keeps copies of the logs that a rebuilt quorum supersedes. The program on the node deletes them later.

use thalweg::internal::PartitionExt;
use thalweg::{FetchOptions, Log, Offset, Partition, PartitionConfig, ReplicaError};

use crate::error::NodeError;
use crate::ids::METADATA_NAME;
use crate::records::Metadata;

/// What the names of the copies begin with. `GENERATION.ID/` and the original name follow.
pub const SET_ASIDE_PREFIX: &str = "set-aside/";

/// Copies the chosen partitions, before the node joins the quorum of `generation`. It can be repeated.
pub(super) async fn set_aside(
    log: &Log,
    generation: u32,
    is_chosen: impl Fn(&str) -> bool,
) -> Result<(), NodeError> {
    for source in log.partitions().into_iter().filter(|it| is_chosen(it.name())) {
        // With the id, a later log of the same name does not replace this copy.
        let name = format!("{SET_ASIDE_PREFIX}{generation}.{}/{}", source.id().0, source.name());
        copy(log, &source, &name).await.map_err(|error| {
            NodeError::metadata(format!(
                "cannot set the superseded {} aside: {error}; free some space, or give that log up with \
                 `thalweg log delete`",
                source.name()
            ))
        })?;
    }
    Ok(())
}

async fn copy(log: &Log, source: &Partition, name: &str) -> Result<(), ReplicaError> {
    if let Ok(incomplete) = log.start_delete(name) {
        incomplete.await?;
    }
    let info = source.describe().await.ok_or(thalweg::AppendError::Closed)?;
    let copy = log.create_replica(name, PartitionConfig::default(), None).await?;
    let (mut next, mut end) = (info.local_start, Offset(0));
    while next < info.log_end {
        let fetched = match source.fetch_uncommitted(next, FetchOptions::default()).await {
            Ok(fetched) if fetched.next > next => fetched,
            Err(error) if error.is_retryable() => return Err(error.into()),
            // Corruption may be the very reason for the rebuild.
            result => {
                let error = result.err().map(|it| it.to_string());
                tracing::error!(name, offset = next.0, error, "the rest of a superseded log is unreadable");
                break;
            }
        };
        let mut writes = Vec::new();
        for batch in &fetched.batches {
            let epoch = batch.header().leader_epoch;
            while end < batch.base_offset() {
                let span = u32::try_from(batch.base_offset().0 - end.0).unwrap_or(u32::MAX);
                writes.push(copy.write(epoch).append_gap(end, epoch, span).submit());
                end = end.plus(span.into());
            }
            writes.push(copy.write(epoch).append_copy(batch).submit());
            end = batch.end_offset();
        }
        for write in writes {
            write.await?;
        }
        next = fetched.next;
    }
    Ok(())
}

/// The metadata that rebuilt quorums have superseded on a node that is not running, newest first.
///
/// # Errors
/// [`NodeError::Metadata`].
pub fn superseded_metadata(log: &Log) -> Result<Vec<Metadata>, NodeError> {
    let generation = |copy: &Partition| {
        let rest = copy.name().strip_prefix(SET_ASIDE_PREFIX)?.strip_suffix(METADATA_NAME)?;
        rest.split_once('.')?.0.parse::<u32>().ok()
    };
    let mut copies = log.partitions();
    copies.retain(|it| generation(it).is_some());
    copies.sort_by_key(generation);
    copies.iter().rev().map(Metadata::read_from).collect()
}
