//! Opens a shard. Durable data is restored, unacknowledged writes may be dropped, and corruption of
//! acknowledged data fails the open.

use std::cell::Cell;
use std::io;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;

use thalweg_io::{Backend, Op, OpenMode, Reactor, Region};

use crate::config::Config;
use crate::config::sizes::Sizes;
use crate::files::names::file_path;
use crate::ids::{GroupNumber, ShardId, WalPosition};
use crate::mailbox::Mailbox;
use crate::mailbox::ahead::AheadBudget;
use crate::maintain::prepare::prepare_spare;
use crate::maintain::record_prepare_failure;
use crate::manifest::{Manifest, ManifestError, ManifestFile, StoredManifest, load_stored};
use crate::metrics::Metrics;
use crate::recovery::cut::DroppedGroups;
use crate::recovery::indexes::{Footers, FoundRuns};
use crate::recovery::open::AtomicsOfShard;
use crate::recovery::replay::{Found, check_coverage, check_revision};
use crate::scheduler::{Device, Limits, Scheduler};
use crate::segment::files::SegmentFiles;
use crate::state::blocks::SharedBlocks;
use crate::state::cache::TailCache;
use crate::state::core::ManifestPair;
use crate::state::polling::Polling;
use crate::state::{Core, State, StateCell};
use crate::superblock::Superblock;
use crate::wal::control::Control;
use crate::wal::decide::{Decision, decide, dropped};
use crate::wal::growth::Sizing;
use crate::wal::lease::Leases;
use crate::wal::life::{WalIdentity, strays};
use crate::wal::scan::{FoundGroup, Scan, WalFiles, scan, scan_closed};
use crate::wire::SHORT_WAL_VERSION;

/// Bounds on the files a ring may grow to.
const WAL_FILES_RANGE: (u64, u64) = (3, 64);

/// Why a shard did not open.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RecoverError {
    /// An I/O operation failed.
    #[error("{path}: {source}")]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
    /// The manifest can't be read.
    #[error(transparent)]
    Manifest(#[from] ManifestError),
    /// Acknowledged records may be corrupt or missing. Nothing was changed.
    #[error(
        "{path}, byte {position}: {reason}. Nothing was changed; run `thalweg verify` to list the \
         corruption, and `thalweg repair` to see what can be saved"
    )]
    Damaged {
        /// The file.
        path: PathBuf,
        /// The byte position in the file.
        position: u64,
        /// What is wrong.
        reason: String,
    },
}

/// What opening a shard found, for the log and for `--json`.
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize)]
pub struct RecoveryReport {
    /// The shard.
    pub shard: u16,
    /// Groups read from the WAL.
    pub groups: u64,
    /// Bytes read from the WAL.
    pub wal_bytes: u64,
    /// The number of segments.
    pub segments: u64,
    /// The number of partitions.
    pub partitions: u64,
    /// What was dropped from the end of the WAL, if anything: it was never acknowledged.
    pub dropped: Option<String>,
}

/// A shard's identity and the location of its files.
#[derive(Clone, Debug)]
pub(crate) struct ShardPlace {
    pub shard: ShardId,
    pub superblock: Superblock,
    pub dir: PathBuf,
}

impl ShardPlace {
    pub(crate) fn new(shard: ShardId, superblock: Superblock) -> ShardPlace {
        ShardPlace { shard, superblock, dir: PathBuf::from(format!("shard-{}", shard.0)) }
    }

    /// The most files that the WAL may grow to: what recovery replays within its target time.
    fn wal_files_max(&self, config: &Config) -> usize {
        let bytes =
            u128::from(self.superblock.replay_speed) * u128::from(config.wal.recovery_target_ms) / 1000;
        let (least, most) = WAL_FILES_RANGE;
        ((bytes / u128::from(self.superblock.wal_file_bytes)) as u64).clamp(least, most) as usize
    }
}

