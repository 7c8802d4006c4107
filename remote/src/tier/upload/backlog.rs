//! What waits for the store: how much it is, and for how long.

use std::sync::Arc;
use std::time::Duration;

use thalweg::{Log, Untiered};
use tokio::time::sleep;

use crate::memory::PoolUser;
use crate::tier::status::Shared;

/// How old the figures get, about. Rounds that end soon measure twice as often: then nobody else has to.
const AGE_MAX: Duration = Duration::from_secs(2);

/// Asks the shards what they have on disk only, and notes how much it is.
pub(crate) async fn measure(log: &Log, shared: &Shared) -> Vec<Vec<Untiered>> {
    let mut all = Vec::with_capacity(log.shards());
    for shard in 0..log.shards() {
        let untiered = log.untiered(shard).await.unwrap_or_default();
        shared.measured(shard, &untiered);
        all.push(untiered);
    }
    all
}

/// Measures whenever no round has for a while: a store that does not answer may keep one waiting for minutes,
/// and who has lost the history begins none. What waits stays on disk, and producers have to be slowed before
/// that is full.
pub(crate) async fn keep_measuring(log: Log, shared: Arc<Shared>) {
    let memory = PoolUser::new();
    loop {
        memory.release_idle();
        let rest = AGE_MAX.saturating_sub(shared.age_of_backlog());
        if rest.is_zero() {
            measure(&log, &shared).await;
        } else {
            sleep(rest).await;
        }
    }
}
