//! The sessions of a broker. When the cache is full, further consumers get none and send full requests.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use kafka_protocol::ResponseError;
use kafka_protocol::messages::FetchRequest;
use thalweg_io::mutex::lock;
use tokio::sync::{OwnedMutexGuard, Semaphore};
use tokio::time::Instant;
use uuid::Uuid;

use crate::config::Shares;
use crate::fetch_sessions::FetchSession;
use crate::session::{Principal, Session};

const SESSIONS_MAX: usize = 10_000;
/// In all sessions together. Each may hold one of the engine's `read.waiting_max` waiting fetches.
pub(crate) const PARTITIONS_MAX: usize = 200_000;
/// Kafka's time after which an unused session may be evicted.
const EXPIRES_AFTER: Duration = Duration::from_secs(120);
const EXPIRE_EVERY: Duration = Duration::from_secs(10);

/// The epochs of a full request that asks for a session, and of one that does not.
const INITIAL_EPOCH: i32 = 0;
const FINAL_EPOCH: i32 = -1;
const TOPIC_IDS_SINCE: i16 = 13;

/// A session, for the duration of one request.
type Locked = OwnedMutexGuard<FetchSession>;

struct Slot {
    owner: Principal,
    uses_topic_ids: bool,
    next_epoch: i32,
    session: Arc<tokio::sync::Mutex<FetchSession>>,
}

struct Slots {
    by_id: BTreeMap<i32, Slot>,
    /// The session that each connection has opened last.
    latest: BTreeMap<SocketAddr, i32>,
    expired_at: Instant,
}

pub(crate) struct FetchSessions {
    slots: Mutex<Slots>,
    partitions: Arc<Semaphore>,
    partitions_max: usize,
}

impl FetchSessions {
    pub(crate) fn new(shares: Shares) -> FetchSessions {
        let slots = Slots { by_id: BTreeMap::new(), latest: BTreeMap::new(), expired_at: Instant::now() };
        let partitions_max = shares.session_partitions(PARTITIONS_MAX);
        let partitions = Arc::new(Semaphore::new(partitions_max));
        FetchSessions { slots: Mutex::new(slots), partitions, partitions_max }
    }

    fn slots(&self) -> MutexGuard<'_, Slots> {
        let mut slots = lock(&self.slots);
        let Slots { by_id, latest, expired_at } = &mut *slots;
        if expired_at.elapsed() >= EXPIRE_EVERY {
            by_id.retain(|_, it| !it.session.try_lock().is_ok_and(|it| it.used_at.elapsed() > EXPIRES_AFTER));
            latest.retain(|_, id| by_id.contains_key(id));
            *expired_at = Instant::now();
        }
        slots
    }

    /// The numbers of sessions, and of their partitions.
    pub(crate) fn usage(&self) -> (usize, usize) {
        (self.slots().by_id.len(), self.partitions_max - self.partitions.available_permits())
    }

    /// Opens, continues or closes a session, as the request asks. Without one, it is a full fetch.
    pub(crate) fn begin(
        &self,
        client: &Session,
        version: i16,
        request: &FetchRequest,
        may_open: bool,
    ) -> Result<Option<Locked>, ResponseError> {
        let uses_topic_ids = version >= TOPIC_IDS_SINCE;
        if matches!(request.session_epoch, INITIAL_EPOCH | FINAL_EPOCH) {
            self.close(client, request.session_id);
            let count = request.topics.iter().map(|it| it.partitions.len()).sum();
            if !may_open || request.session_epoch == FINAL_EPOCH {
                return Ok(None);
            }
            let session = self.open(client, uses_topic_ids, count);
            return Ok(session.and_then(|session| self.update(client, session, request).ok()?));
        }
        let session = self.resume(client, uses_topic_ids, request)?;
        self.update(client, session, request)
    }

    fn update(
        &self,
        client: &Session,
        mut session: Locked,
        request: &FetchRequest,
    ) -> Result<Option<Locked>, ResponseError> {
        let fits = session.update(request);
        if fits && !session.is_empty() {
            return Ok(Some(session));
        }
        self.close(client, session.id);
        if fits { Ok(None) } else { Err(ResponseError::FetchSessionIdNotFound) }
    }

    fn open(&self, client: &Session, uses_topic_ids: bool, partitions: usize) -> Option<Locked> {
        let Slots { by_id, latest, .. } = &mut *self.slots();
        // A client that asks for a session in every request and uses none would fill the cache.
        let is_unused = |id: &i32| by_id.get(id).is_some_and(|slot| slot.next_epoch == 1);
        if let Some(unused) = latest.remove(&client.peer).filter(is_unused) {
            by_id.remove(&unused);
        }
        if by_id.len() >= SESSIONS_MAX {
            return None;
        }
        let permits = self.partitions.clone().try_acquire_many_owned(partitions.try_into().ok()?).ok()?;
        // Random, so that an id from before a restart does not name another consumer's session.
        let mut ids = std::iter::repeat_with(|| Uuid::new_v4().as_u128() as i32 & i32::MAX);
        let id = ids.find(|id| *id != 0 && !by_id.contains_key(id))?;
        let (owner, session) = (client.principal.clone(), Arc::new(FetchSession::new(id, permits).into()));
        latest.insert(client.peer, id);
        let slot = by_id.entry(id).or_insert(Slot { owner, uses_topic_ids, next_epoch: 1, session });
        slot.session.clone().try_lock_owned().ok()
    }

    fn resume(
        &self,
        client: &Session,
        uses_topic_ids: bool,
        request: &FetchRequest,
    ) -> Result<Locked, ResponseError> {
        let mut slots = self.slots();
        let slot = slots.by_id.get_mut(&request.session_id).filter(|slot| slot.owner == client.principal);
        let slot = slot.ok_or(ResponseError::FetchSessionIdNotFound)?;
        let session = slot.session.clone().try_lock_owned().ok();
        let session = session.filter(|_| request.session_epoch == slot.next_epoch);
        let session = session.ok_or(ResponseError::InvalidFetchSessionEpoch)?;
        if uses_topic_ids != slot.uses_topic_ids {
            return Err(ResponseError::FetchSessionTopicIdError);
        }
        slot.next_epoch = slot.next_epoch.checked_add(1).unwrap_or(1);
        Ok(session)
    }

    fn close(&self, client: &Session, id: i32) {
        let mut slots = self.slots();
        if slots.by_id.get(&id).is_some_and(|slot| slot.owner == client.principal) {
            let closed = slots.by_id.remove(&id);
            // Other consumers need not wait while its tasks are aborted.
            drop((slots, closed));
        }
    }
}

