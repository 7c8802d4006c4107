//! Measures the upload backlog: the size and age of the records that are only on disk.

use std::sync::Arc;
use std::time::Duration;

use thalweg::Log;
use thalweg::internal::{LogExt, UploadBacklog};
use tokio::time::sleep;

use crate::memory::PoolUser;
use crate::tier::status::Shared;

/// How stale a measurement may get. Upload rounds normally measure more often than this.
const AGE_MAX: Duration = Duration::from_secs(2);

/// Asks each shard for its backlog, and records it.
pub(crate) async fn measure(log: &Log, shared: &Shared) -> Vec<Vec<UploadBacklog>> {
    let (mut all, borrowed) = (Vec::with_capacity(log.shards()), shared.borrowed());
    for shard in 0..log.shards() {
        let mut untiered = log.untiered(shard).await.unwrap_or_default();
        untiered.retain(|backlog| shared.uploads(&backlog.name) || borrowed == Some(backlog.partition));
        shared.measured(shard, &untiered);
        all.push(untiered);
    }
    if let Some(text) = shared.describe_backlog() {
        log.describe_backlog(&text);
    }
    if shared.embedded.get().is_some() {
        let is_full = shared.is_full();
        let full = all.iter().flatten().take_while(|_| is_full).map(|it| it.partition);
        let stopped = shared.fatal.get().or(shared.outdated.get());
        log.hold_appends(full, stopped.map(|error| error.to_string().into()));
    }
    all
}

/// Measures the backlog when no round has done so recently. A round can wait minutes for an unresponsive
/// store, and a fenced uploader runs none, but backpressure must still start before the disk fills.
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
