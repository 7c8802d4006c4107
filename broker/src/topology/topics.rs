//! Changes of topics in a cluster. Each is checked against this node's metadata, and proposed on the
//! condition that what it has read is still current.

use std::sync::Arc;

use bytes::Bytes;
use kafka_protocol::ResponseError;
use thalweg_cluster::controller::{self, Request};
use thalweg_cluster::image::{NodeId, PartitionKey};
use thalweg_cluster::node::{ChangeError, Proposal};
use uuid::Uuid;

use crate::catalog::{Catalog, EPOCHS, KEYS, PRODUCERS, Scope, TopicError, TopicRecord};
use crate::metadata::{Change, REPLICATION_TIMEOUT};
use crate::refusal::Refusal;
use crate::settings::{Defaults, Settings, SettingsError};
use crate::topology::{Cluster, LOG_STARTS, key_of, partition_record_key};

/// Producer snapshots in one proposal, bytes.
const NOTES_BYTES: usize = 512 << 10;

/// The partitions that a topic gets.
pub(crate) struct NewPartitions {
    /// The replicas of each. An empty list leaves the choice to the controller.
    pub replicas: Vec<Vec<NodeId>>,
    /// None for the default, or for the topic's present one.
    pub replication_factor: Option<usize>,
}

impl From<ChangeError> for Refusal {
    fn from(error: ChangeError) -> Refusal {
        let code = if error == ChangeError::Timeout {
            ResponseError::RequestTimedOut
        } else {
            ResponseError::PolicyViolation
        };
        Refusal::new(code, error.to_string())
    }
}

/// What a client is told when the controller has refused.
pub(crate) fn refusal_of(refusal: &controller::Refusal) -> Refusal {
    use controller::Refusal::*;
    let code = match refusal {
        UnknownPartition(_) => return Refusal::of(ResponseError::UnknownTopicOrPartition),
        ElectionNotNeeded(_) => return Refusal::of(ResponseError::ElectionNotNeeded),
        NoCandidate(_) => return Refusal::of(ResponseError::EligibleLeadersNotAvailable),
        NoReassignment(_) => return Refusal::of(ResponseError::NoReassignmentInProgress),
        ReplicationFactor { .. } => ResponseError::InvalidReplicationFactor,
        UnknownNode(_) | NodeDraining(_) | InvalidReplicas(_) => ResponseError::InvalidReplicaAssignment,
        _ => ResponseError::InvalidRequest,
    };
    Refusal::new(code, refusal.to_string())
}

/// A proposal in the making.
struct Draft<'a> {
    cluster: &'a Cluster,
    proposal: Proposal,
}

impl Draft<'_> {
    /// Reads a key, which must then be unchanged when the proposal is decided.
    fn read<T: serde::de::DeserializeOwned>(&mut self, key: String) -> Option<T> {
        let value: Option<Bytes> = self.cluster.node.metadata().values.get(&key).cloned();
        self.proposal.expected.push((key, value.clone()));
        serde_json::from_slice(&value?).ok()
    }

    fn topic(&mut self, name: &str) -> Result<TopicRecord, TopicError> {
        self.read(format!("{KEYS}{name}")).ok_or_else(|| TopicError::Unknown(name.to_owned()))
    }

    fn defaults(&mut self, catalog: &Catalog) -> Arc<Defaults> {
        let mut defaults = catalog.defaults();
        for scope in [Scope::Cluster, Scope::Broker] {
            *scope.layer(&mut defaults) = self.read(scope.key().to_owned()).unwrap_or_default();
        }
        Arc::new(defaults)
    }

    fn put_topic(&mut self, name: &str, record: &TopicRecord) {
        self.proposal.records.push(Change::put(format!("{KEYS}{name}"), record).into());
    }

    /// Adds partitions to the record, and asks the controller to place them.
    fn add_partitions(&mut self, catalog: &Catalog, record: &mut TopicRecord, new: &NewPartitions) {
        let (topic, first) = (record.id.as_u128(), record.partitions);
        let present =
            self.cluster.node.assignment(PartitionKey::new(topic, 0)).map(|it| it.final_replicas().len());
        let min_isr = record.settings.clone().with_defaults(&self.defaults(catalog)).min_isr();
        let (replicas, factor) = (new.replicas.clone(), new.replication_factor.or(present));
        let replication_factor = factor.unwrap_or(self.cluster.default_replication_factor());
        self.proposal.requests.push(match record.in_store {
            true => Request::AddExternalPartitions { topic, first, replicas, replication_factor },
            false => Request::AddPartitions { topic, first, replicas, replication_factor, min_isr },
        });
        record.partitions += new.replicas.len() as u32;
    }
}

