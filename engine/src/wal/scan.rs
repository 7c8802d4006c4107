//! Scans the WAL, to find its intact groups and what follows the last of them.
//!
//! Recovery tells corruption from a torn write by the groups that follow a bad block, and searches for those
//! only once. If a faulty read hides all of them, recovery ends the log at that block instead of refusing to
//! open it. `thalweg repair` uses the same search.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use thalweg_io::{BLOCK, Op, OpenMode, Reactor};

use crate::files::names::file_path;
use crate::ids::{FileNumber, GroupNumber, WalPosition, WalSequence};
use crate::manifest::Manifest;
use crate::planted::{Planted, planted};
use crate::record::BatchKind;
use crate::segment::is_host_fault;
use crate::wal::control::Control;
use crate::wal::decide::{Proof, Tail, TailState};
use crate::wal::file_header::FileHeader;
use crate::wal::group::{GroupHeader, Placed, check_batches, has_group_magic};
use crate::wal::life::{FoundFile, Life, Reach, WalIdentity, read_footer_position, read_life};
use crate::wal::replica::{AnyControl, ReplicaControl};
use crate::wal::ring::stride;
use crate::wal::sweep::FileBytes;

/// An intact group.
#[derive(Clone, Debug)]
pub(crate) struct FoundGroup {
    /// The group's header.
    pub header: GroupHeader,
    /// The index of the group's file in [`Scan::files`].
    pub file: usize,
    /// The byte position after the group and its padding.
    pub end: u64,
    /// The group's batches of records.
    pub(crate) placed: Vec<Placed>,
    /// The group's changes to the partition table.
    pub controls: Vec<Control>,
    pub(crate) replica_controls: Vec<ReplicaControl>,
}

/// The result of scanning the WAL.
#[derive(Debug)]
pub(crate) struct Scan {
    /// Files of the ring; live ones in order of use, then spare ones.
    pub files: Vec<FoundFile>,
    /// The intact groups, in order and without a gap.
    pub groups: Vec<FoundGroup>,
    /// What follows the last intact group.
    pub tail: Tail,
    /// The end of the last header that the newest file has after its intact groups, or 0 if it has none.
    pub headers_end: u64,
    /// Bytes read.
    pub bytes: u64,
    /// The largest sequence in any file's header.
    pub last_sequence: WalSequence,
    /// The largest manifest revision that any group header records, and the place of that header.
    pub revision: Option<Witnessed>,
}

/// Evidence from a group header that the manifest had reached a revision.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Witnessed {
    /// The manifest had at least this revision.
    pub revision: u64,
    /// The group whose header records the revision.
    pub said_by: GroupNumber,
    /// The file that holds that group.
    pub file: FileNumber,
    /// The byte position of the group in that file.
    pub position: u64,
}

impl Scan {
    /// Whether the WAL has no group header after its end and no file without a header. A scan after a clean
    /// close would miss both.
    pub(crate) fn is_clean(&self) -> bool {
        self.tail.later_durable.is_none() && !self.files.iter().any(|it| matches!(it.life, Life::Headless(_)))
    }

    /// Live files, in order of use.
    pub(crate) fn live(&self) -> impl Iterator<Item = (usize, &FoundFile, &FileHeader)> {
        self.files
            .iter()
            .enumerate()
            .filter_map(|(index, file)| file.life.header().map(|header| (index, file, header)))
    }
}

/// The files to scan.
#[derive(Clone, Copy)]
pub(crate) struct WalFiles<'a> {
    pub dir: &'a Path,
    /// The files of the ring.
    pub listed: &'a [FileNumber],
    /// Has the lengths of those files.
    pub manifest: &'a Manifest,
    /// Files that the manifest does not list. Any live WAL files among them are read too, because they may
    /// prove that a group was durable.
    pub strays: &'a [FileNumber],
    pub mode: OpenMode,
}

/// Receives each intact group in order, with its position and its verified bytes, without the padding.
pub(crate) type Visit<'a> = &'a mut dyn FnMut(&FoundGroup, WalPosition, &[u8]);

/// Opens the files of the ring and reads their groups.
///
/// # Errors
/// If a file can't be opened or synced. The error includes the file's path. Also if a read fails for a
/// reason that says nothing about the file, such as a lack of memory.
pub(crate) async fn scan(
    reactor: &Reactor,
    files: WalFiles<'_>,
    identity: &WalIdentity,
    outside_durable: GroupNumber,
    visit: Visit<'_>,
) -> io::Result<Scan> {
    let found = find_files(reactor, files, identity, Reach::Everything).await?;
    walk_files(reactor, found, identity, outside_durable, Reach::Everything, visit).await
}

