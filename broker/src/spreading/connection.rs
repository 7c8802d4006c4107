//! Notices that a connection is overloaded, and redirects its producer.

use std::collections::{BTreeSet, VecDeque};
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use kafka_protocol::ResponseError;
use kafka_protocol::messages::{ApiVersionsRequest, BrokerId, MetadataResponse};
use thalweg_io::mutex::lock;

use crate::batch::BatchHeader;
use crate::catalog::{Catalog, Topic};
use crate::refusal::Refusal;
use crate::session::Session;
use crate::spreading::aliases::{Aliases, Movable, PARTITIONS_PER_ALIAS, alias_id};

/// The most requests that an idempotent producer has in flight on a connection.
const IN_FLIGHT_MAX: usize = 5;
/// A connection with that many is overloaded if it has more busy partitions than this.
const BUSY_MAX: usize = 2 * PARTITIONS_PER_ALIAS;
/// A partition is busy if it is among this many latest requests, with no longer pause between them.
const RECENT_MAX: usize = 3 * BUSY_MAX;
const PAUSE_MAX: Duration = Duration::from_secs(2);
/// How long a redirect refuses batches. If they were stored, the request for metadata would wait behind them,
/// and their partitions could not move before they are committed.
const REDIRECT_TIME: Duration = Duration::from_millis(500);
/// A connection is redirected at most this often. Its producer needs time to react.
const REDIRECT_INTERVAL: Duration = Duration::from_secs(2);
/// Earlier versions of librdkafka take brokers with the same address for one.
const LIBRDKAFKA_MIN: (u32, u32) = (2, 10);

/// One connection of a client that can be spread.
pub(crate) struct Spreading {
    aliases: Arc<Aliases>,
    in_flight: AtomicUsize,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    producer_id: Option<i64>,
    recent: VecDeque<Movable>,
    latest_at: Option<Instant>,
    redirected_at: Option<Instant>,
}

/// A Produce request holds one until it has its response.
pub(crate) struct InFlight(Arc<Spreading>);

impl Drop for InFlight {
    fn drop(&mut self) {
        self.0.in_flight.fetch_sub(1, Relaxed);
    }
}

impl Drop for Spreading {
    fn drop(&mut self) {
        lock(&self.state).producer_id.into_iter().for_each(|id| self.aliases.disconnect(id));
    }
}

impl Spreading {
    /// None unless the client is a suitable librdkafka.
    pub(crate) fn for_client(aliases: &Arc<Aliases>, request: &ApiVersionsRequest) -> Option<Arc<Spreading>> {
        let version = librdkafka_version(&request.client_software_name, &request.client_software_version)?;
        let (in_flight, state) = Default::default();
        (version >= LIBRDKAFKA_MIN)
            .then(|| Arc::new(Spreading { aliases: aliases.clone(), in_flight, state }))
    }

    pub(crate) fn begin_request(self: &Arc<Self>) -> InFlight {
        self.in_flight.fetch_add(1, Relaxed);
        InFlight(self.clone())
    }

    /// The refusal for a batch, if its connection is overloaded and its producer should use other ones.
    pub(crate) fn redirect(
        &self,
        session: &Session,
        (topic, index): (&Topic, i32),
        header: &BatchHeader,
    ) -> Option<Refusal> {
        if !header.is_idempotent() || header.is_transactional() {
            return None;
        }
        let State { producer_id, recent, latest_at, redirected_at } = &mut *lock(&self.state);
        if *producer_id != Some(header.producer_id) {
            self.aliases.connect(header.producer_id, session);
            producer_id.replace(header.producer_id).into_iter().for_each(|id| self.aliases.disconnect(id));
        }
        let (partition, now) = (Movable::of(topic, index)?, Instant::now());
        let is_first = latest_at.replace(now).is_none_or(|at| now - at > PAUSE_MAX);
        recent.truncate(if is_first { 0 } else { RECENT_MAX - 1 });
        recent.push_front(partition);
        let since_redirect = redirected_at.map_or(Duration::MAX, |at| now - at);
        let is_redirecting = since_redirect < REDIRECT_TIME;
        let is_overloaded = since_redirect >= REDIRECT_INTERVAL
            && self.in_flight.load(Relaxed) >= IN_FLIGHT_MAX
            && BTreeSet::from_iter(&*recent).len() > BUSY_MAX;
        if !(is_first || is_redirecting || is_overloaded) {
            return None;
        }
        let (brokers, mut producers) = (self.aliases.broker_count(session)?, self.aliases.producers());
        let producer = producers.get_mut(&header.producer_id)?;
        if is_redirecting || is_overloaded {
            recent.iter().for_each(|it| producer.note_busy(*it, brokers));
        }
        if producer.filled(brokers).min(partition.aliases_max(brokers)) > 1 {
            self.aliases.grant(producer, partition.aliases_max(brokers));
        }
        let own = producer.alias_of(partition, true, brokers);
        if is_overloaded && recent.iter().any(|it| producer.alias_of(*it, true, brokers) != own) {
            tracing::debug!(peer = %session.peer, "redirecting a producer to aliases");
            *redirected_at = Some(now);
        } else if !is_redirecting {
            return None;
        }
        recent.clear();
        let why = "the partition has moved to another connection; refresh the metadata";
        Some(Refusal::new(ResponseError::NotLeaderOrFollower, why))
    }

    /// Adds the producer's aliases to the brokers, and makes them the leaders of their partitions.
    pub(crate) fn add_aliases(&self, session: &Session, topics: &Catalog, response: &mut MetadataResponse) {
        let producer_id = lock(&self.state).producer_id;
        let producers = self.aliases.producers();
        let producer = match producer_id {
            Some(id) => producers.get(&id),
            // A producer asks each new connection for its missing topics, and drops all unlisted brokers.
            None if !response.topics.is_empty() && response.topics.iter().all(|it| it.error_code != 0) => {
                producers.values().filter(|it| it.resembles(session)).max_by_key(|it| it.listed())
            }
            None => None,
        };
        let Some(producer) = producer.filter(|it| it.listed() > 0) else { return };
        let aliases = response.brokers.iter().flat_map(|broker| {
            (0..producer.listed())
                .map(|it| Some(broker.clone().with_node_id(BrokerId(alias_id(broker.node_id.0, it)?))))
        });
        let Some(aliases) = aliases.collect::<Option<Vec<_>>>() else { return };
        for described in &mut response.topics {
            let topic = topics.readable_by_id(described.topic_id);
            let Some(mut movable) = topic.and_then(|topic| Movable::of(&topic, 0)) else { continue };
            for partition in &mut described.partitions {
                movable.index = partition.partition_index;
                let is_led_here = partition.leader_id.0 == self.aliases.topology.id();
                let alias = producer.alias_of(movable, is_led_here, response.brokers.len());
                if let Some(id) = alias.and_then(|alias| alias_id(partition.leader_id.0, alias)) {
                    partition.leader_id = BrokerId(id);
                }
            }
        }
        response.brokers.extend(aliases);
    }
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
