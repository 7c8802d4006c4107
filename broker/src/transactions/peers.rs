//! The requests between a coordinator and the leaders of its participants, on one node or on two.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kafka_protocol::ResponseError;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use thalweg_cluster::image::NodeId;
use tokio::time::timeout;

use crate::producers::{Marker, ProducerEpoch, Stamp};
use crate::topology::Topology;
use crate::transactions::Transactions;
use crate::transactions::markers::{self, MARKER_TIMEOUT, Target};
use crate::transactions::{Participant, Participants, coordinator};

const REQUEST_TIMEOUT: Duration = MARKER_TIMEOUT.saturating_add(Duration::from_secs(1));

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
async fn request<T: DeserializeOwned>(topology: &dyn Topology, peer: NodeId, request: &Request) -> Option<T> {
    let response = timeout(REQUEST_TIMEOUT, topology.request(peer, encode(request))).await.ok()??;
    serde_json::from_slice(&response).ok()
}

/// None if the request is not one about transactions.
pub(crate) async fn respond_to_peer(transactions: &Arc<Transactions>, request: &[u8]) -> Option<Bytes> {
    Some(match serde_json::from_slice(request).ok()? {
        Request::Verify { id, producer, participants, may_add } => {
            let verified = verify_here(transactions, &id, producer, &participants, may_add).await;
            encode(&verified.map_err(|error| error.code()))
        }
        Request::Markers(marker, targets) => {
            encode(&markers::write_here(transactions, marker, targets).await)
        }
    })
}

async fn verify_here(
    transactions: &Arc<Transactions>,
    id: &str,
    producer: ProducerEpoch,
    participants: &Participants,
    may_add: bool,
) -> Result<Stamp, ResponseError> {
    match coordinator::verify(transactions, id, producer, participants) {
        Err(ResponseError::InvalidTxnState) if may_add => {
            coordinator::add(transactions, id, producer, participants, None).await
        }
        verified => verified,
    }
}

/// Asks a transaction's coordinator whether its producer may write to `participants` (KIP-890). Newer clients
/// leave it to this request to add them. Every failure that a retry may cure is `ConcurrentTransactions`.
pub(crate) async fn verify(
    transactions: &Arc<Transactions>,
    id: &str,
    producer: ProducerEpoch,
    participants: Participants,
    may_add: bool,
) -> Result<Stamp, ResponseError> {
    use ResponseError::*;
    let topology = &*transactions.services.topology;
    let verified = match topology.coordinator(id).filter(|node| *node != topology.id()) {
        None => verify_here(transactions, id, producer, &participants, may_add).await,
        Some(peer) => {
            let asked = Request::Verify { id: id.to_owned(), producer, participants, may_add };
            let response: Result<Stamp, i16> =
                request(topology, peer, &asked).await.ok_or(ConcurrentTransactions)?;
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
    transactions: &Transactions,
    leader: NodeId,
    marker: Marker,
    targets: Vec<Target>,
) -> Vec<Participant> {
    let topology = &*transactions.services.topology;
    if leader == topology.id() {
        return markers::write_here(transactions, marker, targets).await;
    }
    let failed = request(topology, leader, &Request::Markers(marker, targets.clone())).await;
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
