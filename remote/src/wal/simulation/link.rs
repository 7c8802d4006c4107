//! One process's connection to the store: slow, faulty, and sometimes paused.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::watch;
use tokio::time::sleep;

use crate::store::{
    Created, Failure, Memory, Multipart, ObjectInfo, ObjectStore, Operation, StoreError, StoreFuture,
};

pub(super) fn ms(range: Range<u64>) -> Duration {
    Duration::from_millis(fastrand::u64(range))
}

pub(super) struct Link {
    pub bucket: Memory,
    pub fault_percent: Arc<AtomicU32>,
    pub is_paused: watch::Sender<bool>,
}

impl Link {
    async fn travel(&self) {
        sleep(ms(2..30)).await;
        let _ = self.is_paused.subscribe().wait_for(|is_paused| !is_paused).await;
    }

    fn is_faulty(&self) -> bool {
        fastrand::u32(..100) < self.fault_percent.load(Ordering::Relaxed)
    }

    async fn send<T>(
        &self,
        operation: Operation,
        name: &str,
        request: StoreFuture<'_, T>,
    ) -> Result<T, StoreError> {
        let (store, name, reason) = ("link:".to_owned(), name.to_owned(), "a simulated fault".to_owned());
        let failed = |failure| Err(StoreError { store, operation, name, failure, reason });
        self.travel().await;
        let fault = if self.is_faulty() { fastrand::u32(..6) } else { u32::MAX };
        match fault {
            0 => return failed(Failure::Other),
            1 => return failed(Failure::Throttled),
            2 => std::future::pending().await,
            3 => sleep(ms(100..900)).await,
            4 if matches!(operation, Operation::Get | Operation::GetRange) => {
                return failed(Failure::NotFound);
            }
            _ => {}
        }
        let response = request.await;
        self.travel().await;
        if fault == 5 { failed(Failure::Unreachable) } else { response }
    }
}

impl ObjectStore for Link {
    fn url(&self) -> &str {
        "link:"
    }

    fn create<'a>(&'a self, name: &'a str, bytes: Bytes) -> StoreFuture<'a, Created> {
        if fastrand::u32(..4) == 0 && self.is_faulty() {
            // It arrives long after its sender has given up, or has died.
            let (bucket, name) = (self.bucket.clone(), name.to_owned());
            tokio::spawn(async move {
                sleep(ms(100..8000)).await;
                bucket.create(&name, bytes).await
            });
            return Box::pin(std::future::pending());
        }
        Box::pin(self.send(Operation::Create, name, self.bucket.create(name, bytes)))
    }

    fn multipart<'a>(&'a self, name: &'a str, step: Multipart<'a>) -> StoreFuture<'a, String> {
        Box::pin(self.send(Operation::Multipart, name, self.bucket.multipart(name, step)))
    }

    /// The trial would take more requests than most processes make.
    fn enforces_conditional_create(&self) -> StoreFuture<'_, bool> {
        Box::pin(async { Ok(true) })
    }

    fn get<'a>(&'a self, name: &'a str) -> StoreFuture<'a, Bytes> {
        Box::pin(self.send(Operation::Get, name, self.bucket.get(name)))
    }

    fn get_range<'a>(&'a self, name: &'a str, range: Range<u64>) -> StoreFuture<'a, Bytes> {
        Box::pin(self.send(Operation::GetRange, name, self.bucket.get_range(name, range)))
    }

    fn info<'a>(&'a self, name: &'a str) -> StoreFuture<'a, Option<ObjectInfo>> {
        Box::pin(self.send(Operation::Info, name, self.bucket.info(name)))
    }

    fn list<'a>(&'a self, prefix: &'a str, after: &'a str, max: usize) -> StoreFuture<'a, Vec<ObjectInfo>> {
        Box::pin(self.send(Operation::List, prefix, self.bucket.list(prefix, after, max)))
    }

    fn delete<'a>(&'a self, name: &'a str) -> StoreFuture<'a, ()> {
        Box::pin(self.send(Operation::Delete, name, self.bucket.delete(name)))
    }
}
