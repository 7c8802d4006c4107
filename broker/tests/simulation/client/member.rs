//! Membership in a consumer group, by either protocol, for one topic.

use bytes::{BufMut, Bytes};
use kafka_protocol::ResponseError::{
    FencedMemberEpoch, IllegalGeneration, MemberIdRequired, RebalanceInProgress, UnknownMemberId,
};
use kafka_protocol::messages::consumer_group_heartbeat_request::TopicPartitions;
use kafka_protocol::messages::consumer_protocol_assignment::TopicPartition;
use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::sync_group_request::SyncGroupRequestAssignment;
use kafka_protocol::messages::{
    ConsumerGroupHeartbeatRequest, ConsumerProtocolAssignment, ConsumerProtocolSubscription,
    HeartbeatRequest, JoinGroupRequest, JoinGroupResponse, SyncGroupRequest,
};
use kafka_protocol::protocol::{Decodable, Encodable};
use uuid::Uuid;

use super::{Client, Result, To, check, text};

/// Of the session, and of a rebalance.
const TIMEOUT_MS: i32 = 6000;

pub(crate) struct Member {
    client: Client,
    pub group: &'static str,
    is_classic: bool,
    /// With its number of partitions.
    topic: (&'static str, i32),
    topic_id: Uuid,
    pub id: String,
    /// Or the member epoch. It is 0 until the member has joined.
    pub generation: i32,
    pub assigned: Vec<i32>,
}

/// Version 0 of a message that the classic protocol carries as bytes.
fn embed(message: &impl Encodable) -> Bytes {
    let mut bytes = bytes::BytesMut::new();
    bytes.put_i16(0);
    message.encode(&mut bytes, 0).unwrap();
    bytes.freeze()
}

impl Member {
    pub(crate) fn new(
        client: &Client,
        group: &'static str,
        is_classic: bool,
        topic: (&'static str, i32),
    ) -> Member {
        let client = client.new_with_timeout(2 * TIMEOUT_MS as u64);
        let id = if is_classic { String::new() } else { Uuid::new_v4().to_string() };
        Member {
            client,
            group,
            is_classic,
            topic,
            topic_id: Uuid::nil(),
            id,
            generation: 0,
            assigned: Vec::new(),
        }
    }

    /// The same member, after its bootstrap address has been given to another deployment.
    pub(crate) fn moved_to(self, client: &Client) -> Member {
        Member { client: client.new_with_timeout(2 * TIMEOUT_MS as u64), ..self }
    }

    /// Joins or stays in the group, and updates the assignment.
    pub(crate) async fn heartbeat(&mut self) -> Result<()> {
        let (client, to) = (self.client.clone(), To::Group(self.group));
        let send = async |node| match (self.is_classic, self.generation) {
            (false, _) => self.consumer_heartbeat(node).await,
            (true, 0) => self.join(node).await,
            (true, _) => self.classic_heartbeat(node).await,
        };
        let result = client.attempt(to, send).await;
        if let Err(FencedMemberEpoch | IllegalGeneration | RebalanceInProgress | UnknownMemberId) = result {
            (self.generation, self.assigned) = (0, Vec::new());
        }
        if self.is_classic && result == Err(UnknownMemberId) {
            self.id.clear();
        }
        result
    }

    async fn consumer_heartbeat(&mut self, node: i32) -> Result<()> {
        let owned =
            TopicPartitions::default().with_topic_id(self.topic_id).with_partitions(self.assigned.clone());
        let request = ConsumerGroupHeartbeatRequest::default()
            .with_group_id(text(self.group))
            .with_member_id(text(&self.id))
            .with_member_epoch(self.generation)
            .with_rebalance_timeout_ms(TIMEOUT_MS)
            .with_subscribed_topic_names(Some(vec![text(self.topic.0)]))
            .with_topic_partitions(Some(Vec::from_iter((!self.assigned.is_empty()).then_some(owned))));
        let response = self.client.call(node, &request, 1).await?;
        check(response.error_code)?;
        self.generation = response.member_epoch;
        if let Some(mut assignment) = response.assignment {
            let topic = assignment.topic_partitions.pop().unwrap_or_default();
            (self.topic_id, self.assigned) = (topic.topic_id, topic.partitions);
        }
        Ok(())
    }

    async fn classic_heartbeat(&self, node: i32) -> Result<()> {
        let request =
            HeartbeatRequest::default().with_group_id(text(self.group)).with_member_id(text(&self.id));
        check(self.client.call(node, &request.with_generation_id(self.generation), 4).await?.error_code)
    }

    async fn join(&mut self, node: i32) -> Result<()> {
        let subscription = ConsumerProtocolSubscription::default().with_topics(vec![text(self.topic.0)]);
        let protocol = JoinGroupRequestProtocol::default().with_name(text("roundrobin"));
        let request = JoinGroupRequest::default()
            .with_group_id(text(self.group))
            .with_member_id(text(&self.id))
            .with_session_timeout_ms(TIMEOUT_MS)
            .with_rebalance_timeout_ms(TIMEOUT_MS)
            .with_protocol_type(text("consumer"))
            .with_protocols(vec![protocol.with_metadata(embed(&subscription))]);
        let joined = self.client.call(node, &request, 6).await?;
        if check(joined.error_code) == Err(MemberIdRequired) {
            self.id = joined.member_id.to_string();
            return Ok(());
        }
        check(joined.error_code)?;
        let request =
            SyncGroupRequest::default().with_group_id(text(self.group)).with_member_id(text(&self.id));
        let request = request.with_generation_id(joined.generation_id).with_assignments(self.assign(&joined));
        let synced = self.client.call(node, &request, 4).await?;
        check(synced.error_code)?;
        let mut assignment =
            ConsumerProtocolAssignment::decode(&mut synced.assignment.slice(2..), 0).unwrap();
        (self.generation, self.assigned) =
            (joined.generation_id, assignment.assigned_partitions.remove(0).partitions);
        Ok(())
    }

    /// Only the leader is told the members.
    fn assign(&self, joined: &JoinGroupResponse) -> Vec<SyncGroupRequestAssignment> {
        let assignments = (0..).zip(&joined.members).map(|(first, member)| {
            let partitions = (first..self.topic.1).step_by(joined.members.len()).collect();
            let topic = TopicPartition::default().with_topic(text(self.topic.0)).with_partitions(partitions);
            let bytes = embed(&ConsumerProtocolAssignment::default().with_assigned_partitions(vec![topic]));
            SyncGroupRequestAssignment::default()
                .with_member_id(member.member_id.clone())
                .with_assignment(bytes)
        });
        assignments.collect()
    }
}
