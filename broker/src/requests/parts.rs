//! Runs the parts of a request, such as its topics, concurrently.

use std::sync::OnceLock;

use futures_util::StreamExt;
use kafka_protocol::ResponseError;

use crate::refusal::Refusal;

/// Parts that run at once, so that they can share their commits.
const AT_ONCE: usize = 256;

/// Returns the outcomes in order.
pub(super) async fn run_each<T>(parts: Vec<impl Future<Output = T>>) -> Vec<T> {
    futures_util::stream::iter(parts).buffered(AT_ONCE).collect().await
}

/// As [`run_each`], for changes. After a timeout no further part starts, because it could take effect long
/// after the client has given up.
pub(super) async fn run_all<T>(
    parts: Vec<impl Future<Output = Result<T, Refusal>>>,
) -> Vec<Result<T, Refusal>> {
    let timeout = OnceLock::new();
    run_each(Vec::from_iter(parts.into_iter().map(|part| run(part, &timeout)))).await
}

async fn run<T>(
    part: impl Future<Output = Result<T, Refusal>>,
    timeout: &OnceLock<Refusal>,
) -> Result<T, Refusal> {
    if let Some(timeout) = timeout.get() {
        return Err(timeout.clone());
    }
    part.await.inspect_err(|refusal| {
        if refusal.error() == ResponseError::RequestTimedOut {
            timeout.get_or_init(|| refusal.clone());
        }
    })
}
