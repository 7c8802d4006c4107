//! The handle of the embedded metadata store.

use std::sync::{Arc, Mutex, Weak};
use std::thread::JoinHandle;
use std::time::Duration;

use thalweg::Log;
use thalweg::internal::LogExt;
use thalweg_io::fork::ProcessLocal;
use thalweg_io::mutex::lock;
use tokio::sync::{mpsc, oneshot};

use super::decide::Operation;
use super::journal::{Journal, OpenError};
use super::turn::{Published, Request, Turns};
use super::watch::EmbeddedWatch;
use crate::leases::{
    Condition, Entry, Lease, LeaseId, Listing, Metadata, MetadataError, MetadataFuture, Put, Revision, Watch,
};

/// The most requests that are queued for the thread. Further callers wait.
const QUEUE_MAX: usize = 1024;

/// Metadata in an engine's log. Cheap to clone. All handles on one engine share their state.
///
/// A lease runs by the machine's monotonic clock, and has its whole time again after a restart.
#[derive(Clone)]
pub struct Embedded {
    /// Dropping the last sender wakes the thread, which takes a lock.
    queue: Arc<ProcessLocal<mpsc::Sender<Request>>>,
    shown: Arc<Published>,
}

/// The store that was last opened on an engine.
struct Opened {
    queue: mpsc::WeakSender<Request>,
    shown: Weak<Published>,
    thread: JoinHandle<()>,
}

impl Opened {
    /// Another handle, unless the store has stopped or is about to.
    fn share(&self) -> Option<Embedded> {
        let store = Embedded::new(self.queue.upgrade()?, self.shown.upgrade()?);
        (!store.queue.is_closed() && store.shown.look(|_| ()).is_ok()).then_some(store)
    }
}

impl Embedded {
    fn new(queue: mpsc::Sender<Request>, shown: Arc<Published>) -> Embedded {
        Embedded { queue: Arc::new(ProcessLocal::new(queue)), shown }
    }

    /// Opens the metadata of an engine and reads all of it, unless it is open already. It blocks.
    ///
    /// # Errors
    /// [`OpenError`].
    pub fn open(log: &Log) -> Result<Embedded, OpenError> {
        let opened = log.extension::<Mutex<Option<Opened>>>();
        let mut opened = lock(&opened);
        if let Some(store) = opened.as_ref().and_then(Opened::share) {
            return Ok(store);
        }
        if let Some(previous) = opened.take() {
            // It may still be writing the requests that its last handle left in the queue.
            let _ = previous.thread.join();
        }
        let (journal, table) = Journal::open(log)?;
        let (queue, inbox) = mpsc::channel(QUEUE_MAX);
        let (turns, shown) = Turns::new(journal, table, inbox);
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build();
        let runtime = runtime.map_err(OpenError::Thread)?;
        let thread = std::thread::Builder::new().name("thalweg-metadata".to_owned());
        // It ends when the last clone is gone, or with the engine.
        let spawned = thalweg_io::signals::blocked(|| thread.spawn(move || runtime.block_on(turns.run())));
        let thread = spawned.map_err(OpenError::Thread)?;
        *opened = Some(Opened { queue: queue.downgrade(), shown: Arc::downgrade(&shown), thread });
        Ok(Embedded::new(queue, shown))
    }

    async fn look<T>(&self, at: impl FnOnce(&super::table::Table) -> T) -> Result<T, MetadataError> {
        if self.shown.is_shared {
            self.ask(Operation::CatchUp).await?;
        }
        self.shown.look(at)
    }

    async fn ask(&self, ask: Operation) -> Result<Revision, MetadataError> {
        self.shown.check_process()?;
        let (reply, answer) = oneshot::channel();
        let sent = self.queue.send(Request { ask, reply }).await;
        sent.map_err(|_| self.shown.ending())?;
        answer.await.map_err(|_| self.shown.ending())?
    }
}

impl Metadata for Embedded {
    fn get<'a>(&'a self, key: &'a str) -> MetadataFuture<'a, Option<Entry>> {
        Box::pin(self.look(|table| table.get(key).cloned()))
    }

    fn list<'a>(&'a self, prefix: &'a str) -> MetadataFuture<'a, Listing> {
        Box::pin(self.look(|table| table.list(prefix)))
    }

    fn put_if<'a>(&'a self, put: Put, conditions: &'a [Condition]) -> MetadataFuture<'a, Revision> {
        Box::pin(async {
            put.check()?;
            self.ask(Operation::Put(put, conditions.to_vec())).await
        })
    }

    fn delete_if<'a>(&'a self, key: &'a str, conditions: &'a [Condition]) -> MetadataFuture<'a, Revision> {
        Box::pin(self.ask(Operation::Delete(key.to_owned(), conditions.to_vec())))
    }

    fn watch(&self, prefix: &str, after: Option<Revision>) -> Box<dyn Watch> {
        Box::new(EmbeddedWatch { shown: self.shown.clone(), prefix: prefix.to_owned(), after })
    }

    fn grant(&self, ttl: Duration) -> MetadataFuture<'_, Lease> {
        Box::pin(async move {
            let revision = self.ask(Operation::Grant(ttl)).await?;
            Ok(Lease { id: LeaseId(revision.0), ttl })
        })
    }

    fn keep_alive(&self, lease: LeaseId) -> MetadataFuture<'_, ()> {
        Box::pin(async move { self.ask(Operation::KeepAlive(lease)).await.map(drop) })
    }

    fn revoke(&self, lease: LeaseId) -> MetadataFuture<'_, ()> {
        Box::pin(async move { self.ask(Operation::Revoke(lease)).await.map(drop) })
    }
}

#[cfg(test)]
mod tests {
    use thalweg::{Config, Engine};

    use super::*;

    const TTL: Duration = Duration::from_secs(60);

    /// A store that runs on the test's runtime, and so on its paused clock.
    fn open(dir: &std::path::Path) -> (Engine, Embedded) {
        let engine = Engine::open(Config::small(dir)).unwrap();
        let (journal, table) = Journal::open(&engine).unwrap();
        let (queue, inbox) = mpsc::channel(QUEUE_MAX);
        let (turns, shown) = Turns::new(journal, table, inbox);
        tokio::spawn(turns.run());
        (engine, Embedded::new(queue, shown))
    }

    async fn is_there_after(store: &Embedded, time: Duration) -> bool {
        tokio::time::advance(time).await;
        // Any write also ends the leases that have expired.
        store.put_if(Put::new("/other", ""), &[]).await.unwrap();
        store.get("/leased").await.unwrap().is_some()
    }

    #[tokio::test(start_paused = true)]
    async fn a_lease_has_its_whole_time_again_after_a_renewal_and_after_a_restart() {
        // A running blocking task keeps the clock from jumping while the disk works.
        let (_held, released) = std::sync::mpsc::channel::<()>();
        tokio::task::spawn_blocking(move || released.recv());
        let (dir, moment) = (tempfile::tempdir().unwrap(), Duration::from_millis(1));
        let (engine, store) = open(dir.path());
        let lease = store.grant(TTL).await.unwrap().id;
        store.put_if(Put::new("/leased", "").with_lease(lease), &[]).await.unwrap();
        assert!(is_there_after(&store, TTL - moment).await);
        store.keep_alive(lease).await.unwrap();
        assert!(is_there_after(&store, TTL - moment).await);
        engine.close().unwrap();
        drop(store);
        let (_engine, store) = open(dir.path());
        assert!(is_there_after(&store, TTL - moment).await);
        assert!(!is_there_after(&store, 2 * moment).await);
    }
}
