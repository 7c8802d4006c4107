//! Deletes the cursors of deleted partitions for [`Log::erase`], because their keys have the partition's
//! name. The engine then compacts them away.

use futures_util::future::join_all;
use thalweg::Log;
use thalweg::detail::EraseError;
use thalweg::internal::{Erasers, LogExt};

use crate::leases::embedded::Embedded;
use crate::leases::{Condition, Entry, Metadata, MetadataError, keys};

/// Deletions that share a sync.
const DELETIONS_AT_ONCE: usize = 1024;

/// Lets [`Log::erase`] reach the cursors in the log, even if the program has not opened them.
pub fn include_cursors_in_erasure(log: &Log) {
    log.extension::<Erasers>().cursors.get_or_init(|| {
        |log| {
            Box::pin(async move {
                let failed = |error| log.ended().map_or(EraseError::Disk(error), EraseError::from);
                delete_orphans(&log).await.map_err(|error| failed(error.to_string()))
            })
        }
    });
}

async fn delete_orphans(log: &Log) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
    let metadata = &Embedded::open(log)?;
    for prefix in [keys::SUBSCRIPTIONS, keys::SUBSCRIBED] {
        let mut entries = metadata.list(prefix).await?.entries;
        entries.retain(|it| {
            it.key[prefix.len()..].split_once('/').is_some_and(|it| log.partition(it.1).is_err())
        });
        for some in entries.chunks(DELETIONS_AT_ONCE) {
            let deletions = Vec::from_iter(some.iter().map(|entry| delete(metadata, entry)));
            join_all(deletions).await.into_iter().collect::<Result<(), _>>()?;
        }
    }
    Ok(())
}

async fn delete(metadata: &Embedded, entry: &Entry) -> Result<(), MetadataError> {
    let mut conditions = vec![Condition::unchanged(entry.key.as_str(), Some(entry))];
    // A cursor that has lost its partition's id would belong to the next partition of that name.
    let cursor = entry.key.strip_prefix(keys::SUBSCRIBED).map(|it| format!("{}{it}", keys::SUBSCRIPTIONS));
    conditions.extend(cursor.map(Condition::absent));
    match metadata.delete_if(&entry.key, &conditions).await {
        // A new partition of that name has taken the key, or the partition was deleted during this call.
        Err(MetadataError::Conflict { .. }) => Ok(()),
        deleted => deleted.map(drop),
    }
}
