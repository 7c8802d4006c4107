//! The machines of a deployment, and what can happen to them.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ops::Deref;
use std::rc::{Rc, Weak};
use std::sync::Arc;

use thalweg_broker::broker::Broker;
use thalweg_cluster::node::Node;
use thalweg_io::sim::Process;
use thalweg_remote::internal::store::SimulatedStores;
use thalweg_remote::tier::ManifestStatus;
use tokio::sync::Notify;

use super::disk::Disk;
use super::network::{self, STORE};
use super::scheduler::Program;
use super::setup::explain;
use super::{Setup, store, until};
use crate::client::Client;

thread_local! {
    static DEPLOYMENTS: Cell<u8> = Cell::default();
}

/// What a node's broker is doing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum State {
    Down,
    Starting,
    Serving,
    Stopping,
    /// It has exited with this error.
    Failed(String),
}

struct Machine {
    disk: RefCell<Disk>,
    program: RefCell<Option<Rc<Program>>>,
    state: RefCell<State>,
    sigterm: RefCell<Rc<Notify>>,
    /// While a node of a cluster serves.
    node: RefCell<Weak<Node>>,
    /// While it serves.
    broker: RefCell<std::sync::Weak<Broker>>,
}

/// A deployment. It dereferences to a [`Client`] of its own, and clones share it.
#[derive(Clone)]
pub(crate) struct Sim {
    /// A change applies to the nodes that start afterwards.
    pub setup: Rc<RefCell<Setup>>,
    number: u8,
    machines: Rc<RefCell<BTreeMap<i32, Rc<Machine>>>>,
    client: Client,
}

impl Deref for Sim {
    type Target = Client;

    fn deref(&self) -> &Client {
        &self.client
    }
}

impl Sim {
    /// New machines with empty disks, on which nothing runs yet. All deployments share the bucket.
    pub(crate) fn new(setup: Setup) -> Sim {
        let number = DEPLOYMENTS.replace(DEPLOYMENTS.get() + 1);
        let client = Client::new(number, setup.nodes);
        Sim { setup: Rc::new(RefCell::new(setup)), number, machines: Rc::default(), client }
    }

    /// A client with its own connections and metadata.
    pub(crate) fn new_client(&self) -> Client {
        Client::new(self.number, self.setup.borrow().nodes)
    }

    fn machine(&self, node: i32) -> Rc<Machine> {
        let new = || {
            let (node, disk, state) = (RefCell::default(), Disk::empty().into(), State::Down.into());
            Rc::new(Machine {
                node,
                disk,
                state,
                program: None.into(),
                sigterm: RefCell::default(),
                broker: RefCell::default(),
            })
        };
        self.machines.borrow_mut().entry(node).or_insert_with(new).clone()
    }

    fn program(&self, node: i32) -> Option<Rc<Program>> {
        self.machine(node).program.borrow().clone().filter(|program| !program.has_ended())
    }

    fn name(&self, node: i32) -> String {
        format!("node {}{node}", char::from(b'a' + self.number))
    }

    pub(crate) fn setup_of(&self, node: i32) -> Setup {
        let mut setup = self.setup.borrow().clone().of_node(node, self.address(node));
        setup.cluster.seeds.extend((1..=setup.seeds).map(|seed| network::name_of(self.number, seed)));
        setup.cluster.advertised_host = setup.has_names.then(|| network::name_of(self.number, node));
        setup
    }

    /// The cluster's part of `/readyz`.
    pub(crate) fn readiness(&self, node: i32) -> Result<(), String> {
        self.node(node).ok_or("the node does not serve")?.check_ready()
    }

    /// While it serves.
    pub(super) fn node(&self, node: i32) -> Option<Rc<Node>> {
        self.machine(node).node.borrow().upgrade()
    }

    /// That of a serving node's local and hybrid topics.
    pub(crate) fn manifest(&self, node: i32) -> ManifestStatus {
        let broker = self.machine(node).broker.borrow().upgrade().expect("the node serves");
        broker.history.as_ref().expect("it has a disk and a store").manifest_status()
    }

