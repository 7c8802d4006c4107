//! Keeps the states of a log's shards up to date with files that a writer in another process may change.
//!
//! The order of an update is what makes the states consistent:
//!
//! 1. Read each shard's manifest. It reflects only groups that are stable by then.
//! 2. Follow each WAL to its goal, and to its parts of the cross-shard appends that any manifest has sealed.
//! 3. Change the states of all shards together.
//!
//! An attempt that sealing overtakes starts over with new manifests, and keeps its goals. So does a poll,
//! which has reached them long ago: a follower that lags reads each record once, from the WAL or a segment.
//!
//! A manifest may therefore be newer than the groups that were read, and show a later trim or deletion. It
//! may also be older, as after a crash. The writer may then have moved the records that a state points to.
//! Checksums and offsets reveal that to a fetch, which is retried after an update.
//!
//! A shard that keeps failing is excluded, and the others go on without it. Each update tries it again.

use std::io;
use std::sync::Arc;

use rustc_hash::FxHashSet;
use thalweg_io::{Nanos, Reactor, Region};

use crate::config::Config;
use crate::config::sizes::Sizes;
use crate::ids::{Offset, PartitionId, ShardId};
use crate::manifest::{HistoryPoint, Manifest};
use crate::read::wait::wake_from_memory;
use crate::recovery::changes::Changes;
use crate::recovery::cursor::Cursor;
use crate::recovery::follow::{Follower, Scope, Setback};
use crate::recovery::host::{Host, Published};
use crate::recovery::live_shard::{LiveShard, Removals, Sealed, changed_partitions};
use crate::recovery::open::{OpenError, existing_superblock};
use crate::recovery::recover::{RecoverError, ShardPlace};
use crate::recovery::replay::empty_state;
use crate::recovery::shard_failure::{ShardFailure, fetch_error};
use crate::state::State;
use crate::state::view::{Outage, ViewState};
use crate::superblock::Superblock;

/// The most attempts at one update. Few are needed, unless something keeps giving it new goals.
const ATTEMPTS_MAX: u32 = 200;
/// A race with the writer gives a different error on retry, so one that repeats this often is real.
const REPEATS_MAX: u32 = 3;
const REPEAT_PAUSE_US: u64 = 5000;
/// How often a poll tries an excluded shard again.
const READMIT_EVERY_US: u64 = 1_000_000;
/// The polling interval while an update waits for proof that the last group is durable.
const PROOF_PAUSE_US: u64 = 4000;
/// The cache that the shards share, in chunks. Each gets at most what its WAL fills, subject to a minimum.
const CACHE_CHUNKS: u64 = 64;
const CACHE_CHUNKS_MIN: u64 = 8;
const CACHE_CHUNK_BYTES: u64 = 512 << 10;
const CACHED_FILES_MAX: u64 = 8;

/// Why an update has failed.
#[derive(Debug)]
pub(crate) enum UpdateError {
    /// The data directory has been replaced. This error is permanent.
    Replaced,
    Failed(OpenError),
}

/// What a poll has found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Activity {
    Idle,
    Grown,
    /// There is more to read at once.
    Behind,
}

/// A read-only follower of a log. It keeps no file open, and is not tied to a thread.
pub(crate) struct LiveLog {
    pub config: Arc<Config>,
    pub superblock: Superblock,
    /// None if the WALs have to be read from their start.
    follower: Option<Follower>,
    shards: Vec<LiveShard>,
    /// Whether the last update has succeeded.
    is_consistent: bool,
    updated_at: Nanos,
    /// Grows whenever a partition may have been deleted, configured, compacted or turned into a replica.
    pub revision: u64,
}

