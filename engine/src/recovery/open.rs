//! Opens or creates a data directory, and finds the cross-shard atomic appends that a crash left incomplete.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use thalweg_io::lock::LockError;
use thalweg_io::{Op, OpenMode, Reactor};

use crate::config::memory::resolved;
use crate::config::{AUTO, Config, ConfigError};
use crate::files::names::file_number;
use crate::ids::{GroupNumber, ShardId};
use crate::manifest::{generation_of, is_full};
use crate::planted::{Planted, planted};
use crate::recovery::format::{WAL_FILES_FIRST, first_file_bytes, format};
use crate::recovery::leftovers::is_temporary;
use crate::recovery::recover::{FoundAtomic, RecoverError, ShardPlace};
use crate::superblock::{self, SUPERBLOCK_NAME, Superblock};

/// Why an engine did not open. Nothing was changed, unless the reason is an I/O error.
///
/// ```
/// # use thalweg::*;
/// # let dir = tempfile::tempdir()?;
/// # let data = dir.path().join("data");
/// # let engine = Engine::open(Config::small(&data))?;
/// let second = Engine::open(Config::small(&data));
/// assert!(matches!(second, Err(OpenError::Lock(_))));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum OpenError {
    /// A setting is invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// Another process or engine has the data directory open, or it can't be locked.
    #[error(transparent)]
    Lock(#[from] LockError),
    /// The requested I/O backend is not available on this host.
    #[error(transparent)]
    Backend(#[from] thalweg_io::boot::Unavailable),
    /// An I/O operation failed.
    #[error("{path}: {source}")]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
    /// The directory was created with a different number of shards.
    #[error(
        "shards={wanted}: {path} was created with {found} shards, which can't be changed; leave \
         `shards` unset{}",
        if *.wanted == 1 { ", and in a program open an `Engine`: an `OwnedShard` has one shard" } else { "" }
    )]
    Shards {
        /// The directory.
        path: PathBuf,
        /// The configured number.
        wanted: u16,
        /// The number that the directory was created with.
        found: u16,
    },
    /// The directory was created with a different WAL file size.
    #[error(
        "wal.file_bytes={wanted}: {path} was created with {found}, which can't be changed; leave \
         `wal.file_bytes` unset"
    )]
    WalFileBytes {
        /// The directory.
        path: PathBuf,
        /// The configured size.
        wanted: u64,
        /// The size that the directory was created with.
        found: u64,
    },
    /// There is not enough disk space for a new directory. The files created so far were removed.
    #[error("{path}: no space left: a new directory needs {needed} B for its WAL files")]
    NoSpace {
        /// The directory.
        path: PathBuf,
        /// The total size of a new directory's WAL files, in bytes.
        needed: u64,
        /// The operating system's error.
        source: io::Error,
    },
    /// The directory holds shards, but not the superblock that identifies them.
    #[error("{path}: {SUPERBLOCK_NAME} is missing, but there are shards; restore it from a backup")]
    NoSuperblock {
        /// The directory.
        path: PathBuf,
    },
    /// A [`restore`](crate::restore) into the directory is running or was interrupted.
    #[error("{path}: a restore into this directory has not finished; run it again")]
    UnfinishedRestore {
        /// The directory.
        path: PathBuf,
    },
    /// A shard did not open.
    #[error("shard {shard}: {source}")]
    Shard {
        /// The shard.
        shard: ShardId,
        /// The cause.
        source: RecoverError,
    },
    /// Two shards have a partition with the same name.
    #[error(
        "two partitions are named {name:?}; the data directory is inconsistent: restore it from a backup"
    )]
    TwoOfAName {
        /// The name.
        name: String,
    },
    /// This process cannot join a [shared log](crate::config::Access).
    #[error("cannot join the shared log {path}: {reason}")]
    #[non_exhaustive]
    Join {
        /// The directory.
        path: PathBuf,
        /// Why not.
        reason: String,
    },
    /// A shard's thread could not be started, or ended.
    #[error("shard {shard}: its thread ended before the shard was open")]
    Thread {
        /// The shard.
        shard: ShardId,
    },
}

/// The name of the marker file that exists while a directory is being created.
const FORMATTING: &str = "FORMATTING";
/// The name of the superblock until a restore has finished.
pub(crate) const RESTORING_NAME: &str = "SUPERBLOCK.restoring";

