//! Wakes a producer that waits for a group coordinator that has left the cluster.
//!
//! After AddOffsetsToTxn, librdkafka sends the offsets to the coordinator that it has cached. If that broker
//! has been missing from a Metadata response, librdkafka neither connects to it nor times out. It looks for
//! the coordinator again only when any of its connections opens or closes. So the transaction's coordinator
//! closes the producer's connection if:
//!
//! 1. the producer has been silent since AddOffsetsToTxn, and
//! 2. a group coordinator has moved since the producer's previous AddOffsetsToTxn.
//!
//! A producer that is merely slow reconnects, as after an idle timeout. Listing fenced brokers in Metadata
//! would help too, but admin clients would then fail to list groups: they ask every broker that they know.

use std::sync::Mutex;
use std::time::{Duration, Instant};

use thalweg_cluster::image::PartitionKey;
use thalweg_io::mutex::lock;

use crate::requests::Call;
use crate::topology::{GROUP_PARTITIONS, GROUPS, Topology};

/// librdkafka looks for a coordinator at most once a second, and ignores an earlier wake-up.
pub(crate) const STALLED_AFTER: Duration = Duration::from_secs(2);

/// Watches a connection from AddOffsetsToTxn until the transaction ends.
#[derive(Default)]
pub(in crate::requests) struct StallWatch(Mutex<Option<Watched>>);

struct Watched {
    /// The [`coordinators_version`] that the producer may have cached. None if another node served it then.
    cached: Option<u64>,
    /// The version at the last check.
    seen: u64,
    checked_at: Instant,
}

/// Changes when a group coordinator moves. None on a single broker.
fn coordinators_version(topology: &dyn Topology) -> Option<u64> {
    let metadata = topology.node().ok()?.metadata();
    let keys = PartitionKey::new(GROUPS, 0)..PartitionKey::new(GROUPS, GROUP_PARTITIONS as u32);
    Some(metadata.image.partitions.range(keys).map(|(_, it)| u64::from(it.epoch.0)).sum())
}

/// Stores the present version with a transactional id, which outlasts the producer's connections.
fn renew(call: &Call, id: &str) -> Option<Watched> {
    let seen = coordinators_version(&*call.broker.topology)?;
    let entry = call.broker.transactions.partition(id).ok()?.find(id)?;
    let cached = entry.lock().coordinators_version.replace(seen);
    Some(Watched { cached, seen, checked_at: Instant::now() })
}

/// A new producer has cached no coordinator.
pub(super) fn producer_started(call: &Call, id: &str) {
    renew(call, id);
}

pub(super) fn offsets_added(call: &Call, id: &str) {
    *lock(&call.stall_watch.0) = renew(call, id);
}

pub(super) fn transaction_ends(call: &Call) {
    *lock(&call.stall_watch.0) = None;
}

impl StallWatch {
    pub(in crate::requests) fn checked_at(&self) -> Option<Instant> {
        lock(&self.0).as_ref().map(|it| it.checked_at)
    }

    /// Whether the coordinators have moved, and have been stable since the last check. All nodes should know
    /// the new one when the producer asks.
    pub(in crate::requests) fn check(&self, topology: &dyn Topology) -> bool {
        let version = coordinators_version(topology).unwrap_or_default();
        lock(&self.0).as_mut().is_some_and(|watched| {
            watched.checked_at = Instant::now();
            std::mem::replace(&mut watched.seen, version) == version && watched.cached != Some(version)
        })
    }
}
