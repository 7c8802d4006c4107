//! Quarantine: the folder where recovery and repair put the files that the log does not use. A file's name
//! says when it came and what [`Kind`] it is, which decides how long it stays.

use std::io;
use std::path::{Path, PathBuf};

use thalweg_io::{AlignedBuf, Durability, Entry, Op, OpenMode, Reactor};

use crate::files::names::file_number;
use crate::state::Leftover;

/// Of the files that are bounded, this many of the newest are kept regardless of their size.
const KEPT_FILES_MIN: usize = 5;
/// Older ones are kept while their total size is within this limit.
const KEPT_BYTES_MAX: u64 = 64 << 20;

/// Why a file is in quarantine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// A file of this shard that a crash left out of the manifest. It is bounded, and purged.
    Leftover,
    /// A copy of the bytes that recovery dropped from the end of the WAL. It is bounded, and purged.
    TornWrite,
    /// A file that has a segment's name, but no identity. It is bounded.
    Unknown,
    /// A file of another data directory or shard. It is never removed.
    Foreign,
    /// A file that a repair has set aside. It is never removed.
    Repair,
    /// From a release up to 0.1.4, which gave leftovers and repaired segments the same names.
    Unmarked,
}

impl Kind {
    fn prefix(self) -> &'static str {
        match self {
            Kind::Leftover => "leftover-",
            Kind::TornWrite => "wal-",
            Kind::Unknown => "unknown-",
            Kind::Foreign => "foreign-",
            Kind::Repair => "repair-",
            Kind::Unmarked => "",
        }
    }

    /// The kind of the file whose name is `name` after the time. None if the engine gives no such name.
    fn of(name: &str) -> Option<Kind> {
        let kinds =
            [Kind::Leftover, Kind::TornWrite, Kind::Unknown, Kind::Foreign, Kind::Repair, Kind::Unmarked];
        kinds.into_iter().find(|kind| {
            name.strip_prefix(kind.prefix()).is_some_and(|rest| match kind {
                Kind::TornWrite => rest.ends_with(".bin"),
                Kind::Repair => true,
                _ => file_number(rest).is_some(),
            })
        })
    }
}

/// A file that the engine has put in quarantine.
pub(crate) struct Quarantined {
    pub kind: Kind,
    pub bytes: u64,
    pub file: Leftover,
}

/// The quarantine folder of a shard.
pub(crate) struct Quarantine<'a> {
    reactor: &'a Reactor,
    shard_dir: &'a Path,
    dir: PathBuf,
}

impl<'a> Quarantine<'a> {
    pub(crate) fn new(reactor: &'a Reactor, shard_dir: &'a Path) -> Self {
        Quarantine { reactor, shard_dir, dir: shard_dir.join("quarantine") }
    }

    /// Makes the folder, if there is none.
    pub(crate) async fn make(&self) -> io::Result<()> {
        self.reactor.run(Op::CreateDir { path: self.dir.clone() }).await?;
        self.reactor.run(Op::SyncDir { path: self.shard_dir.to_path_buf() }).await?;
        Ok(())
    }

    /// Makes the moves into the folder durable.
    pub(crate) async fn sync(&self) -> io::Result<()> {
        self.reactor.run(Op::SyncDir { path: self.dir.clone() }).await?;
        self.reactor.run(Op::SyncDir { path: self.shard_dir.to_path_buf() }).await
    }

    /// The place for `name` in quarantine. A timestamp prefix makes names sort by arrival.
    fn place(&self, kind: Kind, name: &str) -> Leftover {
        let since_ms = self.reactor.wall_ms();
        Leftover { path: self.dir.join(format!("{since_ms:013}-{}{name}", kind.prefix())), since_ms }
    }

    /// Moves a file of the shard's folder here.
    pub(crate) async fn take(&self, kind: Kind, name: &str) -> io::Result<()> {
        self.reactor
            .run(Op::Rename { from: self.shard_dir.join(name), to: self.place(kind, name).path })
            .await
    }

    /// Keeps a copy of `bytes`, durable when this returns.
    pub(crate) async fn keep(&self, kind: Kind, name: &str, bytes: AlignedBuf) -> io::Result<Leftover> {
        let place = self.place(kind, name);
        let (file, _) = self.reactor.open(&place.path, OpenMode::CreateNew).await?;
        let written = self.reactor.write(file, 0, bytes, Durability::Durable).await.1;
        self.reactor.run(Op::Close { file }).await?;
        written?;
        self.reactor.run(Op::SyncDir { path: self.dir.clone() }).await?;
        Ok(place)
    }

    /// The files that the engine has put here, newest first.
    pub(crate) async fn list(&self) -> io::Result<Vec<Quarantined>> {
        let entries = match self.reactor.list(&self.dir).await {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            entries => entries?,
        };
        let describe = |entry: &Entry| {
            let (since_ms, kind) = parse(&entry.name).filter(|_| !entry.is_dir)?;
            let file = Leftover { path: self.dir.join(&entry.name), since_ms };
            Some(Quarantined { kind, bytes: entry.len, file })
        };
        Ok(entries.iter().rev().filter_map(describe).collect())
    }

    /// Removes the oldest of the bounded files that are over the bound. Returns the files that remain.
    pub(crate) async fn prune(&self) -> io::Result<Vec<Quarantined>> {
        let (mut remaining, mut count, mut bytes) = (Vec::new(), 0, 0);
        for found in self.list().await? {
            let is_bounded = matches!(found.kind, Kind::Leftover | Kind::TornWrite | Kind::Unknown);
            if is_bounded {
                (count, bytes) = (count + 1, bytes + found.bytes);
            }
            if is_bounded && count > KEPT_FILES_MIN && bytes > KEPT_BYTES_MAX {
                let path = found.file.path;
                tracing::info!(file = %path.display(), bytes = found.bytes, "pruning the quarantine");
                self.reactor.run(Op::Remove { path }).await?;
            } else {
                remaining.push(found);
            }
        }
        Ok(remaining)
    }
}

/// The time and kind in a name, if the engine gave it.
fn parse(name: &str) -> Option<(i64, Kind)> {
    let (time, rest) = name.split_once('-').filter(|(time, _)| time.len() == 13)?;
    Some((time.parse().ok()?, Kind::of(rest)?))
}