impl Cluster {
    /// The configured one, unless the cluster has fewer nodes.
    pub(crate) fn default_replication_factor(&self) -> usize {
        let nodes = self.node.metadata().image.nodes.values().filter(|node| !node.is_draining).count();
        nodes.clamp(1, self.node.config().replication_factor.into())
    }

    /// Proposes what `build` drafts. With `only_check`, a copy of the controller decides it here instead.
    async fn change(
        &self,
        only_check: bool,
        mut build: impl FnMut(&mut Draft<'_>) -> Result<(), Refusal>,
    ) -> Result<(), Refusal> {
        let mut draft = || {
            let mut draft = Draft { cluster: self, proposal: Proposal::default() };
            build(&mut draft).map(|()| (draft.proposal, ()))
        };
        if only_check {
            let (requests, image) = (draft()?.0.requests, self.node.metadata().image.clone());
            let mut controller = controller::Controller::new(image);
            return requests
                .into_iter()
                .try_for_each(|it| controller.decide(it).map(drop).map_err(|why| refusal_of(&why)));
        }
        let (outcome, ()) = self.node.change(REPLICATION_TIMEOUT, draft).await?;
        outcome.refusals.values().next().map_or(Ok(()), |refusal| Err(refusal_of(refusal)))
    }

    /// Returns the topic's id.
    pub(crate) async fn create_topic(
        &self,
        catalog: &Catalog,
        name: &str,
        settings: &Settings,
        new: &NewPartitions,
        only_check: bool,
    ) -> Result<Uuid, Refusal> {
        let id = Uuid::new_v4();
        let build = |draft: &mut Draft<'_>| {
            if draft.topic(name).is_ok() {
                return Err(TopicError::Exists(name.to_owned()).into());
            }
            let mut record = TopicRecord { named_by_id: true, ..TopicRecord::new(id, 0, settings) };
            draft.add_partitions(catalog, &mut record, new);
            draft.put_topic(name, &record);
            Ok(())
        };
        self.change(only_check, build).await.map(|()| id)
    }

