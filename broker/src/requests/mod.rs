//! What clients ask for: one file per kind of request. A handler takes the request as decoded and gives the
//! response; what is wrong with a part of it stands in that part.

mod alter_configs;
mod authorized;
mod backup;
mod client;
mod cluster_changes;
mod cluster_operations;
mod config_resource;
mod create_partitions;
mod create_topics;
mod delete_records;
mod delete_topics;
mod describe_cluster;
mod describe_configs;
mod describe_log_dirs;
mod describe_quorum;
mod dispatch;
mod elect_leaders;
mod fetch;
mod init_producer_id;
mod list_config_resources;
mod list_offsets;
mod metadata;
mod mirroring;
mod new_leaders;
mod offset_for_leader_epoch;
mod parts;
mod produce;
mod reassignments;
mod responses;
mod transactions;
mod update_features;

use std::ops::Deref;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use kafka_protocol::ResponseError;

pub(crate) use client::{Client, Prepared};
pub(crate) use transactions::STALLED_AFTER;

use crate::partition::Leader;
use crate::producers::Origin;
use crate::quotas::Meter;
use crate::refusal::Refusal;
use crate::requests::fetch::SavedJobs;
use crate::requests::transactions::StallWatch;
use crate::security::Access;
use crate::services::Broker;
use crate::session::{Identity, Session};
use crate::spreading::Spreading;
use crate::topology::Endpoint;
use crate::transport::alarm::SharedAlarm;

/// What the consecutive requests of a connection share.
pub(crate) struct Caller {
    pub broker: Arc<Broker>,
    pub session: Session,
    pub access: Access,
    fetch_jobs: SavedJobs,
    stall_watch: StallWatch,
    alarm: SharedAlarm,
    meter: Meter,
    origin: Arc<Origin>,
    /// Set by the first warning, because MirrorMaker repeats its request for every topic.
    warned_of_tiering: OnceLock<()>,
    spreading: Option<Arc<Spreading>>,
}

/// A request's surroundings: its [`Caller`], and its version.
pub(crate) struct Call {
    caller: Arc<Caller>,
    pub version: i16,
}

impl Caller {
    fn new(
        broker: Arc<Broker>,
        session: Session,
        certificate: Option<&Identity>,
        origin: Arc<Origin>,
        spreading: Option<Arc<Spreading>>,
    ) -> Arc<Caller> {
        // A client that has logged in as another user keeps no name of its certificate.
        let certificate = certificate.filter(|it| it.principal == session.principal);
        let identity = certificate.cloned().unwrap_or_else(|| session.principal.clone().into());
        let access = broker.security.access_of(identity.clone(), session.peer.ip());
        Arc::new(Caller {
            meter: Meter::new(broker.quotas.clone(), identity, session.client_id.clone()),
            broker,
            session,
            access,
            fetch_jobs: SavedJobs::default(),
            stall_watch: StallWatch::default(),
            alarm: SharedAlarm::new(),
            origin,
            warned_of_tiering: OnceLock::new(),
            spreading,
        })
    }
}

impl Deref for Call {
    type Target = Caller;

    fn deref(&self) -> &Caller {
        &self.caller
    }
}

impl Call {
    /// A partition that may be changed, if this broker leads it.
    pub(crate) fn partition(&self, topic: &str, index: i32) -> Result<Arc<Leader>, ResponseError> {
        self.broker.topics.writable(topic).map_err(|refusal| refusal.error())?.led(index).cloned()
    }

    /// A partition that may be read, if this broker leads it.
    pub(crate) fn readable_partition(&self, topic: &str, index: i32) -> Result<Arc<Leader>, ResponseError> {
        self.broker.topics.readable(topic).ok_or(ResponseError::UnknownTopicOrPartition)?.led(index).cloned()
    }

    /// Makes sure that a partition's last stable offset accounts for the transactions in its log.
    async fn load_transactions(&self, partition: &Leader) -> Result<(), ResponseError> {
        const TIMEOUT: Duration = Duration::from_secs(10);
        if partition.is_loaded() || !self.broker.transactions.is_in_use() {
            return Ok(());
        }
        // The retry continues the replay.
        let loading = tokio::time::timeout(TIMEOUT, Box::pin(partition.load()));
        loading.await.unwrap_or(Err(ResponseError::NotLeaderOrFollower))
    }

    /// Call this before authorizing an admin request that changes anything: see [`Access::refresh`].
    async fn refresh_access(&self) -> Result<(), Refusal> {
        self.access.refresh(&self.broker.metadata).await
    }

    /// The live brokers as this client reaches them, and the id of the one that it should take for the
    /// controller. Any broker takes admin requests.
    fn brokers(&self) -> (Vec<Endpoint>, i32) {
        let topology = &self.broker.topology;
        let all = topology.brokers(&self.session.advertised);
        let wanted = topology.controller().into_iter().chain([topology.id()]);
        let controller = wanted.into_iter().find(|id| all.iter().any(|it| it.id == *id)).unwrap_or(all[0].id);
        (all, controller)
    }
}