impl LiveLog {
    /// A log that has read nothing, and the states of its shards.
    pub(crate) fn new(config: Arc<Config>, superblock: Superblock) -> io::Result<(LiveLog, Vec<State>)> {
        let filled = superblock.wal_file_bytes.saturating_mul(CACHED_FILES_MAX) / CACHE_CHUNK_BYTES;
        let chunks = (CACHE_CHUNKS / u64::from(superblock.shards)).min(filled).max(CACHE_CHUNKS_MIN);
        let (mut shards, mut states) = (Vec::new(), Vec::new());
        for place in (0..superblock.shards).map(|shard| ShardPlace::new(ShardId(shard), superblock)) {
            let region = Region::new(CACHE_CHUNK_BYTES as usize, chunks as usize)?;
            let state = empty_state(&place, &Manifest::default(), &Sizes::default(), region);
            states.push(State { view: Some(ViewState::default()), ..state });
            shards.push(LiveShard::new(place));
        }
        let (is_consistent, updated_at) = (false, Nanos(0));
        Ok((
            LiveLog { config, superblock, follower: None, shards, is_consistent, updated_at, revision: 0 },
            states,
        ))
    }

    /// Keeps the first pass over the WALs out of the cache, unless that pass is over.
    pub(crate) fn skip_caching_first_pass(&mut self) {
        self.shards.iter_mut().for_each(|shard| shard.skips_cache = self.follower.is_none());
    }

    /// The partitions that have, or had, this name.
    pub(crate) fn ids_of(&self, name: &str) -> impl Iterator<Item = PartitionId> {
        self.shards.iter().filter_map(move |shard| shard.names.get(name).copied())
    }

    /// The partitions that were created, deleted, appended to, trimmed or compacted since the last call.
    pub(crate) fn take_changed(&mut self) -> Vec<PartitionId> {
        let mut ids =
            Vec::from_iter(self.shards.iter_mut().flat_map(|it| std::mem::take(&mut it.unreported)));
        ids.sort_unstable();
        ids.dedup();
        ids
    }

    /// How many files a shard's WAL has.
    pub(crate) fn wal_files(&self, shard: usize) -> usize {
        self.manifest(shard).map_or(0, |manifest| manifest.wal_files.len())
    }

    /// The newest manifest that was read of a shard.
    pub(crate) fn manifest(&self, shard: usize) -> Option<&Manifest> {
        Some(&self.follower.as_ref()?.cursors[shard].as_ref()?.loaded.manifest)
    }

    /// The point in a shard's history at which a partition had its records before `end`. None if the manifest
    /// that was read is too old to tell.
    pub(crate) fn history_point(&self, state: &State, id: PartitionId, end: Offset) -> Option<HistoryPoint> {
        let shard = usize::from(state.shard.0);
        let (group, revision) = self.shards[shard].group_before(state, id, end);
        Some(self.manifest(shard).filter(|it| it.revision >= revision)?.history.point_at(group))
    }

    /// Why shards are excluded.
    pub(crate) fn failures(&self) -> impl Iterator<Item = &ShardFailure> {
        self.shards.iter().filter_map(|shard| shard.failure.as_ref())
    }

    /// Applies some of the groups that have become stable, without waiting for any, and skips those that
    /// were sealed.
    pub(crate) async fn poll(
        &mut self,
        reactor: &Reactor,
        host: &dyn Host,
        states: &mut [&mut State],
        scope: Scope,
    ) -> Result<Activity, UpdateError> {
        match self.try_poll(reactor, host, states, scope).await {
            Ok(Some(activity)) => Ok(activity),
            Err(Setback::Replaced) => Err(UpdateError::Replaced),
            Err(Setback::Overtaken(_)) => {
                self.reach_goals(reactor, host, states).await.map(|()| Activity::Behind)
            }
            // The update reports an error that persists.
            Ok(None) | Err(Setback::Failed(_)) => {
                self.update(reactor, host, states).await.map(|()| Activity::Grown)
            }
        }
    }

