//! Further ids under which a producer sees each broker, so that it opens further connections to it.

use std::collections::{BTreeSet, HashMap};
use std::sync::{Arc, Mutex, Weak};

use thalweg_cluster::image::NodeId;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::mutex::lock;
use crate::session::Session;

/// The ids of aliases start here, and each node has this many.
const FIRST_ID: NodeId = 1_000_000_000;
const IDS_PER_NODE: NodeId = 1000;

/// The number of an alias. It is the same for all brokers.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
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
        let new = Arc::new(ProducerAliases { producer_id, session, connections, granted: Mutex::default() });
        all.insert(producer_id, Arc::downgrade(&new));
        new
    }

    /// The aliases of all producers to which a connection may belong that has sent no batch yet.
    pub(crate) fn possibly_of(&self, session: &Session) -> BTreeSet<Alias> {
        let is_alike = |it: &Session| it.peer.ip() == session.peer.ip() && it.client_id == session.client_id;
        let all = lock(&self.by_producer);
        let producers = all.values().filter_map(Weak::upgrade).filter(|it| is_alike(&it.session));
        producers.flat_map(|it| it.granted()).collect()
    }
}

/// The aliases of one producer. They only grow, because a client disconnects from a broker that disappears.
pub(crate) struct ProducerAliases {
    pub producer_id: i64,
    /// Of its first connection.
    session: Session,
    connections: Arc<Semaphore>,
    granted: Mutex<(BTreeSet<Alias>, Vec<OwnedSemaphorePermit>)>,
}

impl ProducerAliases {
    /// Adds these aliases, unless the broker has too few connections left for them.
    pub(crate) fn grant(&self, wanted: &BTreeSet<Alias>) -> bool {
        let (granted, permits) = &mut *lock(&self.granted);
        let count = wanted.difference(granted).count() as u32;
        if count > 0 {
            let Ok(permit) = self.connections.clone().try_acquire_many_owned(count) else { return false };
            permits.push(permit);
            granted.extend(wanted);
        }
        true
    }

    pub(crate) fn granted(&self) -> BTreeSet<Alias> {
        lock(&self.granted).0.clone()
    }
}
