//! An object store that takes no write until it is known to be the cluster's.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use thalweg_remote::store::{
    Created, Failure, Multipart, ObjectInfo, ObjectStore, Operation, Page, StoreError, StoreFuture,
};
use tokio::sync::watch;

/// What a node knows about its store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// Writes wait, for this reason.
    Pending(String),
    /// Writes wait, because the cluster has no store yet.
    Unused,
    /// It is the cluster's, and has passed the trial of conditional create.
    Verified,
    /// All requests fail as in an outage, for this reason.
    Wrong(String),
}

pub(crate) struct GatedStore {
    pub store: Arc<dyn ObjectStore>,
    pub verdict: watch::Receiver<Verdict>,
}

impl GatedStore {
    fn pass<'a, T: 'a>(
        &'a self,
        operation: Operation,
        name: &'a str,
        request: impl FnOnce() -> StoreFuture<'a, T> + Send + 'a,
    ) -> StoreFuture<'a, T> {
        if *self.verdict.borrow() == Verdict::Verified {
            return request();
        }
        let writes = matches!(operation, Operation::Create | Operation::Multipart | Operation::Delete);
        Box::pin(async move {
            let mut verdicts = self.verdict.clone();
            let is_decided = |it: &Verdict| !writes || matches!(it, Verdict::Verified | Verdict::Wrong(_));
            let verdict = verdicts.wait_for(is_decided).await.map(|it| it.clone());
            let reason = match verdict {
                Ok(Verdict::Wrong(reason)) => reason,
                Ok(_) => return request().await,
                Err(_) => "the node is shutting down".to_owned(),
            };
            let (store, name) = (self.url().to_owned(), name.to_owned());
            Err(StoreError { store, operation, name, failure: Failure::Unreachable, reason })
        })
    }
}

impl ObjectStore for GatedStore {
    fn url(&self) -> &str {
        self.store.url()
    }

    fn create<'a>(&'a self, name: &'a str, bytes: Bytes) -> StoreFuture<'a, Created> {
        self.pass(Operation::Create, name, move || self.store.create(name, bytes))
    }

    /// The trial writes, so it is part of the verification.
    fn enforces_conditional_create(&self) -> StoreFuture<'_, bool> {
        Box::pin(async { Ok(true) })
    }

    fn multipart<'a>(&'a self, name: &'a str, step: Multipart<'a>) -> StoreFuture<'a, String> {
        self.pass(Operation::Multipart, name, move || self.store.multipart(name, step))
    }

    fn get<'a>(&'a self, name: &'a str) -> StoreFuture<'a, Bytes> {
        self.pass(Operation::Get, name, move || self.store.get(name))
    }

    fn read_back<'a>(&'a self, name: &'a str) -> StoreFuture<'a, (u64, u32)> {
        self.pass(Operation::Get, name, move || self.store.read_back(name))
    }

    /// Its first call tests the store's checksums with a write.
    fn attest<'a>(&'a self, name: &'a str) -> StoreFuture<'a, Option<(u64, u32)>> {
        self.pass(Operation::Create, name, move || self.store.attest(name))
    }

    fn get_range<'a>(&'a self, name: &'a str, range: Range<u64>) -> StoreFuture<'a, Bytes> {
        self.pass(Operation::GetRange, name, move || self.store.get_range(name, range))
    }

    fn info<'a>(&'a self, name: &'a str) -> StoreFuture<'a, Option<ObjectInfo>> {
        self.pass(Operation::Info, name, move || self.store.info(name))
    }

    fn list<'a>(&'a self, prefix: &'a str, after: &'a str, max: usize) -> StoreFuture<'a, Vec<ObjectInfo>> {
        self.pass(Operation::List, prefix, move || self.store.list(prefix, after, max))
    }

    fn list_page<'a>(
        &'a self,
        prefix: &'a str,
        after: &'a str,
        max: usize,
        token: Option<&'a str>,
    ) -> StoreFuture<'a, Page> {
        self.pass(Operation::List, prefix, move || self.store.list_page(prefix, after, max, token))
    }

    fn delete<'a>(&'a self, name: &'a str) -> StoreFuture<'a, ()> {
        self.pass(Operation::Delete, name, move || self.store.delete(name))
    }
}
