//! Failures and operators' actions, within what the product promises to survive.
//!
//! Faults that destroy no data overlap freely. A disk is restored, wiped or corrupted only in a healthy
//! cluster, and one at a time. So is a node left half dead, because clients must then make progress.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use futures_util::future::join;
use kafka_protocol::messages::ApiKey;
use thalweg_remote::store::{Failure, Operation};

use super::chance;
use super::phases::Run;
use super::plan::Plan;
use crate::client::retry;
use crate::world::network::{self, CLIENTS, STORE};
use crate::world::{Defect, Disk, Kind, Setup, Sim, State, pass, store, until};

/// Ten seconds to move the roles, and two for a client's timeout and backoff.
const WRITE_TIME_MAX: Duration = Duration::from_secs(12);
/// Beyond the plan's timeouts of sessions, transactions and seals, and the bucket's grace period.
const LONG_OUTAGE_MS: u64 = 27_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    Kill,
    PowerCut,
    KillAll,
    Stop,
    Pause,
    Isolate,
    /// One direction of one link.
    CutLink,
    /// A node gets its clients' requests, but they do not get its responses.
    LoseResponses,
    /// Some requests of producers arrive after their retries.
    LateRequests,
    FlakyNetwork,
    StoreOutage,
    FlakyStore,
    /// The store refuses to delete some objects, and for a while to read them.
    RefusedObjects,
    DeleteRecords,
    Reassign,
    /// A backup is restored beside the cluster.
    Drill,
    RestoreDisk,
    WipeDisk,
    CorruptDisk,
    SlowDisk,
    HungDisk,
    /// One node has a lasting [`Defect`].
    HalfDead,
    /// One node runs for a while with other settings, on its own, an old or an empty disk.
    OtherSettings,
    /// The same with an empty store, a copy of the store, or none.
    OtherStore,
    /// A copy of a running node boots beside it.
    CloneMachine,
    /// One node's time of day jumps by a minute to a year, and later back.
    WrongClock,
    /// One node is away, or lacks the store, for longer than every timeout.
    LongOutage,
    /// Single connections stall, a node's bandwidth is limited, or name lookups are slow.
    BadNetwork,
    /// One node's links have a lasting fault.
    BadLinks,
}

use Fault::*;

impl Fault {
    #[rustfmt::skip]
    pub(super) const ALL: &[Fault] = &[
        Kill, PowerCut, KillAll, Stop, Pause, Isolate, CutLink, LoseResponses, FlakyNetwork, StoreOutage,
        FlakyStore, DeleteRecords, Reassign, RestoreDisk, WipeDisk, CorruptDisk, SlowDisk, HungDisk, HalfDead,
        OtherSettings, OtherStore, CloneMachine, Drill, LateRequests, WrongClock, LongOutage,
        BadNetwork, BadLinks,
        RefusedObjects,
    ];

    pub(super) fn applies_to(self, plan: &Plan) -> bool {
        match self {
            Kill | PowerCut | Stop | Pause | LoseResponses | LateRequests | FlakyNetwork => true,
            WrongClock | LongOutage => true,
            StoreOutage | FlakyStore | RefusedObjects => plan.has_store,
            DeleteRecords => plan.has_topic(|topic| !topic.is_compacted()),
            KillAll | Isolate | CutLink | Reassign | RestoreDisk | WipeDisk => plan.kind == Kind::Cluster,
            HalfDead | CloneMachine | Drill | OtherSettings => plan.kind == Kind::Cluster,
            BadNetwork | BadLinks => plan.kind == Kind::Cluster,
            OtherStore => plan.kind == Kind::Cluster && plan.has_store,
            SlowDisk | HungDisk => plan.kind != Kind::Stateless,
            // Only replicas repair each other.
            CorruptDisk => {
                plan.kind == Kind::Cluster
                    && !plan.changes_modes
                    && plan.has_topic(|topic| !topic.commits_to_store())
            }
        }
    }

    /// Two wrong clocks could be a majority, and a stateless broker must not start with one.
    fn may_overlap(self, other: Fault, kind: Kind) -> bool {
        let clocks = [self, other].iter().filter(|it| **it == WrongClock).count();
        !self.is_exclusive() && !other.is_exclusive() && clocks <= usize::from(kind != Kind::Stateless)
    }

    fn is_exclusive(self) -> bool {
        matches!(self, RestoreDisk | WipeDisk | CorruptDisk | HalfDead | CloneMachine | Drill)
            || matches!(self, OtherSettings | OtherStore | BadLinks)
    }
}

