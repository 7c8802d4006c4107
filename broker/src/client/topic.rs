//! Connections to the leaders of one topic, which follow them when they move.

use std::collections::BTreeMap;
use std::time::Duration;

use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::{MetadataRequest, MetadataResponse, TopicName};
use kafka_protocol::protocol::Request;
use tokio::time::{Instant, sleep};
use uuid::Uuid;

use crate::client::connection::pipeline::{Pipeline, Sent};
use crate::client::{ClientError, Cluster, To};

/// The pause before a retry is a quarter of the failure's age, within these bounds.
const BACKOFF: (Duration, Duration) = (Duration::from_millis(20), Duration::from_millis(500));
/// An ordinary change of leader takes less, and gets no warning.
const WARN_AFTER: Duration = Duration::from_secs(2);

/// Whether an error may go away when a broker is back or a leader has been elected.
#[must_use]
pub fn is_transient(error: &ClientError) -> bool {
    use ClientError::{Closed, Connect, Late, Refused, Tls};
    match error {
        Refused { code, .. } => code.is_retriable(),
        // A node that has not joined its cluster closes connections, also during a handshake.
        Connect { .. } | Closed { .. } | Late { .. } | Tls { .. } => true,
        _ => false,
    }
}

pub(super) fn refused(what: String, code: ResponseError, message: Option<&str>) -> ClientError {
    ClientError::Refused { what, code, message: message.map(str::to_owned) }
}

/// A client of one topic, for a [`Producer`](crate::client::Producer), a
/// [`Consumer`](crate::client::Consumer) or questions about offsets.
pub struct TopicClient {
    pub(super) cluster: Cluster,
    pub(super) name: TopicName,
    id: Option<Uuid>,
    /// By partition.
    leaders: Vec<Option<i32>>,
    pipelines: BTreeMap<i32, Pipeline>,
    pub(super) retry_for: Duration,
    /// When the present failure began, and whether it has been logged.
    failing: Option<(Instant, bool)>,
    retries: u64,
}

impl TopicClient {
    /// Looks up the topic `name`, which must exist. From then on, [transient](is_transient) errors and
    /// refused logins are retried until nothing has succeeded for `retry_for`.
    ///
    /// # Errors
    /// [`ClientError`].
    pub async fn open(cluster: Cluster, name: &str, retry_for: Duration) -> Result<TopicClient, ClientError> {
        let mut topic = TopicClient {
            cluster,
            name: TopicName(name.to_owned().into()),
            id: None,
            leaders: Vec::new(),
            pipelines: BTreeMap::new(),
            retry_for,
            failing: None,
            retries: 0,
        };
        match topic.look_up().await {
            Err(error) if error.code() == Some(ResponseError::UnknownTopicOrPartition) => return Err(error),
            Err(error) => topic.recover(error).await?,
            Ok(()) => {}
        }
        topic.note_success();
        Ok(topic)
    }

    /// The topic's name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Its connections, for other requests. No request of a producer or a consumer may be in flight.
    pub fn cluster(&mut self) -> &mut Cluster {
        &mut self.cluster
    }

    /// The number of its partitions, at least 1.
    #[must_use]
    pub fn partitions(&self) -> i32 {
        self.leaders.len() as i32
    }

    /// Whether a partition had a leader at the last lookup.
    #[must_use]
    pub fn has_leader(&self, partition: i32) -> bool {
        self.leader(partition).is_ok()
    }

    /// How often it has connected again to retry.
    #[must_use]
    pub fn retries(&self) -> u64 {
        self.retries
    }

    /// Replaces the connections, and looks up the leaders.
    ///
    /// # Errors
    /// [`ClientError`], also if the topic was deleted and created again.
    pub async fn reconnect(&mut self) -> Result<(), ClientError> {
        self.pipelines.clear();
        self.cluster.reconnect().await?;
        self.look_up().await
    }

    /// The newest leader epoch of a partition that it has seen, or -1. Each read names that epoch.
    #[must_use]
    pub fn leader_epoch(&self, partition: i32) -> i32 {
        self.cluster.leader_epoch(self.name(), partition)
    }

    /// Asks one more broker for the leader epochs, in case the one that named the leaders is outdated.
    ///
    /// # Errors
    /// [`ClientError`]. There is no retry.
    pub async fn learn_epochs(&mut self, from: To<'_>) -> Result<(), ClientError> {
        self.metadata(from).await.map(drop)
    }