    /// Gives a topic `wanted` partitions in all. `replicas` are those of the new ones, if the client chooses.
    pub(crate) async fn grow_topic(
        &self,
        catalog: &Catalog,
        name: &str,
        wanted: i32,
        replicas: Option<Vec<Vec<NodeId>>>,
        only_check: bool,
    ) -> Result<(), Refusal> {
        let build = |draft: &mut Draft<'_>| {
            let mut record = draft.topic(name)?;
            catalog.check_count(name, wanted, record.partitions as usize + 1)?;
            let added = wanted as usize - record.partitions as usize;
            if replicas.as_ref().is_some_and(|all| all.len() != added || all.iter().any(Vec::is_empty)) {
                let why = format!("each of the {added} new partitions needs its replicas");
                return Err(Refusal::new(ResponseError::InvalidReplicaAssignment, why));
            }
            let replicas = replicas.clone().unwrap_or_else(|| vec![Vec::new(); added]);
            draft.add_partitions(catalog, &mut record, &NewPartitions { replicas, replication_factor: None });
            draft.put_topic(name, &record);
            Ok(())
        };
        self.change(only_check, build).await
    }

    pub(crate) async fn delete_topic(&self, name: &str) -> Result<(), Refusal> {
        let build = |draft: &mut Draft<'_>| {
            let id = draft.topic(name)?.id;
            draft.proposal.requests.push(Request::DeleteTopic(id.as_u128()));
            draft.proposal.delete_prefixes =
                [PRODUCERS, LOG_STARTS, EPOCHS].map(|prefix| format!("{prefix}{id}")).into();
            draft.proposal.records.push(Change::delete(format!("{KEYS}{name}")).into());
            Ok(())
        };
        self.change(false, build).await
    }

    pub(crate) async fn configure_topic(
        &self,
        catalog: &Catalog,
        name: &str,
        only_check: bool,
        change: impl Fn(&Settings) -> Result<Settings, SettingsError>,
    ) -> Result<(), Refusal> {
        let build = |draft: &mut Draft<'_>| {
            let (mut record, defaults) = (draft.topic(name)?, draft.defaults(catalog));
            let before = record.settings.with_defaults(&defaults);
            record.settings = change(&before)?.with_defaults(&defaults).replacing(&before)?;
            if record.settings.min_isr() != before.min_isr() {
                draft
                    .proposal
                    .requests
                    .push(Request::SetMinIsr(record.id.as_u128(), record.settings.min_isr()));
            }
            draft.put_topic(name, &record);
            Ok(())
        };
        self.change(only_check, build).await
    }

    /// The defaults of either scope apply on all nodes, because replicas must have the same settings.
    pub(crate) async fn configure_defaults(
        &self,
        catalog: &Catalog,
        scope: Scope,
        only_check: bool,
        change: impl Fn(&Settings) -> Result<Settings, SettingsError>,
    ) -> Result<(), Refusal> {
        let invalid = |error: SettingsError| Refusal::new(ResponseError::InvalidRequest, error.to_string());
        let build = |draft: &mut Draft<'_>| {
            let mut defaults = draft.defaults(catalog);
            let layer = scope.layer(Arc::make_mut(&mut defaults));
            *layer = change(layer).map_err(invalid)?;
            draft.proposal.records.push(scope.change(layer).into());
            Settings::default().with_defaults(&defaults).check_together().map_err(invalid)?;
            for topic in catalog.topics() {
                let min_isr = topic.settings.clone().with_defaults(&defaults).min_isr();
                if min_isr != topic.settings.min_isr() {
                    draft.topic(&topic.name).ok();
                    draft.proposal.requests.push(Request::SetMinIsr(topic.id.as_u128(), min_isr));
                }
            }
            Ok(())
        };
        self.change(only_check, build).await
    }

    /// Tells all replicas of a partition to drop the records before `start`.
    pub(crate) async fn set_log_start(
        &self,
        name: &str,
        key: PartitionKey,
        start: u64,
    ) -> Result<(), Refusal> {
        let build = |draft: &mut Draft<'_>| {
            if draft.topic(name)?.id.as_u128() != key.topic {
                return Err(TopicError::Unknown(name.to_owned()).into());
            }
            let key = partition_record_key(LOG_STARTS, key);
            let start = start.max(draft.read(key.clone()).unwrap_or(0));
            draft.proposal.records.push(Change::put(key, &start).into());
            Ok(())
        };
        self.change(false, build).await
    }

    /// As [`Catalog::note_producers`]. A snapshot covers only committed records, so any later leader can use
    /// it.
    pub(crate) async fn note_producers(&self, catalog: &Catalog, everywhere: bool) -> Result<(), Refusal> {
        let (mut notes, mut bytes) = (Vec::new(), 0);
        for topic in catalog.topics() {
            for partition in &topic.partitions {
                let Some(snapshot) = partition.take_note(everywhere) else { continue };
                let note =
                    Change::put(partition_record_key(PRODUCERS, key_of(&topic, partition.index)), &snapshot);
                bytes += note.value.as_ref().map_or(0, Bytes::len);
                notes.push((topic.clone(), note));
                if bytes >= NOTES_BYTES {
                    self.write_notes(&std::mem::take(&mut notes)).await?;
                    bytes = 0;
                }
            }
        }
        if notes.is_empty() { Ok(()) } else { self.write_notes(&notes).await }
    }

    async fn write_notes(&self, notes: &[(Arc<crate::catalog::Topic>, Change)]) -> Result<(), Refusal> {
        let build = |draft: &mut Draft<'_>| {
            // Nothing may be left behind a deleted topic.
            for of_topic in notes.chunk_by(|a, b| a.0.id == b.0.id) {
                if draft.topic(&of_topic[0].0.name).is_ok_and(|record| record.id == of_topic[0].0.id) {
                    draft.proposal.records.extend(of_topic.iter().map(|(_, note)| note.clone().into()));
                }
            }
            Ok(())
        };
        self.change(false, build).await
    }
}
