//! Finds out through the object store whether a broker or a cluster runs on it. A copy may reach none of the
//! nodes, and may know the store by another URL.
//!
//! Every broker with a disk asks for one object every two seconds. The caller creates that object, and a
//! single broker, or a node that serves with a majority, deletes it.

use std::time::Duration;

use bytes::Bytes;
use thalweg_remote::store::{Created, Failure, ObjectStore, StoreError};
use tokio::time::sleep;

const NAME: &str = "health-probe";
pub(crate) const PROBE_EVERY: Duration = Duration::from_secs(2);
/// Four probes of each node.
const WAIT_SECONDS: u32 = 8;

/// Checks that the store responds, and answers a roll call if this node `serves`.
pub(crate) async fn probe(store: &dyn ObjectStore, serves: bool) -> Result<(), StoreError> {
    // In a store that refuses deletes, this broker's own call stays.
    if store.info(NAME).await?.is_some() && serves && store.delete(NAME).await.is_ok() {
        tracing::warn!("a copy or a backup has asked for this broker's object store, and is refused");
    }
    Ok(())
}

/// Whether a node answers. It fails if the store refuses deletes, because no node could answer then.
pub(crate) async fn is_in_use(store: &dyn ObjectStore) -> Result<bool, StoreError> {
    store.create(NAME, Bytes::new()).await?;
    if is_answered(store).await? { Ok(true) } else { store.delete(NAME).await.map(|()| false) }
}

/// As [`is_in_use`], for a start, which must succeed with a store that refuses deletes or all writes. The
/// latter counts as an outage, so the call is repeated before the first write.
pub(super) async fn is_in_use_at_start(store: &dyn ObjectStore) -> Result<bool, StoreError> {
    let as_outage = |error| StoreError { failure: Failure::Unreachable, ..error };
    store.create(NAME, Bytes::new()).await.map_err(as_outage)?;
    let is_in_use = is_answered(store).await?;
    if !is_in_use {
        let _ = store.delete(NAME).await;
    }
    Ok(is_in_use)
}

async fn is_answered(store: &dyn ObjectStore) -> Result<bool, StoreError> {
    for _ in 0..WAIT_SECONDS {
        sleep(Duration::from_secs(1)).await;
        // A read may miss a new object, but a conditional create does not.
        if store.info(NAME).await?.is_none() && store.create(NAME, Bytes::new()).await? == Created::Yes {
            return Ok(true);
        }
    }
    Ok(false)
}
