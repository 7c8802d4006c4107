//! Prepares this node's partitions for their next leaders, at another node's request or for a shutdown.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use thalweg::LeaderEpoch;
use thalweg_cluster::image::PartitionKey;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use uuid::Uuid;

use crate::partition::Leader;
use crate::services::Broker;
use crate::topology::handovers::{CATCH_UP_TIMEOUT, decode, encode};

/// How often a partition that is still being opened is looked up.
const CHECK_EVERY: Duration = Duration::from_millis(50);

/// Responds with the partitions that are prepared. The others keep their leader.
pub(super) async fn respond(broker: &Broker, request: &[u8]) -> Option<Bytes> {
    let asked = decode(request)?;
    let mut prepared = Vec::new();
    let preparing = Vec::from_iter(asked.iter().map(|(key, epoch)| prepare(broker, *key, *epoch)));
    for (partition, is_prepared) in asked.iter().zip(join_all(preparing).await) {
        if is_prepared {
            prepared.push(*partition);
        }
    }
    if prepared.len() < asked.len() {
        tracing::warn!(
            partitions = asked.len() - prepared.len(),
            "a change of leader is postponed: the followers or the object store lack acknowledged records"
        );
    }
    Some(encode(&prepared))
}

async fn prepare(broker: &Broker, key: PartitionKey, epoch: LeaderEpoch) -> bool {
    let deadline = Instant::now() + CATCH_UP_TIMEOUT;
    // A partition that is not open may have acknowledged records of an earlier epoch on its disk.
    let Ok(Some(leader)) = timeout_at(deadline, opened(broker, key, epoch)).await else { return false };
    // Writes go on during this wait, so that an outage of a follower or of the store does not stop them.
    if timeout_at(deadline, leader.commit_acknowledged()).await != Ok(true) {
        return false;
    }
    leader.stop_writes();
    timeout(CATCH_UP_TIMEOUT, leader.commit_acknowledged()).await == Ok(true)
}

/// The leader of `epoch`, once it serves requests. None if that epoch is over. It has no timeout.
async fn opened(broker: &Broker, key: PartitionKey, epoch: LeaderEpoch) -> Option<Arc<Leader>> {
    loop {
        if broker.topology.replicas(key).epoch > Some(epoch.0) {
            return None;
        }
        if let Some(topic) = broker.topics.topic_by_id(Uuid::from_u128(key.topic))
            && let Ok(leader) = topic.led(key.index.cast_signed())
            && leader.cluster_epoch() == Some(epoch)
        {
            return Some(leader.clone());
        }
        sleep(CHECK_EVERY).await;
    }
}

/// Stops all writes for good, and commits the acknowledged ones. A shutdown cannot be postponed, so it goes
/// on after the timeout.
pub(super) async fn prepare_shutdown(broker: &Broker) {
    broker.topics.producers.is_leaving.store(true, SeqCst);
    let topics = broker.topics.topics();
    let mut commits = Vec::new();
    for partition in topics.iter().flat_map(|topic| &topic.partitions) {
        commits.push(timeout(CATCH_UP_TIMEOUT, partition.commit_acknowledged()));
    }
    let partitions = join_all(commits).await.into_iter().filter(Result::is_err).count();
    if partitions > 0 {
        tracing::warn!(
            partitions,
            "shutting down before the followers or the object store have caught up; the last records that \
             were acknowledged with acks=1 may be lost"
        );
    }
}
