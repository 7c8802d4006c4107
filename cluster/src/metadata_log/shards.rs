//! Replicates all partitions but the metadata log, with a replicator and a task for each of the engine's
//! shards. The division is local to the node: frames name partitions, and are split when they arrive.
//!
//! The tasks pause while the node applies metadata. A replicator therefore never acts on an assignment that
//! is older than the host's, which could make it open or delete the replica of another storage mode.

use std::collections::{BTreeMap, HashMap};
use std::future::poll_fn;
use std::sync::{Arc, Mutex, RwLock};
use std::task::{Context, Poll};

use thalweg::LeaderEpoch;
use thalweg_io::mutex::unpoisoned;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::image::{Change, NodeId, PartitionKey};
use crate::local::Local;
use crate::messages::Lane;
use crate::metadata_log::runner::Runner;
use crate::metadata_log::{Host, MetadataLog};
use crate::replication::{Frame, Replicator, Standing};

/// Inputs that may wait for a shard's task. Further ones are dropped, as a network may, and sent again.
const INPUTS_MAX: usize = 4096;

enum Input {
    Frame(Frame),
    Reconnected(NodeId),
    /// The driver has changed the replicator.
    Poll,
}

/// A task takes the read lock and its own mutex for one turn. The write lock pauses all of them.
#[derive(Clone)]
struct Replicators(Arc<RwLock<Vec<Mutex<Replicator>>>>);

impl Replicators {
    fn one<T>(&self, shard: usize, work: impl FnOnce(&mut Replicator) -> T) -> T {
        let all = unpoisoned(self.0.read());
        work(&mut all[shard].lock().expect("a replicator has panicked"))
    }

    fn all<T>(&self, work: impl FnOnce(&mut [&mut Replicator]) -> T) -> T {
        let mut all = unpoisoned(self.0.write());
        work(&mut Vec::from_iter(all.iter_mut().map(|it| it.get_mut().expect("a replicator has panicked"))))
    }
}

/// The driver's side. Dropping it ends the tasks.
pub(super) struct Shards {
    local: Arc<Local>,
    host: Arc<dyn Host>,
    replicators: Replicators,
    inputs: Vec<mpsc::Sender<Input>>,
    tasks: JoinSet<()>,
    /// A partition keeps its shard until it is deleted, so that no two replicators touch one replica.
    owners: HashMap<PartitionKey, usize>,
    /// The partitions of each shard.
    counts: Vec<usize>,
    /// The leaderships that the host has, and partitions for which that may be outdated.
    led: HashMap<PartitionKey, LeaderEpoch>,
    handovers: mpsc::UnboundedReceiver<PartitionKey>,
    standing: Standing,
}

impl Shards {
    pub(super) fn start(shared: &Arc<MetadataLog>, host: Arc<dyn Host>) -> Shards {
        let local = shared.local.clone();
        let (config, registration) = (local.config.replication(), local.registration.clone());
        let whole =
            Replicator::with_replicas(config, local.id, registration, local.log.clone(), host.clone());
        let replicators = Replicators(Arc::new(RwLock::new(whole.into_shards().map(Mutex::new).collect())));
        let ((handed_over, handovers), started) = (mpsc::unbounded_channel(), Instant::now());
        let (mut inputs, mut tasks) = (Vec::new(), JoinSet::new());
        for shard in 0..local.log.shards() {
            let ((input, queue), runner) =
                (mpsc::channel(INPUTS_MAX), Runner::new(shared.clone(), Lane::Data, started));
            inputs.push(input);
            tasks.spawn(run(shard, replicators.clone(), runner, queue, handed_over.clone()));
        }
        Shards {
            local,
            host,
            replicators,
            counts: vec![0; inputs.len()],
            inputs,
            tasks,
            owners: HashMap::new(),
            led: HashMap::new(),
            handovers,
            standing: Standing::Registering,
        }
    }

    pub(super) fn standing(&self) -> Standing {
        self.standing
    }

    /// Whether the host has been told to lead a partition.
    pub(super) fn leads(&self, key: PartitionKey) -> bool {
        self.led.contains_key(&key)
    }

    fn send(&self, shard: usize, input: Input) {
        let _ = self.inputs[shard].try_send(input);
    }

    fn change(&self, shard: usize, change: impl FnOnce(&mut Replicator)) {
        self.replicators.one(shard, change);
        self.send(shard, Input::Poll);
    }

    pub(super) fn receive(&self, frame: Frame) {
        for (owner, part) in frame.split(|key| self.owners.get(&key).copied()) {
            match owner {
                Some(shard) => self.send(shard, Input::Frame(part)),
                // The first replicator keeps the handshakes until their partitions have a shard.
                None => self.replicators.one(0, |first| first.receive(part)),
            }
        }
    }

    pub(super) fn reconnected(&self, peer: NodeId) {
        (0..self.inputs.len()).for_each(|shard| self.send(shard, Input::Reconnected(peer)));
    }

    pub(super) fn report_corrupt(&self, key: PartitionKey) {
        if let Some(shard) = self.owners.get(&key) {
            self.change(*shard, |it| it.report_corrupt(key));
        }
    }