/// Injects the faults in order, some in pairs. Each is undone, but the deployment may still be recovering.
pub(super) async fn inject(run: &Run, faults: &[Fault]) {
    let injector =
        Injector { run, sim: &run.sim, snapshots: RefCell::default(), has_corrupted: false.into() };
    let mut faults = faults.iter().copied().peekable();
    while let Some(first) = faults.next() {
        injector.take_snapshots();
        match faults.next_if(|second| first.may_overlap(*second, run.plan.kind) && chance(50)) {
            Some(second) => drop(join(injector.inject(first), injector.inject(second)).await),
            None => injector.inject(first).await,
        }
    }
}

/// Waits until the deployment has recovered.
pub(super) async fn settle(run: &Run) {
    until("the deployment is healthy", async || {
        revive(&run.sim);
        run.sim.is_healthy().await
    })
    .await;
}

/// Starts the nodes that are down, as a service manager would.
pub(super) fn revive(sim: &Sim) {
    for node in sim.nodes() {
        match sim.state(node) {
            State::Starting | State::Serving | State::Stopping => {}
            State::Down => sim.launch(node),
            // A refusal is not retried, and a stateless broker cannot start without its metadata.
            State::Failed(error)
                if error.contains("cannot load the metadata") && error.contains("a simulated refusal") =>
            {
                sim.launch(node);
            }
            State::Failed(error) => promise!(false, "node {node} has exited: {error}"),
        }
    }
}

/// Lets a fault last: often less than the failure timeout, and often more than the clients' timeouts.
async fn hold() {
    pass(fastrand::u64(if chance(35) { 0..1000 } else { 1000..7000 })).await;
}

/// Usually long enough to reach the producer's next transaction, and sometimes the next fault.
fn lateness_ms(key: ApiKey) -> Option<u64> {
    use ApiKey::{AddOffsetsToTxn, AddPartitionsToTxn, EndTxn, Produce, TxnOffsetCommit};
    let is_late = matches!(key, Produce | AddPartitionsToTxn | AddOffsetsToTxn | TxnOffsetCommit | EndTxn);
    (is_late && chance(30)).then(|| fastrand::u64(if chance(70) { 0..2000 } else { 2000..10_000 }))
}

struct Injector<'a> {
    run: &'a Run,
    sim: &'a Sim,
    snapshots: RefCell<BTreeMap<i32, Disk>>,
    has_corrupted: Cell<bool>,
}

