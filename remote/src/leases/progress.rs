//! A subscription's position in each partition. It advances by compare-and-swap, and never moves back.

use serde::{Deserialize, Serialize};
use thalweg::PartitionId;

use super::{Condition, Entry, Metadata, MetadataError, Put, keys};

/// A subscription's place in a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Progress {
    /// The next offset to be read: all before it are done with.
    pub offset: u64,
    /// The subscription is not told of the tombstones that were dropped before this offset, if it is further.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub since: Option<u64>,
}

impl Progress {
    /// A subscription at `offset`, whose partition has dropped its tombstones before `since`.
    #[must_use]
    pub fn new(offset: u64, since: Option<u64>) -> Progress {
        Progress { offset, since: since.filter(|since| *since > offset) }
    }
}

/// How far a subscription has come, if it has begun.
///
/// # Errors
/// [`MetadataError`].
pub async fn get(
    metadata: &dyn Metadata,
    subscription: &str,
    partition: &str,
) -> Result<Option<Progress>, MetadataError> {
    let found = metadata.get(&keys::progress(subscription, partition)).await?;
    found.as_ref().map(parse).transpose()
}

/// Moves a subscription forward, and says where it is then: at `to`, or further on if it was there already.
///
/// # Errors
/// [`MetadataError`].
pub async fn advance(
    metadata: &dyn Metadata,
    subscription: &str,
    partition: &str,
    to: Progress,
) -> Result<Progress, MetadataError> {
    let key = keys::progress(subscription, partition);
    let mut found = metadata.get(&key).await?.map(Box::new);
    loop {
        if let Some(there) = found.as_deref().map(parse).transpose()?.filter(|it| it.offset >= to.offset) {
            return Ok(there);
        }
        let put = Put::new(key.as_str(), serde_json::to_vec(&to).expect("progress is JSON"));
        let unchanged = [Condition::unchanged(key.as_str(), found.as_deref())];
        match metadata.put_if(put, &unchanged).await {
            Ok(_) => return Ok(to),
            // Whoever was faster has moved it forward, so this ends.
            Err(MetadataError::Conflict { found: there, .. }) => found = there,
            Err(other) => return Err(other),
        }
    }
}

/// Whether the cursor is of the partition `id`, and not of a deleted one with the same name. If the caller
/// `takes` it, a cursor of another partition is dropped first.
pub(crate) async fn belongs_to(
    metadata: &dyn Metadata,
    subscription: &str,
    partition: &str,
    id: PartitionId,
    takes: bool,
) -> Result<bool, MetadataError> {
    let (key, id) = (keys::subscribed(subscription, partition), id.to_string());
    loop {
        let found = metadata.get(&key).await?;
        let is_ours = found.as_ref().is_none_or(|entry| entry.value == id);
        if !takes || (is_ours && found.is_some()) {
            return Ok(is_ours);
        }
        let unchanged = [Condition::unchanged(key.as_str(), found.as_ref())];
        let taking = async {
            if !is_ours {
                metadata.delete_if(&keys::progress(subscription, partition), &unchanged).await?;
            }
            metadata.put_if(Put::new(key.as_str(), id.clone()), &unchanged).await
        };
        match taking.await {
            Err(MetadataError::Conflict { .. }) => {}
            taken => return taken.map(|_| true),
        }
    }
}

pub(crate) fn parse(entry: &Entry) -> Result<Progress, MetadataError> {
    serde_json::from_slice(&entry.value)
        .map_err(|error| MetadataError::Malformed { key: entry.key.clone(), reason: error.to_string() })
}
