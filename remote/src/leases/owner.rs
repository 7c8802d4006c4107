//! Exclusive ownership of a resource, with fencing by the metadata store.
//!
//! A writer is alive while its lease is ([`Session`]). If a resource has no live owner, exactly one claimant
//! gets it, with a higher epoch than any before ([`Session::claim`]). Its writes are then conditional on the
//! owner entry and on its lease ([`Ownership::put_if`]). The store therefore rejects a writer that was paused
//! until its lease expired, whatever that writer's clock says.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::task::JoinHandle;

use super::keys::{self, Resource};
use super::{Condition, Entry, LeaseId, Metadata, MetadataError, Put, Revision};

/// How often a lease is renewed within its time to live.
const RENEWALS: u32 = 4;

/// A fencing token that grows with every owner of a resource. Writes outside the metadata store can carry the
/// epoch, so that an earlier owner's writes can be recognized.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Epoch(pub u64);

/// The last owner of a resource, alive or not.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Owner {
    /// Its epoch.
    pub epoch: Epoch,
    /// The writer; none if the writer has released the resource.
    pub writer: Option<String>,
}

impl fmt::Display for Owner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} in epoch {}", self.writer.as_deref().unwrap_or("nobody"), self.epoch.0)
    }
}

/// Why a claim failed.
#[derive(Clone, Debug, thiserror::Error)]
pub enum ClaimError {
    /// A live writer owns the resource.
    #[error("{thing} is owned by {by}")]
    Held {
        /// What was claimed.
        thing: Resource,
        /// The current owner.
        by: Owner,
    },
    /// The session's lease has ended: begin another one.
    #[error("the lease of {writer} has expired")]
    SessionOver {
        /// The session's name.
        writer: String,
    },
    /// The store did not respond, or refused.
    #[error(transparent)]
    Metadata(#[from] MetadataError),
}

/// Why an owner's write did not happen.
#[derive(Clone, Debug, thiserror::Error)]
pub enum OwnedError {
    /// The writer no longer owns the resource, and must stop: the store rejects all its writes.
    #[error("lost ownership of {thing}: {}", taken(.by.as_ref()))]
    Fenced {
        /// The resource.
        thing: Resource,
        /// The next owner; none if the lease has ended and no other session has claimed the resource.
        by: Option<Owner>,
    },
    /// Another condition does not hold, or the store did not respond.
    #[error(transparent)]
    Metadata(#[from] MetadataError),
}

fn taken(by: Option<&Owner>) -> String {
    by.map_or("the lease has expired".to_owned(), |by| format!("it is now owned by {by}"))
}

/// A writer that is alive as long as its lease is kept.
pub struct Session {
    metadata: Arc<dyn Metadata>,
    writer: String,
    lease: LeaseId,
    /// Holds as long as the lease lives.
    alive: Condition,
    keeper: JoinHandle<()>,
}

impl Session {
    /// Begins a session, and keeps it alive by a task of the tokio runtime it is called in. `name` identifies
    /// it to operators; the lease makes it unique.
    ///
    /// # Errors
    /// [`MetadataError`].
    pub async fn begin(
        metadata: Arc<dyn Metadata>,
        name: &str,
        ttl: Duration,
    ) -> Result<Session, MetadataError> {
        let lease = metadata.grant(ttl).await?;
        let writer = format!("{}-{:x}", keys::escaped(name), lease.id.0);
        let key = keys::writer(&writer);
        let put = Put::new(key.as_str(), "").with_lease(lease.id);
        let revision = metadata.put_if(put, &[Condition::absent(key.as_str())]).await?;
        let keeper = tokio::spawn(keep(metadata.clone(), lease.id, lease.ttl / RENEWALS));
        Ok(Session { metadata, writer, lease: lease.id, alive: Condition::at(key, revision), keeper })
    }

    /// The name it writes under.
    #[must_use]
    pub fn writer(&self) -> &str {
        &self.writer
    }

