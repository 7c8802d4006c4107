//! Holds back the commits of transactions while the nodes of a cluster begin a backup.

use std::time::Duration;

use thalweg_cluster::image::PartitionKey;
use tokio::sync::OwnedRwLockWriteGuard;
use tokio::time::sleep;

use crate::topology::GROUPS;
use crate::transactions::Transactions;
use crate::transactions::table::Entry;

const CHECK_EVERY: Duration = Duration::from_millis(5);

/// Resolves when every commit that this broker coordinates has its markers. Further commits wait until the
/// guard is dropped.
pub(crate) async fn pause_commits(transactions: &Transactions) -> OwnedRwLockWriteGuard<()> {
    let guard = transactions.commits.clone().write_owned().await;
    while may_owe_markers(transactions) {
        sleep(CHECK_EVERY).await;
    }
    guard
}

fn may_owe_markers(transactions: &Transactions) -> bool {
    let topology = &transactions.services.topology;
    let is_committing = |it: &Entry| it.lock().record.as_ref().is_some_and(|it| it.commit_marker().is_some());
    (0..).zip(transactions.partitions()).any(|(index, partition)| match partition {
        Ok(loaded) => loaded.entries().iter().any(|entry| is_committing(entry)),
        Err(_) => topology.replicas(PartitionKey::new(GROUPS, index)).leader == Some(topology.id()),
    })
}
