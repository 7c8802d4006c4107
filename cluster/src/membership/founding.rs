//! Changes to the directory of a node that is not running. Each can be repeated after a crash.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use thalweg::{LeaderEpoch, Log, Offset, Replica};

use crate::config::METADATA_CHECKPOINTS;
use crate::controller::{Controller, Request};
use crate::error::NodeError;
use crate::ids::{ClusterId, METADATA_NAME, Member};
use crate::image::{Assignment, Change, Node, NodeId, PartitionKey, Registration};
use crate::membership::bootstrap::FORMING_KEY;
use crate::membership::identity::{Identity, Stage, is_marked, unusable};
use crate::membership::refusal::REFUSED;
use crate::membership::set_aside::set_aside;
use crate::messages::Seed;
use crate::metadata_log::batches;
use crate::quorum;
use crate::records::{Metadata, REBUILT_KEY, Record};

/// Metadata that was restored may be behind, so its epochs leap past any that were given out since.
const EPOCH_LEAP: u32 = 10_000;
/// Each of so many members leaps by another multiple of this, so that rival quorums share no epoch. Their
/// replicas would otherwise pass for equal when a later rebuild brings them together.
const RIVALS_APART: u32 = 50;
const RIVAL_EPOCHS: u32 = 100;
const BATCH_BYTES: usize = 512 << 10;

/// The conversion of a data directory into the first node of a new cluster. The node does not start until
/// the conversion is finished.
#[derive(Debug)]
pub struct Founding {
    data_dir: PathBuf,
    identity: Identity,
    seeds: BTreeMap<NodeId, Member>,
    external: BTreeSet<PartitionKey>,
}

impl Founding {
    /// Marks the directory.
    ///
    /// # Errors
    /// [`NodeError::Directory`] if it is a node already.
    pub(crate) fn begin(
        log: &Log,
        data_dir: &Path,
        node: NodeId,
        cluster_id: &str,
    ) -> Result<Founding, NodeError> {
        Founding::begin_with_seeds(log, data_dir, node, cluster_id, BTreeMap::new())
    }

    /// As [`begin`](Self::begin). If there are `seeds`, the log must be empty, and the cluster serves clients
    /// only once they have all joined.
    ///
    /// # Errors
    /// [`NodeError::Directory`].
    pub fn begin_with_seeds(
        log: &Log,
        data_dir: &Path,
        node: NodeId,
        cluster_id: &str,
        seeds: BTreeMap<NodeId, Member>,
    ) -> Result<Founding, NodeError> {
        let stage = if seeds.is_empty() { Stage::Incomplete } else { Stage::Bootstrapping };
        if !seeds.is_empty() && !log.partitions().is_empty() {
            return Err(unusable(data_dir, "it is not empty; run `thalweg cluster init`"));
        }
        if let Some(known) = Identity::load(data_dir)?.filter(|known| known.stage != stage) {
            let reason = format!("it is already node {} of cluster {}", known.node, known.cluster.id);
            return Err(unusable(data_dir, reason));
        }
        let cluster = ClusterId { id: cluster_id.to_owned(), founder: log.identity(), generation: 0 };
        let identity = Identity { node, cluster, stage };
        identity.save(data_dir)?;
        Ok(Founding { data_dir: data_dir.to_owned(), identity, seeds, external: BTreeSet::new() })
    }

    /// Makes a partition [external](Assignment::is_external).
    pub fn set_external(&mut self, key: PartitionKey) {
        self.external.insert(key);
    }

