//! The handle of the etcd metadata store.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use etcd_client::{DeleteOptions, GetOptions, KeyValue, PutOptions, TxnOp};

use super::attempt::{Decided, MARK_TTL, Mark, MarkLease, Marks};
use super::options::EtcdOptions;
use super::request::{Failure, Members};
use super::watch::EtcdWatch;
use crate::leases::{
    Condition, Entry, Lease, LeaseId, Listing, Metadata, MetadataError, MetadataFuture, Put, Revision, Watch,
};
use crate::store::OperationStats;

/// How often a write begins anew that lost to somebody whom it can't name any more.
const ROUNDS_MAX: usize = 8;

/// Metadata in etcd. Cheap to clone. It connects when it is asked something, and again when it has to.
#[derive(Clone)]
pub struct Etcd {
    shared: Arc<Shared>,
}

pub(super) struct Shared {
    pub(super) members: Members,
    /// The endpoints, for messages.
    pub(super) name: String,
    marks: Marks,
}

impl Etcd {
    /// A client of the etcd that has these members, as `http://host:2379`. Call it in a tokio runtime, which
    /// must stay as long as the client is used.
    ///
    /// # Errors
    /// [`MetadataError::Refused`] if an endpoint is none.
    pub async fn connect(endpoints: &[String]) -> Result<Etcd, MetadataError> {
        Etcd::connect_with(endpoints, &EtcdOptions::default()).await
    }

    /// Like [`connect`](Self::connect), with certificates for `https://` endpoints and a login. The login
    /// happens with the first request, and again whenever the token has expired.
    ///
    /// # Errors
    /// [`MetadataError::Refused`] if an endpoint or an option is invalid.
    pub async fn connect_with(endpoints: &[String], options: &EtcdOptions) -> Result<Etcd, MetadataError> {
        if endpoints.iter().any(|endpoint| endpoint.contains('@')) {
            let reason = "an endpoint must not contain a login: set ETCDCTL_USER and ETCDCTL_PASSWORD";
            return Err(Failure::Refused(reason.to_owned()).at("etcd", None));
        }
        let name = format!("etcd at {}", endpoints.join(", "));
        let members = Members::at(endpoints, options).await.map_err(|failure| failure.at(&name, None))?;
        Ok(Etcd { shared: Arc::new(Shared { members, name, marks: Marks::default() }) })
    }

    /// The latency, retries and errors of the requests so far, by operation: `get`, `list`, `txn`, `watch`,
    /// and those that start with `lease_`.
    #[must_use]
    pub fn stats(&self) -> BTreeMap<&'static str, OperationStats> {
        self.shared.members.stats.operations()
    }
}

impl Shared {
    /// Everything below `prefix`.
    pub(super) async fn list(&self, prefix: &str) -> Result<Listing, MetadataError> {
        let options = GetOptions::new().with_prefix();
        let found = self.members.ask("list", |member| {
            let (mut kv, options) = (member.kv.clone(), options.clone());
            async move { kv.get(prefix, Some(options)).await }
        });
        let found = found.await.map_err(|failure| failure.at(&self.name, None))?;
        let revision = found.header().map_or(0, |header| header.revision());
        Ok(Listing { revision: Revision(revision as u64), entries: found.kvs().iter().map(entry).collect() })
    }

    /// Writes once if all conditions hold. `lease` is what the write names.
    async fn write(
        &self,
        write: TxnOp,
        lease: Option<LeaseId>,
        conditions: &[Condition],
    ) -> Result<Revision, MetadataError> {
        for _ in 0..ROUNDS_MAX {
            let mut mark = self.mark().await?;
            let txn = mark.once(conditions, write.clone());
            let asked = AtomicU64::new(0);
            let answer = self.members.ask("txn", |member| {
                asked.fetch_add(1, Ordering::Relaxed);
                let (mut kv, txn) = (member.kv.clone(), txn.clone());
                async move { kv.txn(txn).await }
            });
            let (decided, refused) = match answer.await {
                Ok(answer) => (mark.read(&answer, conditions), !answer.succeeded()),
                Err(Failure::NoLease) => {
                    if let Some(lease) = lease {
                        self.check_lease(lease).await?;
                    }
                    // So it is that of the mark.
                    (Decided::Unknown, true)
                }
                Err(failure) => return Err(failure.at(&self.name, lease)),
            };
            match decided {
                Decided::Unknown => {
                    // This process slept for long, or etcd was made anew: the other marks are gone as well.
                    self.marks.clear();
                    // Asked once and refused, it has not happened and never will.
                    if refused && asked.into_inner() == 1 {
                        continue;
                    }
                    let reason = "the mark of a write is gone, and with it what became of it".to_owned();
                    return Err(MetadataError::Unavailable { store: self.name.clone(), reason });
                }
                Decided::LostBefore => self.marks.give_back(mark),
                Decided::Won(revision) => {
                    self.marks.give_back(mark);
                    return Ok(revision);
                }
                Decided::Lost(key, found) => {
                    self.marks.give_back(mark);
                    return Err(MetadataError::Conflict { key, found: found.map(Box::new) });
                }
            }
        }
        let reason = format!("the outcome of a write is still unknown after {ROUNDS_MAX} attempts");
        Err(MetadataError::Unavailable { store: self.name.clone(), reason })
    }

