//! A recovery's wait for the store's owner, which may still run. `handle/release.rs` has the owner's side.

use std::time::Duration;

use thalweg::internal::auto::Auto;
use tokio::time::{Instant, sleep};

use crate::backoff::Backoff;
use crate::store::ObjectStore;
use crate::tier::error::TierError;
use crate::tier::manifest::catalog::Catalog;
use crate::tier::manifest::versions::{load, numbers_after};
use crate::tier::requests::{self, RENEW_EVERY};
use crate::tier::starts::running_owner;

const POLLS: Backoff = Backoff { first_ms: 50, max_ms: 1_000 };
/// An owner that checks its store very often still needs time for an upload.
const AUTO_WAIT_MIN: Duration = Duration::from_secs(5);
/// An owner may be set to check its store never.
const AUTO_WAIT_MAX: Duration = Duration::from_mins(10);

/// How long the owner may stay silent.
fn silence_max(wait_ms: u64, check_interval: Duration) -> Duration {
    match wait_ms.explicit() {
        Some(wait_ms) => Duration::from_millis(wait_ms),
        None => check_interval.saturating_mul(2).clamp(AUTO_WAIT_MIN, AUTO_WAIT_MAX),
    }
}

/// It grows with each upload. Other commits do not count, because retention alone could go on for years.
fn uploaded_offsets(root: &Catalog) -> u128 {
    root.partitions.values().map(|entry| u128::from(entry.end().0)).sum()
}

/// Asks the owner of `root` to release the store. Resolves once it has, or has uploaded nothing for the time
/// that `wait_ms` allows.
pub(super) async fn await_release(
    store: &dyn ObjectStore,
    mut root: Catalog,
    wait_ms: u64,
) -> Result<(), TierError> {
    requests::write(store, root.owner).await?;
    let mut asked_at = Instant::now();
    let mut heard_at = Instant::now();
    // A supervisor may kill each attempt before its wait is over.
    let mut earlier_silence = requests::unanswered_for(store, root.owner).await?;
    let mut polls = 0;
    while let Some(check_interval) = running_owner(store, root.owner).await? {
        let silence_max = silence_max(wait_ms, check_interval);
        if heard_at.elapsed() + earlier_silence >= silence_max {
            tracing::warn!("the store's owner is silent; what it has not uploaded is lost");
            break;
        }
        if polls == 0 {
            tracing::warn!(
                store = store.url(),
                "the store's owner has not closed its log, and may still run. Waiting until it has uploaded \
                 its last records, or has been silent for {silence_max:?} (tier.recovery_wait_ms)"
            );
        }
        polls += 1;
        sleep(POLLS.delay(polls).min(silence_max)).await;
        let asked_owner = root.owner;
        if !numbers_after(store, root.number, 1).await?.is_empty() {
            let newer = load(store).await?;
            if newer.owner != root.owner || uploaded_offsets(&newer) > uploaded_offsets(&root) {
                heard_at = Instant::now();
                earlier_silence = Duration::ZERO;
            }
            root = newer;
        }
        if root.owner != asked_owner || asked_at.elapsed() >= RENEW_EVERY {
            requests::write(store, root.owner).await?;
            asked_at = Instant::now();
        }
    }
    Ok(())
}
