//! Kafka's requests about transactions.

mod admin;
mod producer;
mod stalls;

use kafka_protocol::messages::{RequestKind, ResponseKind};

pub(crate) use self::producer::init;
pub(crate) use self::stalls::STALLED_AFTER;
pub(super) use self::stalls::StallWatch;
use crate::requests::Call;

/// The response, or the request again if it is not about transactions.
#[allow(clippy::result_large_err, reason = "the request moves either way")]
pub(crate) async fn respond(call: &Call, request: RequestKind) -> Result<ResponseKind, RequestKind> {
    Ok(match request {
        RequestKind::AddPartitionsToTxn(request) => producer::add_partitions(call, &request).await.into(),
        RequestKind::AddOffsetsToTxn(request) => {
            let response = producer::add_offsets(call, &request).await;
            if response.error_code == 0 {
                stalls::offsets_added(call, &request.transactional_id);
            }
            response.into()
        }
        RequestKind::TxnOffsetCommit(request) => producer::commit_offsets(call, &request).await.into(),
        RequestKind::EndTxn(request) => {
            stalls::transaction_ends(call);
            producer::end(call, &request).await.into()
        }
        RequestKind::ListTransactions(request) => admin::list(call, &request).await.into(),
        RequestKind::DescribeTransactions(request) => admin::describe(call, &request).into(),
        RequestKind::DescribeProducers(request) => admin::describe_producers(call, &request).await.into(),
        RequestKind::WriteTxnMarkers(request) => admin::abort(call, &request).await.into(),
        other => return Err(other),
    })
}
