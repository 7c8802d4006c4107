//! The idempotent producers of all partitions together.

use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use thalweg_cluster::image::PartitionKey;

use crate::catalog::{Catalog, PRODUCERS, key_of};
use crate::metadata::{Change, Command, Draft, partition_record_key};

/// A *seed* is a producer snapshot that an earlier release kept in the metadata log. Followers have this long
/// to load one after their leader has.
const SEED_GRACE: Duration = Duration::from_secs(15);
const REPORT_EVERY: Duration = Duration::from_secs(3);
const SEEDS_PER_COMMAND: usize = 1000;

/// Deletes the producer snapshots that earlier releases kept in the metadata log.
#[derive(Serialize, Deserialize)]
pub(crate) struct DeleteSeeds(Vec<PartitionKey>);

impl Command for DeleteSeeds {
    const NAME: &'static str = "delete-producer-seeds";
    type Output = ();

    fn validate(&self, draft: &mut Draft<'_>) {
        self.0.iter().for_each(|key| draft.write(Change::delete(partition_record_key(PRODUCERS, *key))));
    }
}

impl Catalog {
    /// Loads idle leaders that have met a corrupt batch, as a request would. That hands the partition to an
    /// intact replica before the leader gives up on the batch. Runs until it is dropped.
    pub(crate) async fn report_corruption(&self) {
        loop {
            tokio::time::sleep(REPORT_EVERY).await;
            for topic in self.topics() {
                let leaders = topic.partitions.iter().filter_map(|partition| partition.leader().ok());
                for leader in Vec::from_iter(leaders.filter(|it| it.has_met_corruption())) {
                    let _ = tokio::time::timeout(REPORT_EVERY, leader.load()).await;
                }
            }
        }
    }

    /// Deletes each seed once the replicas' own snapshots have replaced it. Runs until it is dropped.
    pub(crate) async fn delete_seeds(&self) {
        loop {
            let (since, mut obsolete) = (Instant::now(), Vec::new());
            tokio::time::sleep(SEED_GRACE).await;
            for topic in self.topics() {
                let leaders = topic.partitions.iter().filter_map(|partition| partition.leader().ok());
                let leaders = leaders.filter(|it| it.was_published_before(since) && it.has_obsolete_seed());
                obsolete.extend(leaders.map(|leader| (key_of(&topic, leader.index), leader.clone())));
            }
            for some in obsolete.chunks(SEEDS_PER_COMMAND) {
                if self.journal.execute(DeleteSeeds(some.iter().map(|(key, _)| *key).collect())).await.is_ok()
                {
                    some.iter().for_each(|(_, leader)| leader.seed_deleted());
                }
            }
        }
    }
}