    /// Returns None if a full update is needed.
    async fn try_poll(
        &mut self,
        reactor: &Reactor,
        host: &dyn Host,
        states: &mut [&mut State],
        scope: Scope,
    ) -> Result<Option<Activity>, Setback> {
        let is_retry_due = || reactor.now() >= self.updated_at.plus_us(READMIT_EVERY_US);
        let may_poll = self.is_consistent && !(self.failures().next().is_some() && is_retry_due());
        let Some(follower) = self.follower.as_mut().filter(|_| may_poll) else { return Ok(None) };
        let published = host.published();
        let news = (published.as_ref(), scope);
        let (activity, _) = read_on(reactor, host, follower, &mut self.shards, states, news).await?;
        // The running writer's groups continue the view's, whatever the path leads to now.
        let is_news = scope == Scope::News && published.is_some();
        if !is_news && host.is_replaced() {
            return Ok(None);
        }
        let is_outdated = |(cursor, shard): &(&Cursor, &LiveShard)| {
            shard.failure.is_none() && !shard.can_follow(&cursor.loaded)
        };
        let mut shards =
            follower.cursors.iter().zip(&self.shards).filter_map(|(it, shard)| Some((it.as_ref()?, shard)));
        if let Some((cursor, _)) = shards.find(is_outdated) {
            return Err(Setback::Overtaken(cursor.place.shard));
        }
        for (shard, state) in self.shards.iter_mut().zip(&mut *states).filter(|(it, _)| it.failure.is_none())
        {
            self.revision += u64::from(shard.apply(state, Removals::AfterReaders)?);
        }
        self.wake_readers(states);
        Ok(Some(activity))
    }

    /// Serves the waiting fetches, and tells them what they lack because of excluded shards. All shards have
    /// changed by now, so a reader that is woken for one part of an atomic append finds the others.
    fn wake_readers(&mut self, states: &mut [&mut State]) {
        for (index, state) in states.iter_mut().enumerate() {
            let outage = self.outage(index);
            let changed = &mut self.shards[index].changed;
            if let Some(view) = state.view.as_mut().filter(|view| view.outage != outage) {
                view.outage = outage;
                self.revision += 1;
                changed.extend(state.waiting.keys());
            }
            for id in std::mem::take(changed) {
                wake_from_memory(&self.config.read, state, id);
            }
        }
    }

    fn outage(&self, index: usize) -> Option<Outage> {
        let shard = &self.shards[index];
        if let Some(failure) = &shard.failure {
            return Some(Outage::Own(fetch_error(&failure.open_error())));
        }
        let cursor = self.follower.as_ref().filter(|it| it.is_stalled[index])?.cursors[index].as_ref()?;
        let unseen = cursor.pending().filter(|group| group.header.number >= shard.next());
        let partitions = FxHashSet::from_iter(unseen.flat_map(changed_partitions));
        Some(Outage::Other(fetch_error(&self.failures().next()?.open_error()), partitions))
    }

    /// Updates all states with all that was acknowledged before the call, and with whole atomic appends.
    pub(crate) async fn update(
        &mut self,
        reactor: &Reactor,
        host: &dyn Host,
        states: &mut [&mut State],
    ) -> Result<(), UpdateError> {
        self.follower.iter_mut().for_each(Follower::forget_goals);
        self.reach_goals(reactor, host, states).await
    }

    /// Updates all states to the present manifests, and to the groups up to the cursors' goals.
    async fn reach_goals(
        &mut self,
        reactor: &Reactor,
        host: &dyn Host,
        states: &mut [&mut State],
    ) -> Result<(), UpdateError> {
        self.is_consistent = false;
        let excluded = self.shards.iter_mut().filter_map(|shard| shard.failure.take());
        let known = Vec::from_iter(excluded.map(|failure| failure.open_error().to_string()));
        loop {
            let (shard, source) = match self.update_included(reactor, host, states, &known).await {
                Ok(()) => break,
                Err(UpdateError::Failed(OpenError::Shard { shard, source })) => (shard, source),
                Err(error) => return Err(error),
            };
            let failure = ShardFailure { shard, source };
            if self.failures().count() + 1 == self.shards.len() {
                return Err(UpdateError::Failed(self.failures().next().unwrap_or(&failure).open_error()));
            }
            let earlier = self.shards[usize::from(shard.0)].failure.replace(failure);
            assert!(earlier.is_none(), "an excluded shard fails no update");
        }
        for error in self.failures().map(|it| it.open_error().to_string()).filter(|it| !known.contains(it)) {
            tracing::warn!(error, "a shard cannot be read; reading the other shards without it");
        }
        self.wake_readers(states);
        (self.is_consistent, self.updated_at) = (true, reactor.now());
        Ok(())
    }

