//! Finds the leaders that a Produce or Fetch response names, so that the client retries there without first
//! asking for metadata (KIP-951). Clients ignore a leader whose epoch is older than the one that they know.

use std::cell::LazyCell;

use kafka_protocol::ResponseError::{FencedLeaderEpoch, NotLeaderOrFollower};
use uuid::Uuid;

use crate::catalog::key_of;
use crate::protocol::{FetchAnswer, NewLeaders, ProduceAnswer};
use crate::requests::Call;
use crate::topology::Leader;

const PRODUCE_SINCE: i16 = 10;
const FETCH_SINCE: i16 = 16;

pub(super) fn for_produce(call: &Call, answer: &ProduceAnswer) -> NewLeaders {
    let topics = answer.topics.iter().filter(|_| call.version >= PRODUCE_SINCE);
    let partitions = topics.flat_map(|topic| {
        topic.partitions.iter().map(|it| (TopicRef::Name(&topic.name), it.index, it.error))
    });
    collect(call, partitions)
}

pub(super) fn for_fetch(call: &Call, answer: &FetchAnswer) -> NewLeaders {
    let topics = answer.topics.iter().filter(|_| call.version >= FETCH_SINCE);
    let partitions = topics
        .flat_map(|topic| topic.partitions.iter().map(|it| (TopicRef::Id(topic.id), it.index, it.error)));
    collect(call, partitions)
}

#[derive(Clone, Copy)]
enum TopicRef<'a> {
    Name(&'a str),
    Id(Uuid),
}

/// Takes the topic, index and error code of each partition of a response.
fn collect<'a>(call: &Call, partitions: impl Iterator<Item = (TopicRef<'a>, i32, i16)>) -> NewLeaders {
    let (mut leaders, brokers) = (NewLeaders::default(), LazyCell::new(|| call.brokers().0));
    for (position, (topic, index, error)) in partitions.enumerate() {
        // An unknown leader is left out, because librdkafka can crash on the id -1.
        if (error == NotLeaderOrFollower.code() || error == FencedLeaderEpoch.code())
            && let Some(Leader { node, epoch: Some(epoch) }) = leader(call, topic, index)
            // A leader that is still opening the partition, or that redirects to an alias, has no news.
            && (node != call.broker.topology.id() || error == FencedLeaderEpoch.code())
            && let Some(it) = brokers.iter().find(|it| it.id == node)
        {
            leaders.partitions.insert(position, (node, epoch.cast_signed()));
            leaders.endpoints.entry(node).or_insert_with(|| (it.host.clone(), it.port, it.rack.clone()));
        }
    }
    leaders
}

fn leader(call: &Call, topic: TopicRef<'_>, index: i32) -> Option<Leader> {
    let (topics, topology) = (&call.broker.topics, &call.broker.topology);
    let topic = match topic {
        TopicRef::Name(name) => topics.readable(name)?,
        TopicRef::Id(id) => topics.readable_by_id(id)?,
    };
    topology.leaders(&[key_of(&topic, index)]).pop()?.filter(|_| !topology.is_isolated())
}