impl Injector<'_> {
    async fn inject(&self, fault: Fault) {
        pass(fastrand::u64(0..2000)).await;
        if fault.is_exclusive() {
            settle(self.run).await;
        }
        let (sim, node) = (self.sim, self.sim.any_node());
        let machine = sim.address(node);
        tracing::info!("inject {fault:?}");
        match fault {
            Kill => self.take_down(|| sim.kill(node)).await,
            PowerCut => self.take_down(|| self.cut_power(node)).await,
            KillAll => self.take_down(|| sim.nodes().for_each(|node| sim.kill(node))).await,
            Stop => self.stop(node).await,
            Pause => during(|| sim.pause(node), || sim.resume(node)).await,
            Isolate => during(|| sim.isolate(&[node]), network::heal).await,
            CutLink => {
                during(|| network::cut(machine, sim.address(node % sim.nodes().end() + 1)), network::heal)
                    .await
            }
            LoseResponses => during(|| network::cut(machine, CLIENTS), network::heal).await,
            LateRequests => {
                during(|| network::delay_requests(lateness_ms), || network::delay_requests(|_| None)).await
            }
            FlakyNetwork => self.flaky_network().await,
            StoreOutage if chance(50) => during(|| network::cut(machine, STORE), network::heal).await,
            StoreOutage => during(|| sim.cut_store(), network::heal).await,
            FlakyStore => during(|| store::set_fault_percent(30), || store::set_fault_percent(0)).await,
            RefusedObjects => refuse_objects().await,
            DeleteRecords => self.delete_records().await,
            Reassign => self.reassign().await,
            // The backup might have the corrupt record, and the restore would then ask for another node's.
            Drill if self.has_corrupted.get() => {}
            Drill => Box::pin(super::drill::run(self.run)).await,
            RestoreDisk => self.restore_disk().await,
            WipeDisk => self.take_down(|| self.wipe(node)).await,
            CorruptDisk => self.corrupt_disk().await,
            SlowDisk => during(|| sim.disk(node).delay_writes(50), || sim.disk(node).repair()).await,
            HungDisk => self.hang_disk(node).await,
            HalfDead => self.half_dead(node).await,
            OtherSettings => self.misconfigure(other_settings).await,
            OtherStore => self.misconfigure(other_store).await,
            CloneMachine => self.boot_clone(node).await,
            WrongClock => self.wrong_clock(node).await,
            LongOutage => self.long_outage(node).await,
            BadNetwork => during(|| super::links::disturb(sim), network::heal).await,
            BadLinks => super::links::check_progress(sim).await,
        }
        if fault.is_exclusive() {
            settle(self.run).await;
        }
    }

    async fn take_down(&self, begin: impl FnOnce()) {
        during(begin, || revive(self.sim)).await;
    }

    fn cut_power(&self, node: i32) {
        self.sim.cut_power(node);
        if self.run.plan.has_seeds {
            self.sim.relocate(node);
        }
    }

    async fn stop(&self, node: i32) {
        self.sim.terminate(node);
        until("the node has stopped", async || self.sim.state(node) != State::Stopping).await;
        self.take_down(|| ()).await;
    }

    async fn wrong_clock(&self, node: i32) {
        let minutes = fastrand::choice([1, 30 * 1440, 365 * 1440]).unwrap();
        let ms = minutes * if chance(65) { 60_000 } else { -60_000 };
        // A stateless broker that starts has nothing to compare its clock with.
        let is_stateless = self.run.plan.kind == Kind::Stateless;
        if is_stateless {
            settle(self.run).await;
        }
        self.sim.shift_clock(node, ms);
        if !is_stateless && chance(30) {
            self.take_down(|| self.sim.kill(node)).await;
        }
        hold().await;
        self.sim.shift_clock(node, -ms);
    }

    async fn long_outage(&self, node: i32) {
        match fastrand::u32(..4) {
            0 => self.cut_power(node),
            1 if self.run.plan.kind == Kind::Cluster => self.sim.isolate(&[node]),
            2 if self.run.plan.has_store => network::cut(self.sim.address(node), STORE),
            _ => self.sim.pause(node),
        }
        pass(LONG_OUTAGE_MS).await;
        network::heal();
        self.sim.resume(node);
        revive(self.sim);
    }

    async fn hang_disk(&self, node: i32) {
        let ms = fastrand::u64(..9000);
        self.sim.disk(node).hang(ms);
        pass(ms).await;
    }

    async fn half_dead(&self, node: i32) {
        let (sim, nodes) = (self.sim, *self.sim.nodes().end());
        let mut defects = vec![Defect::FullDisk, Defect::HungDisk, Defect::SlowDisk, Defect::NoDescriptors];
        defects.push(Defect::BrokenLink(node % nodes + 1));
        defects.extend(self.run.plan.has_store.then_some(Defect::NoStore));
        let defect = fastrand::choice(defects).unwrap();
        let mode = if defect == Defect::NoStore { "diskless" } else { "local" };
        let topic = format!("progress-{mode}");
        sim.create_topic(&topic, nodes, &[("storage.mode", mode)]).await;
        // Nodes that have had a problem lately do not count as healthier.
        pass(6000).await;
        sim.impair(node, defect);
        let slowest = sim.slowest_write(&topic, 10_000).await;
        promise!(slowest < WRITE_TIME_MAX, "a write takes {slowest:?} while node {node} has {defect:?}");
        sim.repair();
    }

    async fn boot_clone(&self, node: i32) {
        let clone = self.sim.clone_machine(node);
        hold().await;
        promise!(clone.try_start(node).await.is_err(), "a clone of node {node} serves beside it");
    }

    async fn flaky_network(&self) {
        network::set_jitter_ms(fastrand::u64(10..300));
        for _ in 0..fastrand::u32(2..10) {
            pass(fastrand::u64(0..1000)).await;
            network::reset(self.sim.address(self.sim.any_node()));
        }
        network::set_jitter_ms(0);
    }

    async fn delete_records(&self) {
        for partition in self.run.plan.partitions().into_iter().filter(|it| !it.topic.is_compacted()) {
            let before = self.run.history().log(partition).request_deletion();
            let deleting = async || {
                revive(self.sim);
                let (topic, index) = partition.key();
                let send = async |node| self.sim.delete_records_at(node, topic, index, before).await;
                self.sim.attempt(partition.leader(), send).await
            };
            let result = retry(deleting).await;
            promise!(result.is_ok(), "DeleteRecords of {partition:?} before {before} fails with {result:?}");
            self.run.history().log(partition).confirm_deletion(before);
        }
    }

    /// Takes a partition from some nodes, and may give it back to them later.
    async fn reassign(&self) {
        let (topic, index) = self.run.plan.any_partition().key();
        for replicas in [fastrand::usize(2..=3), 3] {
            let mut nodes = Vec::from_iter(self.sim.nodes());
            fastrand::shuffle(&mut nodes);
            let send =
                async || self.sim.reassign(self.sim.any_node(), topic, index, &nodes[..replicas]).await;
            let result = retry(send).await;
            promise!(result.is_ok(), "the reassignment of {topic}/{index} fails with {result:?}");
            hold().await;
        }
    }

    fn take_snapshots(&self) {
        let mut snapshots = self.snapshots.borrow_mut();
        let restores = |fault: &Fault| matches!(fault, RestoreDisk | OtherSettings | OtherStore);
        for node in self.sim.nodes().filter(|_| self.run.plan.faults.iter().any(restores)) {
            if !snapshots.contains_key(&node) || chance(30) {
                snapshots.insert(node, self.sim.disk(node).snapshot());
            }
        }
    }

    async fn restore_disk(&self) {
        let node = self.sim.find(self.run.plan.any_partition().leader()).await;
        let stops_all = chance(30);
        self.sim.nodes().filter(|it| stops_all || *it == node).for_each(|it| self.sim.kill(it));
        self.take_down(|| self.sim.restore(node, &self.snapshots.borrow()[&node])).await;
    }

    async fn misconfigure(&self, mistake: fn(&mut Setup)) {
        let (sim, node) = (self.sim, self.sim.find(self.run.plan.any_partition().leader()).await);
        sim.kill(node);
        match fastrand::u32(..3) {
            0 => self.wipe(node),
            1 => sim.restore(node, &self.snapshots.borrow()[&node]),
            _ => {}
        }
        sim.launch_with(node, mistake);
        pass(fastrand::u64(3000..6000)).await;
        // A node that has joined gets its leaderships back within this time.
        if sim.state(node) == State::Serving {
            pass(14_000).await;
        }
        sim.kill(node);
    }

    fn wipe(&self, node: i32) {
        self.sim.kill(node);
        self.sim.wipe(node);
        self.snapshots.borrow_mut().remove(&node);
    }

    /// Corrupts one replica of one record. It may stay unnoticed, so a run does it only once.
    async fn corrupt_disk(&self) {
        let replicated = self.run.plan.partitions().into_iter().filter(|it| !it.topic.commits_to_store());
        let partition = fastrand::choice(Vec::from_iter(replicated)).unwrap();
        let value = self.run.history().log(partition).any_value();
        let Some(value) = value.filter(|_| !self.has_corrupted.replace(true)) else { return };
        let node = if chance(70) { self.sim.find(partition.leader()).await } else { self.sim.any_node() };
        let copies = self.sim.disk(node).corrupt("", &value);
        tracing::info!("corrupted {copies} copies of {value} of {partition:?} on node {node}");
        hold().await;
        // A corrupt WAL can be neither sealed nor opened, and the manual says to empty the directory then.
        let mut cannot_seal = false;
        until("the deployment is healthy, or the node cannot seal", async || {
            revive(self.sim);
            cannot_seal = self.sim.reports(node, "sealing WAL files fails").await;
            cannot_seal || self.sim.is_healthy().await
        })
        .await;
        self.sim.kill(node);
        if cannot_seal || self.sim.try_start(node).await.is_err() {
            self.wipe(node);
        }
    }
}