    /// Updates the shards that are not excluded, or returns an error that persists or is `known`.
    async fn update_included(
        &mut self,
        reactor: &Reactor,
        host: &dyn Host,
        states: &mut [&mut State],
        known: &[String],
    ) -> Result<(), UpdateError> {
        let (mut last, mut repeats, mut attempts) = (String::new(), 0, 0);
        loop {
            attempts += 1;
            let error = match self.try_update(reactor, host, states).await {
                Ok(()) => return Ok(()),
                Err(Setback::Replaced) => return Err(UpdateError::Replaced),
                Err(_) if host.is_replaced() => return Err(UpdateError::Replaced),
                Err(Setback::Overtaken(_)) if attempts < ATTEMPTS_MAX => continue,
                Err(Setback::Overtaken(shard)) => overtaken(ShardPlace::new(shard, self.superblock)),
                Err(Setback::Failed(error)) => error,
            };
            let message = error.to_string();
            repeats = if message == last { repeats + 1 } else { 0 };
            if repeats >= REPEATS_MAX || attempts >= ATTEMPTS_MAX || known.contains(&message) {
                return Err(UpdateError::Failed(error));
            }
            // The cursors may be in files that a restore has overwritten.
            self.follower.take_if(|_| repeats == REPEATS_MAX - 1);
            last = message;
            reactor.sleep_us(REPEAT_PAUSE_US * u64::from(repeats)).await;
        }
    }

    async fn try_update(
        &mut self,
        reactor: &Reactor,
        host: &dyn Host,
        states: &mut [&mut State],
    ) -> Result<(), Setback> {
        let follower = match &mut self.follower {
            Some(follower) => follower,
            none => {
                let superblock = existing_superblock(reactor, &Config::new(&self.config.data_dir)).await;
                if superblock.map_err(Setback::Failed)? != self.superblock {
                    return Err(Setback::Replaced);
                }
                none.insert(Follower::new(self.superblock))
            }
        };
        let mut sealed = read_manifests(reactor, follower, &mut self.shards).await?;
        let published = host.published();
        let are_goals_new = follower.mark(reactor, &exclusions(&self.shards), published.as_ref()).await?;
        catch_up(reactor, host, follower, &mut self.shards, states, published).await?;
        let built = match build_states(reactor, follower, &self.shards, &mut sealed, states).await {
            // Groups after the goals may explain what looks corrupt or lost, such as a truncated replica.
            Err(_) if !are_goals_new => {
                follower.forget_goals();
                return Err(Setback::Overtaken(ShardId(0)));
            }
            built => built?,
        };
        if host.is_replaced() {
            return Err(Setback::Replaced);
        }
        for ((shard, state), (sealed, built)) in
            self.shards.iter_mut().zip(states).zip(sealed.iter().zip(built))
        {
            match sealed.as_ref().zip(built) {
                Some((sealed, built)) => {
                    shard.install(state, sealed, built);
                    self.revision += 1;
                }
                None if shard.failure.is_some() => {}
                None => self.revision += u64::from(shard.apply(state, Removals::Now)?),
            }
        }
        Ok(())
    }
}

/// The present manifest of each shard that needs a new state.
async fn read_manifests(
    reactor: &Reactor,
    follower: &mut Follower,
    shards: &mut [LiveShard],
) -> Result<Vec<Option<Sealed>>, Setback> {
    let mut all = Vec::new();
    for (shard, id) in shards.iter_mut().zip((0..).map(ShardId)) {
        let cursor = follower.cursor(reactor, id).await;
        if shard.failure.is_some() {
            // The cursor gets no mark, but the other shards need all its evidence.
            if let Ok(cursor) = cursor {
                cursor.changes = Changes::default();
                cursor.forget_goal();
            }
            all.push(None);
            continue;
        }
        let (cursor, failed) = (cursor?, Setback::of(id));
        cursor.refresh_manifest(reactor).await.map_err(&failed)?;
        let floor = cursor.loaded.manifest.floor_group;
        if shard.restart_at(floor) || floor > cursor.released().next() {
            cursor.rewind();
        }
        shard.skip_to(cursor.released().next());
        all.push(match shard.is_based_on(&cursor.loaded) {
            true => None,
            // Read the footers now, because the writer may remove the segments soon.
            false => Some(shard.read_sealed(reactor, cursor.loaded.clone()).await.map_err(failed)?),
        });
    }
    Ok(all)
}

