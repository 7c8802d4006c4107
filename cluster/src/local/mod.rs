//! What every part of a running node may read: who it is, its Raft group, and the metadata that it has
//! applied.

mod applied;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use thalweg::Log;
use tokio::sync::watch;

use crate::config::ClusterConfig;
use crate::error::NodeError;
use crate::ids::{METADATA, Member};
use crate::image::{Assignment, NodeId, PartitionKey, Registration};
use crate::local::applied::Applied;
use crate::peer::transport::Dialer;
use crate::quorum::Quorum;

/// Why the program keeps this node from registering.
pub(crate) enum Hold {
    Checking,
    Refused(String),
}

/// This node.
pub(crate) struct Local {
    pub id: NodeId,
    pub config: ClusterConfig,
    pub data_dir: PathBuf,
    pub log: Log,
    pub registration: Registration,
    pub dialer: Dialer,
    pub quorum: Quorum,
    pub applied: Applied,
    pub hold: watch::Sender<Option<Hold>>,
    failure: watch::Sender<Option<NodeError>>,
}

impl Local {
    pub(crate) fn new(
        config: ClusterConfig,
        data_dir: &Path,
        log: Log,
        registration: Registration,
        dialer: Dialer,
        quorum: Quorum,
    ) -> Local {
        Local {
            id: dialer.transport.node,
            config,
            data_dir: data_dir.to_owned(),
            log,
            registration,
            dialer,
            quorum,
            applied: Applied::default(),
            hold: watch::Sender::new(None),
            failure: watch::Sender::new(None),
        }
    }

    pub(crate) fn assignment(&self, key: PartitionKey) -> Option<Assignment> {
        match key {
            METADATA => self.quorum.state().metadata().cloned(),
            key => self.applied.metadata().image.partitions.get(&key).cloned(),
        }
    }

    pub(crate) fn controller(&self) -> Option<NodeId> {
        self.quorum.state().controller()
    }

    /// It is 1 until Raft has told a new node otherwise.
    pub(crate) fn feature_level(&self) -> u32 {
        self.quorum.state().feature_level()
    }

    pub(crate) fn members(&self) -> BTreeMap<NodeId, Member> {
        self.quorum.state().members.clone()
    }

    /// Whether this start of the node is in the ISR of the metadata log.
    pub(crate) fn is_in_sync(&self) -> bool {
        let state = self.quorum.state();
        state.image.incarnation(self.id) == Some(self.registration.incarnation)
            && state.is_in_sync(self.id, self.registration.directory)
    }

    pub(crate) fn is_admitted(&self) -> bool {
        self.hold.borrow().is_none()
    }

    pub(crate) fn refusal(&self) -> Option<String> {
        let Some(Hold::Refused(reason)) = &*self.hold.borrow() else { return None };
        Some(format!("node {} is refused: {reason}", self.id))
    }

    /// Ends the node. Only the first reason counts.
    pub(crate) fn fail(&self, error: NodeError) {
        self.fail_with(|| error);
    }

    /// As [`fail`](Self::fail). Of several concurrent calls, only one runs its `error`.
    pub(crate) fn fail_with(&self, error: impl FnOnce() -> NodeError) {
        self.failure.send_modify(|failure| _ = failure.get_or_insert_with(error));
    }

    pub(crate) async fn failed(&self) -> NodeError {
        let mut failure = self.failure.subscribe();
        let failure = failure.wait_for(Option::is_some).await.ok().and_then(|failure| failure.clone());
        failure.expect("this node keeps the sender")
    }
}
