//! Connects read-only logs to tiered storage, which another crate reads for them.

use std::path::Path;
use std::rc::Rc;
use std::sync::{Arc, OnceLock, mpsc};

use thalweg_io::{BLOCK, MemoryBackend, Reactor, Region, signals};

use crate::api::engine::Engine;
use crate::api::fetching::{FetchKind, FetchOptions, send};
use crate::api::links::make_log;
use crate::api::log::Log;
use crate::api::partition::{Partition, ShardLink};
use crate::api::ticket::Ticket;
use crate::config::Config;
use crate::config::memory::resolved;
use crate::config::sizes::Sizes;
use crate::ids::{Offset, PartitionId, ShardId};
use crate::mailbox::Mailbox;
use crate::mailbox::fetch::{FetchError, Found, ReadFrom};
use crate::mailbox::query::{PartitionInfo, QueryRequest};
use crate::mailbox::remote::{RemoteLog, StoreListing, StoredPartition};
use crate::manifest::Manifest;
use crate::recovery::open::{OpenError, superblock};
use crate::recovery::recover::{RecoveryReport, ShardPlace, new_core};
use crate::recovery::replay::empty_state;
use crate::scheduler::Device;
use crate::shard::thread::{Opened, live};
use crate::shard::turn::Shard;
use crate::state::State;
use crate::state::core::ManifestPair;
use crate::superblock::Superblock;

/// Makes the reader of a log's store, from the log's directory and identity. It must do no work yet.
pub type OpenArchive = Arc<dyn Fn(&Path, u128) -> Arc<dyn RemoteLog> + Send + Sync>;

static DEFAULT: OnceLock<OpenArchive> = OnceLock::new();

/// Gives an archive to each view and read-only engine that the process opens from now on. Only the first call
/// has an effect.
pub fn set_default_archive(open: OpenArchive) {
    let _ = DEFAULT.set(open);
}

pub(super) fn default_archive() -> Option<&'static OpenArchive> {
    DEFAULT.get()
}

/// Gives a log its archive, in place of any tier that has served its remote records.
pub fn attach_archive(log: &Log, data_dir: &Path, open: &OpenArchive) {
    let absolute = std::path::absolute(data_dir).unwrap_or_else(|_| data_dir.to_owned());
    let archive = open(&absolute, log.identity());
    for link in log.links() {
        Ticket::query(&link.mailbox, |slot| QueryRequest::Archive(archive.clone(), slot)).wait();
    }
}

/// What tiered storage has of a partition. None if its description has that already.
type Probed = Result<Option<Found>, FetchError>;

/// Asks what `info` lacks about tiered storage. The request is sent at once. It fails with
/// [`FetchError::NotOnDisk`] if the log was opened without its store.
pub(super) fn probe(link: &ShardLink, info: &PartitionInfo) -> impl Future<Output = Probed> + use<> {
    let ask =
        || send(info.id, link, ReadFrom::Offset(Offset(0)), FetchOptions::default(), FetchKind::Probe, false);
    // A partition keeps its records in the store when its tiering is turned off.
    let may_be_stored = info.config.tiered || info.local_start > Offset(0);
    let asked = (may_be_stored && info.store_end.is_none()).then(ask);
    async move { if let Some(asked) = asked { asked.await.map(Some) } else { Ok(None) } }
}

/// Adds the result of [`probe`] to `info`. Only a failure of the store is an error.
pub(super) fn cover(info: &mut PartitionInfo, probed: Probed) -> Result<(), FetchError> {
    match probed {
        Ok(Some(Found { log_start, stored, .. })) => {
            // Both ends may have moved since `info` was taken.
            let (end, size) = stored.unwrap_or_default();
            info.log_start = log_start.min(info.local_start);
            (info.store_bytes, info.store_unpacked_bytes) = (size.bytes, size.unpacked_bytes);
            info.store_end = Some(end.min(info.flushed)).filter(|end| *end > Offset(0));
        }
        Err(error @ (FetchError::History { .. } | FetchError::CorruptHistory { .. })) => return Err(error),
        Ok(None) | Err(_) => {}
    }
    Ok(())
}