/// Reads and stores the stable groups, until each cursor has caught up.
async fn catch_up(
    reactor: &Reactor,
    host: &dyn Host,
    follower: &mut Follower,
    shards: &mut [LiveShard],
    states: &mut [&mut State],
    mut published: Option<Published>,
) -> Result<(), Setback> {
    let is_excluded = exclusions(shards);
    loop {
        let news = (published.as_ref(), Scope::All);
        let (activity, has_more_evidence) = read_on(reactor, host, follower, shards, states, news).await?;
        if !has_more_evidence && follower.has_caught_up(&is_excluded) {
            break;
        } else if host.is_replaced() {
            return Err(Setback::Replaced);
        } else if activity != Activity::Behind && !host.has_news() {
            reactor.sleep_us(PROOF_PAUSE_US).await;
        }
        // One shard may have published its part of an atomic append before the others.
        published = published.and_then(|_| host.published());
    }
    follower.check_ends(reactor, &is_excluded).await
}

/// The new state of each shard that needs one.
async fn build_states(
    reactor: &Reactor,
    follower: &Follower,
    shards: &[LiveShard],
    sealed: &mut [Option<Sealed>],
    states: &[&mut State],
) -> Result<Vec<Option<State>>, Setback> {
    let mut included = shards.iter().zip(&follower.cursors).filter(|(shard, _)| shard.failure.is_none());
    if included.any(|(shard, cursor)| cursor.as_ref().is_some_and(|it| it.next() < shard.next())) {
        return Err(Setback::Replaced);
    }
    let mut built = Vec::new();
    for ((shard, sealed), state) in shards.iter().zip(sealed).zip(states) {
        built.push(match sealed {
            Some(sealed) => Some(shard.build(reactor, sealed, state).await?),
            None if shard.can_apply() || shard.failure.is_some() => None,
            None => return Err(Setback::Overtaken(state.shard)),
        });
    }
    Ok(built)
}

fn exclusions(shards: &[LiveShard]) -> Vec<bool> {
    shards.iter().map(|shard| shard.failure.is_some()).collect()
}

/// Stores the next stable groups. Also returns whether the WAL of an excluded shard has more to read.
async fn read_on(
    reactor: &Reactor,
    host: &dyn Host,
    follower: &mut Follower,
    shards: &mut [LiveShard],
    states: &mut [&mut State],
    news: (Option<&Published>, Scope),
) -> Result<(Activity, bool), Setback> {
    for (cursor, shard) in follower.cursors.iter_mut().zip(&*shards) {
        cursor.iter_mut().for_each(|cursor| cursor.keeps_bytes = !shard.skips_cache);
    }
    let polled = follower.poll(reactor, host, &exclusions(shards), news).await?;
    let has_grown = polled.groups.iter().any(|groups| !groups.is_empty());
    for (((shard, state), groups), cursor) in
        shards.iter_mut().zip(states).zip(polled.groups).zip(&follower.cursors)
    {
        groups.into_iter().try_for_each(|group| shard.keep(state, group))?;
        let Some(manifest) = cursor.as_ref().map(|cursor| &cursor.loaded.manifest) else { continue };
        shard.check_history(manifest)?;
        if shard.failure.is_some() {
            shard.forget_sealed(manifest.floor_group);
        }
    }
    let activity = match (polled.has_more, has_grown) {
        (true, _) => Activity::Behind,
        (false, true) => Activity::Grown,
        (false, false) => Activity::Idle,
    };
    Ok((activity, polled.has_more_evidence))
}

fn overtaken(place: ShardPlace) -> OpenError {
    let reason = format!(
        "the WAL could not be read to its end in {ATTEMPTS_MAX} attempts: the writer is faster than this \
         reader, or the files do not follow each other"
    );
    let source = RecoverError::Io { path: place.dir, source: io::Error::other(reason) };
    OpenError::Shard { shard: place.shard, source }
}
