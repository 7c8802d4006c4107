//! Looking on while a history works.

use std::pin::pin;
use std::time::Duration;

use thalweg_remote::tier::{Tier, TierError, TierStatus};
use tokio::time::timeout;

/// Pause between two looks at how far it is.
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// Waits for the history to do something, and looks at it meanwhile.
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