/// A shard that serves `state`, and writes nothing.
pub(super) fn read_only_shard(
    reactor: &Reactor,
    config: &Arc<Config>,
    superblock: Superblock,
    state: State,
    device: Arc<Device>,
) -> (Shard, Opened) {
    let (place, limits) = (ShardPlace::new(state.shard, superblock), &config.limits);
    let mailbox =
        Mailbox::new(state.shard, limits.queue_requests_max, limits.queue_bytes_max, reactor.wake());
    let (mailbox, pair) = (Arc::new(mailbox), ManifestPair { manifest: Manifest::default(), file: None });
    let core = new_core(reactor.clone(), place, config.clone(), state, device, mailbox.clone(), pair);
    let opened = Opened {
        mailbox,
        ahead: core.ahead.clone(),
        report: RecoveryReport::default(),
        directory: superblock.directory,
        wal_file_bytes: superblock.wal_file_bytes,
        partitions: Vec::new(),
    };
    (Shard::read_only(Rc::new(core)), opened)
}

/// A read-only log without files, whose partitions are those of a store. Cheap to clone.
#[derive(Clone)]
pub struct StoredLog(ShardLink);

impl StoredLog {
    /// Starts its one shard, which runs until the engine is dropped.
    ///
    /// # Errors
    /// [`OpenError`] if the host has no thread or descriptor left.
    pub fn start() -> Result<(StoredLog, Engine), OpenError> {
        let mut config = Config::small("archive");
        (config.shards, config.threads.poll_us) = (Some(1), 0);
        let config = Arc::new(resolved(&config));
        let ((report, reported), own) = (mpsc::channel(), config.clone());
        let run = move || match open_empty(&own) {
            Ok((shard, opened)) => report.send(Ok(opened)).map_or((), |()| live(shard)),
            Err(error) => drop(report.send(Err(error))),
        };
        let builder = std::thread::Builder::new().name("thalweg-reader".to_owned());
        let spawned = signals::blocked(|| builder.spawn(run));
        let thread = spawned.map_err(|source| OpenError::Io { path: config.data_dir.clone(), source })?;
        let opened = reported.recv().map_err(|_| OpenError::Thread { shard: ShardId(0) })??;
        let log = make_log(&config, &[opened], 0)?;
        Ok((StoredLog(log.links()[0].clone()), Engine::without_device(log, vec![thread], Vec::new())))
    }

    /// Replaces the partitions, whose records `by` serves.
    pub fn show(&self, partitions: Vec<StoredPartition>, by: Arc<dyn RemoteLog>) -> Ticket<Option<()>> {
        self.send(Ok((partitions, by)))
    }

    /// Fails the readers that wait for more records.
    pub fn fail_waiting(&self, reason: String) -> Ticket<Option<()>> {
        self.send(Err(reason))
    }

    fn send(&self, listing: StoreListing) -> Ticket<Option<()>> {
        Ticket::query(&self.0.mailbox, |slot| QueryRequest::Listing(Box::new(listing), slot))
    }

    /// Whether a reader waits for more records.
    pub async fn has_waiting(&self) -> bool {
        Ticket::query(&self.0.mailbox, QueryRequest::Stats).await.is_some_and(|it| it.waiting_fetches > 0)
    }

    /// The handle of a partition that was [shown](Self::show).
    #[must_use]
    pub fn partition(&self, id: PartitionId, name: &str) -> Partition {
        Partition::new(id, name.into(), self.0.clone())
    }
}

fn open_empty(config: &Arc<Config>) -> Result<(Shard, Opened), OpenError> {
    let failed = |source| OpenError::Io { path: config.data_dir.clone(), source };
    let reactor = Reactor::new(MemoryBackend::new().map_err(failed)?).erased();
    let superblock = reactor.block_on(superblock(&reactor, config))?;
    // Nothing enters the tail cache.
    let (place, cache) = (ShardPlace::new(ShardId(0), superblock), Region::new(BLOCK, 2).map_err(failed)?);
    let state = empty_state(&place, &Manifest::default(), &Sizes::default(), cache);
    Ok(read_only_shard(&reactor, config, superblock, state, Device::new()))
}
