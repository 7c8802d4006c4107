//! Links a log's handle to its open shards.

use std::sync::Arc;

use thalweg_io::spin::SpinWait;

use crate::api::log::Log;
use crate::api::partition::ShardLink;
use crate::config::Config;
use crate::mailbox::relay::Route;
use crate::mailbox::slot::SlotPool;
use crate::recovery::open::OpenError;
use crate::shard::thread::Opened;

/// The most response slots that a shard keeps for reuse by appends.
const SLOTS_KEPT_MAX: usize = 4096;
/// The same for writes to replicas.
const WRITE_SLOTS_KEPT_MAX: usize = 256;

/// Builds the log's handle from its open shards.
pub(crate) fn make_log(config: &Arc<Config>, opened: &[Opened], next_atomic: u64) -> Result<Log, OpenError> {
    let limits = Arc::new(config.limits.clone());
    // Not on the shard's thread, which is pinned and would count one core.
    for opened in opened.iter().filter(|_| config.threads.poll_us > 0) {
        opened.mailbox.lookup_spin.get_or_init(|| SpinWait::new(config.threads.poll_us));
    }
    opened.iter().for_each(|opened| _ = opened.mailbox.appenders.config.set(config.clone()));
    let links = opened.iter().map(|opened| ShardLink {
        mailbox: Route(opened.mailbox.clone()),
        pool: Arc::new(SlotPool::new(SLOTS_KEPT_MAX, config.threads.poll_us)),
        write_pool: Arc::new(SlotPool::new(WRITE_SLOTS_KEPT_MAX, config.threads.poll_us)),
        limits: limits.clone(),
        fetch_bytes_max: config.read.fetch_bytes_max,
        ahead: opened.ahead.clone(),
    });
    let (identity, file_bytes) = opened.first().map_or((0, 0), |it| (it.directory, it.wal_file_bytes));
    let log =
        Log::new(links.collect(), identity, file_bytes, limits.clone(), next_atomic, config.opaque.clone());
    for (name, id) in opened.iter().flat_map(|opened| &opened.partitions) {
        if !log.add_found(name.clone(), *id) {
            return Err(OpenError::TwoOfAName { name: name.to_string() });
        }
    }
    Ok(log)
}
