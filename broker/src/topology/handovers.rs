//! Asks leaders to prepare planned changes of leader. `node/handover.rs` is their side.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use thalweg::LeaderEpoch;
use thalweg_cluster::controller::Handover;
use thalweg_cluster::image::{NodeId, PartitionKey};
use thalweg_cluster::node::{Node, RequestError};
use tokio::time::timeout;

use crate::topology::PeerRequest;

/// How long a leader waits for its followers or the object store, before it stops its writes and afterwards.
pub(crate) const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);
/// The leader's two waits, and the round trip.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2 * CATCH_UP_TIMEOUT.as_secs() + 2);
const PARTITIONS_PER_REQUEST: usize = 10_000;

/// A partition, and the epoch in which it is led.
pub(crate) type LedPartition = (PartitionKey, LeaderEpoch);

/// Returns the handovers whose leaders have stopped their writes, and have committed all acknowledged ones.
pub(crate) async fn prepare(node: &Node, handovers: Vec<Handover>) -> Vec<Handover> {
    let mut by_leader = BTreeMap::<NodeId, Vec<Handover>>::new();
    for handover in handovers {
        by_leader.entry(handover.leader).or_default().push(handover);
    }
    let mut requests = Vec::new();
    for (leader, all) in &by_leader {
        for some in all.chunks(PARTITIONS_PER_REQUEST) {
            requests.push(ask(node, *leader, some));
        }
    }
    join_all(requests).await.concat()
}

async fn ask(node: &Node, leader: NodeId, handovers: &[Handover]) -> Vec<Handover> {
    let request = encode(&Vec::from_iter(handovers.iter().map(|it| (it.key, it.epoch))));
    match timeout(REQUEST_TIMEOUT, node.try_request(leader, request)).await {
        Ok(Ok(response)) => {
            let prepared = BTreeSet::from_iter(decode(&response).unwrap_or_default());
            handovers.iter().copied().filter(|it| prepared.contains(&(it.key, it.epoch))).collect()
        }
        // Release 0.3.0 does not know the request, and its leaders must still be able to move.
        Ok(Err(RequestError::Declined)) => handovers.to_vec(),
        Ok(Err(_)) | Err(_) => Vec::new(),
    }
}

/// Requests and responses are the tag and a list of partitions in JSON. A response lists the prepared ones.
pub(crate) fn encode(partitions: &[LedPartition]) -> Bytes {
    let json = serde_json::to_vec(partitions).expect("numbers serialize to JSON");
    [PeerRequest::Handover.tag().to_vec(), json].concat().into()
}

pub(crate) fn decode(message: &[u8]) -> Option<Vec<LedPartition>> {
    serde_json::from_slice(message.strip_prefix(&PeerRequest::Handover.tag())?).ok()
}

#[test]
fn the_golden_handover_is_read_and_written() {
    let golden = [&[10], include_bytes!("../../tests/golden/handover.json").trim_ascii()].concat();
    let partitions = vec![(PartitionKey::new(u128::MAX, 1), LeaderEpoch(2))];
    assert_eq!(decode(&golden), Some(partitions.clone()));
    assert_eq!(encode(&partitions), golden);
}
