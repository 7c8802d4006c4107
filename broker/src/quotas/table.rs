//! The quotas that are set. They are changed in the metadata log first.

use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError, RwLock, RwLockReadGuard};
use std::time::Instant;

use serde::de::Error as _;

use super::bucket::{Bucket, Buckets};
use super::entity::{Entity, KEYS, Part, Rate};
use crate::metadata::{Change, Found, Journal, JournalError};
use crate::metrics::Counter;

/// Bytes of keys after which a write to the metadata log ends.
const WRITE_BYTES: usize = 256 << 10;

/// An entity's quotas, by [`Rate`].
pub(super) type Rates = [Option<NonZeroU64>; 2];

/// New values for some of an entity's quotas. None removes one.
pub(super) type Edit = (Entity, Vec<(Rate, Option<NonZeroU64>)>);

/// The pauses that one kind of quota has caused.
#[derive(Debug, Default)]
pub(crate) struct Throttled {
    pub requests: Counter,
    pub ms: Counter,
}

pub(crate) struct Quotas {
    journal: Journal,
    entities: RwLock<BTreeMap<Entity, Rates>>,
    /// 0 while no quota is set. Otherwise it differs after each change.
    version: AtomicU64,
    changes: AtomicU64,
    buckets: Mutex<Buckets>,
    /// Held from the decision on a change until it is visible.
    pub(super) changing: tokio::sync::Mutex<()>,
    throttled: [Throttled; 2],
}

impl Quotas {
    /// In a cluster nothing is found, and [`follow`](Self::follow) adds the quotas.
    pub(crate) fn open(journal: Journal, found: &mut Found) -> Result<Arc<Quotas>, JournalError> {
        let quotas = Quotas {
            journal,
            entities: RwLock::default(),
            version: AtomicU64::new(0),
            changes: AtomicU64::new(0),
            buckets: Mutex::default(),
            changing: tokio::sync::Mutex::default(),
            throttled: Default::default(),
        };
        for (key, value) in found.take(KEYS)? {
            let (entity, rate) = Entity::parse_key(&key)
                .map_err(|reason| JournalError::Malformed { key: format!("{KEYS}{key}"), reason })?;
            quotas.apply(entity, rate, Some(value));
        }
        Ok(Arc::new(quotas))
    }

    /// Applies a record of a cluster's metadata log, if it is a quota.
    pub(crate) fn follow(&self, key: &str, value: Option<&[u8]>) -> serde_json::Result<()> {
        let Some(key) = key.strip_prefix(KEYS) else { return Ok(()) };
        let (entity, rate) = Entity::parse_key(key).map_err(serde_json::Error::custom)?;
        self.apply(entity, rate, value.map(serde_json::from_slice).transpose()?);
        Ok(())
    }

    pub(super) fn apply(&self, entity: Entity, rate: Rate, value: Option<NonZeroU64>) {
        let mut entities = self.entities.write().unwrap_or_else(PoisonError::into_inner);
        let mut rates = entities.remove(&entity).unwrap_or_default();
        rates[rate as usize] = value;
        if rates != Rates::default() {
            entities.insert(entity, rates);
        }
        let changes = self.changes.fetch_add(1, Ordering::Relaxed) + 1;
        self.version.store(if entities.is_empty() { 0 } else { changes }, Ordering::Relaxed);
    }

    /// Makes edits durable, then visible. Those of one entity take effect together.
    pub(super) async fn store(&self, mut edits: &[Edit]) -> Result<(), JournalError> {
        while !edits.is_empty() {
            let (mut changes, mut bytes, mut written) = (Vec::new(), 0, Vec::new());
            while bytes < WRITE_BYTES
                && let Some((entity, values)) = edits.split_off_first()
            {
                for (rate, value) in values {
                    let key = entity.key(*rate);
                    bytes += key.len();
                    changes.push(match value {
                        Some(value) => Change::put(key, value),
                        None => Change::delete(key),
                    });
                    written.push((entity, *rate, *value));
                }
            }
            self.journal.write(changes).await?;
            if self.journal.cluster().is_none() {
                written.into_iter().for_each(|(entity, rate, value)| self.apply(entity.clone(), rate, value));
            }
        }
        Ok(())
    }

    pub(super) fn entities(&self) -> RwLockReadGuard<'_, BTreeMap<Entity, Rates>> {
        self.entities.read().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn entity_count(&self) -> usize {
        self.entities().len()
    }

    pub(super) fn version(&self) -> u64 {
        self.version.load(Ordering::Relaxed)
    }

    pub(crate) fn throttled(&self, rate: Rate) -> &Throttled {
        &self.throttled[rate as usize]
    }

    /// The bucket that a client's bytes go into, if a quota applies to it.
    pub(super) fn bucket(&self, rate: Rate, user: &str, client_id: &str) -> Option<Arc<Bucket>> {
        let (entity, limit) = {
            let entities = self.entities();
            Entity::candidates(user, client_id)
                .find_map(|entity| entities.get(&entity)?[rate as usize].map(|limit| (entity, limit)))?
        };
        let user = (entity.user != Part::Absent).then_some(user);
        let client_id = (entity.client_id != Part::Absent).then_some(client_id);
        let mut buckets = self.buckets.lock().unwrap_or_else(PoisonError::into_inner);
        Some(buckets.of((rate, user, client_id), limit, Instant::now()))
    }
}
