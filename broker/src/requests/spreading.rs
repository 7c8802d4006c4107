//! Spreads an idempotent librdkafka producer over several connections.
//!
//! Such a producer sends one partition per request, and five requests at a time to each broker. If each waits
//! for an object store, that is about 40 partitions a second. When a connection is at that limit, the broker
//! refuses batches, so that the producer asks for metadata. The response then names aliases of the brokers
//! as leaders. To the producer this is an ordinary change of leader. Other clients keep the real leaders.
//!
//! A producer gets few aliases, because librdkafka can busy-poll in the thread of each connection.
//!
//! A transactional producer gets none. When a response lacks an alias, librdkafka closes that connection with
//! its batches in flight, and an abort at that moment makes it reuse their sequence numbers.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use kafka_protocol::ResponseError;
use kafka_protocol::messages::{ApiVersionsRequest, BrokerId, MetadataResponse};
use thalweg_cluster::image::FEATURE_LEVEL_2;

use crate::batch::BatchHeader;
use crate::catalog::Topic;
use crate::mutex::lock;
use crate::refusal::Refusal;
use crate::requests::Call;
use crate::topology::{Alias, ProducerAliases};

/// The most requests that an idempotent producer has in flight on a connection.
const IN_FLIGHT_MAX: usize = 5;
/// A connection serves this many partitions within two uploads. With more than five it also fills up while
/// the store is down, which ends librdkafka's polling.
const PARTITIONS_PER_CONNECTION: usize = 8;
/// How long a redirect refuses batches. If they were stored, the request for metadata would wait behind them,
/// and their partitions could not move before they are committed.
const REDIRECT_TIME: Duration = Duration::from_millis(500);
/// A connection is redirected at most this often. Its producer needs time to react.
const REDIRECT_INTERVAL: Duration = Duration::from_secs(2);
/// Earlier versions of librdkafka take brokers with the same address for one.
const LIBRDKAFKA_MIN: (u32, u32) = (2, 10);

/// Maps a topic's partitions to aliases. Every node computes the same.
#[derive(Clone, Copy)]
struct Layout {
    /// Differs between topics, so that small ones do not all share an alias.
    start: usize,
    partitions: usize,
    connections: usize,
}

impl Layout {
    fn of(topic: &Topic) -> Option<Layout> {
        let connections = topic.settings.commits_to_store().then(|| topic.settings.producer_connections())?;
        let (start, partitions) = (usize::from(topic.id.as_u128() as u16), topic.partitions.len());
        (connections > 1).then_some(Layout { start, partitions, connections })
    }

    /// As many neighbours as there are brokers share an alias, because they usually have different leaders.
    fn alias(self, index: usize, brokers: usize) -> Alias {
        let aliases = usize::from(self.aliases(brokers));
        let used = self.partitions.div_ceil(brokers * PARTITIONS_PER_CONNECTION).clamp(1, aliases);
        Alias(((self.start + index / brokers % used) % aliases) as u16)
    }

    /// A producer gets all of them, even if this topic uses fewer. Otherwise nodes that lead different topics
    /// would list different aliases, and the producer drops every broker that a response lacks.
    fn aliases(self, brokers: usize) -> u16 {
        (self.connections / brokers).max(1) as u16
    }
}

/// A produce request holds one until it has its response.
pub(super) type InFlight = Arc<()>;

/// The state of one connection of a client that can be spread.
#[derive(Default)]
pub(super) struct Spreading {
    in_flight: InFlight,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    producer: Option<Arc<ProducerAliases>>,
    /// The partitions of the latest requests.
    recent: VecDeque<(Layout, usize)>,
    redirected_at: Option<Instant>,
    is_granted: bool,
}

impl Spreading {
    /// None unless the client is a suitable librdkafka.
    pub(super) fn for_client(request: &ApiVersionsRequest) -> Option<Arc<Spreading>> {
        let version = librdkafka_version(&request.client_software_name, &request.client_software_version)?;
        (version >= LIBRDKAFKA_MIN).then(Arc::default)
    }

    pub(super) fn begin_request(&self) -> InFlight {
        self.in_flight.clone()
    }

