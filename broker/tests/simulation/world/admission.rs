//! What an operator sees and does when nodes differ from their cluster.

use thalweg::Engine;
use thalweg_broker::history::{Places, begin_store_of_node};
use thalweg_cluster::node::NodeStatus;

use super::setup::explain;
use super::{Setup, Sim, State, until};

impl Sim {
    /// `cluster status`, from the first node that serves.
    async fn members(&self) -> Option<Vec<NodeStatus>> {
        let node = self.nodes().find(|node| self.state(*node) == State::Serving)?;
        Some(self.status(node).await.ok()?.nodes)
    }

    /// Whether `cluster status` says this of a node.
    pub(crate) async fn reports(&self, node: i32, text: &str) -> bool {
        let says_it = |it: &NodeStatus| it.id == node && it.problems.iter().any(|it| it.contains(text));
        self.members().await.is_some_and(|all| all.iter().any(says_it))
    }

    /// Waits until it does.
    pub(crate) async fn reported(&self, node: i32, text: &str) {
        until(&format!("node {node} reports {text:?}"), async || self.reports(node, text).await).await;
    }

    pub(crate) async fn refused(&self, node: i32, reason: &str) {
        self.reported(node, reason).await;
        self.reported(node, "refused: ").await;
        assert_eq!(self.state(node), State::Starting);
    }

    /// Waits until no node reports a difference.
    pub(crate) async fn unanimous(&self) {
        let agree = |all: Vec<NodeStatus>| all.iter().all(|it| it.problems.is_empty());
        until("all nodes agree", async || self.members().await.is_some_and(agree)).await;
    }

    pub(crate) async fn restart_all(&self) {
        self.nodes().for_each(|node| self.kill(node));
        self.nodes().for_each(|node| self.launch(node));
        self.healthy().await;
    }
}

/// What `thalweg tier begin` does on a node.
pub(crate) async fn begin_store(setup: Setup) -> Result<(), String> {
    let Places { store, .. } = Places::open(&setup.broker).unwrap().expect("the deployment has a store");
    let engine = Engine::open(setup.broker.engine.clone()).unwrap();
    let begun = match begin_store_of_node(&engine, &setup.broker.engine.data_dir, store).await {
        Ok(tier) => tier.flush().await.map_err(explain),
        Err(error) => Err(explain(error)),
    };
    engine.close().unwrap();
    begun
}
