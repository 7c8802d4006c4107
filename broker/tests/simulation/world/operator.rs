//! The procedures of the manual.

use thalweg::Engine;
use thalweg_broker::cluster::{self, ClusterOperation};
use thalweg_broker::history::{self, Acceptance, Places, Recovery, RecoveryError};
use thalweg_cluster::node::{ClusterStatus, NodeState};

use super::deployment::State;
use super::setup::{Kind, explain};
use super::{Setup, Sim, until};
use crate::client::retry;

impl Sim {
    pub(crate) async fn deploy(setup: Setup) -> Sim {
        let sim = Sim::new(setup);
        sim.bring_up().await;
        sim
    }

    pub(crate) fn kind(&self) -> Kind {
        self.setup.borrow().kind
    }

    /// In a cluster, runs `cluster init` for node 1.
    pub(crate) async fn init(&self) {
        if self.kind() == Kind::Cluster {
            let init = async |it: Setup| cluster::init(&it.config(), it.member());
            self.offline(1, init).await.unwrap();
        }
    }

    /// Initializes and starts node 1, and then adds the other nodes. With seeds, it only starts all nodes.
    pub(crate) async fn bring_up(&self) {
        if self.setup.borrow().seeds > 0 {
            self.nodes().for_each(|node| self.launch(node));
            return self.healthy().await;
        }
        self.init().await;
        self.start(1).await;
        for node in self.nodes().skip(1) {
            self.launch(node);
            let add = ClusterOperation::AddNode(node, self.setup_of(node).member());
            retry(async || self.operate(1, &add).await).await.unwrap();
        }
        self.healthy().await;
    }

    /// Whether all nodes serve, those that should vote do, and all replicas are in sync.
    pub(crate) async fn is_healthy(&self) -> bool {
        let is_settled = |status: ClusterStatus| {
            let replicated = status.nodes.iter().filter(|it| it.internal_replicas > 1).count();
            status.nodes.iter().all(|it| it.state == NodeState::Up)
                && replicated >= status.nodes.len().min(3)
                && status.under_replicated + status.offline + status.moving == 0
        };
        for node in self.nodes() {
            if self.state(node) != State::Serving
                || (self.kind() == Kind::Cluster
                    && !(self.status(node).await.is_ok_and(is_settled) && self.readiness(node).is_ok()))
            {
                return false;
            }
        }
        true
    }

    pub(crate) async fn healthy(&self) {
        until("the deployment is healthy", async || self.is_healthy().await).await;
    }

    /// Brings up a successor from the bucket alone, on new machines. This deployment is left as it is.
    pub(crate) async fn recover(&self) -> Sim {
        let successor = Sim::new(self.setup.borrow().clone());
        if self.kind() != Kind::Stateless {
            successor.offline(1, recover).await;
        }
        // Seeds found a cluster only on empty directories.
        if self.setup.borrow().seeds > 0 {
            successor.init().await;
        }
        successor.bring_up().await;
        successor
    }
}

/// What `thalweg recover` does.
pub(crate) async fn recover(setup: Setup) {
    try_recover(setup).await.unwrap();
}

pub(crate) async fn try_recover(setup: Setup) -> Result<Recovery, RecoveryError> {
    let Places { store, .. } = Places::open(&setup.broker).unwrap().expect("the deployment has a store");
    let engine = Engine::open(setup.broker.engine.clone()).unwrap();
    let recovery = history::recover(&engine, &setup.broker.engine.data_dir, store, |_, _| ()).await;
    engine.close().unwrap();
    recovery
}

/// What `thalweg tier accept` does. Returns the losses that it names.
pub(crate) async fn accept(setup: Setup) -> Result<Vec<String>, String> {
    let Places { store, .. } = Places::open(&setup.broker).unwrap().expect("the deployment has a store");
    let engine = Engine::open(setup.broker.engine.clone()).unwrap();
    let accepting = async {
        let plan = Acceptance::plan(&engine, &setup.broker.engine.data_dir, store).await?;
        let lost =
            Vec::from_iter(plan.lost.iter().map(|it| format!("{} {}..{}", it.partition, it.from, it.to)));
        let continued = plan.apply().await?.into_iter().map(|it| format!("{} {}..", it.partition, it.offset));
        Ok::<_, RecoveryError>(lost.into_iter().chain(continued).collect())
    };
    let losses = Box::pin(accepting).await.map_err(explain);
    engine.close().unwrap();
    losses
}
