//! DescribeQuorum (KIP-595): who leads the metadata log, and how far each node has applied it.

use kafka_protocol::ResponseError;
use kafka_protocol::messages::describe_quorum_response::{
    self as response, Listener, PartitionData, ReplicaState, TopicData,
};
use kafka_protocol::messages::{BrokerId, DescribeQuorumRequest, DescribeQuorumResponse, TopicName};
use thalweg_cluster::image::NodeId;
use thalweg_cluster::node::{METADATA, Node};

use crate::config::host_and_port;
use crate::metadata::PARTITION;
use crate::refusal::Refusal;
use crate::requests::Call;
use crate::security::{Operation, Resource};

/// Kafka's name for the metadata log.
const TOPIC: &str = "__cluster_metadata";

pub(super) async fn answer(call: &Call, request: &DescribeQuorumRequest) -> DescribeQuorumResponse {
    describe(call, request).await.unwrap_or_else(|refusal| {
        DescribeQuorumResponse::default()
            .with_error_code(refusal.code())
            .with_error_message(refusal.message())
    })
}

async fn describe(call: &Call, request: &DescribeQuorumRequest) -> Result<DescribeQuorumResponse, Refusal> {
    if !call.access.allows(Operation::Describe, Resource::Cluster) {
        return Err(Refusal::of(ResponseError::ClusterAuthorizationFailed));
    }
    if !names_metadata_log(request) {
        let why = format!("only partition 0 of {TOPIC} has a quorum");
        return Err(Refusal::new(ResponseError::UnknownTopicOrPartition, why));
    }
    let (partition, nodes) = match call.broker.topology.node() {
        Ok(node) => (of_cluster(node).await, if call.version >= 2 { endpoints(node) } else { Vec::new() }),
        Err(_) => (of_single_broker(call).await, Vec::new()),
    };
    let why = "this node cannot reach a leader of the metadata log";
    let partition = partition.ok_or_else(|| Refusal::new(ResponseError::NotLeaderOrFollower, why))?;
    let topic =
        TopicData::default().with_topic_name(TopicName(TOPIC.into())).with_partitions(vec![partition]);
    Ok(DescribeQuorumResponse::default().with_error_message(None).with_topics(vec![topic]).with_nodes(nodes))
}

fn names_metadata_log(request: &DescribeQuorumRequest) -> bool {
    let [topic] = &request.topics[..] else { return false };
    topic.topic_name.as_str() == TOPIC && topic.partitions.iter().map(|it| it.partition_index).eq([0])
}

async fn of_single_broker(call: &Call) -> Option<PartitionData> {
    let log = call.broker.log.partition(PARTITION).ok()?;
    let (id, end) = (call.broker.topology.id(), log.watermarks().await?.high_watermark().0);
    Some(led_by(id, end).with_current_voters(vec![replica(id, Some(end))]))
}

async fn of_cluster(node: &Node) -> Option<PartitionData> {
    let members = node.status().await.nodes;
    let assignment = node.assignment(METADATA).filter(|_| !node.is_isolated())?;
    let leader =
        members.iter().find(|it| Some(it.id) == assignment.leader && it.metadata_offset.is_some())?.id;
    // Nodes apply only committed records, so the leader has all that any of them reports.
    let committed = members.iter().filter_map(|member| member.metadata_offset).max()?;
    let mut partition = led_by(leader, committed).with_leader_epoch(assignment.epoch.0.cast_signed());
    for member in members {
        let state =
            replica(member.id, if member.id == leader { Some(committed) } else { member.metadata_offset });
        // The controller need not vote in Raft, but Kafka's tool fails unless the leader is a voter.
        match member.is_voter || member.id == leader {
            true => partition.current_voters.push(state),
            false => partition.observers.push(state),
        }
    }
    Some(partition)
}

fn led_by(leader: NodeId, high_watermark: u64) -> PartitionData {
    let partition = PartitionData::default().with_error_message(None).with_leader_id(BrokerId(leader));
    partition.with_high_watermark(high_watermark.cast_signed())
}

/// `end` is None for a node that does not respond. Followers do not fetch, so there are no fetch times.
fn replica(id: NodeId, end: Option<u64>) -> ReplicaState {
    ReplicaState::default()
        .with_replica_id(BrokerId(id))
        .with_log_end_offset(end.map_or(-1, u64::cast_signed))
}

fn endpoints(node: &Node) -> Vec<response::Node> {
    let nodes = node.members().into_iter().filter_map(|(id, member)| {
        let (host, port) = host_and_port(&member.raft)?;
        let listener = Listener::default().with_name("RAFT".into()).with_host(host.into()).with_port(port);
        Some(response::Node::default().with_node_id(BrokerId(id)).with_listeners(vec![listener]))
    });
    nodes.collect()
}
