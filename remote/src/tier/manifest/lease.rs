//! The optional upload lease. The owner holds a lease on each shard in a metadata store, and publishes the
//! manifest version there.
//!
//! A second owner waits while the lease is held, and an owner that lost it is rejected before its next
//! commit. The lease only avoids contention: an owner can be paused between the check and the commit, so
//! safety comes from the fencing in `log.rs`.

use std::sync::Arc;
use std::time::Duration;

use super::catalog::Catalog;
use crate::leases::keys::{self, Resource};
use crate::leases::owner::{ClaimError, OwnedError, Owner, Ownership, Session};
use crate::leases::{Metadata, Put};
use crate::tier::error::TierError;

/// Where the upload lease comes from.
pub struct LeaseTerms {
    /// The metadata store, which all potential owners must share.
    pub metadata: Arc<dyn Metadata>,
    /// How long an unresponsive owner keeps others out.
    pub ttl: Duration,
}

/// The upload lease, whether or not it is currently held.
pub(crate) struct UploadLease {
    terms: LeaseTerms,
    /// The URL of the object store, which names the lease.
    url: String,
    /// The identity of the data directory, with which the names of its sessions begin.
    owner: String,
    shards: usize,
    session: Option<Session>,
    /// The claims that are held, in the order of the shards.
    held: Vec<Ownership>,
}

/// The summary of a manifest version that is published in the metadata store.
pub(crate) fn head(catalog: &Catalog) -> String {
    let Catalog { number, crc, epoch, owner, .. } = catalog;
    serde_json::json!({ "step": number, "crc32c": crc, "epoch": epoch, "owner": format!("{owner:032x}") })
        .to_string()
}

impl UploadLease {
    pub(crate) fn new(terms: LeaseTerms, url: &str, owner: u128, shards: usize) -> UploadLease {
        let owner = format!("{owner:032x}");
        UploadLease { terms, url: url.to_owned(), owner, shards, session: None, held: Vec::new() }
    }

    /// Asks the metadata store whether this log holds all shards. Returns false if the lease has expired and
    /// no other owner has claimed it, so that it may be [taken](Self::take) again.
    ///
    /// # Errors
    /// [`TierError::Lease`] if the outcome is unknown, and [`TierError::LeaseLost`] if another owner has the
    /// lease.
    pub(crate) async fn is_held(&mut self) -> Result<bool, TierError> {
        if self.held.len() < self.shards {
            return Ok(false);
        }
        self.confirm().await
    }

    /// Takes the lease.
    ///
    /// # Errors
    /// [`TierError::Lease`] while the lease is unavailable, and [`TierError::LeaseLost`].
    pub(crate) async fn take(&mut self) -> Result<(), TierError> {
        if self.confirm().await? { Ok(()) } else { self.as_owner(None).await }
    }

    /// Confirms the claims. If the session has expired, it forgets the session and returns false.
    async fn confirm(&mut self) -> Result<bool, TierError> {
        match self.as_owner(None).await {
            Err(TierError::Lease(ClaimError::SessionOver { .. })) => {
                (self.session, self.held) = (None, Vec::new());
                Ok(false)
            }
            done => done.map(|()| true),
        }
    }

    /// Publishes the [`head`] of the catalog.
    ///
    /// # Errors
    /// As [`take`](Self::take).
    pub(crate) async fn publish(&mut self, head: String) -> Result<(), TierError> {
        self.as_owner(Some(Put::new(keys::manifest(&self.url), head))).await
    }

    async fn as_owner(&mut self, put: Option<Put>) -> Result<(), TierError> {
        let writer = self.claim().await?;
        // All owners claim shards in the same order, so the first shard stands for all.
        let done = match put {
            Some(put) => self.held[0].put_if(put, &[]).await.map(drop),
            None => self.held[0].confirm().await,
        };
        // Metadata that was restored from a backup may name an earlier process of this directory as the
        // owner.
        let is_ours = |by: &Owner| by.writer.as_ref().is_some_and(|writer| writer.starts_with(&self.owner));
        done.map_err(|error| match error {
            OwnedError::Fenced { by, .. } if by.as_ref().is_none_or(is_ours) => {
                ClaimError::SessionOver { writer }.into()
            }
            OwnedError::Metadata(error) => ClaimError::from(error).into(),
            lost => TierError::LeaseLost(lost),
        })
    }

    /// Claims the shards that are not held yet. Returns the session's name.
    async fn claim(&mut self) -> Result<String, ClaimError> {
        let LeaseTerms { metadata, ttl } = &self.terms;
        let session = match &mut self.session {
            Some(session) => session,
            none => {
                keys::check_layout(&**metadata).await?;
                none.insert(Session::begin(metadata.clone(), &self.owner, *ttl).await?)
            }
        };
        for shard in self.held.len()..self.shards {
            let resource = Resource::Shard { directory: self.url.clone(), shard: shard as u16 };
            self.held.push(session.claim(resource).await?);
        }
        Ok(session.writer().to_owned())
    }
}
