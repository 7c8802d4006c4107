//! The owner's side of a recovery: it finishes its uploads, and releases the store.
//!
//! 1. A check of the manifest finds the recovery's [request](crate::tier::requests).
//! 2. The owner stops its changes to tiered partitions, uploads, and marks its start as released.
//! 3. The recovery sees that mark, and fences the owner.
//! 4. If the requests end without a takeover, the owner records a new start, and goes on.
//!
//! A recovery writes its request before it looks for the mark, and an owner records its start before it looks
//! for requests. So an owner never goes on while a recovery takes its store for released.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use thalweg::internal::PartitionExt;
use tokio::time::sleep;

use super::completeness::Durable;
use crate::tier::claim::Claim;
use crate::tier::commands::Job;
use crate::tier::context::Context;
use crate::tier::error::{TierError, not_uploaded};

/// How often an owner that has stopped its changes checks the store, or retries its release.
const CHECK_EVERY: Duration = Duration::from_secs(1);

/// Runs until the tier stops.
pub(super) async fn answer_recoveries(cx: Arc<Context>, claim: Arc<Claim>) {
    loop {
        claim.request_seen.notified().await;
        // After a failure, the next check finds the request again.
        if !claim.is_releasing() && !claim.is_asked(&*cx.store).await.unwrap_or(false) {
            continue;
        }
        tracing::warn!("a recovery is waiting for the object store; uploading the last records for it");
        claim.set_releasing(true);
        tokio::select! {
            biased;
            _ = cx.shared.fatal.wait() => return claim.set_releasing(false),
            () = release_while_asked(&cx, &claim) => claim.set_releasing(false),
        }
        tracing::warn!("the recovery has ended without a takeover; tiered partitions take changes again");
    }
}

/// Resolves when the owner may go on.
async fn release_while_asked(cx: &Context, claim: &Claim) {
    loop {
        tokio::select! {
            () = release(cx) => await_end_of_requests(cx, claim).await,
            // The recovery may end before a long upload does.
            () = await_end_of_requests(cx, claim) => {}
        }
        let renewed = cx.manifest.lock().await.record_new_start().await;
        if let Err(error) = renewed {
            cx.report(error).await;
        } else if is_left_alone(cx, claim).await {
            return;
        }
    }
}

async fn release(cx: &Context) {
    while let Err(error) = upload_and_mark(cx).await {
        tracing::debug!(%error, "cannot release the object store yet");
        sleep(CHECK_EVERY).await;
    }
}

async fn upload_and_mark(cx: &Context) -> Result<(), TierError> {
    // Appends that were admitted before the refusal are still to be acknowledged.
    let partitions = cx.log.partitions();
    join_all(Vec::from_iter(partitions.iter().map(PartitionExt::settle))).await;
    let durable = Durable::now(cx.log.clone(), cx.shared.clone(), cx.manifest.catalog.clone()).await;
    cx.uploader.submit(Job::Flush).await?;
    cx.uploader.submit(Job::Sync).await?;
    durable.check_stored(true).await.map_err(|missing| not_uploaded(&*cx.store, &missing))?;
    cx.manifest.lock().await.mark_released().await
}

async fn await_end_of_requests(cx: &Context, claim: &Claim) {
    loop {
        sleep(CHECK_EVERY).await;
        if is_left_alone(cx, claim).await {
            return;
        }
    }
}

/// Whether the store shows neither a request nor a successor. In an outage, a recovery may have taken it.
async fn is_left_alone(cx: &Context, claim: &Claim) -> bool {
    // In this order, because a recovery deletes its requests after it has fenced the owner.
    let is_asked = claim.is_asked(&*cx.store).await.unwrap_or(true);
    if let Err(error) = cx.manifest.check_owner().await {
        cx.report(error).await;
        return false;
    }
    !is_asked
}
