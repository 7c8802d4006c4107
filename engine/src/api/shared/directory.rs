//! A data directory that another process may write, and snapshots of its shards.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use thalweg_io::fork::ProcessLocal;
use thalweg_io::shared::RingReader;
use thalweg_io::{BlockingBackend, CommitStrategy, DirIdentity, Reactor};

use super::ring_tail::RingTail;
use super::snapshot::Snapshot;
use super::tail::Tail;
use super::wal_tail::WalTail;
use super::{AttachError, ring_name};
use crate::config::Config;
use crate::ids::{GroupNumber, ShardId};
use crate::recovery::follow::Follower;
use crate::recovery::indexes::Footers;
use crate::recovery::open::{OpenError, existing_superblock};
use crate::recovery::recover::ShardPlace;

/// The most attempts at something that races with the writer.
const ATTEMPTS_MAX: u32 = 30;
/// A race moves on with the writer, so an error that repeats this often is corruption.
const REPEATS_MAX: u32 = 3;
const REPEAT_PAUSE: Duration = Duration::from_millis(5);

/// Repeats `attempt` while its errors may come from files that the writer has changed.
pub(super) fn retry<T, E: ToString>(
    may_be_race: impl Fn(&E) -> bool,
    mut attempt: impl FnMut() -> Result<T, E>,
) -> Result<T, E> {
    let (mut last, mut repeats) = (String::new(), 0);
    for _ in 1..ATTEMPTS_MAX {
        let message = match attempt() {
            Err(error) if may_be_race(&error) && repeats < REPEATS_MAX => error.to_string(),
            result => return result,
        };
        repeats = if message == last { repeats + 1 } else { 0 };
        last = message;
        std::thread::sleep(REPEAT_PAUSE * repeats);
    }
    attempt()
}

/// A reactor for the calling thread. A reader keeps none, so that it can move to another thread or process.
pub(super) fn reactor(root: &Path) -> Result<Reactor, OpenError> {
    let backend = BlockingBackend::open(root, CommitStrategy::Dsync);
    Ok(Reactor::new(backend.map_err(|source| OpenError::Io { path: root.to_owned(), source })?).erased())
}

/// The directory of one shard.
pub(super) struct ShardDirectory {
    config: Arc<Config>,
    place: ShardPlace,
    identity: DirIdentity,
    footers: Footers,
    is_checked: bool,
}

impl ShardDirectory {
    /// Opens the shards of the log in `root`, one at a time.
    pub(super) fn all(root: &Path) -> Result<impl Iterator<Item = Result<Self, OpenError>>, OpenError> {
        let reactor = reactor(root)?;
        let superblock = reactor.block_on(existing_superblock(&reactor, &Config::new(root)))?;
        let absolute = std::path::absolute(root);
        let config =
            Config::small(absolute.map_err(|source| OpenError::Io { path: root.to_owned(), source })?);
        let config = Arc::new(config);
        Ok((0..superblock.shards).map(move |shard| {
            let place = ShardPlace::new(ShardId(shard), superblock);
            let path = config.data_dir.join(&place.dir);
            let identity = DirIdentity::of(&path).map_err(|source| OpenError::Io { path, source })?;
            Ok(ShardDirectory {
                config: config.clone(),
                place,
                identity,
                footers: Footers::new(),
                is_checked: false,
            })
        }))
    }

    pub(super) fn root(&self) -> &Path {
        &self.config.data_dir
    }

    /// A restored copy has the same superblock, and may have other records at the same offsets.
    pub(super) fn is_replaced(&self) -> bool {
        self.identity.is_replaced()
    }

    /// The ring of a running writer.
    pub(super) fn ring(&self) -> Result<Option<RingReader>, OpenError> {
        let ring = RingReader::open(self.root(), &ring_name(self.place.shard));
        ring.map_err(|source| OpenError::Io { path: self.root().to_owned(), source })
    }

    /// The ring, if this process can follow it now. The files serve a reader that may not open it.
    pub(super) fn usable_ring(&self) -> Option<RingReader> {
        self.ring().ok().flatten().filter(|ring| ring.progress().is_some())
    }

    /// A snapshot with all that was acknowledged before the call, and the tail that continues it.
    pub(super) fn snapshot(
        &mut self,
        ring: Option<Arc<RingReader>>,
    ) -> Result<(ProcessLocal<Snapshot>, Tail), AttachError> {
        // Each attempt finds the end again: a manifest that has a later truncation contradicts an old end.
        let take = || {
            let (last, tail) = self.find_end(ring.clone())?;
            Ok((Snapshot::take(&self.config, &self.place, last, &mut self.footers)?, tail))
        };
        let taken = retry(|error| matches!(error, OpenError::Shard { .. }), take);
        if self.is_replaced() { Err(AttachError::Replaced(self.root().to_owned())) } else { Ok(taken?) }
    }

    fn find_end(&mut self, ring: Option<Arc<RingReader>>) -> Result<(GroupNumber, Tail), OpenError> {
        if let Some(ring) = ring.filter(|ring| ring.has_writer())
            && let Some(progress) = ring.progress()
        {
            return Ok((
                GroupNumber(progress.sequence),
                Tail::Ring(Box::new(RingTail::new(ring, progress.committed))),
            ));
        }
        let (reactor, place) = (reactor(self.root())?, &self.place);
        let follower = reactor.block_on(Follower::open(&reactor, place, !self.is_checked));
        let follower = follower.map_err(|source| OpenError::Shard { shard: place.shard, source })?;
        self.is_checked = true;
        Ok((follower.stable(), Tail::Wal(Box::new(WalTail::new(follower, place.superblock.wal_file_bytes)))))
    }
}
