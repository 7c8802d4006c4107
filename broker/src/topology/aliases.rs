//! Further ids under which a producer sees each broker, so that it opens further connections to it.

use std::collections::{BTreeSet, HashMap};
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};

use thalweg_cluster::image::NodeId;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use uuid::Uuid;

use crate::mutex::lock;
use crate::session::Session;

/// The ids of aliases start here, and each node has this many.
const FIRST_ID: NodeId = 1_000_000_000;
const IDS_PER_NODE: NodeId = 1000;
/// How long later batches wait for a redirected one. Its producer may have retried it on another node.
const RETRY_TIMEOUT: Duration = Duration::from_secs(5);
/// Bounds a producer's memory. librdkafka has at most five batches of a partition in flight.
const REDIRECTED_MAX: usize = 10_000;

/// The topic, the partition, the producer's epoch and the first sequence number.
pub(crate) type BatchId = (Uuid, i32, i16, i32);

/// The number of an alias. It is the same for all brokers.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Alias(pub u16);

impl Alias {
    /// The id of this alias of a node. None if the node's own id is too large to have any.
    pub(crate) fn of(self, node: NodeId) -> Option<NodeId> {
        assert!(NodeId::from(self.0) < IDS_PER_NODE, "the setting's range bounds the aliases");
        let has_aliases = (0..FIRST_ID / IDS_PER_NODE).contains(&node);
        has_aliases.then(|| FIRST_ID + node * IDS_PER_NODE + NodeId::from(self.0))
    }
}

/// The aliases of all producers that are connected to this broker.
pub(crate) struct Aliases {
    by_producer: Mutex<HashMap<i64, Weak<ProducerAliases>>>,
    connections: Arc<Semaphore>,
}

impl Aliases {
    /// Half of the broker's connections stay free for other uses.
    pub(crate) fn new(connections_max: usize) -> Aliases {
        Aliases { by_producer: Mutex::default(), connections: Arc::new(Semaphore::new(connections_max / 2)) }
    }

    /// Each of a producer's connections holds the result, so its aliases end with the last one.
    pub(crate) fn of(&self, producer_id: i64, session: &Session) -> Arc<ProducerAliases> {
        let mut all = lock(&self.by_producer);
        if let Some(known) = all.get(&producer_id).and_then(Weak::upgrade) {
            return known;
        }
        if all.len() == all.capacity() {
            all.retain(|_, aliases| aliases.strong_count() > 0);
        }
        let (connections, session) = (self.connections.clone(), session.clone());
        let (granted, redirected) = Default::default();
        let new = Arc::new(ProducerAliases { producer_id, session, connections, granted, redirected });
        all.insert(producer_id, Arc::downgrade(&new));
        new
    }

    /// The most aliases of any producer to which a connection may belong that has sent no batch yet.
    pub(crate) fn possibly_of(&self, session: &Session) -> u16 {
        let is_alike = |it: &Session| it.peer.ip() == session.peer.ip() && it.client_id == session.client_id;
        let all = lock(&self.by_producer);
        let producers = all.values().filter_map(Weak::upgrade).filter(|it| is_alike(&it.session));
        producers.map(|it| it.granted()).max().unwrap_or(0)
    }
}

/// The aliases of one producer. They only grow, because a client disconnects from a broker that disappears.
pub(crate) struct ProducerAliases {
    pub producer_id: i64,
    /// Of its first connection.
    session: Session,
    connections: Arc<Semaphore>,
    granted: Mutex<(u16, Vec<OwnedSemaphorePermit>)>,
    /// The redirected batches that have not returned, and the time of the latest.
    redirected: Mutex<Option<(BTreeSet<BatchId>, Instant)>>,
}

impl ProducerAliases {
    /// Raises the number of aliases to `wanted`, unless the broker has too few connections left.
    pub(crate) fn grant(&self, wanted: u16) -> bool {
        let (granted, permits) = &mut *lock(&self.granted);
        if wanted > *granted {
            let more = u32::from(wanted - *granted);
            let Ok(permit) = self.connections.clone().try_acquire_many_owned(more) else { return false };
            permits.push(permit);
            *granted = wanted;
        }
        true
    }

    pub(crate) fn granted(&self) -> u16 {
        lock(&self.granted).0
    }

    pub(crate) fn expect_retry(&self, batch: BatchId) {
        let mut redirected = lock(&self.redirected);
        let mut batches = redirected.take().map(|it| it.0).unwrap_or_default();
        batches.extend((batches.len() < REDIRECTED_MAX).then_some(batch));
        *redirected = Some((batches, Instant::now()));
    }

    /// Records a batch's arrival, unless it has overtaken a redirected one. librdkafka lets the new
    /// connection send just before the old one has put the refused batch back into the queue.
    pub(crate) fn arrives_in_order(&self, batch: BatchId) -> bool {
        let mut redirected = lock(&self.redirected);
        redirected.take_if(|(_, at)| at.elapsed() >= RETRY_TIMEOUT);
        let Some((batches, _)) = &mut *redirected else { return true };
        let (topic, partition, epoch, _) = batch;
        let is_next = batches.range((topic, partition, epoch, i32::MIN)..batch).next().is_none();
        if is_next {
            batches.remove(&batch);
        }
        is_next
    }
}
