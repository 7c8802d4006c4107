//! Shows the progress of a tier's work.

use std::pin::pin;
use std::time::Duration;

use thalweg_remote::tier::{Tier, TierError, TierStatus};
use tokio::time::timeout;

/// The interval between two updates of the progress.
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// Awaits a tier's work, and reports the tier's status meanwhile.
pub(super) async fn watched(
    tier: &Tier,
    work: impl Future<Output = Result<(), TierError>>,
    look: &mut impl FnMut(&TierStatus),
) -> Result<(), TierError> {
    let mut work = pin!(work);
    loop {
        match timeout(LOOK_EVERY, &mut work).await {
            Ok(done) => return done,
            Err(_) => look(&tier.status()),
        }
    }
}
