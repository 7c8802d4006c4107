//! How far a group has read.

use std::collections::BTreeMap;

use thalweg_broker::client::Cluster;

use crate::broker::{Key, retry_moves};

/// The offsets that a group has committed: of each partition, the next that it will read.
pub(super) async fn committed(cluster: &mut Cluster, group: &str) -> anyhow::Result<BTreeMap<Key, i64>> {
    let found = retry_moves(async || Ok(cluster.committed(group, None, false).await?)).await?;
    Ok(found.into_iter().map(|(key, committed)| (key, committed.offset)).collect())
}
