//! The requests between a coordinator and the leaders of its participants, on one node or on two.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kafka_protocol::ResponseError;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use thalweg_cluster::image::{NodeId, PartitionKey};
use thalweg_cluster::node::Node;
use tokio::time::sleep;

use crate::producers::{Marker, ProducerEpoch, Stamp};
use crate::services::Broker;
use crate::topology::coordinator_key;
use crate::transactions::markers::{self, MARKER_TIMEOUT, Target};
use crate::transactions::{Participant, Participants, coordinator};

const REQUEST_TIMEOUT: Duration = MARKER_TIMEOUT.saturating_add(Duration::from_secs(1));
const CHECK_EVERY: Duration = Duration::from_millis(100);

#[derive(Serialize, Deserialize)]
enum Request {
    /// The response is a stamp or an error code.
    Verify { id: String, producer: ProducerEpoch, participants: Participants, may_add: bool },
    /// The response lists the participants whose markers have failed.
    Markers(Marker, Vec<Target>),
}

fn encode(message: &impl Serialize) -> Bytes {
    serde_json::to_vec(message).expect("the messages serialize to JSON").into()
}

/// None after a timeout, or as soon as the peer is fenced.
async fn request<T: DeserializeOwned>(node: &Node, peer: NodeId, request: &Request) -> Option<T> {
    let fenced = async {
        while node.metadata().image.is_alive(peer) {
            sleep(CHECK_EVERY).await;
        }
    };
    tokio::select! {
        biased;
        response = node.request(peer, encode(request)) => serde_json::from_slice(&response?).ok(),
        () = fenced => None,
        () = sleep(REQUEST_TIMEOUT) => None,
    }
}

/// Makes a node respond to the requests of the others.
pub(crate) fn serve_peers(broker: &Arc<Broker>, node: &Node) {
    let broker = Arc::downgrade(broker);
    node.serve(move |request| {
        let broker = broker.upgrade();
        Box::pin(async move {
            Some(match serde_json::from_slice(&request).ok()? {
                Request::Verify { id, producer, participants, may_add } => {
                    let verified = verify_here(&broker?, &id, producer, &participants, may_add).await;
                    encode(&verified.map_err(|error| error.code()))
                }
                Request::Markers(marker, targets) => {
                    encode(&markers::write_here(&*broker?, marker, targets).await)
                }
            })
        })
    });
}

async fn verify_here(
    broker: &Arc<Broker>,
    id: &str,
    producer: ProducerEpoch,
    participants: &Participants,
    may_add: bool,
) -> Result<Stamp, ResponseError> {
    match coordinator::verify(broker, id, producer, participants) {
        Err(ResponseError::InvalidTxnState) if may_add => {
            coordinator::add(broker, id, producer, participants).await
        }
        verified => verified,
    }
}

/// Asks a transaction's coordinator whether its producer may write to `participants` (KIP-890). Newer clients
/// leave it to this request to add them. Every failure that a retry may cure is `ConcurrentTransactions`.
pub(crate) async fn verify(
    broker: &Arc<Broker>,
    id: &str,
    producer: ProducerEpoch,
    participants: Participants,
    may_add: bool,
) -> Result<Stamp, ResponseError> {
    use ResponseError::*;
    let leader = |node: &Node, key: PartitionKey| node.assignment(key)?.leader.filter(|it| *it != node.id());
    let node = broker.cluster.as_ref().map(|cluster| &cluster.node);
    let verified = match node.and_then(|node| Some((node, leader(node, coordinator_key(id))?))) {
        None => verify_here(broker, id, producer, &participants, may_add).await,
        Some((node, peer)) => {
            let asked = Request::Verify { id: id.to_owned(), producer, participants, may_add };
            let response: Result<Stamp, i16> =
                request(node, peer, &asked).await.ok_or(ConcurrentTransactions)?;
            response.map_err(|code| ResponseError::try_from_code(code).unwrap_or(UnknownServerError))
        }
    };
    verified.map_err(|error| match error {
        ProducerFenced => InvalidProducerEpoch,
        InvalidTxnState | InvalidProducerIdMapping | PolicyViolation => error,
        _ => ConcurrentTransactions,
    })
}

/// Has a leader write markers. Returns the participants whose markers may not be committed.
pub(super) async fn send_markers(
    broker: &Broker,
    leader: NodeId,
    marker: Marker,
    targets: Vec<Target>,
) -> Vec<Participant> {
    let Some(cluster) = broker.cluster.as_ref().filter(|it| it.node.id() != leader) else {
        return markers::write_here(broker, marker, targets).await;
    };
    let failed = request(&cluster.node, leader, &Request::Markers(marker, targets.clone())).await;
    failed.unwrap_or_else(|| targets.into_iter().map(|(participant, _)| participant).collect())
}

/// Released nodes wrote these lines. Add lines, and never change one.
#[test]
fn transactions_read_and_write_the_golden_frames() {
    fn again<T: Serialize + DeserializeOwned>(json: &str) -> Bytes {
        encode(&serde_json::from_str::<T>(json).unwrap())
    }
    let mut lines = include_str!("../../tests/golden/peers.jsonl").lines();
    while let Some((request, response)) = lines.next().zip(lines.next()) {
        assert_eq!(again::<Request>(request), request);
        match serde_json::from_str(request).unwrap() {
            Request::Verify { .. } => assert_eq!(again::<Result<Stamp, i16>>(response), response),
            Request::Markers(..) => assert_eq!(again::<Vec<Participant>>(response), response),
        }
    }
}