/// Identifies the WAL files and groups that are still needed, according to the manifest.
pub(crate) fn wal_identity(place: &ShardPlace, manifest: &Manifest) -> WalIdentity {
    WalIdentity {
        shard: place.shard,
        directory: place.superblock.directory,
        file_bytes: place.superblock.wal_file_bytes,
        floor: manifest.floor,
        floor_group: manifest.floor_group,
    }
}

/// Reads the WAL, and caches its newest groups in `region`. After a clean close it skips the unused parts,
/// where only a crash leaves anything.
async fn scan_wal(
    reactor: &Reactor,
    place: &ShardPlace,
    loaded: &StoredManifest,
    mode: OpenMode,
    region: Arc<Region>,
) -> io::Result<(Scan, TailCache)> {
    let (dir, manifest) = (&place.dir, &loaded.manifest);
    let (identity, durable) = (wal_identity(place, manifest), manifest.durable_group());
    let listed = Vec::from_iter(manifest.wal_files.iter().copied());
    let strays = strays(reactor, dir, |file| manifest.knows(file)).await?;
    let files = WalFiles { dir, listed: &listed, manifest, strays: &strays, mode };
    if loaded.is_closed && strays.is_empty() {
        let mut cache = TailCache::new(region.clone());
        let scanned = scan_closed(reactor, files, &identity, durable, &mut fill(&mut cache)).await?;
        if let Some(scan) = scanned {
            return Ok((scan, cache));
        }
    }
    let mut cache = TailCache::new(region);
    let scan = scan(reactor, files, &identity, durable, &mut fill(&mut cache)).await?;
    Ok((scan, cache))
}

/// Caches the groups from the first with records on, so that a WAL without records takes no memory.
fn fill(cache: &mut TailCache) -> impl FnMut(&FoundGroup, WalPosition, &[u8]) {
    |group, position, bytes| {
        if !group.placed.is_empty() || cache.end().is_some() {
            cache.add_recovered(position, bytes);
        }
    }
}

/// One shard's part of an atomic append, found in its WAL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct FoundAtomic {
    pub transaction: u64,
    pub shards: Vec<ShardId>,
    pub group: GroupNumber,
}

/// The parts of atomic appends in a WAL.
pub(crate) fn atomics(scan: &Scan) -> Vec<FoundAtomic> {
    atomics_in(scan.groups.iter())
}

pub(super) fn atomics_in<'a>(groups: impl Iterator<Item = &'a FoundGroup>) -> Vec<FoundAtomic> {
    let controls =
        groups.flat_map(|group| group.controls.iter().map(move |control| (group.header.number, control)));
    controls
        .filter_map(|(group, control)| match control {
            Control::Joint { transaction, shards } => {
                Some(FoundAtomic { transaction: *transaction, shards: shards.clone(), group })
            }
            _ => None,
        })
        .collect()
}

/// Describes the groups that are dropped from the WAL because of an incomplete atomic append.
pub(crate) fn dropped_from(cut: GroupNumber) -> String {
    format!("groups from {cut} on: part of an incomplete cross-shard atomic append")
}

/// What recovery removed from the end of the WAL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Truncation {
    None,
    /// Groups that no later recovery would keep: a torn write, or groups that were overwritten.
    Final,
    /// A part of an incomplete atomic append, and all groups after it. They are still intact.
    AtomicAppend,
}

/// The end of a writable shard's WAL after recovery.
pub(crate) struct WalTail {
    /// Whether the last group is an idle marker.
    pub marked: bool,
    pub truncation: Truncation,
}

/// A recovered shard that has not started yet.
pub(crate) struct Recovered {
    pub core: Rc<Core>,
    pub report: RecoveryReport,
    /// None if the log is open read-only.
    pub tail: Option<WalTail>,
}

