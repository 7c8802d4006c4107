//! How far a group has read.

use std::collections::BTreeMap;

use thalweg_broker::client::Cluster;
use thalweg_broker::groups::is_forwarder;

use crate::broker::{Key, retry_moves};

/// The next offset that a group will read in each partition. It is none after a negative commit, which leaves
/// the group in the topic without a position.
pub(super) type Offsets = BTreeMap<Key, Option<i64>>;

pub(super) async fn committed(cluster: &mut Cluster, group: &str) -> anyhow::Result<Offsets> {
    Ok(commits(cluster, group).await?.0)
}

/// The offsets, and whether a forwarder has committed them.
pub(super) async fn commits(cluster: &mut Cluster, group: &str) -> anyhow::Result<(Offsets, bool)> {
    let found = retry_moves(async || Ok(cluster.fetch_offsets(group, None, false).await?)).await?;
    let is_forwarder = is_forwarder(found.values().map(|it| it.metadata.as_str()));
    let offsets = found.into_iter().map(|(key, it)| (key, (it.offset >= 0).then_some(it.offset)));
    Ok((offsets.collect(), is_forwarder))
}