    async fn mark(&self) -> Result<Mark, MetadataError> {
        if let Some(mark) = self.marks.take() {
            return Ok(mark);
        }
        let granted = Instant::now();
        let lease = self.grant(MARK_TTL).await?;
        Ok(self.marks.renew(MarkLease { id: lease.id.0 as i64, granted }))
    }

    /// A lost answer leaves a lease that ends by itself.
    async fn grant(&self, ttl: Duration) -> Result<Lease, MetadataError> {
        let seconds = ttl.as_millis().div_ceil(1000).max(1) as i64;
        let granted = self.members.ask("lease_grant", |member| {
            let mut lease = member.lease.clone();
            async move { lease.grant(seconds, None).await }
        });
        let granted = granted.await.map_err(|failure| failure.at(&self.name, None))?;
        Ok(Lease { id: LeaseId(granted.id() as u64), ttl: Duration::from_secs(granted.ttl() as u64) })
    }

    async fn check_lease(&self, id: LeaseId) -> Result<(), MetadataError> {
        let left = self.members.ask("lease_time_to_live", |member| {
            let mut lease = member.lease.clone();
            async move { lease.time_to_live(id.0 as i64, None).await }
        });
        let left = left.await.map_err(|failure| failure.at(&self.name, Some(id)))?;
        if left.ttl() > 0 { Ok(()) } else { Err(MetadataError::NoSuchLease(id)) }
    }
}

impl Metadata for Etcd {
    fn get<'a>(&'a self, key: &'a str) -> MetadataFuture<'a, Option<Entry>> {
        Box::pin(async move {
            let found = self.shared.members.ask("get", |member| {
                let mut kv = member.kv.clone();
                async move { kv.get(key, None).await }
            });
            let found = found.await.map_err(|failure| failure.at(&self.shared.name, None))?;
            Ok(found.kvs().first().map(entry))
        })
    }

    fn list<'a>(&'a self, prefix: &'a str) -> MetadataFuture<'a, Listing> {
        Box::pin(self.shared.list(prefix))
    }

    fn put_if<'a>(&'a self, put: Put, conditions: &'a [Condition]) -> MetadataFuture<'a, Revision> {
        Box::pin(async move {
            put.check()?;
            let options = put.lease.map(|lease| PutOptions::new().with_lease(lease.0 as i64));
            let write = TxnOp::put(put.key, put.value, options);
            self.shared.write(write, put.lease, conditions).await
        })
    }

    fn delete_if<'a>(&'a self, key: &'a str, conditions: &'a [Condition]) -> MetadataFuture<'a, Revision> {
        Box::pin(self.shared.write(TxnOp::delete(key, None::<DeleteOptions>), None, conditions))
    }

    fn watch(&self, prefix: &str, after: Option<Revision>) -> Box<dyn Watch> {
        Box::new(EtcdWatch::new(self.shared.clone(), prefix, after))
    }

    fn grant(&self, ttl: Duration) -> MetadataFuture<'_, Lease> {
        Box::pin(self.shared.grant(ttl))
    }

    fn keep_alive(&self, id: LeaseId) -> MetadataFuture<'_, ()> {
        Box::pin(async move {
            let kept = self.shared.members.ask("lease_keep_alive", |member| {
                let mut lease = member.lease.clone();
                // The stream is for this one answer: nothing of it has to survive a change of leaders.
                async move { lease.keep_alive(id.0 as i64).await.map(drop) }
            });
            kept.await.map_err(|failure| failure.at(&self.shared.name, Some(id)))
        })
    }

    fn revoke(&self, id: LeaseId) -> MetadataFuture<'_, ()> {
        Box::pin(async move {
            let revoked = self.shared.members.ask("lease_revoke", |member| {
                let mut lease = member.lease.clone();
                async move { lease.revoke(id.0 as i64).await }
            });
            match revoked.await {
                Ok(_) | Err(Failure::NoLease) => Ok(()),
                Err(failure) => Err(failure.at(&self.shared.name, Some(id))),
            }
        })
    }
}

/// An entry as etcd has it.
pub(super) fn entry(kv: &KeyValue) -> Entry {
    Entry {
        key: String::from_utf8_lossy(kv.key()).into_owned(),
        value: kv.value().to_vec().into(),
        revision: Revision(kv.mod_revision() as u64),
        lease: (kv.lease() != 0).then_some(LeaseId(kv.lease() as u64)),
    }
}