/// A shard that has read its files and changed nothing yet.
pub(crate) struct Recovering {
    pub(super) place: ShardPlace,
    pub(super) reactor: Reactor,
    pub(super) config: Arc<Config>,
    pub(super) loaded: StoredManifest,
    pub(super) scan: Scan,
    /// [`OpenMode::Read`] for a log that is opened read-only.
    mode: OpenMode,
    decision: Decision,
    runs: FoundRuns,
    /// Readers reach its bytes only through the partitions' tails, which omit what the replay drops.
    cache: TailCache,
}

impl Recovering {
    /// Reads manifest, segment footers and WAL, and decides about the WAL's tail.
    pub(crate) async fn read(
        reactor: &Reactor,
        place: ShardPlace,
        config: Arc<Config>,
    ) -> Result<Self, RecoverError> {
        Self::read_as(reactor, place, config, OpenMode::ReadWrite).await
    }

    /// As [`read`](Self::read); with [`OpenMode::Read`] the shard will never write.
    pub(crate) async fn read_as(
        reactor: &Reactor,
        place: ShardPlace,
        config: Arc<Config>,
        mode: OpenMode,
    ) -> Result<Self, RecoverError> {
        let directory = place.superblock.directory;
        let loaded = load_stored(reactor, &place.dir, place.shard, directory, mode).await?;
        let mut runs = FoundRuns::read(reactor, &place, &loaded, &mut Footers::new()).await?;
        let chunk_bytes = config.chunk_bytes();
        let region = Region::new(chunk_bytes as usize, (config.cache.bytes / chunk_bytes) as usize)
            .map_err(|source| RecoverError::Io { path: config.data_dir.clone(), source })?;
        let scanned = scan_wal(reactor, &place, &loaded, mode, region).await;
        let (scan, mut cache) =
            scanned.map_err(|source| RecoverError::Io { path: place.dir.clone(), source })?;
        cache.end_recovery();
        let decision = decide(&scan.tail);
        if let Decision::Refuse(reason) = &decision {
            return Err(RecoverError::Damaged {
                path: file_path(&place.dir, scan.tail.file),
                position: scan.tail.position,
                reason: reason.clone(),
            });
        }
        check_revision(&place, &loaded, &scan)?;
        runs.discard_truncated(reactor, &place, &loaded, &scan.groups).await?;
        let reactor = reactor.clone();
        Ok(Recovering { place, reactor, config, loaded, scan, mode, decision, runs, cache })
    }

    /// The shard.
    pub(crate) fn shard(&self) -> ShardId {
        self.place.shard
    }

    /// The shard's parts of atomic appends in the WAL, and the last append that its manifest has resolved.
    pub(crate) fn atomics(&self) -> AtomicsOfShard {
        let resolved = self.loaded.manifest.joint_resolved;
        AtomicsOfShard { shard: self.place.shard, found: atomics(&self.scan), resolved }
    }

    /// The first groups of the live WAL files, in order of use.
    #[cfg(test)]
    pub(crate) fn first_groups(&self) -> Vec<GroupNumber> {
        self.scan.live().map(|(_, _, header)| header.first_group).collect()
    }

