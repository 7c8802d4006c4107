//! The course of one run: faults under load, perhaps a recovery and more faults, then the audit.

use std::cell::{Cell, RefCell, RefMut};
use std::ops::Range;
use std::rc::Rc;

use kafka_protocol::ResponseError;
use thalweg_broker::cluster::ClusterOperation;
use tokio::task::JoinSet;

use super::history::{History, Time, now};
use super::plan::Plan;
use super::{audit, chance, faults, space, workloads};
use crate::client::{Client, retry};
use crate::world::{Kind, Sim, pass, until};

/// What an upload may take beyond `tier.upload_age_max_ms` without faults, ms.
const UPLOAD_MS_MAX: u64 = 3000;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Running,
    /// The faults have stopped, and each client must finish its work.
    Ending,
    /// A successor takes over, so this deployment may refuse anything.
    Superseded,
}

/// One deployment with its clients.
pub(super) struct Run {
    pub sim: Sim,
    pub plan: Plan,
    history: Rc<RefCell<History>>,
    phase: Cell<Phase>,
    clients: RefCell<JoinSet<()>>,
}

impl Run {
    fn new(sim: Sim, plan: Plan, history: Rc<RefCell<History>>) -> Rc<Run> {
        Rc::new(Run { sim, plan, history, phase: Phase::Running.into(), clients: RefCell::default() })
    }

    pub(super) fn history(&self) -> RefMut<'_, History> {
        self.history.borrow_mut()
    }

    /// Its timeout is shorter than some faults and longer than others.
    pub(super) fn client(&self) -> Client {
        self.sim.new_with_timeout(fastrand::u64(2000..12_000))
    }

    pub(super) fn spawn(self: &Rc<Self>, client: impl AsyncFnOnce(&Rc<Run>) + 'static) {
        let run = self.clone();
        self.clients.borrow_mut().spawn_local(Box::pin(async move { client(&run).await }));
    }

    pub(super) fn is_ending(&self) -> bool {
        self.phase.get() == Phase::Ending
    }

    /// Waits for a random time. Returns whether a client should go on.
    pub(super) async fn goes_on(&self, ms: Range<u64>) -> bool {
        pass(fastrand::u64(ms)).await;
        !self.is_ending()
    }

    /// An error that would end a real application.
    pub(super) async fn fatal<T>(&self, what: &str, error: ResponseError) -> T {
        promise!(self.phase.get() == Phase::Superseded, "{what} fails with {error:?}");
        std::future::pending().await
    }

    /// Returns a time before which everything is in the bucket.
    async fn await_uploads(&self) -> Time {
        let start = now();
        pass(self.plan.upload_ms + UPLOAD_MS_MAX).await;
        start
    }

    /// Hands over to a successor, while this deployment's clients go on.
    async fn recover(&self, uploaded: Time) -> Rc<Run> {
        // Of two stateless brokers that start together, either may fence the other.
        if self.plan.kind == Kind::Stateless {
            faults::settle(self).await;
        }
        tracing::info!("recover from the bucket");
        self.phase.set(Phase::Superseded);
        let (is_dead, is_paused) = (chance(30), chance(30));
        self.sim.nodes().filter(|_| is_dead).for_each(|node| self.sim.cut_power(node));
        self.sim.nodes().filter(|_| is_paused).for_each(|node| self.sim.pause(node));
        let successor = Run::new(self.sim.recover().await, self.plan.clone(), self.history.clone());
        self.sim.nodes().for_each(|node| self.sim.resume(node));
        pass(2000).await;
        self.clients.take().shutdown().await;
        // A stateless broker loses nothing, so its history just continues.
        if self.plan.kind != Kind::Stateless {
            audit::after_recovery(&successor, uploaded).await;
        }
        if self.plan.kind == Kind::Cluster {
            let replicate = ClusterOperation::Rebalance { replication_factor: Some(3), topic: None };
            retry(async || successor.sim.operate(1, &replicate).await).await.unwrap();
        }
        successor
    }

    async fn finish(&self) {
        tracing::info!("the faults have stopped");
        faults::settle(self).await;
        self.phase.set(Phase::Ending);
        until("all clients have finished", async || {
            let mut clients = self.clients.borrow_mut();
            while clients.try_join_next().is_some() {}
            clients.is_empty()
        })
        .await;
        audit::at_end(self).await;
    }
}

/// Returns a summary of what the clients did.
pub(super) async fn run(plan: Plan) -> String {
    let mut run = Run::new(Sim::deploy(plan.setup()).await, plan.clone(), Rc::default());
    for (topic, partitions) in &plan.topics {
        run.sim.create_topic(topic.name(), *partitions, &topic.settings()).await;
    }
    if plan.spreads {
        workloads::spread::create_topic(&run).await;
    }
    workloads::start(&run);
    let (before, after) = plan.faults.split_at(plan.recovers_after.unwrap_or(0));
    if plan.recovers_after.is_some() {
        pass(1000).await;
        let uploaded = run.await_uploads().await;
        faults::inject(&run, before).await;
        run = run.recover(uploaded).await;
        workloads::start(&run);
    }
    faults::inject(&run, after).await;
    if let Some(pressure) = &plan.pressure {
        Box::pin(space::check(&run, pressure)).await;
    }
    run.finish().await;
    run.history().summary()
}
