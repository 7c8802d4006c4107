//! Clients, their history, and the model that it is checked against: one register for each key.

use std::collections::BTreeMap;

use porcupine_rs::{CheckResult, Model, Operation, check_operations_timeout};
use thalweg_io::sim::SimRandom;
use thalweg_raft::Bytes;
use thalweg_raft::kv::{Outcome, Query, Transaction};
use thalweg_raft::raft_rs::{Event, RequestId};
use thalweg_raft::testing::Cluster;

use crate::seeded::machine::Machine;

const KEYS: u8 = 4;
const CLIENTS: usize = 4;
/// A client gives up after this many ticks. Its request may still take effect.
const PATIENCE_TICKS: u64 = 25;

type Value = Option<u64>;

#[derive(Clone, Copy, Debug)]
enum Action {
    Get(Value),
    /// A put, or a delete.
    Set(Value),
    /// A put if the key has the first value, and whether it had, if the client knows.
    Swap(Value, u64, Option<bool>),
}

#[derive(Clone, Debug)]
struct Registers;

impl Model for Registers {
    type State = Value;
    type Op = (u8, Action);
    type Metadata = ();

    fn partition_operations(history: &[Operation<Self>]) -> Vec<Vec<Operation<Self>>> {
        (0..KEYS).map(|key| history.iter().filter(|it| it.op.0 == key).cloned().collect()).collect()
    }

    fn init() -> Value {
        None
    }

    fn step(state: &Value, (_, action): &(u8, Action)) -> (bool, Value) {
        match *action {
            Action::Get(seen) => (seen == *state, *state),
            Action::Set(value) => (true, value),
            Action::Swap(expected, value, swapped) => {
                let matches = expected == *state;
                (swapped.is_none_or(|swapped| swapped == matches), if matches { Some(value) } else { *state })
            }
        }
    }
}

/// Long enough that the WAL rolls, and segments are sealed.
fn bytes(value: u64) -> Bytes {
    format!("{value:<300}").into()
}

fn value(bytes: Option<Bytes>) -> Value {
    bytes.map(|bytes| std::str::from_utf8(&bytes).unwrap().trim().parse().unwrap())
}

pub(super) struct Clients {
    random: SimRandom,
    history: Vec<Operation<Registers>>,
    /// Each request's place in the history, its node, and when its client gives up.
    waiting: BTreeMap<RequestId, (usize, u64, u64)>,
    /// The last value that any client has seen or written, for swaps to expect.
    known: [Value; KEYS as usize],
    clock: i64,
}

impl Clients {
    pub(super) fn new(seed: u64) -> Clients {
        let random = SimRandom::new(seed, "clients");
        Clients {
            random,
            history: Vec::new(),
            waiting: BTreeMap::new(),
            known: [None; KEYS as usize],
            clock: 0,
        }
    }

    fn begin(&mut self, op: (u8, Action)) -> usize {
        self.clock += 1;
        self.history.push(Operation {
            client_id: None,
            call_time: self.clock,
            return_time: i64::MAX,
            op,
            metadata: None,
        });
        self.history.len() - 1
    }

    fn end(&mut self, at: usize, action: Action) {
        self.clock += 1;
        let operation = &mut self.history[at];
        (operation.return_time, operation.op.1) = (self.clock, action);
        if let Action::Get(value) | Action::Set(value) = action {
            self.known[usize::from(operation.op.0)] = value;
        }
    }

    /// An idle client sends a request to any node, also to one that only believes that it leads.
    pub(super) fn start_requests(&mut self, cluster: &mut Cluster<Machine>) {
        if self.waiting.values().filter(|(.., until)| *until > cluster.now()).count() >= CLIENTS {
            return;
        }
        let node = 1 + self.random.below(cluster.ids().len() as u64);
        let (key, new) = (self.random.below(KEYS.into()) as u8, self.history.len() as u64);
        let (known, put) = (self.known[usize::from(key)], Transaction::new().put(vec![key], bytes(new)));
        let (action, transaction) = match (self.random.below(10), known) {
            (0..4, _) => (Action::Get(None), None),
            (4, _) => (Action::Set(None), Some(Transaction::new().delete(vec![key]))),
            (5..8, _) => (Action::Set(Some(new)), Some(put)),
            (_, Some(old)) => (Action::Swap(known, new, None), Some(put.if_equal(vec![key], bytes(old)))),
            (_, None) => (Action::Swap(None, new, None), Some(put.if_absent(vec![key]))),
        };
        let started = cluster.with_node(node, |node| match transaction {
            Some(transaction) => node.propose(transaction.encode()),
            None => node.read(),
        });
        if let Some(Ok(id)) = started {
            let at = self.begin((key, action));
            self.waiting.insert(id, (at, node, cluster.now() + PATIENCE_TICKS));
        }
    }

    pub(super) fn finish_requests(&mut self, cluster: &mut Cluster<Machine>) {
        for event in cluster.take_events() {
            let (Event::Applied(id, _) | Event::Readable(id)) = &event else { continue };
            let Some((at, node, _)) = self.waiting.remove(id) else { continue };
            let action = match (self.history[at].op, event) {
                ((key, Action::Get(_)), _) => {
                    let Some(node) = cluster.node(node) else { continue };
                    Action::Get(value(node.storage().application().get(&[key]).unwrap()))
                }
                ((_, Action::Swap(expected, new, _)), Event::Applied(_, response)) => {
                    Action::Swap(expected, new, Some(Outcome::decode(&response).unwrap() == Outcome::Applied))
                }
                ((_, action), _) => action,
            };
            self.end(at, action);
        }
    }

    /// Once all faults have ended, the cluster must answer.
    pub(super) fn read_all(&mut self, cluster: &mut Cluster<Machine>) {
        for key in 0..KEYS {
            let at = self.begin((key, Action::Get(None)));
            let found = cluster.get([key]).unwrap_or_else(|error| {
                let nodes: Vec<_> =
                    cluster.ids().into_iter().map(|id| cluster.node(id).map(|it| it.status())).collect();
                panic!("the cluster does not recover: {error}: {nodes:?}")
            });
            self.end(at, Action::Get(value(found)));
        }
    }

    pub(super) fn answered(&self) -> u64 {
        self.history.iter().filter(|operation| operation.return_time < i64::MAX).count() as u64
    }

    pub(super) fn describe(&self) -> String {
        let line = |it: &Operation<Registers>| format!("{}..{} {:?}\n", it.call_time, it.return_time, it.op);
        self.history.iter().map(line).collect()
    }

    pub(super) fn check(&self) {
        let matters =
            |it: &&Operation<Registers>| it.return_time < i64::MAX || !matches!(it.op.1, Action::Get(_));
        let history: Vec<_> = self.history.iter().filter(matters).cloned().collect();
        match check_operations_timeout(&history, crate::hosts::DEADLINE) {
            CheckResult::Ok => {}
            CheckResult::Illegal => panic!("the history is not linearizable:\n{}", self.describe()),
            _ => panic!("the checker gave up on:\n{}", self.describe()),
        }
    }
}
