//! Reserves disk space for the broker's own records, and finds the problems that only the broker can see.

use std::time::Duration;

use thalweg::detail::Priority;
use thalweg::{AppendError, Log, Record};
use thalweg_cluster::node::{Node, Problem};
use thalweg_remote::store::StoreFuture;
use tokio::time::{sleep, timeout};
use uuid::Uuid;

use crate::admin::refused_writes;
use crate::batch::TOPICS_PREFIX;
use crate::catalog::KEYS;
use crate::metadata::{LOG_STARTS, PARTITION, terms};
use crate::node::defaults::REPAIRED;
use crate::node::timekeeping::keep_time;
use crate::recovery::STATED;
use crate::server::Admission;
use crate::services::Broker;
use crate::tiering::History;
use crate::tiering::roll_call::{self, PROBE_EVERY};
use crate::topology::GROUPS_PREFIX;
use crate::transactions::ends_transaction;

const SAMPLE_EVERY: Duration = Duration::from_millis(500);
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// A write also waits while the store is unverified. Peers must hear of that before leaderships return here.
const WRITE_TIMEOUT: Duration = Duration::from_secs(5);
/// A failed probe is repeated soon, so that a store that only fails now and then is no lasting problem.
const PROBE_AGAIN_AFTER: Duration = Duration::from_millis(250);

/// A single broker's metadata log also has its groups' commits, which would use up the reserve.
pub(super) fn priority_on_single_broker(partition: &str, records: &[Record]) -> Priority {
    let frees_space = |record: &Record| {
        let key = record.key.as_deref().unwrap_or_default();
        record.value.is_none()
            || [KEYS, LOG_STARTS, STATED, REPAIRED].iter().any(|prefix| key.starts_with(prefix.as_bytes()))
    };
    match priority_on_node(partition, records) {
        Priority::Essential if !records.iter().any(|it| frees_space(it) || is_ending(it)) => Priority::Normal,
        priority => priority,
    }
}

/// To learn of a deletion, a node has to follow Raft and all of the metadata log.
pub(super) fn priority_on_node(partition: &str, records: &[Record]) -> Priority {
    if partition.starts_with(TOPICS_PREFIX) {
        Priority::Bulk
    } else if partition == PARTITION {
        Priority::Essential
    } else if partition.starts_with("raft/") {
        // Raft stops at a refused write, and the node with it.
        Priority::Critical
    } else if partition.starts_with(GROUPS_PREFIX) && records.iter().any(is_ending) {
        Priority::Essential
    } else {
        Priority::Normal
    }
}

/// Retention waits for open transactions, so a full disk must not keep them open.
fn is_ending(record: &Record) -> bool {
    ends_transaction(record.key.as_deref().unwrap_or_default(), record.value.as_deref())
}

/// Resolves when a shard has stopped. Only a new start recovers from that.
pub(super) async fn halted(log: &Log) -> AppendError {
    loop {
        if let Some(error) = log.ended() {
            // The exit waits for the disk, which may hang.
            tracing::error!(%error, "a shard has stopped; the broker exits, and recovers at its next start");
            return error;
        }
        sleep(SAMPLE_EVERY).await;
    }
}

/// Keeps a node from being ready until [`watch`] has probed the store.
pub(super) fn require_first_checks(broker: &Broker) {
    if broker.history.is_some() {
        broker.monitor.require_check(Problem::Store);
    }
}

/// Keeps the broker's monitor up to date. It never ends.
pub(super) async fn watch(broker: &Broker, admission: &Admission) {
    let is_node = broker.topology.node().is_ok();
    let sampling = async {
        loop {
            sleep(SAMPLE_EVERY).await;
            broker.monitor.set(Problem::Descriptors, admission.shortage());
            // A node checks its clock and its disk itself.
            if !is_node {
                broker.monitor.check_clock(&broker.log);
            }
            if !is_node && !broker.is_stateless() {
                broker.monitor.sample(&broker.log, SAMPLE_EVERY);
            }
        }
    };
    let probing = async {
        if let (Ok(node), Some(tiering)) = (broker.topology.node(), &broker.history) {
            probe_store(broker, node, tiering).await;
        }
    };
    tokio::join!(sampling, probing, keep_time(broker));
}

/// An idle node probes too, or an outage of the store would seem to be the busy nodes' fault.
///
/// Writes cost more than reads. A node proves that it can write after its start, which may have brought new
/// credentials, after the store has refused one of its writes, and when a peer begins to fail, which shows
/// whether that fault is shared. Throttled and slow writes start no probe, or the busiest node would be
/// blamed for them.
async fn probe_store(broker: &Broker, node: &Node, tiering: &History) {
    let store = &*tiering.raw_store();
    let (mut must_write, mut had_failing_peer, mut refusals_before) = (true, false, 0);
    loop {
        let (has_failing_peer, refusals) = (node.has_peer_with(Problem::Store), refused_writes(broker));
        must_write |= (has_failing_peer && !had_failing_peer) || refusals > refusals_before;
        (had_failing_peer, refusals_before) = (has_failing_peer, refusals);
        // A node that has started during an outage must not answer its own roll call.
        let serves = !node.is_isolated() && tiering.freshness.as_ref().is_some_and(|it| it.is_running());
        let probe = Box::pin(roll_call::probe(store, serves));
        let mut reason = failure("reach", PROBE_TIMEOUT, probe).await;
        // A store that is being added takes no write until all nodes have it.
        let is_in_use = node.metadata().get(terms::HAS_STORE) != Some(false);
        if must_write && is_in_use && reason.is_none() {
            let name = format!("trial/{}", Uuid::new_v4().simple());
            reason = failure("write to", WRITE_TIMEOUT, store.create(&name, "probe".into())).await;
            must_write = reason.is_some();
            // The credentials need not allow this.
            let _ = timeout(PROBE_TIMEOUT, store.delete(&name)).await;
        }
        let pause = if reason.is_some() { PROBE_AGAIN_AFTER } else { PROBE_EVERY };
        node.monitor().set(Problem::Store, reason);
        sleep(pause).await;
    }
}

async fn failure<T>(action: &str, limit: Duration, request: StoreFuture<'_, T>) -> Option<String> {
    let cause = match timeout(limit, request).await {
        Ok(result) => result.err()?.to_string(),
        Err(_) => format!("no response within {limit:?}"),
    };
    Some(format!("cannot {action} the object store: {cause}"))
}