    /// Assigns all partitions to this node, and appends the broker's `records`. Each partition comes with its
    /// topic's `min.insync.replicas` and the last leader epoch that clients may have seen.
    ///
    /// # Errors
    /// [`NodeError`].
    pub fn finish(
        mut self,
        log: &Log,
        member: Member,
        partitions: &[(PartitionKey, usize, LeaderEpoch)],
        records: Vec<Record>,
    ) -> Result<(), NodeError> {
        let (before, id) = (Metadata::read(log)?, self.identity.node);
        let mut image = crate::image::Image::default();
        let registration = Registration::new(log.identity(), 0, None);
        image.apply(&Change::Node(id, Node::new(registration)));
        for (key, min_isr, seen) in partitions {
            let restored = before.image.partitions.get(key).map_or(0, |it| it.epoch.0 + EPOCH_LEAP);
            let epoch = LeaderEpoch(seen.0.max(restored) + 1);
            let is_external = self.external.contains(key);
            image.partitions.insert(
                *key,
                Assignment { epoch, is_external, ..Assignment::new(vec![id], vec![id], *min_isr) },
            );
        }
        let mut all = vec![Record::feature_level(crate::ids::feature_level_of(log))];
        all.extend(before.image.changes_to(&image).iter().map(Record::of).chain(records));
        if !self.seeds.is_empty() {
            all.push(Record::json(FORMING_KEY.into(), Some(&Vec::from_iter(self.seeds.keys()))));
        }
        self.seeds.insert(id, member);
        self.identity.stage = Stage::Founder(Seed { members: self.seeds, epoch: append(log, all)? });
        self.identity.save(&self.data_dir)
    }
}

/// The metadata log, and an epoch in which it can be written.
fn open(log: &Log) -> Result<(Replica, LeaderEpoch), NodeError> {
    let partition = log.partition(METADATA_NAME).map_err(NodeError::metadata)?;
    let replica = partition.to_replica().wait().map_err(NodeError::metadata)?;
    let epoch = LeaderEpoch(replica.describe().wait().map_or(0, |info| info.epoch.0) + 1);
    Ok((replica, epoch))
}

/// Returns the log's new end.
fn skip_offsets(log: &Log, end: Offset) -> Result<Offset, NodeError> {
    const SPAN: u32 = 1 << 30;
    let (replica, epoch) = open(log)?;
    replica.write(epoch).append_gap(end, epoch, SPAN).submit().wait().map_err(NodeError::metadata)?;
    Ok(end.plus(SPAN.into()))
}

/// Appends to the metadata log in an epoch of its own. Returns the next epoch.
fn append(log: &Log, records: Vec<Record>) -> Result<LeaderEpoch, NodeError> {
    let (replica, epoch) = open(log)?;
    for batch in batches(records, BATCH_BYTES) {
        replica.write(epoch).append(batch).submit().wait().map_err(NodeError::metadata)?;
    }
    Ok(LeaderEpoch(epoch.0 + 1))
}

/// Makes this node the only voter of a new quorum, and its copy of the metadata log the truth. The members
/// stay, and are fenced until they rejoin. `records` adds the broker's changes. Returns the members.
///
/// # Errors
/// [`NodeError`].
pub fn recover_quorum(
    log: &Log,
    data_dir: &Path,
    records: impl FnOnce(&Metadata) -> Vec<Record>,
) -> Result<BTreeMap<NodeId, Member>, NodeError> {
    let identity = Identity::load(data_dir)?;
    let mut identity = identity.ok_or_else(|| unusable(data_dir, "it is not a node of a cluster"))?;
    let metadata = Metadata::read(log)?;
    let members = metadata.members();
    // A refused node has not started since, so it has set nothing aside.
    let is_superseded =
        identity.stage == Stage::Superseded && !is_marked(data_dir, REFUSED, &identity.cluster)?;
    if !members.contains_key(&identity.node) || identity.stage == Stage::Incomplete || is_superseded {
        return Err(unusable(data_dir, "it has no complete copy of the metadata log; use another node"));
    }
    // An object store may have more of the lost log than this node. The new log continues beyond that, and
    // repeats every key.
    let start = skip_offsets(log, metadata.end)?;
    let mut all = Vec::from_iter(metadata.records().chain(records(&metadata)));
    // The controller would fence them only after the failure timeout, and give them replicas until then.
    let (mut controller, own) = (Controller::new(metadata.image.clone()), identity.node);
    for id in metadata.image.nodes.keys().filter(|id| **id != own) {
        controller.decide(Request::Fence(*id)).map_err(NodeError::metadata)?;
        all.push(Record::of(&Change::Node(*id, controller.image().nodes[id].clone())));
    }
    // The lowest id usually wins, and clients that come from its rival would ignore lower epochs.
    let leap = EPOCH_LEAP + members.range(own..).skip(1).count() as u32 % RIVALS_APART * RIVAL_EPOCHS;
    for (key, before) in controller.image().partitions.clone() {
        let (epoch, version) = (LeaderEpoch(before.epoch.0 + leap), before.version + 1);
        all.push(Record::of(&Change::Partition(key, Some(Assignment { epoch, version, ..before }))));
    }
    all.push(Record::json(REBUILT_KEY.into(), Some(&start)));
    let epoch = append(log, all)?;
    // A command that is only repeated must not make this quorum the successor of a rival.
    if identity.rebuilt_seed().is_none() {
        identity.cluster.rebuild_on(own);
    }
    identity.stage = Stage::Founder(Seed { members: members.clone(), epoch });
    identity.save(data_dir)?;
    Ok(members)
}