    /// Claims a resource that no other live session owns. Claiming it again gives this session a new epoch,
    /// so a claim whose response was lost can be retried.
    ///
    /// # Errors
    /// [`ClaimError`].
    pub async fn claim(&self, thing: Resource) -> Result<Ownership, ClaimError> {
        let key = keys::owner(&thing);
        loop {
            let found = self.metadata.get(&key).await?;
            let last = found.as_ref().map(parse).transpose()?;
            let epoch = Epoch(last.as_ref().map_or(1, |last| last.epoch.0 + 1));
            let mut conditions = vec![Condition::unchanged(key.as_str(), found.as_ref()), self.alive.clone()];
            let other =
                last.as_ref().and_then(|last| last.writer.as_ref()).filter(|last| **last != self.writer);
            conditions.extend(other.map(|other| Condition::absent(keys::writer(other))));
            let put = put(&key, &Owner { epoch, writer: Some(self.writer.clone()) });
            let error = match self.metadata.put_if(put, &conditions).await {
                Ok(revision) => {
                    let conditions = [Condition::at(key, revision), self.alive.clone()];
                    return Ok(Ownership { metadata: self.metadata.clone(), thing, epoch, conditions });
                }
                Err(error) => error,
            };
            match (error, last) {
                // Another session has claimed the resource first. Read its entry.
                (MetadataError::Conflict { key: changed, .. }, _) if changed == key => {}
                (MetadataError::Conflict { key, found: None }, _) if key == self.alive.key => {
                    return Err(ClaimError::SessionOver { writer: self.writer.clone() });
                }
                (MetadataError::Conflict { .. }, Some(by)) => return Err(ClaimError::Held { thing, by }),
                (other, _) => return Err(other.into()),
            }
        }
    }

    /// Ends the session: whatever it owns is free at once.
    ///
    /// # Errors
    /// [`MetadataError`]; the lease ends by itself then.
    pub async fn end(self) -> Result<(), MetadataError> {
        self.metadata.revoke(self.lease).await
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        self.keeper.abort();
    }
}

/// Renews a lease until the store reports that it has expired.
async fn keep(metadata: Arc<dyn Metadata>, lease: LeaseId, every: Duration) {
    loop {
        tokio::time::sleep(every).await;
        match metadata.keep_alive(lease).await {
            Ok(()) => {}
            Err(MetadataError::NoSuchLease(_)) => {
                tracing::warn!(
                    lease = lease.0,
                    "a writer's lease expired before it could be renewed; check the connection to the \
                     metadata store"
                );
                return;
            }
            Err(error) => tracing::warn!(%error, "cannot renew a writer's lease; retrying"),
        }
    }
}

/// The right to write on behalf of a resource, until the store fences the owner.
pub struct Ownership {
    metadata: Arc<dyn Metadata>,
    thing: Resource,
    epoch: Epoch,
    /// That the owner's entry is as we wrote it, and that our lease lives.
    conditions: [Condition; 2],
}

impl Ownership {
    /// Its epoch, above those of all owners before.
    #[must_use]
    pub fn epoch(&self) -> Epoch {
        self.epoch
    }

    /// As [`Metadata::put_if`], and only while this is the owner.
    ///
    /// # Errors
    /// [`OwnedError`].
    pub async fn put_if(&self, put: Put, conditions: &[Condition]) -> Result<Revision, OwnedError> {
        let written = self.metadata.put_if(put, &self.with(conditions)).await;
        self.explain(written)
    }

    /// As [`Metadata::delete_if`], and only while this is the owner.
    ///
    /// # Errors
    /// [`OwnedError`].
    pub async fn delete_if(&self, key: &str, conditions: &[Condition]) -> Result<Revision, OwnedError> {
        let deleted = self.metadata.delete_if(key, &self.with(conditions)).await;
        self.explain(deleted)
    }

    /// Asks the store whether this is the owner still.
    ///
    /// # Errors
    /// [`OwnedError`].
    pub async fn confirm(&self) -> Result<(), OwnedError> {
        // No writer has an empty name, so this only checks the conditions.
        self.delete_if(&keys::writer(""), &[]).await.map(drop)
    }

    /// Releases the resource, so that the next owner need not wait for the lease to expire.
    ///
    /// # Errors
    /// [`OwnedError`].
    pub async fn release(self) -> Result<(), OwnedError> {
        let put = put(&self.conditions[0].key, &Owner { epoch: self.epoch, writer: None });
        self.put_if(put, &[]).await.map(drop)
    }

    fn with(&self, conditions: &[Condition]) -> Vec<Condition> {
        [&self.conditions, conditions].concat()
    }

    /// Tells a lost ownership from another conflict.
    fn explain(&self, written: Result<Revision, MetadataError>) -> Result<Revision, OwnedError> {
        let [owner, alive] = &self.conditions;
        let by = match written {
            Err(MetadataError::Conflict { key, found }) if key == owner.key => found,
            Err(MetadataError::Conflict { key, .. }) if key == alive.key => None,
            other => return Ok(other?),
        };
        let by = by.as_deref().map(parse).transpose()?;
        Err(OwnedError::Fenced { thing: self.thing.clone(), by })
    }
}

fn put(key: &str, owner: &Owner) -> Put {
    // It has fields with names, and nothing else.
    Put::new(key, serde_json::to_vec(owner).expect("an owner is JSON"))
}

fn parse(entry: &Entry) -> Result<Owner, MetadataError> {
    serde_json::from_slice(&entry.value)
        .map_err(|error| MetadataError::Malformed { key: entry.key.clone(), reason: error.to_string() })
}