/// How many bytes after the last group a scan reads to verify the mark of a clean close. The mark can be
/// stale: an older release that opens the shard on a full disk does not clear it.
const AFTER_CLOSE_BYTES: usize = 256 << 10;

/// As [`scan`], for a shard that was closed cleanly after group `last`: reads only the used parts of its
/// files. None if the groups do not end at `last`, in which case a full scan is needed.
pub(crate) async fn scan_closed(
    reactor: &Reactor,
    files: WalFiles<'_>,
    identity: &WalIdentity,
    last: GroupNumber,
    visit: Visit<'_>,
) -> io::Result<Option<Scan>> {
    let found = find_files(reactor, files, identity, Reach::Groups).await?;
    let scan = walk_files(reactor, found, identity, last, Reach::Groups, visit).await?;
    if scan.tail.missing == last.next() && scan.tail.later_durable.is_none() {
        return Ok(Some(scan));
    }
    for file in scan.files {
        reactor.run(Op::Close { file: file.id }).await?;
    }
    Ok(None)
}

async fn walk_files(
    reactor: &Reactor,
    found: Vec<FoundFile>,
    identity: &WalIdentity,
    outside_durable: GroupNumber,
    reach: Reach,
    visit: Visit<'_>,
) -> io::Result<Scan> {
    let mut walk = Walk {
        identity,
        reach,
        visit,
        groups: Vec::new(),
        expected: identity.floor_group,
        previous: None,
        salts: found
            .iter()
            .filter_map(|file| file.life.header().map(|header| (header.sequence, header.salt)))
            .collect(),
        missing: None,
        later: None,
        headers_end: 0,
        revision: None,
        bytes: 0,
    };
    let live: Vec<_> = found.iter().enumerate().filter(|(_, file)| file.life != Life::Spare).collect();
    for (at, (index, file)) in live.iter().enumerate() {
        let Some(header) = file.life.header() else { continue };
        let later = live[at + 1..].iter().filter_map(|(_, file)| match &file.life {
            Life::Live(header) => Some(header.first_group),
            Life::Spare | Life::Headless(_) => None,
        });
        // A later file may start with a group that this file also has, if recovery cut the log there.
        let limit = later.min();
        if let Err(error) = walk.file(reactor, *index, file, header, limit).await {
            close_all(reactor, &found).await;
            return Err(error);
        }
    }
    let mut headerless = found.iter().filter(|file| !matches!(file.life, Life::Live(_)));
    if let Some((number, flaw)) = headerless.find_map(|file| Some((file.number, file.flaw.clone()?))) {
        // The missing or unreadable part of that file may have held acknowledged groups.
        walk.missing = Some((number, 0, TailState::Unreadable(flaw)));
    }
    let last_sequence =
        found.iter().filter_map(|file| file.life.header()).map(|header| header.sequence).max();
    let (file, position, state) = walk.missing.unwrap_or_else(|| {
        let last = live.last().map_or(FileNumber(0), |(_, file)| file.number);
        (last, walk.groups.last().map_or(BLOCK as u64, |group| group.end), TailState::Untouched)
    });
    let tail =
        Tail { missing: walk.expected, file, position, state, later_durable: walk.later, outside_durable };
    Ok(Scan {
        files: found,
        groups: walk.groups,
        tail,
        headers_end: walk.headers_end,
        bytes: walk.bytes,
        last_sequence: last_sequence.unwrap_or_default(),
        revision: walk.revision,
    })
}

/// Closes the files of a scan that has failed.
async fn close_all(reactor: &Reactor, files: &[FoundFile]) {
    for file in files {
        let _ = reactor.run(Op::Close { file: file.id }).await;
    }
}