/// Reads the superblock, if there is one, and checks the settings against it. Changes nothing.
async fn read_superblock(reactor: &Reactor, config: &Config) -> Result<Option<Superblock>, OpenError> {
    let root = &config.data_dir;
    let named = |source| OpenError::Io { path: root.join(SUPERBLOCK_NAME), source };
    let Some(found) = superblock::read(reactor).await.map_err(named)? else { return Ok(None) };
    check_fixed(config, &found).map(|()| Some(found))
}

/// Checks the settings against the values that were fixed when the directory was created.
pub(crate) fn check_fixed(config: &Config, found: &Superblock) -> Result<(), OpenError> {
    let root = &config.data_dir;
    if let Some(wanted) = config.shards
        && wanted != found.shards
    {
        return Err(OpenError::Shards { path: root.clone(), wanted, found: found.shards });
    }
    let (wanted, made) = (config.wal.file_bytes, found.wal_file_bytes);
    if wanted != AUTO && wanted != made {
        return Err(OpenError::WalFileBytes { path: root.clone(), wanted, found: made });
    }
    Ok(())
}

/// Reads the superblock of a directory that must have one. Changes nothing.
pub(crate) async fn existing_superblock(reactor: &Reactor, config: &Config) -> Result<Superblock, OpenError> {
    read_superblock(reactor, config).await?.ok_or_else(|| OpenError::Io {
        path: config.data_dir.clone(),
        source: io::Error::new(
            io::ErrorKind::NotFound,
            format!("not a data directory: no {SUPERBLOCK_NAME}"),
        ),
    })
}

/// Reads the superblock, or makes the directory if it is new.
pub(crate) async fn superblock(reactor: &Reactor, config: &Config) -> Result<Superblock, OpenError> {
    let root = &config.data_dir;
    let io = |source| OpenError::Io { path: root.clone(), source };
    if let Some(found) = read_superblock(reactor, config).await? {
        remove_mark(reactor).await.map_err(io)?;
        return Ok(found);
    }
    let names = reactor.list(PathBuf::new()).await.map_err(io)?;
    if names.iter().any(|entry| entry.name == RESTORING_NAME) {
        return Err(OpenError::UnfinishedRestore { path: root.clone() });
    }
    let unfinished = names.iter().any(|entry| entry.name == FORMATTING);
    if !unfinished && names.iter().any(|entry| is_shard_name(&entry.name)) {
        return Err(OpenError::NoSuperblock { path: root.clone() });
    }
    match make(reactor, config).await {
        Ok(made) => Ok(made),
        // The superblock may exist, so keep the files: the next attempt needs them. If a crash loses the
        // superblock's name, the directory is created again.
        Err(source) if is_full(&source) && !superblock::read(reactor).await.is_ok_and(|it| it.is_none()) => {
            Err(io(source))
        }
        Err(source) if is_full(&source) => {
            // Only the marker file and empty folders remain, so the next attempt starts over.
            remove_files(reactor, config).await.map_err(io)?;
            let shards = u64::from(config.shards.unwrap_or(1));
            let needed = shards * WAL_FILES_FIRST * first_file_bytes(config);
            Err(OpenError::NoSpace { path: root.clone(), needed, source })
        }
        Err(source) => Err(io(source)),
    }
}

/// Removes the files of a directory whose creation failed. None of them was ever used.
async fn remove_files(reactor: &Reactor, config: &Config) -> io::Result<()> {
    for shard in 0..config.shards.unwrap_or(1) {
        let dir = PathBuf::from(format!("shard-{shard}"));
        let is_ours =
            |name: &str| is_temporary(name) || file_number(name).is_some() || generation_of(name).is_some();
        for entry in
            reactor.list(&dir).await?.into_iter().filter(|entry| !entry.is_dir && is_ours(&entry.name))
        {
            reactor.run(Op::Remove { path: dir.join(entry.name) }).await?;
        }
    }
    Ok(())
}

pub(crate) fn is_shard_name(name: &str) -> bool {
    name.strip_prefix("shard-").is_some_and(|id| id.parse::<u16>().is_ok())
}