    /// Builds the shard's state from the files that were read, and makes it ready to append. Groups from
    /// `cut` on are dropped, because they belong to an incomplete atomic append or follow one.
    pub(crate) async fn finish(
        mut self,
        cut: Option<GroupNumber>,
        device: Arc<Device>,
        mailbox: Arc<Mailbox>,
    ) -> Result<Recovered, RecoverError> {
        let dropped_groups = DroppedGroups::find(&self.scan, cut);
        if let Some(cut) = cut {
            self.scan.groups.retain(|group| group.header.number < cut);
            self.decision = Decision::Cut { fresh_file: true };
        }
        let dir = self.place.dir.clone();
        let io = |source| RecoverError::Io { path: dir.clone(), source };
        let (mut state, groups) = match self.replay() {
            // An index file lacks the runs that were trimmed, and a repair may have undone the trim.
            Err(_) if !self.runs.indexes.is_empty() => {
                self.runs.discard(&self.reactor, &self.place, &self.loaded, |_| true).await?;
                self.replay()?
            }
            replayed => replayed?,
        };
        std::mem::swap(&mut state.cache, &mut self.cache);
        self.reactor.with_backend(|backend| backend.register_on_use(state.cache.region()));
        let report = RecoveryReport {
            shard: self.place.shard.0,
            groups,
            wal_bytes: self.scan.bytes,
            segments: state.segments.len() as u64,
            partitions: state.partitions.len() as u64,
            dropped: self.describe_dropped(cut),
        };
        if self.mode == OpenMode::Read {
            return Ok(self.finish_read_only(state, report, device, mailbox).await);
        }
        // Validation is complete, and no file has been changed so far. The steps below write.
        let entries = self.reactor.list(&self.place.dir).await.map_err(io)?;
        self.remove_unfinished(&entries).await.map_err(io)?;
        let version = self.upgrade().await.map_err(io)?;
        mailbox.raise_format_version(version);
        let is_full = self.config.keeps_full_wal() || version < SHORT_WAL_VERSION;
        state.wal.start_sizing(if is_full { Sizing::Full } else { Sizing::ByLoad });
        let began = self.reactor.now();
        let manifest_file = self.resume_manifest(version, state.wal.next_group).await?;
        // That took two syncs with changes of metadata, each of which costs about two commits.
        mailbox.forecast.guess(self.reactor.now().since(began) / 4, self.place.superblock.replay_speed);
        // Quarantine files only now that the manifest is durable as read. An edit whose sync failed may have
        // been only in the page cache, and without it the log needs the files that it replaced.
        self.set_aside_unknown(&entries).await.map_err(io)?;
        state.quarantined = self.find_leftovers().await.map_err(io)?;
        if let Some(dropped) = &report.dropped {
            tracing::warn!(shard = self.place.shard.0, dropped, "dropped an unfinished write");
            state.quarantined.extend(self.keep_dropped().await.map_err(io)?);
        }
        self.refill(&state.wal).await.map_err(io)?;
        self.find_unwritten(&mut state.wal);
        let marked = self.scan.groups.last().is_none_or(|group| group.header.is_marker());
        let fresh = self.decision == Decision::Cut { fresh_file: true };
        if fresh {
            state.wal.full.extend(state.wal.active.take());
        }
        let core = self.into_core(state, device, mailbox, Some(manifest_file));
        let is_overwritten = activate_file(&core, dropped_groups.filter(|_| fresh)).await.map_err(io)?;
        let truncation = match cut {
            Some(_) if !is_overwritten => Truncation::AtomicAppend,
            _ if fresh || report.dropped.is_some() => Truncation::Final,
            _ => Truncation::None,
        };
        Ok(Recovered { core, report, tail: Some(WalTail { marked, truncation }) })
    }

    /// Opens the shard without writing. An unfinished write is ignored, and stays on the disk.
    async fn finish_read_only(
        self,
        state: State,
        report: RecoveryReport,
        device: Arc<Device>,
        mailbox: Arc<Mailbox>,
    ) -> Recovered {
        // A killed writer's last group may not be durable yet, and what was read must not be lost later. A
        // read-only file system may refuse the sync: it has nothing to flush.
        for (_, file, _) in self.scan.live() {
            let _ = self.reactor.run(Op::Sync { file: file.id }).await;
        }
        Recovered { core: self.into_core(state, device, mailbox, None), report, tail: None }
    }

    fn describe_dropped(&self, cut: Option<GroupNumber>) -> Option<String> {
        if let Some(cut) = cut {
            return Some(dropped_from(cut));
        }
        dropped(&self.decision, &self.scan.tail)
    }

