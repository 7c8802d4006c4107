//! Creates the files of a new shard.

use std::io;
use std::ops::Range;
use std::path::PathBuf;

use thalweg_io::{AlignedBuf, FileId, Nanos, Op, OpenMode, Reactor};

use crate::config::Config;
use crate::files::names::file_path;
use crate::ids::{FileNumber, GroupNumber, PartitionId, WalSequence};
use crate::maintain::prepare::{reserve, zero_fill};
use crate::manifest::{Change, Edit, Manifest, ManifestError, ManifestFile};
use crate::recovery::recover::ShardPlace;
use crate::scheduler::{REQUEST_BYTES_MAX, Scheduler};
use crate::wal::growth::first_bytes;

/// The number of files in a new WAL ring.
pub(crate) const WAL_FILES_FIRST: u64 = 2;
/// The total time that all shards spend zero-filling their new files, µs. That covers the first commits, and
/// maintenance fills the rest in the background.
const PREWRITE_US: u64 = 150_000;
/// The read that measures the device is at most this long.
const MEASURED_BYTES: u64 = 8 << 20;
/// The same in a short file. A volume serves such a read from its burst credit, so a longer one would find a
/// speed that the volume can't keep up, and prewriting at that speed would delay the first commits.
const SHORT_MEASURED_BYTES: u64 = 128 << 10;
/// From this speed on, the default settings allow the WAL all the files that a steady load uses, bytes/s.
const AMPLE_SPEED: u64 = 256 << 20;
/// The most measurements of a short file.
const TRIALS_MAX: usize = 3;
const STEP_BYTES: u64 = REQUEST_BYTES_MAX as u64;

/// The length of a new shard's WAL files.
pub(super) fn first_file_bytes(config: &Config) -> u64 {
    if config.keeps_full_wal() { config.file_bytes() } else { first_bytes(config.file_bytes()) }
}

/// Makes the files of a new shard. The first shard returns the speed at which a WAL file reads back, bytes/s.
pub(crate) async fn format(
    reactor: &Reactor,
    place: &ShardPlace,
    config: &Config,
) -> io::Result<Option<u64>> {
    reactor.run(Op::CreateDir { path: place.dir.clone() }).await?;
    reactor.run(Op::SyncDir { path: PathBuf::new() }).await?;
    let (superblock, len) = (&place.superblock, first_file_bytes(config));
    let mut manifest = Manifest::default();
    let mut changes = vec![
        Change::NextFile(FileNumber(WAL_FILES_FIRST)),
        Change::NextPartition(PartitionId(u32::from(place.shard.0))),
        Change::Floor { sequence: WalSequence(1), group: GroupNumber(1) },
    ];
    let scheduler = Scheduler::offline(reactor.clone());
    let (mut speed, mut until) = (None, None);
    for number in 0..WAL_FILES_FIRST {
        let path = file_path(&place.dir, FileNumber(number));
        // A crash while formatting leaves files that nothing refers to.
        match reactor.run(Op::Remove { path: path.clone() }).await {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        // The directory sync of the manifest makes this name durable too.
        let (file, _) = reactor.open(&path, OpenMode::CreateNew).await?;
        let until = *until.get_or_insert(reactor.now().plus_us(PREWRITE_US / u64::from(superblock.shards)));
        let prepared = async {
            let filled = reserve(&scheduler, file, 0, len).await?;
            let filled = prewrite(&scheduler, file, filled..len, until).await?;
            if number == 0 && place.shard.0 == 0 {
                let most =
                    if len < superblock.wal_file_bytes { SHORT_MEASURED_BYTES } else { MEASURED_BYTES };
                speed = Some(measure_replay(reactor, file, filled.min(most)).await?);
            }
            Ok(())
        };
        prepared.await.and(reactor.run(Op::Close { file }).await)?;
        changes.extend(Change::add_wal_file(FileNumber(number), len, superblock.wal_file_bytes));
    }
    let edit = Edit { revision: 1, snapshot: false, changes };
    manifest.apply(&edit).map_err(|conflict| io::Error::other(conflict.to_string()))?;
    let created = async {
        let mut file =
            ManifestFile::create(reactor, &place.dir, place.shard, superblock.directory, &manifest, 1)
                .await?;
        // Recovery then knows that the files are empty, and does not read them.
        file.commit(&mut manifest, Change::clean_close(GroupNumber(0)).into()).await
    };
    created.await.map_err(|error| match &error {
        ManifestError::Io { source, .. } | ManifestError::Uncertain { source, .. } => {
            io::Error::new(source.kind(), error.to_string())
        }
        _ => io::Error::other(error.to_string()),
    })?;
    Ok(speed)
}

/// Zero-fills `range` until the deadline, but always a file's first request. Returns where the zeros end.
async fn prewrite(scheduler: &Scheduler, file: FileId, range: Range<u64>, until: Nanos) -> io::Result<u64> {
    let (reactor, mut at) = (scheduler.reactor(), range.start);
    while at < range.end && (at == 0 || reactor.now() < until) {
        let end = range.end.min(at + STEP_BYTES);
        zero_fill(scheduler, file, at, end).await?;
        at = end;
    }
    reactor.run(Op::Sync { file }).await?;
    Ok(at)
}

/// Bytes per second at which recovery would read and check a WAL file.
///
/// One stall can spoil a short read, and the result is stored permanently. So a result that would limit the
/// WAL is measured again.
async fn measure_replay(reactor: &Reactor, file: FileId, len: u64) -> io::Result<u64> {
    let mut speed = 0;
    for _ in 0..if len == SHORT_MEASURED_BYTES { TRIALS_MAX } else { 1 } {
        speed = speed.max(read_speed(reactor, file, len).await?);
        if speed >= AMPLE_SPEED {
            break;
        }
    }
    Ok(speed)
}

async fn read_speed(reactor: &Reactor, file: FileId, len: u64) -> io::Result<u64> {
    let mut buf = AlignedBuf::zeroed(STEP_BYTES.min(len) as usize);
    let (start, mut at, mut crc) = (reactor.now(), 0, 0);
    while at < len {
        let (back, read) = reactor.read(file, at, buf).await;
        buf = back;
        crc = crc32c::crc32c_append(crc, &buf[..read?]);
        at += buf.len() as u64;
    }
    std::hint::black_box(crc);
    let nanos = reactor.now().since(start).max(1);
    Ok((len as f64 * 1e9 / nanos as f64) as u64)
}