    pub(crate) fn fetch_memory_bytes(&self, node: i32) -> usize {
        self.machine(node).broker.borrow().upgrade().expect("the node serves").fetch_memory_bytes() as usize
    }

    /// Uses the broker of a serving node. That runs next, and handles what this has asked of its engine.
    pub(crate) fn on_node<T>(&self, node: i32, inspect: impl FnOnce(&Broker) -> T) -> T {
        self.program(node).inspect(|program| program.wake());
        let broker = self.machine(node).broker.borrow().upgrade().expect("the node serves");
        inspect(&broker)
    }

    /// Moves a machine's time of day, and not its monotonic clock. A new disk resets it.
    pub(crate) fn shift_clock(&self, node: i32, ms: i64) {
        tracing::info!("shift the clock of {} by {ms} ms", self.name(node));
        self.disk(node).files.shift_wall_ms(ms);
    }

    /// Gives a node that is down a new address. Its name follows it.
    pub(crate) fn relocate(&self, node: i32) {
        assert!(self.program(node).is_none(), "node {node} is running");
        network::relocate(self.number, node);
    }

    pub(crate) fn state(&self, node: i32) -> State {
        self.machine(node).state.borrow().clone()
    }

    fn spawn(&self, node: i32, store_url: Option<String>, main: impl Future + 'static) {
        assert!(self.program(node).is_none(), "node {node} is running");
        let (machine, address, disk) = (self.machine(node), self.address(node), self.disk(node));
        let url = store_url.unwrap_or_default();
        let stores = SimulatedStores::new(Arc::new(store::Link(address, url)), Arc::new(disk.manifest));
        let process = Process::new(
            disk.files,
            vec![network::interface(address), Rc::new(stores), super::backups::service()],
        );
        network::power_on(address);
        machine.program.replace(Some(Program::spawn(self.name(node), process, main)));
    }