#[cfg(test)]
mod tests {
    use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
    use thalweg::internal::memory::Memory;

    use super::*;

    /// Returns the session's id, or 0.
    fn fetch(
        cache: &FetchSessions,
        (user, port): (&str, usize),
        (id, epoch): (i32, i32),
        partitions: std::ops::Range<i32>,
    ) -> Result<i32, ResponseError> {
        let (principal, peer) = (Principal::user(user), ([127, 0, 0, 1], port as u16).into());
        let client = Session { principal, peer, client_id: "".into(), advertised: Arc::default() };
        let partitions = partitions.map(|index| FetchPartition::default().with_partition(index)).collect();
        let request = FetchRequest::default().with_session_id(id).with_session_epoch(epoch);
        let request = request.with_topics(vec![FetchTopic::default().with_partitions(partitions)]);
        Ok(cache.begin(&client, 12, &request, true)?.map_or(0, |session| session.id))
    }

    #[tokio::test(start_paused = true)]
    async fn a_full_cache_declines_sessions_until_some_expire() {
        let cache = FetchSessions::new(Shares(Memory::UNLIMITED));
        let open = |port| fetch(&cache, ("a", port), (0, 0), 0..1).unwrap();
        let ids = Vec::from_iter((0..SESSIONS_MAX).map(open));
        assert!(!ids.contains(&0) && open(SESSIONS_MAX) == 0);
        for epoch in 1..=2 {
            tokio::time::advance(EXPIRES_AFTER).await;
            assert_eq!(fetch(&cache, ("a", 0), (ids[0], epoch), 0..0), Ok(ids[0]));
        }
        assert_ne!(open(SESSIONS_MAX), 0);
        assert_eq!(cache.usage(), (2, 2));
    }

    #[test]
    fn a_session_that_outgrows_the_cache_is_closed() {
        let cache = FetchSessions::new(Shares(Memory::UNLIMITED));
        let _others = cache.partitions.try_acquire_many(PARTITIONS_MAX as u32 - 10).unwrap();
        assert_eq!(fetch(&cache, ("a", 0), (0, 0), 0..11), Ok(0));
        let id = fetch(&cache, ("a", 0), (0, 0), 0..9).unwrap();
        assert_eq!(fetch(&cache, ("a", 0), (id, 1), 0..10), Ok(id));
        assert_eq!(fetch(&cache, ("a", 0), (id, 2), 10..11), Err(ResponseError::FetchSessionIdNotFound));
        assert_eq!(cache.usage(), (0, PARTITIONS_MAX - 10));
    }

    #[test]
    fn a_connection_keeps_one_unused_session_which_only_its_user_reaches() {
        let cache = FetchSessions::new(Shares(Memory::UNLIMITED));
        let [.., id] = [(); 3].map(|()| fetch(&cache, ("a", 0), (0, 0), 0..2).unwrap());
        assert_eq!(cache.usage(), (1, 2));
        assert_eq!(fetch(&cache, ("b", 1), (id, 1), 0..0), Err(ResponseError::FetchSessionIdNotFound));
        assert_eq!(fetch(&cache, ("b", 1), (id, -1), 0..0), Ok(0));
        assert_eq!(fetch(&cache, ("a", 2), (id, 1), 0..0), Ok(id));
    }
}