/// Sets the Raft log aside, and on a superseded node the metadata log. Deletes the checkpoints that were
/// reported to that quorum.
pub(super) async fn forget_quorum(log: &Log, identity: &Identity) -> Result<(), NodeError> {
    let (is_superseded, generation) = (identity.stage == Stage::Superseded, identity.cluster.generation);
    let is_old =
        |name: &str| name.starts_with(quorum::PARTITIONS) || (is_superseded && name == METADATA_NAME);
    // The founder of a new cluster has at most the Raft log of an interrupted start.
    if is_superseded || generation > 0 {
        set_aside(log, generation, is_old).await?;
    }
    delete_partitions(log, |name| is_old(name) || name == METADATA_CHECKPOINTS).await
}

pub(super) async fn delete_partitions(
    log: &Log,
    is_unwanted: impl Fn(&str) -> bool,
) -> Result<(), NodeError> {
    for partition in log.partitions() {
        if is_unwanted(partition.name()) {
            log.start_delete(partition.name())
                .map_err(NodeError::metadata)?
                .await
                .map_err(NodeError::metadata)?;
        }
    }
    Ok(())
}

/// Keeps a node's directory from rejoining its cluster, because a repair may remove records that it has
/// acknowledged. Does nothing to the directory of a single broker.
///
/// # Errors
/// [`NodeError::Directory`].
pub fn mark_repaired(data_dir: &Path) -> Result<(), NodeError> {
    let Some(identity) = Identity::load(data_dir)? else { return Ok(()) };
    Identity { stage: Stage::Repaired, ..identity }.save(data_dir)
}

/// Marks a directory that was rebuilt from a cluster's object store: it needs [`Founding`] before it starts.
///
/// # Errors
/// [`NodeError::Directory`].
pub fn mark_recovered(log: &Log, data_dir: &Path) -> Result<(), NodeError> {
    Founding::begin(log, data_dir, 0, "").map(drop)
}

/// If a record of a metadata log that was recovered from the object store is a partition's assignment, raises
/// its epoch past any that the store has not heard of. Returns the partition and its new epoch.
///
/// # Errors
/// [`NodeError::Metadata`].
pub fn skip_lost_epochs(record: &mut Record) -> Result<Option<(PartitionKey, LeaderEpoch)>, NodeError> {
    let change = Metadata::default().apply(std::slice::from_ref(record))?.pop();
    let Some(Change::Partition(key, Some(before))) = change else { return Ok(None) };
    // What was lost may include the leap of a founding.
    let epoch = LeaderEpoch(before.epoch.0 + 2 * EPOCH_LEAP);
    *record = Record::of(&Change::Partition(key, Some(Assignment { epoch, ..before })));
    Ok(Some((key, epoch)))
}