/// Opens the files of the ring. Returns the live ones in order of use, followed by the spares.
async fn find_files(
    reactor: &Reactor,
    WalFiles { dir, listed, manifest, strays, mode }: WalFiles<'_>,
    identity: &WalIdentity,
    reach: Reach,
) -> io::Result<Vec<FoundFile>> {
    let mut found = Vec::new();
    for &number in listed.iter().chain(strays) {
        let path = file_path(dir, number);
        let named = |error: io::Error| io::Error::new(error.kind(), format!("{}: {error}", path.display()));
        let opened = reactor.open(&path, mode).await;
        if planted(Planted::MissingFileIgnored) && opened.is_err() {
            continue;
        }
        let (id, len) = opened.map_err(named)?;
        if mode == OpenMode::ReadWrite {
            // After a failed sync, the page cache may hold data that the disk lacks. Sync before reading.
            reactor.run(Op::Sync { file: id }).await.map_err(named)?;
        }
        let life = read_life(reactor, id, len, identity, reach).await;
        let listed_len = manifest.wal_file_bytes(number, identity.file_bytes);
        let footer = match len == listed_len {
            true => Ok(None),
            false => read_footer_position(reactor, id, len, number, identity).await,
        };
        let ((life, unreadable), footer) = match (life, footer) {
            (Ok(life), Ok(footer)) => (life, footer),
            (Err(error), _) | (_, Err(error)) => {
                let _ = reactor.run(Op::Close { file: id }).await;
                close_all(reactor, &found).await;
                return Err(named(error));
            }
        };
        if life == Life::Spare && strays.contains(&number) {
            reactor.run(Op::Close { file: id }).await.map_err(named)?;
            continue;
        }
        // Nothing says how long a stray file should be.
        let short = len < listed_len && footer.is_none() && !strays.contains(&number);
        let short = short && !planted(Planted::ShortFileIgnored);
        let short = short.then(|| format!("the file has {len} of {listed_len} B"));
        found.push(FoundFile { number, id, len, listed_len, life, footer, flaw: short.or(unreadable) });
    }
    found.sort_by_key(|file: &FoundFile| file.life.header().map_or(u64::MAX, |header| header.sequence.0));
    Ok(found)
}

struct Walk<'a> {
    identity: &'a WalIdentity,
    reach: Reach,
    visit: Visit<'a>,
    groups: Vec<FoundGroup>,
    expected: GroupNumber,
    /// Checksum of the last group's header; none before the first group.
    previous: Option<u32>,
    salts: BTreeMap<WalSequence, u64>,
    /// Where the first missing group should be.
    missing: Option<(FileNumber, u64, TailState)>,
    /// The header after the missing group that proves the most groups durable.
    later: Option<Proof>,
    headers_end: u64,
    revision: Option<Witnessed>,
    bytes: u64,
}

impl Walk<'_> {
    async fn file(
        &mut self,
        reactor: &Reactor,
        index: usize,
        file: &FoundFile,
        header: &FileHeader,
        limit: Option<GroupNumber>,
    ) -> io::Result<()> {
        let len = file.len.min(stride(self.identity.file_bytes));
        let mut bytes = FileBytes::new(reactor, file.id, len);
        self.groups_of(index, file, header, limit, &mut bytes).await;
        self.bytes += bytes.requested();
        let host_fault = bytes.unreadable.take().map(|(_, error)| error).filter(is_host_fault);
        bytes.stop().await;
        host_fault.map_or(Ok(()), Err)
    }

    async fn groups_of(
        &mut self,
        index: usize,
        file: &FoundFile,
        header: &FileHeader,
        limit: Option<GroupNumber>,
        bytes: &mut FileBytes,
    ) {
        let mut at = BLOCK;
        if self.missing.is_some() {
            return self.look_for_proofs(file, header, bytes, at).await;
        }
        if limit.is_some_and(|limit| self.expected >= limit) {
            return; // a later file has replaced this one
        }
        if header.first_group != self.expected {
            let why = format!("the file starts with group {}", header.first_group);
            self.missing = Some((file.number, at as u64, TailState::Broken(why)));
            return self.look_for_proofs(file, header, bytes, at).await;
        }
        if let Life::Headless(_) = file.life {
            // The file has groups but no header. Later group headers show whether they were durable.
            let why = "the file's header is corrupt".to_owned();
            self.missing = Some((file.number, 0, TailState::Broken(why)));
            return self.look_for_proofs(file, header, bytes, at).await;
        }
        let mut previous = self.previous.unwrap_or(header.previous);
        while limit.is_none_or(|limit| self.expected < limit) {
            let claimed = GroupHeader::read(bytes.from(at, BLOCK).await).map_or(0, |group| group.len);
            let rest = bytes.from(at, claimed as usize).await;
            match read_group(self.identity, self.expected, index, header, previous, rest, at) {
                Ok(group) => {
                    let stride = stride(self.identity.file_bytes);
                    let position = WalPosition::new(header.sequence, at as u64, stride);
                    (self.visit)(&group, position, &rest[..rest.len().min(group.header.len as usize)]);
                    at = group.end as usize;
                    previous = group.header.crc;
                    self.witness(&group.header, file.number);
                    self.expected = self.expected.next();
                    self.groups.push(group);
                }
                // Reread before ending or cutting the log here, in case the device misread the bytes.
                Err(_) if bytes.settle(at).await => {}
                Err(why) => {
                    self.missing = Some((file.number, at as u64, why.clone()));
                    self.look_for_proofs(file, header, bytes, at).await;
                    let state = match &bytes.unreadable {
                        Some((from, error)) => TailState::Unreadable(format!("byte {from}: {error}")),
                        None if file.flaw.is_some() => {
                            TailState::Unreadable(file.flaw.clone().unwrap_or_default())
                        }
                        // A segment footer follows the last group, so the file is full.
                        None if file.footer == Some(at as u64) => TailState::Untouched,
                        None => why,
                    };
                    self.missing = Some((file.number, at as u64, state));
                    break;
                }
            }
        }
        self.previous = Some(previous);
    }

    /// Searches the blocks after a missing group for headers of this file generation. Each header records how
    /// far the log was durable when it was written.
    async fn look_for_proofs(
        &mut self,
        file: &FoundFile,
        header: &FileHeader,
        bytes: &mut FileBytes,
        from: usize,
    ) {
        if header.first_group > self.expected {
            // The writer starts a file only after all earlier groups are durable.
            let durable = GroupNumber(header.first_group.0 - 1);
            self.prove(Proof { durable, said_by: header.first_group, file: file.number, position: 0 });
        }
        let (from, is_closed) = (from.next_multiple_of(BLOCK), self.reach == Reach::Groups);
        let end = if is_closed { bytes.len().min(from + AFTER_CLOSE_BYTES) } else { bytes.len() };
        self.headers_end = 0;
        for at in (from..end.saturating_sub(BLOCK - 1)).step_by(BLOCK) {
            let block = bytes.from(at, BLOCK).await;
            let Ok(group) = GroupHeader::read(&block[..BLOCK.min(block.len())]) else { continue };
            let ours = group.sequence == header.sequence
                && self.salts.get(&group.sequence) == Some(&group.salt)
                && group.shard == self.identity.shard
                && group.position == at as u64;
            if !ours {
                continue;
            }
            self.headers_end = (at + BLOCK) as u64;
            // The header of the missing group itself proves nothing about it, but disproves a clean close.
            if !is_closed && group.number <= self.expected && group.durable < self.expected {
                continue;
            }
            self.witness(&group, file.number);
            self.prove(Proof {
                durable: group.durable,
                said_by: group.number,
                file: file.number,
                position: at as u64,
            });
        }
    }

    fn prove(&mut self, proof: Proof) {
        if self.later.is_none_or(|known| proof.durable > known.durable) {
            self.later = Some(proof);
        }
    }

    fn witness(&mut self, group: &GroupHeader, file: FileNumber) {
        let GroupHeader { revision, number: said_by, position, .. } = *group;
        if self.revision.is_none_or(|known| revision > known.revision) {
            self.revision = Some(Witnessed { revision, said_by, file, position });
        }
    }
}