async fn make(reactor: &Reactor, config: &Config) -> io::Result<Superblock> {
    match reactor.open(FORMATTING, OpenMode::CreateNew).await {
        Ok((file, _)) => reactor.run(Op::Close { file }).await?,
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
        Err(error) => return Err(error),
    }
    reactor.run(Op::SyncDir { path: PathBuf::new() }).await?;
    let mut made = Superblock {
        shards: config.shards.unwrap_or(1),
        directory: u128::from(reactor.random()) << 64 | u128::from(reactor.random()),
        wal_file_bytes: config.file_bytes(),
        replay_speed: u64::MAX,
        created_ms: reactor.wall_ms(),
    };
    for shard in 0..made.shards {
        let place = ShardPlace::new(ShardId(shard), made);
        remove_manifests(reactor, &place.dir).await?;
        let speed = format(reactor, &place, config).await?;
        made.replay_speed = speed.unwrap_or(made.replay_speed);
    }
    superblock::write(reactor, &made, config.format_version).await?;
    remove_mark(reactor).await?;
    tracing::info!(?made, "created a data directory");
    Ok(made)
}

/// Durably removes the `FORMATTING` marker. If it stayed and the superblock were later lost, the directory
/// would be created again, overwriting its records.
async fn remove_mark(reactor: &Reactor) -> io::Result<()> {
    match reactor.run(Op::Remove { path: FORMATTING.into() }).await {
        Ok(()) => reactor.run(Op::SyncDir { path: PathBuf::new() }).await,
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
}

/// Removes the manifests that an interrupted creation left. None of them was ever used.
async fn remove_manifests(reactor: &Reactor, dir: &Path) -> io::Result<()> {
    for entry in reactor.list(dir).await? {
        if generation_of(&entry.name).is_some() {
            reactor.run(Op::Remove { path: dir.join(entry.name) }).await?;
        }
    }
    Ok(())
}

/// One shard's evidence about cross-shard atomic appends.
pub(crate) struct AtomicsOfShard {
    pub shard: ShardId,
    pub found: Vec<FoundAtomic>,
    /// Atomic appends up to this number are resolved on this shard, and need no part in its WAL.
    pub resolved: u64,
}

/// Decides which atomic appends are complete. For each shard that has a part of an incomplete one, returns
/// the first group to drop.
pub(crate) fn decide_atomics(shards: &[AtomicsOfShard]) -> BTreeMap<ShardId, GroupNumber> {
    let mut cuts: BTreeMap<ShardId, GroupNumber> = BTreeMap::new();
    // Index the parts, because a shard's WAL may hold tens of thousands.
    let group_of: BTreeMap<(ShardId, u64), GroupNumber> = shards
        .iter()
        .flat_map(|shard| shard.found.iter().map(|atomic| ((shard.shard, atomic.transaction), atomic.group)))
        .collect();
    loop {
        let standing = |id: ShardId, group: GroupNumber| cuts.get(&id).is_none_or(|cut| group < *cut);
        let has_part = |id: ShardId, transaction: u64| {
            let found = group_of.get(&(id, transaction)).is_some_and(|group| standing(id, *group));
            found || shards.iter().any(|shard| shard.shard == id && transaction <= shard.resolved)
        };
        // A cut may also drop a part of a later append, whose other parts must then be dropped too.
        let broken = shards.iter().find_map(|shard| {
            let mut standing = shard.found.iter().filter(|atomic| standing(shard.shard, atomic.group));
            let asked = if planted(Planted::JointDecidedByOne) { 1 } else { usize::MAX };
            let has_all = |atomic: &FoundAtomic| {
                atomic.shards.iter().take(asked).all(|id| has_part(*id, atomic.transaction))
            };
            let broken = standing.find(|atomic| !has_all(atomic));
            broken.map(|atomic| (shard.shard, atomic.group))
        });
        let Some((shard, group)) = broken.filter(|_| !planted(Planted::BrokenJointKept)) else { return cuts };
        cuts.insert(shard, group);
    }
}

/// The number of the next atomic append, which is larger than any used before.
pub(crate) fn next_atomic(shards: &[AtomicsOfShard]) -> u64 {
    if planted(Planted::JointNumberReused) {
        return 1;
    }
    let found = shards.iter().flat_map(|shard| shard.found.iter().map(|atomic| atomic.transaction));
    found.chain(shards.iter().map(|shard| shard.resolved)).max().unwrap_or(0) + 1
}

/// The settings without `auto`, and with the values that were fixed when the directory was created.
pub(crate) fn fixed_config(config: &Config, superblock: &Superblock) -> Result<Arc<Config>, ConfigError> {
    let mut config = config.clone();
    config.adopt_stored(superblock.shards, superblock.wal_file_bytes);
    config.validate_stored()?;
    Ok(Arc::new(resolved(&config)))
}

#[cfg(test)]
mod tests {
    use thalweg_io::sim::{Effect, FaultRule, OpKind, SimDisk, SimOptions};

    use super::*;
    use crate::OwnedShard;

    fn config(file_bytes: u64) -> Config {
        let mut config = Config::new("x");
        config.wal.file_bytes = file_bytes;
        config
    }

    #[test]
    fn a_directory_that_does_not_fit_says_what_it_needs_and_leaves_nothing() {
        let disk = SimDisk::new(1);
        let empty = disk.free_bytes();
        disk.set_capacity(6 << 20);
        let full = Config { full_wal: true, ..config(4 << 20) };
        let error = OwnedShard::open_on(disk.backend(), full, None).err().unwrap();
        assert!(matches!(error, OpenError::NoSpace { needed, .. } if needed == 8 << 20), "{error}");
        disk.set_capacity(256 << 10);
        let error = OwnedShard::open_on(disk.backend(), config(32 << 20), None).err().unwrap();
        assert!(matches!(error, OpenError::NoSpace { needed, .. } if needed == 768 << 10), "{error}");
        disk.set_capacity(1 << 40);
        assert!(empty - disk.free_bytes() < 1 << 20, "files were left");
        OwnedShard::open_on(disk.backend(), config(4 << 20), None).unwrap();
    }

    #[test]
    fn a_directory_whose_making_finds_no_space_anywhere_opens_at_the_next_try() {
        for power_cut in [false, true] {
            let mut whole = 0;
            for nth in 0.. {
                let disk = SimDisk::with_options(1, SimOptions::kind());
                disk.plan(FaultRule::new(OpKind::Any, Effect::Error(28)).skip(nth));
                let failed = OwnedShard::open_on(disk.backend(), config(4 << 20), None).err();
                if disk.faults_fired() == 0 {
                    break;
                }
                whole += u64::from(failed.is_some() && disk.contents(SUPERBLOCK_NAME).is_some());
                if power_cut {
                    disk.crash();
                }
                disk.clear_faults();
                let opened = OwnedShard::open_on(disk.backend(), config(4 << 20), None);
                assert!(opened.is_ok(), "operation {nth}, {failed:?}, then {:?}", opened.err());
            }
            assert!(whole > 2, "{whole} failed with a superblock");
        }
    }

    #[test]
    fn the_length_of_wal_files_is_that_of_the_directory() {
        let disk = SimDisk::new(1);
        drop(OwnedShard::open_on(disk.backend(), config(4 << 20), None).unwrap());
        for refused in [8 << 20, 32 << 20] {
            let error = OwnedShard::open_on(disk.backend(), config(refused), None).err().unwrap();
            assert!(matches!(error, OpenError::WalFileBytes { found, .. } if found == 4 << 20), "{error}");
        }
        drop(OwnedShard::open_on(disk.backend(), Config::small("x"), None).unwrap());
        for allowed in [4 << 20, AUTO] {
            drop(OwnedShard::open_on(disk.backend(), config(allowed), None).unwrap());
        }
    }

    fn shard(id: u16, resolved: u64, found: &[(u64, &[u16], u64)]) -> AtomicsOfShard {
        let found = found.iter().map(|(transaction, shards, group)| FoundAtomic {
            transaction: *transaction,
            shards: shards.iter().map(|id| ShardId(*id)).collect(),
            group: GroupNumber(*group),
        });
        AtomicsOfShard { shard: ShardId(id), found: found.collect(), resolved }
    }

    #[track_caller]
    fn check(shards: &[AtomicsOfShard], want: &[(u16, u64)]) {
        let want = want.iter().map(|(shard, group)| (ShardId(*shard), GroupNumber(*group))).collect();
        assert_eq!(decide_atomics(shards), want);
    }

    #[test]
    fn an_append_stands_when_every_shard_has_its_part() {
        check(&[shard(0, 0, &[(1, &[0, 1], 5)]), shard(1, 0, &[(1, &[0, 1], 9)])], &[]);
        check(&[shard(0, 0, &[(1, &[0, 1], 5)]), shard(1, 1, &[])], &[]); // sealed there
    }

    #[test]
    fn an_append_with_a_missing_part_is_cut_everywhere() {
        check(&[shard(0, 0, &[(1, &[0, 1], 5)]), shard(1, 0, &[])], &[(0, 5)]);
    }

    #[test]
    fn a_cut_takes_later_appends_with_it() {
        let first = shard(0, 0, &[(1, &[0, 2], 5), (2, &[0, 1], 6)]);
        let second = shard(1, 0, &[(2, &[0, 1], 3)]);
        check(&[first, second, shard(2, 0, &[])], &[(0, 5), (1, 3)]);
    }
}
