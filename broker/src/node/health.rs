//! Reserves disk space for the broker's own records, and finds the problems that only the broker can see.

use std::time::Duration;

use thalweg::{Priority, Record};
use thalweg_cluster::node::Problem;
use tokio::time::{sleep, timeout};

use crate::batch::TOPICS_PREFIX;
use crate::catalog::KEYS;
use crate::clock;
use crate::metadata::{LOG_STARTS, PARTITION};
use crate::server::Admission;
use crate::services::Broker;
use crate::tiering::roll_call;

const SAMPLE_EVERY: Duration = Duration::from_millis(500);
const PROBE_EVERY: Duration = Duration::from_secs(2);
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// A failed probe is repeated soon, so that a store that only fails now and then is no lasting problem.
const PROBE_AGAIN_AFTER: Duration = Duration::from_millis(250);

/// A single broker's metadata log also has its groups' commits, which would use up the reserve.
pub(super) fn priority_on_single_broker(partition: &str, records: &[Record]) -> Priority {
    let frees_space = |record: &Record| {
        let key = record.key.as_deref().unwrap_or_default();
        record.value.is_none() || [KEYS, LOG_STARTS].iter().any(|prefix| key.starts_with(prefix.as_bytes()))
    };
    match priority_on_node(partition, records) {
        Priority::Essential if !records.iter().any(frees_space) => Priority::Normal,
        priority => priority,
    }
}

/// To learn of a deletion, a node has to follow Raft and all of the metadata log.
pub(super) fn priority_on_node(partition: &str, _: &[Record]) -> Priority {
    if partition.starts_with(TOPICS_PREFIX) {
        Priority::Bulk
    } else if partition == PARTITION {
        Priority::Essential
    } else if partition.starts_with("raft/") {
        // Raft stops at a refused write, and the node with it.
        Priority::Critical
    } else {
        Priority::Normal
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
    // An idle node asks too, or an outage of the store would seem to be the busy nodes' fault.
    let probing = async {
        while let Some(store) = broker.history.as_ref().filter(|_| is_node).map(|it| it.raw_store()) {
            let probe = roll_call::probe(&*store, !broker.topology.is_isolated());
            let error = match timeout(PROBE_TIMEOUT, probe).await {
                Ok(result) => result.err().map(|error| error.to_string()),
                Err(_) => Some(format!("no response within {PROBE_TIMEOUT:?}")),
            };
            let pause = if error.is_some() { PROBE_AGAIN_AFTER } else { PROBE_EVERY };
            broker
                .monitor
                .set(Problem::Store, error.map(|it| format!("cannot reach the object store: {it}")));
            sleep(pause).await;
        }
    };
    let storing = async {
        if !broker.is_stateless() {
            clock::keep_storing(broker.log.clock(), &broker.config.engine.data_dir).await;
        }
    };
    tokio::join!(sampling, probing, storing);
}