    async fn metadata(&mut self, from: To<'_>) -> Result<MetadataResponse, ClientError> {
        let topics = vec![MetadataRequestTopic::default().with_name(Some(self.name.clone()))];
        let request = MetadataRequest::default().with_topics(Some(topics));
        self.cluster.metadata(from, &request.with_allow_auto_topic_creation(false)).await
    }

    pub(super) async fn look_up(&mut self) -> Result<(), ClientError> {
        let response = self.metadata(To::Any).await?;
        let topic = response.topics.into_iter().next().unwrap_or_default();
        let what = || format!("topic {:?}", self.name.as_str());
        ClientError::check(topic.error_code, None, what)?;
        if topic.partitions.is_empty() {
            return Err(refused(what(), ResponseError::LeaderNotAvailable, Some("it has no partitions yet")));
        }
        // Metadata has no topic id before version 10, and the brokers of a cluster may differ in that.
        if !topic.topic_id.is_nil() && *self.id.get_or_insert(topic.topic_id) != topic.topic_id {
            let why = "it was deleted and created again";
            return Err(refused(what(), ResponseError::InvalidTopicException, Some(why)));
        }
        // Partitions are never removed, but this broker may not know the newest.
        self.leaders = vec![None; topic.partitions.len().max(self.leaders.len())];
        let nodes = self.cluster.nodes();
        for partition in topic.partitions {
            if let Some(leader) = self.leaders.get_mut(partition.partition_index as usize) {
                *leader = Some(partition.leader_id.0).filter(|node| nodes.contains(node));
            }
        }
        Ok(())
    }

    pub(super) fn leader(&self, partition: i32) -> Result<i32, ClientError> {
        let leader = self.leaders.get(partition as usize).copied().flatten();
        leader.ok_or_else(|| self.error(partition, ResponseError::LeaderNotAvailable, Some("it is offline")))
    }

    pub(super) fn error(&self, partition: i32, code: ResponseError, message: Option<&str>) -> ClientError {
        refused(format!("partition {partition} of {:?}", self.name()), code, message)
    }

    /// Ends the present failure, so that the next one has the whole time for its retries.
    pub(super) fn note_success(&mut self) {
        self.failing = None;
    }

    /// Prepares a retry after `error`. All requests in flight are given up.
    pub(super) async fn recover(&mut self, mut error: ClientError) -> Result<(), ClientError> {
        loop {
            let (since, is_logged) = self.failing.get_or_insert_with(|| (Instant::now(), false));
            let age = since.elapsed();
            if !(is_transient(&error) || error.is_authentication()) || age >= self.retry_for {
                return Err(error);
            }
            if age >= WARN_AFTER && !std::mem::replace(is_logged, true) {
                tracing::warn!("{error}; retrying for up to {:?}", self.retry_for);
            }
            sleep((age / 4).clamp(BACKOFF.0, BACKOFF.1)).await;
            self.retries += 1;
            match self.reconnect().await {
                Ok(()) => return Ok(()),
                Err(next) => error = next,
            }
        }
    }

    /// Queues a request for [`flush`](Self::flush).
    pub(super) async fn push<R: Request>(
        &mut self,
        node: i32,
        request: &R,
        version_max: i16,
    ) -> Result<Sent, ClientError> {
        let connection = self.cluster.connection(To::Node(node)).await?;
        self.pipelines.entry(node).or_default().push(connection, request, version_max)
    }

    pub(super) async fn flush<R: Request>(&mut self) -> Result<(), ClientError> {
        for (node, pipeline) in &mut self.pipelines {
            pipeline.flush::<R>(self.cluster.connection(To::Node(*node)).await?).await?;
        }
        Ok(())
    }

    pub(super) fn has_response(&self, node: i32) -> bool {
        self.pipelines.get(&node).is_some_and(Pipeline::has_response)
    }

    /// The response to the oldest request to `node`.
    pub(super) async fn response<R: Request>(
        &mut self,
        node: i32,
        sent: Sent,
    ) -> Result<R::Response, ClientError> {
        let connection = self.cluster.connection(To::Node(node)).await?;
        self.pipelines.entry(node).or_default().response::<R>(connection, sent).await
    }
}