    fn replay(&self) -> Result<(State, u64), RecoverError> {
        let Recovering { place, loaded, scan, runs, config, .. } = self;
        let sizes = &Sizes::new(config, place.superblock.wal_file_bytes, place.wal_files_max(config));
        let cut = self.decision == Decision::Cut { fresh_file: true };
        let found = Found { place, loaded, scan, runs, sizes, cut };
        let (state, groups) = found.replay(self.cache.region().clone())?;
        check_coverage(place, &state)?;
        Ok((state, groups))
    }

    fn into_core(
        self,
        state: State,
        device: Arc<Device>,
        mailbox: Arc<Mailbox>,
        file: Option<ManifestFile>,
    ) -> Rc<Core> {
        let has_clean_wal = self.scan.is_clean() && self.decision != Decision::Cut { fresh_file: true };
        let Recovering { place, reactor, config, loaded, .. } = self;
        let pair = ManifestPair { manifest: loaded.loaded.manifest, file };
        Rc::new(Core { has_clean_wal, ..new_core(reactor, place, config, state, device, mailbox, pair) })
    }
}

/// Builds a shard's `Core` from its state. The shard is read-only unless `pair` has a file.
pub(crate) fn new_core(
    reactor: Reactor,
    place: ShardPlace,
    config: Arc<Config>,
    state: State,
    device: Arc<Device>,
    mailbox: Arc<Mailbox>,
    mut pair: ManifestPair,
) -> Core {
    let wal_files_max = place.wal_files_max(&config);
    let limits = Limits {
        bytes_per_s_max: config.segment.background_bytes_per_s,
        upload_percent_min: config.segment.upload_percent_min,
    };
    let scheduler = Rc::new(Scheduler::new(reactor.clone(), device, mailbox.io_policy.clone(), limits));
    scheduler.assume_bandwidth(place.superblock.replay_speed);
    if let Some(file) = &mut pair.file {
        file.set_scheduler(scheduler.clone());
    }
    let files_max = config.read.open_files_max as usize;
    let revision = pair.manifest.revision;
    let ahead = AheadBudget::new(config.read.ahead_bytes_max, config.read.fetch_bytes_max);
    Core {
        shard: place.shard,
        shards: place.superblock.shards,
        directory: place.superblock.directory,
        dir: place.dir,
        mailbox,
        is_read_only: pair.file.is_none(),
        state: StateCell::new(state),
        manifest: async_lock::Mutex::new(pair),
        scheduler,
        paging: async_lock::Mutex::new(()),
        sealing: async_lock::Mutex::new(()),
        leases: Leases::default(),
        files: SegmentFiles::new(reactor.clone(), files_max),
        blocks: SharedBlocks::new(reactor.clone(), ahead.clone()),
        ahead,
        metrics: Metrics::default().into(),
        maintain: event_listener::Event::new(),
        revision: Cell::new(revision),
        wal_files_max,
        has_clean_wal: false,
        maintenance_tasks: 0.into(),
        idle_tasks: 0.into(),
        polling: Polling::new(config.threads.poll_us).into(),
        config,
        reactor,
    }
}

/// Gives the shard an active WAL file: a spare, a new one, or else the file of the `dropped` groups. Returns
/// whether it has overwritten those.
async fn activate_file(core: &Rc<Core>, dropped: Option<DroppedGroups>) -> io::Result<bool> {
    if core.state().wal.active.is_some() {
        return Ok(false);
    }
    let lacks_spare = core.state().wal.spares.is_empty();
    if lacks_spare && let Err(error) = prepare_spare(core).await {
        // A full disk leaves the shard readable; appends are refused until there is room.
        tracing::warn!(
            shard = core.shard.0,
            %error,
            "could not create a WAL file; appends fail until a retry succeeds"
        );
        record_prepare_failure(&core.state, &error);
        let Some(dropped) = dropped else { return Ok(false) };
        return dropped.overwrite(core).await;
    }
    let (salt, now_ms) = (core.reactor.random(), core.reactor.wall_ms());
    core.state_mut().wal.roll(salt, now_ms);
    Ok(false)
}
