//! What the replicators of a node's shards share, because the controller and the limits know only nodes.
//!
//! Each of them polls the checkpoints and the registrar, so whichever runs first does what is due.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use thalweg::Log;
use thalweg_io::mutex::lock;
use tokio::sync::Semaphore;

use crate::image::Registration;
use crate::replication::ReplicationConfig;
use crate::replication::checkpoints::Checkpoints;
use crate::replication::reassignment::SCANS_MAX;
use crate::replication::registration::Registrar;

pub(super) struct NodeState {
    /// It is locked before the checkpoints.
    registrar: Mutex<Registrar>,
    checkpoints: Mutex<Checkpoints>,
    throttled_until: Mutex<Duration>,
    /// Bounds the replicas that read their whole logs for reassignments at once.
    pub scans: Semaphore,
}

impl NodeState {
    pub(super) fn open(log: &Log, config: &ReplicationConfig, registration: Registration) -> Arc<NodeState> {
        Arc::new(NodeState {
            registrar: Mutex::new(Registrar::new(registration)),
            checkpoints: Mutex::new(Checkpoints::open(log.clone(), config)),
            throttled_until: Mutex::default(),
            scans: Semaphore::new(SCANS_MAX),
        })
    }

    pub(super) fn registrar(&self) -> MutexGuard<'_, Registrar> {
        lock(&self.registrar)
    }

    pub(super) fn checkpoints(&self) -> MutexGuard<'_, Checkpoints> {
        lock(&self.checkpoints)
    }

    /// When reassignments may read again.
    pub(super) fn throttled_until(&self) -> MutexGuard<'_, Duration> {
        lock(&self.throttled_until)
    }
}