/// Parses the group at byte `at`, where `rest` starts. Fails unless it is intact and belongs there.
pub(crate) fn read_group(
    identity: &WalIdentity,
    expected: GroupNumber,
    index: usize,
    file: &FileHeader,
    previous: u32,
    rest: &[u8],
    at: usize,
) -> Result<FoundGroup, TailState> {
    if rest.len() < BLOCK {
        return Err(TailState::Untouched); // the file is full
    }
    if !has_group_magic(rest) {
        return Err(TailState::Untouched); // zeros, or stale records of a recycled file
    }
    let header = GroupHeader::read(rest).map_err(|error| TailState::Broken(error.to_string()))?;
    if (header.sequence, header.salt) != (file.sequence, file.salt) && !planted(Planted::NoSalt) {
        return Err(TailState::Untouched); // an earlier generation of the file
    }
    let right = header.shard == identity.shard
        && header.position == at as u64
        && header.number == expected
        && header.previous == previous;
    if !right && !planted(Planted::NoSalt) && !planted(Planted::NoPositionCheck) {
        let (number, position) = (header.number, header.position);
        return Err(TailState::Broken(format!(
            "holds group {number} of byte {position}, but group {expected} was expected"
        )));
    }
    let mut placed = Vec::new();
    let (mut controls, mut replica_controls) = (Vec::new(), Vec::new());
    let mut flaw = None;
    let start = WalPosition::new(file.sequence, at as u64, stride(identity.file_bytes));
    let checked = check_batches(&header, rest, |position, batch| {
        if batch.kind == BatchKind::Control {
            match AnyControl::decode(batch, &rest[position..position + batch.len as usize]) {
                Ok(AnyControl::Catalog(control)) => controls.push(control),
                Ok(AnyControl::Replica(control)) => replica_controls.push(control),
                Err(error) => flaw = Some(error),
            }
            return;
        }
        placed.push(Placed::of(batch, WalPosition(start.0 + position as u64)));
    });
    if let Some(error) = checked.err().or(flaw).filter(|_| !planted(Planted::TornGroupKept)) {
        return Err(TailState::Broken(error.to_string()));
    }
    let end = at + (header.len as usize).next_multiple_of(BLOCK);
    Ok(FoundGroup { header, file: index, end: end as u64, placed, controls, replica_controls })
}