    /// Runs a command on the machine of a node that is down. It gets that node's settings.
    /// The command goes on if the future is dropped, until the node is killed.
    pub(crate) async fn offline<T: 'static>(
        &self,
        node: i32,
        command: impl AsyncFnOnce(Setup) -> T + 'static,
    ) -> T {
        let (setup, result) = (self.setup_of(node), Rc::new(Cell::new(None)));
        let output = result.clone();
        self.spawn(
            node,
            setup.broker.store.url.clone(),
            async move { output.set(Some(command(setup).await)) },
        );
        until("the command has ended", async || self.program(node).is_none()).await;
        result.take().expect("the command was not killed")
    }

    /// Starts a broker, and does not wait for it.
    pub(crate) fn launch(&self, node: i32) {
        self.launch_with(node, |_| ());
    }

    /// As [`launch`](Self::launch), with other settings for this start only.
    pub(crate) fn launch_with(&self, node: i32, change: impl FnOnce(&mut Setup)) {
        tracing::info!("start {}", self.name(node));
        let (machine, setup, sigterm) =
            (self.machine(node), self.setup_of(node).with(change), Rc::new(Notify::new()));
        machine.state.replace(State::Starting);
        machine.sigterm.replace(sigterm.clone());
        self.spawn(node, setup.broker.store.url.clone(), async move {
            let result = machine.serve(setup, &sigterm).await;
            tracing::info!("exited with {result:?}");
            machine.state.replace(result.map_or_else(State::Failed, |()| State::Down));
        });
    }

    /// Starts a broker, and waits until it serves or has refused to. A node needs a quorum for that.
    pub(crate) async fn try_start(&self, node: i32) -> Result<(), String> {
        self.launch(node);
        until("the node has started", async || self.state(node) != State::Starting).await;
        self.result(node)
    }

    pub(crate) async fn start(&self, node: i32) {
        self.try_start(node).await.unwrap();
    }

    /// Waits until a broker has exited.
    pub(crate) async fn exited(&self, node: i32) -> Result<(), String> {
        until("the node has exited", async || self.program(node).is_none()).await;
        self.result(node)
    }

    fn result(&self, node: i32) -> Result<(), String> {
        if let State::Failed(error) = self.state(node) { Err(error) } else { Ok(()) }
    }

    /// Sends SIGTERM.
    pub(crate) fn terminate(&self, node: i32) {
        tracing::info!("stop {}", self.name(node));
        self.machine(node).sigterm.borrow().notify_one();
        if let Some(program) = self.program(node) {
            self.machine(node).state.replace(State::Stopping);
            program.wake();
        }
    }

    /// Sends SIGTERM, and waits for a clean exit.
    pub(crate) async fn stop(&self, node: i32) {
        self.terminate(node);
        self.exited(node).await.unwrap();
    }

    /// Drops a node's tasks, closes its connections, and loses or tears its unflushed writes.
    pub(crate) fn kill(&self, node: i32) {
        tracing::info!("kill {}", self.name(node));
        self.program(node).inspect(|program| program.end());
        self.disk(node).files.crash();
        self.machine(node).state.replace(State::Down);
    }

    /// As [`kill`](Self::kill), but its peers notice only by their timeouts.
    pub(crate) fn cut_power(&self, node: i32) {
        network::power_off(self.address(node));
        self.kill(node);
    }

    /// Kills a node and starts it again.
    pub(crate) async fn restart(&self, node: i32) {
        self.kill(node);
        self.start(node).await;
    }

    /// Sends SIGSTOP. Its machine still accepts connections and bytes.
    pub(crate) fn pause(&self, node: i32) {
        tracing::info!("pause {}", self.name(node));
        self.program(node).inspect(|program| program.is_paused.set(true));
    }

    pub(crate) fn resume(&self, node: i32) {
        tracing::info!("resume {}", self.name(node));
        self.program(node).inspect(|program| program.is_paused.set(false));
    }

    /// Cuts these nodes off from the others until [`network::heal`]. Clients and the store reach all.
    pub(crate) fn isolate(&self, nodes: &[i32]) {
        for other in self.nodes().filter(|other| !nodes.contains(other)) {
            for node in nodes {
                network::cut(self.address(*node), self.address(other));
                network::cut(self.address(other), self.address(*node));
            }
        }
    }

    /// The store responds to no node of this deployment until [`network::heal`].
    pub(crate) fn cut_store(&self) {
        self.nodes().for_each(|node| network::cut(self.address(node), STORE));
    }

    pub(crate) fn disk(&self, node: i32) -> Disk {
        self.machine(node).disk.borrow().clone()
    }

    /// Gives a node that is down a copy of a [snapshot](Disk::snapshot).
    pub(crate) fn restore(&self, node: i32, snapshot: &Disk) {
        tracing::info!("replace the disk of {}", self.name(node));
        assert!(self.program(node).is_none(), "node {node} is running");
        self.machine(node).disk.replace(snapshot.snapshot());
    }

    /// Another machine with a copy of a node's disk, and its seeds.
    pub(crate) fn clone_machine(&self, node: i32) -> Sim {
        let seeds = self.setup_of(node).cluster.seeds;
        let clone =
            Sim::new(self.setup.borrow().clone().with(|it| (it.seeds, it.cluster.seeds) = (0, seeds)));
        clone.restore(node, &self.disk(node));
        clone
    }

    pub(crate) fn wipe(&self, node: i32) {
        self.restore(node, &Disk::empty());
    }
}

impl Machine {
    /// What `thalweg serve` does.
    async fn serve(&self, setup: Setup, sigterm: &Notify) -> Result<(), String> {
        let running = tokio::select! {
            biased;
            () = sigterm.notified() => return Ok(()),
            started = Box::pin(setup.start()) => started?,
        };
        self.state.replace(State::Serving);
        self.broker.replace(Arc::downgrade(running.broker()));
        let node = running.node().cloned().map(Rc::new);
        self.node.replace(node.as_ref().map(Rc::downgrade).unwrap_or_default());
        running.serve(sigterm.notified()).await.map_err(explain)?;
        let failure = node.and_then(|node| futures_util::FutureExt::now_or_never(node.failed()));
        failure.map_or(Ok(()), |error| Err(explain(error)))
    }
}