/// Deletions are refused until the end of the run, which the audit must not notice.
async fn refuse_objects() {
    let (salt, failure) = (fastrand::u32(..), fastrand::choice([Failure::Refused, Failure::Other]).unwrap());
    let is_chosen = move |name: &str| crc32c::crc32c_append(salt, name.as_bytes()).is_multiple_of(5);
    store::refuse(Operation::Delete, failure, move |name| {
        is_chosen(name) && !name.contains("trial/") && name.contains('/')
    });
    let end = Instant::now() + Duration::from_millis(fastrand::u64(1000..7000));
    let is_refused = move |name: &str| is_chosen(name) && name.contains("segment/") && Instant::now() < end;
    store::refuse(Operation::GetRange, failure, is_refused);
    pass(end.saturating_duration_since(Instant::now()).as_millis() as u64).await;
}

fn other_settings(setup: &mut Setup) {
    let defaults = [("retention.ms", "1"), ("cleanup.policy", "compact"), ("max.message.bytes", "1")];
    let (key, value) = fastrand::choice(defaults).unwrap();
    setup.topic_defaults.set(key, value).unwrap();
    (setup.broker.groups.offsets_retention_ms, setup.broker.groups.members_max) = (1, 1);
    if chance(40) {
        setup.broker.security.super_users.clear();
    }
}

fn other_store(setup: &mut Setup) {
    store::copy_to("copy:");
    // Only the admission tells a fresh copy from the store.
    let url = if chance(65) { Some("copy:") } else { chance(65).then_some("empty:") };
    setup.broker.store.url = url.map(Into::into);
}

async fn during(begin: impl FnOnce(), end: impl FnOnce()) {
    begin();
    hold().await;
    end();
}