    /// Refuses a batch if the connection is at its limit, with partitions that belong on different ones.
    pub(super) fn admit(&self, call: &Call, topic: &Topic, index: i32, batch: &[u8]) -> Result<(), Refusal> {
        let may_spread = |it: &BatchHeader| it.is_idempotent() && !it.is_transactional();
        let Some(header) = BatchHeader::read(batch).ok().filter(may_spread) else {
            return Ok(());
        };
        let State { producer, recent, redirected_at, is_granted } = &mut *lock(&self.state);
        producer.take_if(|it| it.producer_id != header.producer_id);
        let producer =
            producer.get_or_insert_with(|| call.broker.aliases.of(header.producer_id, &call.session));
        let Some(layout) = Layout::of(topic) else { return Ok(()) };
        let batch = (topic.id, index, header.producer_epoch, header.base_sequence);
        if !producer.arrives_in_order(batch) {
            return Err(moved());
        }
        let redirect = || {
            producer.expect_retry(batch);
            Err(moved())
        };
        if *is_granted && redirected_at.is_some_and(|at| at.elapsed() < REDIRECT_TIME) {
            return redirect();
        }
        // Another node has spread this producer, and the responses of this one must not undo that.
        if recent.is_empty()
            && Arc::strong_count(producer) > 1
            && let Some(brokers) = broker_count(call).filter(|brokers| layout.aliases(*brokers) > 1)
        {
            producer.grant(layout.aliases(brokers));
        }
        recent.truncate(IN_FLIGHT_MAX - 1);
        recent.push_front((layout, index as usize));
        let is_due = Arc::strong_count(&self.in_flight) > IN_FLIGHT_MAX
            && redirected_at.is_none_or(|at| at.elapsed() >= REDIRECT_INTERVAL);
        let Some(brokers) = is_due.then(|| broker_count(call)).flatten() else { return Ok(()) };
        let own = layout.alias(index as usize, brokers);
        if recent.iter().all(|(layout, index)| layout.alias(*index, brokers) == own) {
            return Ok(());
        }
        *redirected_at = Some(Instant::now());
        let wanted = recent.iter().map(|(layout, _)| layout.aliases(brokers)).fold(0, u16::max);
        *is_granted = producer.grant(wanted);
        tracing::debug!(peer = %call.session.peer, granted = *is_granted, "a producer needs aliases");
        if *is_granted { redirect() } else { Ok(()) }
    }

    /// Adds the producer's aliases to the brokers, and makes them the leaders of their partitions.
    pub(super) fn add_aliases(&self, call: &Call, response: &mut MetadataResponse) {
        let granted = match &lock(&self.state).producer {
            Some(producer) => producer.granted(),
            // A producer asks each new connection for its missing topics, and drops all unlisted brokers.
            None if !response.topics.is_empty() && response.topics.iter().all(|it| it.error_code != 0) => {
                call.broker.aliases.possibly_of(&call.session)
            }
            None => return,
        };
        let aliases = response.brokers.iter().flat_map(|broker| {
            (0..granted)
                .map(|it| Some(broker.clone().with_node_id(BrokerId(Alias(it).of(broker.node_id.0)?))))
        });
        let Some(aliases) = aliases.collect::<Option<Vec<_>>>().filter(|it| !it.is_empty()) else { return };
        for described in &mut response.topics {
            let topic = call.broker.topics.readable_by_id(described.topic_id);
            let Some(layout) = topic.and_then(|topic| Layout::of(&topic)) else { continue };
            for partition in &mut described.partitions {
                let alias = layout.alias(partition.partition_index as usize, response.brokers.len());
                if let Some(id) = alias.of(partition.leader_id.0).filter(|_| alias.0 < granted) {
                    partition.leader_id = BrokerId(id);
                }
            }
        }
        response.brokers.extend(aliases);
    }
}

fn moved() -> Refusal {
    let why = "the partition has moved to another connection; refresh the metadata";
    Refusal::new(ResponseError::NotLeaderOrFollower, why)
}

/// The number of live brokers, if all can have aliases. A node at feature level 1 may list none.
fn broker_count(call: &Call) -> Option<usize> {
    if call.broker.topology.node().is_ok_and(|node| node.feature_level() < FEATURE_LEVEL_2) {
        return None;
    }
    let (brokers, _) = call.brokers();
    brokers.iter().all(|broker| Alias(0).of(broker.id).is_some()).then_some(brokers.len())
}

/// Bindings append librdkafka's version to their own, or are numbered as it is.
fn librdkafka_version(name: &str, version: &str) -> Option<(u32, u32)> {
    let version = match version.rsplit_once("rdkafka-") {
        Some((_, version)) => version,
        None if name == "librdkafka" || name.starts_with("confluent-kafka-") => version,
        None => return None,
    };
    let mut numbers = version.trim_start_matches('v').split('.').map(|number| number.parse().ok());
    Some((numbers.next()??, numbers.next()??))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn librdkafka_is_recognized_inside_its_bindings() {
        assert_eq!(librdkafka_version("librdkafka", "2.0.2"), Some((2, 0)));
        assert_eq!(librdkafka_version("confluent-kafka-go", "v2.11.1"), Some((2, 11)));
        assert_eq!(librdkafka_version("confluent-kafka-python", "2.12.0-rdkafka-2.9.1"), Some((2, 9)));
        assert_eq!(librdkafka_version("any", "0.21.0-librdkafka-2.10.0-RC1"), Some((2, 10)));
        assert_eq!(librdkafka_version("apache-kafka-java", "4.1.0"), None);
        assert_eq!(librdkafka_version("librdkafka", ""), None);
    }
}
