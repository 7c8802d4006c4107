//! Further ids under which a producer sees each broker, and the partitions that each of them leads.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard};

use thalweg_cluster::image::NodeId;
use thalweg_io::mutex::lock;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use uuid::Uuid;

use crate::catalog::Topic;
use crate::session::Session;
use crate::topology::Topology;

/// The ids of aliases start here, and each node has this many.
const FIRST_ID: NodeId = 1_000_000_000;
const IDS_PER_NODE: NodeId = 1000;
/// A connection serves this many partitions within two uploads.
pub(super) const PARTITIONS_PER_ALIAS: usize = 8;
/// With fewer, a connection has room while its partitions have none, and librdkafka busy-polls in its thread.
const PARTITIONS_PER_ALIAS_MIN: usize = 6;

/// None if the node's own id is too large to have aliases.
pub(super) fn alias_id(node: NodeId, alias: usize) -> Option<NodeId> {
    assert!(alias < IDS_PER_NODE as usize, "the setting's range bounds the aliases");
    (0..FIRST_ID / IDS_PER_NODE).contains(&node).then(|| FIRST_ID + node * IDS_PER_NODE + alias as NodeId)
}

/// A partition that may move to an alias.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Movable {
    topic: Uuid,
    pub index: i32,
    /// The topic's limit, for all brokers together.
    connections: usize,
}

impl Movable {
    pub(super) fn of(topic: &Topic, index: i32) -> Option<Movable> {
        let connections = topic.settings.commits_to_store().then(|| topic.settings.producer_connections())?;
        (connections > 1).then_some(Movable { topic: topic.id, index, connections })
    }

    pub(super) fn aliases_max(self, brokers: usize) -> usize {
        (self.connections / brokers).max(1)
    }
}

/// The aliases of all producers that are connected to this broker.
pub(crate) struct Aliases {
    pub(super) topology: Arc<dyn Topology>,
    producers: Mutex<HashMap<i64, Producer>>,
    permits: Arc<Semaphore>,
}

impl Aliases {
    /// Half of the broker's connections stay free for other uses.
    pub(crate) fn new(topology: Arc<dyn Topology>, connections_max: usize) -> Arc<Aliases> {
        let permits = Arc::new(Semaphore::new(connections_max / 2));
        Arc::new(Aliases { topology, producers: Mutex::default(), permits })
    }

    pub(super) fn producers(&self) -> MutexGuard<'_, HashMap<i64, Producer>> {
        lock(&self.producers)
    }

    pub(super) fn connect(&self, id: i64, session: &Session) {
        let (session, busy, permits) = (session.clone(), HashMap::new(), Vec::new());
        let new = Producer { session, connections: 0, busy, permits };
        self.producers().entry(id).or_insert(new).connections += 1;
    }

    pub(super) fn disconnect(&self, id: i64) {
        let mut producers = self.producers();
        let producer = producers.get_mut(&id).expect("the producer has a connection");
        producer.connections -= 1;
        if producer.connections == 0 {
            producers.remove(&id);
        }
    }

    /// Raises a producer's aliases to `wanted`, unless the broker has too few connections left.
    pub(super) fn grant(&self, producer: &mut Producer, wanted: usize) {
        if let more @ 1.. = wanted.saturating_sub(producer.listed()) {
            producer.permits.extend(self.permits.clone().try_acquire_many_owned(more as u32));
        }
    }

    /// The number of live brokers, if all can have aliases.
    pub(super) fn broker_count(&self, session: &Session) -> Option<usize> {
        let brokers = self.topology.brokers(&session.advertised);
        brokers.iter().all(|broker| alias_id(broker.id, 0).is_some()).then_some(brokers.len())
    }
}

/// One producer, for as long as it has a connection.
pub(super) struct Producer {
    /// Of its first connection.
    session: Session,
    connections: usize,
    /// The partitions that have queued for a connection, numbered in that order.
    busy: HashMap<Movable, usize>,
    permits: Vec<OwnedSemaphorePermit>,
}

impl Producer {
    /// Whether a connection that has sent no batch yet may be this producer's.
    pub(super) fn resembles(&self, session: &Session) -> bool {
        self.session.peer.ip() == session.peer.ip() && self.session.client_id == session.client_id
    }

    /// The aliases in its metadata. They include the unused ones, so that all nodes list the same: the
    /// producer disconnects from every broker that a response lacks.
    pub(super) fn listed(&self) -> usize {
        self.permits.iter().map(OwnedSemaphorePermit::num_permits).sum()
    }

    /// The aliases that it fills. Further connections show that another node has spread it.
    pub(super) fn filled(&self, brokers: usize) -> usize {
        let busy = self.busy.len();
        let needed = busy.div_ceil(PARTITIONS_PER_ALIAS).min(busy / PARTITIONS_PER_ALIAS_MIN);
        needed.max(if brokers > 1 { self.connections - 1 } else { 0 })
    }

    pub(super) fn note_busy(&mut self, partition: Movable, brokers: usize) {
        let number = self.busy.len();
        if number < partition.aliases_max(brokers) * PARTITIONS_PER_ALIAS {
            self.busy.entry(partition).or_insert(number);
        }
    }

    /// None if the partition stays with its real leader.
    pub(super) fn alias_of(&self, partition: Movable, is_led_here: bool, brokers: usize) -> Option<usize> {
        let limit = partition.aliases_max(brokers).min(self.listed());
        let used = self.filled(brokers).min(limit);
        // At the limit all nodes must agree, or each would keep redirecting the producer to its own layout.
        let number = if is_led_here && used < limit && !self.busy.is_empty() {
            // The other partitions stay, so that the redirect finds those still queued in the client.
            *self.busy.get(&partition)?
        } else {
            // Neighbours usually have different leaders.
            usize::from(partition.topic.as_u128() as u16) + partition.index as usize / brokers
        };
        (used > 1).then(|| number % used)
    }
}
