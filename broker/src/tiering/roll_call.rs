//! Finds out through the object store whether a broker or a cluster runs on it. A copy may reach none of the
//! nodes, and may know the store by another URL.
//!
//! Every broker with a disk asks for one object every two seconds. The caller creates that object, and a
//! single broker, or a node that serves with a majority, deletes it.

use std::time::Duration;

use bytes::Bytes;
use thalweg_remote::store::{ObjectStore, StoreError};
use tokio::time::sleep;

const NAME: &str = "health-probe";
pub(crate) const PROBE_EVERY: Duration = Duration::from_secs(2);
/// Four probes of each node.
const WAIT_SECONDS: u32 = 8;

/// Checks that the store responds, and answers a roll call if this node `serves`.
pub(crate) async fn probe(store: &dyn ObjectStore, serves: bool) -> Result<(), StoreError> {
    if store.info(NAME).await?.is_some() && serves {
        tracing::warn!("a copy or a backup has asked for this broker's object store, and is refused");
        store.delete(NAME).await?;
    }
    Ok(())
}

/// Whether a node answers.
pub(crate) async fn is_in_use(store: &dyn ObjectStore) -> Result<bool, StoreError> {
    store.create(NAME, Bytes::new()).await?;
    for _ in 0..WAIT_SECONDS {
        sleep(Duration::from_secs(1)).await;
        if store.info(NAME).await?.is_none() {
            return Ok(true);
        }
    }
    store.delete(NAME).await.map(|()| false)
}