    pub(super) fn set_move_rate(&self, bytes_per_s: Option<u64>) {
        (0..self.inputs.len()).for_each(|shard| self.change(shard, |it| it.set_move_rate(bytes_per_s)));
    }

    pub(super) fn lag(&self) -> BTreeMap<NodeId, u64> {
        let mut total = BTreeMap::new();
        let lags = (0..self.inputs.len()).flat_map(|shard| self.replicators.one(shard, |it| it.lag()));
        lags.for_each(|(node, records)| *total.entry(node).or_default() += records);
        total
    }

    /// Applies committed changes to the replicators, right after `apply_to_host` and in the same pause.
    pub(super) fn apply(&mut self, changes: Vec<Change>, apply_to_host: impl FnOnce()) {
        self.replicators.clone().all(|replicators| {
            apply_to_host();
            let (mut parts, mut keys) = (vec![Vec::new(); replicators.len()], Vec::new());
            for change in changes {
                let Change::Partition(key, assignment) = &change else {
                    parts.iter_mut().for_each(|part| part.push(change.clone()));
                    continue;
                };
                keys.push(*key);
                let owner = match assignment {
                    Some(it) if it.replicas.contains(&self.local.id) => Some(self.assign(*key)),
                    Some(_) => self.owners.get(key).copied(),
                    None => self.owners.remove(key).inspect(|shard| self.counts[*shard] -= 1),
                };
                let early = if owner.is_some() || assignment.is_none() {
                    replicators[0].take_early(*key)
                } else {
                    None
                };
                if let Some(shard) = owner {
                    early.into_iter().for_each(|frame| replicators[shard].receive(frame));
                    parts[shard].push(change);
                }
            }
            for (shard, part) in parts.iter().enumerate().filter(|(_, part)| !part.is_empty()) {
                replicators[shard].apply(part);
                self.send(shard, Input::Poll);
            }
            self.standing = replicators[0].standing();
            if self.standing == Standing::Registered && !self.local.applied.is_registered() {
                self.host.registered();
                self.local.applied.set_registered();
            }
            self.tell_host(replicators, keys);
        });
    }

    /// The shard that has the replica, or else the one with the fewest. Any other would only be slower.
    fn assign(&mut self, key: PartitionKey) -> usize {
        *self.owners.entry(key).or_insert_with(|| {
            // A later change may have deleted it, and the host is asked only about partitions that exist.
            let name = self.local.assignment(key).map(|_| self.host.locate(key).0);
            let stored = name.and_then(|name| Some(self.local.log.partition(&name).ok()?.shard()));
            let fewest = || (0..self.counts.len()).min_by_key(|shard| self.counts[*shard]);
            let shard = stored.or_else(fewest).expect("a log has a shard");
            self.counts[shard] += 1;
            shard
        })
    }

    /// Passes on the leaderships as they are now: what a task has seen may precede the latest metadata.
    fn tell_host(&mut self, replicators: &[&mut Replicator], keys: Vec<PartitionKey>) {
        let changes = Vec::from_iter(keys.into_iter().filter_map(|key| {
            let leadership = self.owners.get(&key).and_then(|shard| replicators[*shard].leadership(key));
            let has_changed = match &leadership {
                Some(it) => self.led.insert(key, it.epoch()) != Some(it.epoch()),
                None => self.led.remove(&key).is_some(),
            };
            has_changed.then_some((key, leadership))
        }));
        if !changes.is_empty() {
            self.host.lead(changes);
        }
    }

    /// Takes what the tasks have reported.
    pub(super) fn poll(&mut self, context: &mut Context<'_>) {
        if let Poll::Ready(Some(Err(ended))) = self.tasks.poll_join_next(context)
            && let Ok(panic) = ended.try_into_panic()
        {
            std::panic::resume_unwind(panic);
        }
        let mut keys = Vec::new();
        while let Poll::Ready(1..) = self.handovers.poll_recv_many(context, &mut keys, usize::MAX) {}
        if !keys.is_empty() {
            self.replicators.clone().all(|replicators| self.tell_host(replicators, keys));
        }
    }

    /// See [`Replicator::close`].
    pub(super) async fn close(mut self) {
        self.tasks.shutdown().await;
        self.replicators.all(Replicator::close_shards).await;
    }
}

async fn run(
    shard: usize,
    replicators: Replicators,
    mut runner: Runner,
    mut queue: mpsc::Receiver<Input>,
    handovers: mpsc::UnboundedSender<PartitionKey>,
) {
    let mut inputs = Vec::new();
    let turn = |context: &mut Context<'_>| {
        // The runtime's budget for a task ends this loop even if the queue is never empty.
        while let Poll::Ready(1..) = queue.poll_recv_many(context, &mut inputs, INPUTS_MAX) {}
        let output = replicators.one(shard, |replicator| {
            for input in inputs.drain(..) {
                match input {
                    Input::Frame(frame) => replicator.receive(frame),
                    Input::Reconnected(peer) => replicator.reconnected(peer),
                    Input::Poll => {}
                }
            }
            replicator.poll(context, runner.now())
        });
        runner.dispatch(context, output).into_iter().for_each(|(key, _)| _ = handovers.send(key));
        Poll::<()>::Pending
    };
    poll_fn(turn).await;
}
