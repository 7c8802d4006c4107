//! Reads one shard's WAL group by group, while writers in other processes start and stop.
//!
//! A cursor keeps no file open. Its cost is that of the new groups and of the WAL files' headers, whatever
//! the size of the log.

use std::cmp::Reverse;
use std::collections::VecDeque;
use std::io;

use thalweg_io::{BLOCK, FileId, Nanos, Op, OpenMode, Reactor};

use crate::files::names::file_path;
use crate::files::reread::read;
use crate::ids::{FileNumber, GroupNumber, WalSequence};
use crate::manifest::{StoredManifest, load_stored, refresh};
use crate::recovery::open::AtomicsOfShard;
use crate::recovery::recover::{FoundAtomic, RecoverError, ShardPlace, atomics_in, wal_identity};
use crate::recovery::replay::check_witnessed;
use crate::wal::file_header::FileHeader;
use crate::wal::group::GroupHeader;
use crate::wal::life::read_footer_position;
use crate::wal::scan::{FoundGroup, Witnessed, read_group};

/// The largest read, unless one group is larger.
const READ_BYTES_MAX: usize = 1 << 20;
/// A step ends after this many bytes of groups.
const STEP_BYTES: usize = 4 << 20;
/// Groups that wait for another shard keep at most this many bytes in memory.
const PENDING_BYTES_MAX: usize = 16 << 20;
/// How far a short check of the end reads.
const NEAR_END_BYTES: usize = 32 << 10;
/// How long the writer has to prove a group durable, before the cursor syncs the file itself.
const PROOF_WAIT_MS: u64 = 200;

/// Why a cursor cannot go on.
#[derive(Debug)]
pub(crate) enum Interrupted {
    /// The cursor's position has left the WAL: its file was sealed, or recovery has cut the WAL before it.
    Displaced,
    Failed(RecoverError),
}

impl From<RecoverError> for Interrupted {
    fn from(error: RecoverError) -> Interrupted {
        Interrupted::Failed(error)
    }
}

/// An intact group.
pub(crate) struct ReadGroup {
    pub found: FoundGroup,
    pub file: FileNumber,
    /// The group's bytes, including its header. Empty if the pending groups had reached their memory limit.
    pub bytes: Vec<u8>,
    read_at: Nanos,
}

/// The WAL file that a cursor is in.
#[derive(Clone, Copy)]
struct CurrentFile {
    number: FileNumber,
    header: FileHeader,
    position: u64,
    last: Option<GroupHeader>,
}

impl CurrentFile {
    /// The checksum that the next group must name.
    fn previous(&self) -> u32 {
        self.last.map_or(self.header.previous, |last| last.crc)
    }
}

pub(super) struct Cursor {
    pub place: ShardPlace,
    pub loaded: StoredManifest,
    /// None until the first file after the manifest's floor has been written to.
    file: Option<CurrentFile>,
    next: GroupNumber,
    /// The first group of the following file. This file's groups from there on were cut.
    limit: Option<GroupNumber>,
    durable: GroupNumber,
    /// The groups that were read and not released.
    pending: VecDeque<ReadGroup>,
    pending_bytes: usize,
    /// The last atomic append among the groups that were released or skipped.
    resolved: u64,
    /// The newest file at the last [`mark`](Self::mark).
    newest_at_mark: WalSequence,
    /// No group from this one on existed at the mark. None until the cursor has read that far.
    end_at_mark: Option<GroupNumber>,
    /// The last group that the writer had published at the mark, if the writer shares that number.
    published: Option<GroupNumber>,
    /// Whether the unused parts of the WAL files have been searched for signs of corruption.
    pub is_checked: bool,
}

impl Cursor {
    /// A cursor at the start of the WAL.
    pub(super) async fn open(reactor: &Reactor, place: ShardPlace) -> Result<Cursor, RecoverError> {
        let directory = place.superblock.directory;
        let loaded = load_stored(reactor, &place.dir, place.shard, directory, OpenMode::Read).await?;
        let mut cursor = Cursor {
            place,
            loaded,
            file: None,
            next: GroupNumber(0),
            limit: None,
            durable: GroupNumber(0),
            pending: VecDeque::new(),
            pending_bytes: 0,
            resolved: 0,
            newest_at_mark: WalSequence(0),
            end_at_mark: None,
            published: None,
            is_checked: false,
        };
        cursor.rewind();
        Ok(cursor)
    }

    /// Moves to the start of the WAL, according to the last manifest that was read.
    pub(super) fn rewind(&mut self) {
        let manifest = &self.loaded.manifest;
        (self.file, self.limit, self.end_at_mark) = (None, None, None);
        (self.next, self.durable) = (manifest.floor_group, manifest.durable_group());
        self.resolved = self.resolved.max(manifest.joint_resolved);
        (self.pending, self.pending_bytes) = (VecDeque::new(), 0);
    }

    /// Sets the goal of [`has_caught_up`](Self::has_caught_up) to all that has been acknowledged by now.
    pub(super) async fn mark(
        &mut self,
        reactor: &Reactor,
        published: Option<GroupNumber>,
    ) -> Result<(), RecoverError> {
        self.check_files(reactor).await?;
        let headers = self.read_headers(reactor).await?;
        // A file whose header is gone by now has been sealed, and is below the floor.
        self.refresh_manifest(reactor).await?;
        let sequences = headers.iter().map(|(_, header)| header.sequence);
        self.newest_at_mark = sequences.fold(self.loaded.manifest.floor, Ord::max);
        (self.end_at_mark, self.published) = (None, published);
        self.durable = self.durable.max(published.unwrap_or_default());
        Ok(())
    }

    /// The first group that has not been read.
    pub(super) fn next(&self) -> GroupNumber {
        self.next
    }

    /// The last group that was released or skipped.
    pub(super) fn released(&self) -> GroupNumber {
        let first = self.pending.front().map_or(self.next, |group| group.found.header.number);
        GroupNumber(first.0.saturating_sub(1))
    }

    /// The first group that has contents and is not known to be durable.
    fn first_unproven(&self) -> Option<&ReadGroup> {
        self.pending.iter().find(|it| it.found.header.number > self.durable && !it.found.header.is_marker())
    }

    /// Whether all that was written before the mark has been read, and all that was acknowledged is durable.
    /// If `is_stalled`, the pending groups cannot be released.
    pub(super) fn has_caught_up(&self, is_stalled: bool) -> bool {
        self.end_at_mark.is_some_and(|end| match self.published {
            Some(published) if is_stalled => self.next > published,
            Some(published) => self.released() >= published,
            None => self.first_unproven().is_none_or(|it| it.found.header.number >= end),
        })
    }

    /// The groups that were read and not released.
    pub(super) fn pending(&self) -> impl Iterator<Item = &FoundGroup> {
        self.pending.iter().map(|group| &group.found)
    }

    /// The parts of cross-shard appends among the pending groups.
    pub(super) fn parts(&self) -> Vec<FoundAtomic> {
        atomics_in(self.pending())
    }

    /// The shard's parts of cross-shard appends that are certain to survive a crash.
    pub(super) fn atomics(&self) -> AtomicsOfShard {
        let found = self.parts().into_iter().filter(|part| part.group <= self.durable).collect();
        // Ignore newer manifests, or another shard's part could be released before this shard's is read.
        AtomicsOfShard { shard: self.place.shard, found, resolved: self.resolved }
    }

    /// Takes the durable groups before `cut`.
    pub(super) fn release(&mut self, cut: Option<GroupNumber>) -> Vec<ReadGroup> {
        let end = cut.into_iter().fold(self.durable.next(), Ord::min);
        let count = self.pending.partition_point(|group| group.found.header.number < end);
        let groups = Vec::from_iter(self.pending.drain(..count));
        self.pending_bytes -= groups.iter().map(|group| group.bytes.len()).sum::<usize>();
        let parts = atomics_in(groups.iter().map(|group| &group.found));
        self.resolved = parts.iter().map(|part| part.transaction).fold(self.resolved, u64::max);
        groups
    }

    /// Reads some more groups. Returns whether it has stopped before the end of the WAL.
    pub(super) async fn step(&mut self, reactor: &Reactor) -> Result<bool, Interrupted> {
        let has_more = self.read_groups(reactor).await? || self.look_ahead(reactor).await?;
        if !has_more || self.file.is_some_and(|file| file.header.sequence > self.newest_at_mark) {
            self.end_at_mark.get_or_insert(self.next);
        }
        if !has_more {
            self.sync_if_unproven(reactor).await?;
        }
        Ok(has_more)
    }

    /// Fails if recovery may have cut a pending part of a cross-shard append. Such groups stay intact on the
    /// disk: only the header of a later file shows the cut. It does not change which groups count as durable.
    pub(super) async fn check_not_cut(&mut self, reactor: &Reactor) -> Result<(), Interrupted> {
        if self.parts().is_empty() {
            return Ok(());
        }
        self.locate(reactor).await?;
        // That later file may have been sealed before its header was read.
        self.refresh_manifest(reactor).await?;
        if self.is_sealed() { Err(Interrupted::Displaced) } else { Ok(()) }
    }

    /// Fails if a later group proves that the WAL ends at a corrupt group. If `is_thorough`, searches all
    /// unused parts of the WAL files, as recovery does. Otherwise searches only near the end.
    pub(super) async fn check_end(
        &mut self,
        reactor: &Reactor,
        is_thorough: bool,
    ) -> Result<(), Interrupted> {
        // A clean close or a published group number already tells how far the WAL is durable.
        if self.loaded.is_closed || self.published.is_some() {
            return Ok(());
        }
        let (next, place) = (self.next, &self.place);
        let sequence = self.file.map_or(self.loaded.manifest.floor, |file| file.header.sequence);
        let is_proof = |(block, position): (&[u8], u64)| {
            GroupHeader::read(block).is_ok_and(|it| {
                (it.directory, it.shard, it.position)
                    == (place.superblock.directory as u64, place.shard, position)
                    && it.sequence >= sequence
                    && it.durable >= next
            })
        };
        let mut is_proven = false;
        if let Some(CurrentFile { number, position, .. }) = self.file.filter(|_| !is_thorough) {
            let header = GroupHeader::read(&self.read_at(reactor, number, position, BLOCK).await?).ok();
            let len = header.filter(|it| it.number == next).map_or(0, |it| it.len as usize);
            let at = position + len.next_multiple_of(BLOCK) as u64;
            let bytes = self.read_at(reactor, number, at, NEAR_END_BYTES).await?;
            is_proven = bytes.chunks(BLOCK).zip((at..).step_by(BLOCK)).any(is_proof);
        }
        for &number in self.loaded.manifest.wal_files.iter().filter(|_| is_thorough) {
            let mut at = self.file.filter(|file| file.number == number).map_or(0, |file| file.position);
            while at < place.superblock.wal_file_bytes && !is_proven {
                let bytes = self.read_at(reactor, number, at, READ_BYTES_MAX).await?;
                is_proven = bytes.chunks(BLOCK).zip((at..).step_by(BLOCK)).any(is_proof);
                at += READ_BYTES_MAX as u64;
            }
        }
        if is_proven {
            self.locate(reactor).await?;
            self.read_proven(reactor).await?;
        }
        Ok(())
    }

    fn is_sealed(&self) -> bool {
        let manifest = &self.loaded.manifest;
        self.file.map_or(self.next < manifest.floor_group, |file| file.header.sequence < manifest.floor)
    }

    /// Continues reading the current file. Returns whether it stopped only because of `STEP_BYTES`.
    async fn read_groups(&mut self, reactor: &Reactor) -> Result<bool, RecoverError> {
        let Some(mut file) = self.file else { return Ok(false) };
        self.durable = self.durable.max(GroupNumber(file.header.first_group.0.saturating_sub(1)));
        let identity = wal_identity(&self.place, &self.loaded.manifest);
        let (end, mut len) = (file.position + STEP_BYTES as u64, BLOCK);
        while file.position < end {
            let bytes = self.read_at(reactor, file.number, file.position, len).await?;
            let (mut rest, is_short) = (&bytes[..], bytes.len() < len);
            len = READ_BYTES_MAX.min(4 * len);
            while !rest.is_empty() {
                let header = GroupHeader::read(rest).ok();
                let header = header.filter(|it| it.number == self.next && self.limit != Some(self.next));
                let Some(header) = header else { return Ok(false) };
                let padded = (header.len as usize).next_multiple_of(BLOCK);
                if padded > rest.len() {
                    len = len.max(padded);
                    break;
                }
                let at = file.position as usize;
                let Ok(found) = read_group(&identity, self.next, 0, &file.header, file.previous(), rest, at)
                else {
                    return Ok(false);
                };
                (file.position, file.last) = (found.end, Some(header));
                (self.file, self.next) = (Some(file), self.next.next());
                self.durable = self.durable.max(header.durable);
                let keeps_bytes = self.pending_bytes < PENDING_BYTES_MAX;
                let bytes = if keeps_bytes { rest[..padded].to_vec() } else { Vec::new() };
                self.pending_bytes += bytes.len();
                self.pending.push_back(ReadGroup { found, file: file.number, bytes, read_at: reactor.now() });
                rest = &rest[padded..];
            }
            if is_short {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Finds out whether the WAL goes on, after the last intact group of the current file.
    async fn look_ahead(&mut self, reactor: &Reactor) -> Result<bool, Interrupted> {
        if self.locate(reactor).await? {
            return Ok(true);
        }
        // A file is begun when every group before its first is durable.
        if self.limit.is_some() || self.durable.max(self.loaded.manifest.durable_group()) >= self.next {
            return self.read_proven(reactor).await.map(|()| true);
        }
        if self.is_sealed() {
            if self.loaded.manifest.floor_group != self.next || !self.parts().is_empty() {
                return Err(Interrupted::Displaced);
            }
            self.file = None;
        }
        self.check_last(reactor).await?;
        self.durable = self.durable.max(self.loaded.manifest.durable_group());
        Ok(false)
    }

    /// Reads the next group, which is known to be durable.
    async fn read_proven(&mut self, reactor: &Reactor) -> Result<(), Interrupted> {
        let next = self.next;
        self.read_groups(reactor).await?;
        if self.next > next || self.locate(reactor).await? {
            return Ok(());
        }
        if self.is_sealed() {
            return Err(Interrupted::Displaced);
        }
        let dir = &self.place.dir;
        let (path, position) =
            self.file.map_or((dir.clone(), 0), |it| (file_path(dir, it.number), it.position));
        let reason = format!("group {next} is corrupt or missing, but it was durable");
        Err(RecoverError::Damaged { path, position, reason }.into())
    }

    /// Finds where the current file ends. If the cursor is there, enters the next file and returns true.
    async fn locate(&mut self, reactor: &Reactor) -> Result<bool, Interrupted> {
        self.refresh_manifest(reactor).await?;
        let headers = self.read_headers(reactor).await?;
        // As in recovery, a later file takes the place of all groups from its first one on.
        let first_from = |sequence: u64| {
            let later = headers.iter().filter(|(_, header)| header.sequence.0 >= sequence);
            later.min_by_key(|(_, header)| (header.first_group, Reverse(header.sequence))).copied()
        };
        let after = |header: FileHeader| header.sequence.0.saturating_add(1);
        let following = first_from(self.file.map_or(self.loaded.manifest.floor.0, |file| after(file.header)));
        self.limit = following.map(|(_, header)| header.first_group);
        let Some((number, header)) = following.filter(|(_, it)| it.first_group <= self.next) else {
            return Ok(false);
        };
        if header.first_group < self.next || self.file.is_some_and(|it| it.previous() != header.previous) {
            return Err(Interrupted::Displaced);
        }
        self.file = Some(CurrentFile { number, header, position: BLOCK as u64, last: None });
        self.limit = first_from(after(header)).map(|(_, header)| header.first_group);
        Ok(true)
    }

    /// Fails if the last group that was read is no longer there, as after a write that failed.
    async fn check_last(&self, reactor: &Reactor) -> Result<(), Interrupted> {
        let Some(CurrentFile { number, last: Some(last), .. }) = self.file else { return Ok(()) };
        let block = self.read_at(reactor, number, last.position, BLOCK).await?;
        if GroupHeader::read(&block).ok() == Some(last) { Ok(()) } else { Err(Interrupted::Displaced) }
    }

    /// A killed writer leaves no proof for its last groups, which it may have acknowledged. Recovery keeps
    /// them if they are intact, so a sync makes them safe to read. That needs no write permission.
    ///
    /// A read can also see a write that is still in flight, which a sync does not cover. So each group first
    /// waits for its write to end. Its timestamp cannot shorten that: the writer may have paused after it.
    async fn sync_if_unproven(&mut self, reactor: &Reactor) -> Result<(), Interrupted> {
        let has_waited = |group: &&ReadGroup| reactor.now().since(group.read_at) >= PROOF_WAIT_MS * 1_000_000;
        let Some(file) = self.first_unproven().filter(has_waited).and(self.file) else { return Ok(()) };
        let last = self.pending.iter().take_while(has_waited).last().map(|it| it.found.header.number);
        let sync = async |file, _| match reactor.run(Op::Sync { file }).await {
            // A read-only file system has nothing to flush.
            Err(it)
                if matches!(it.kind(), io::ErrorKind::ReadOnlyFilesystem | io::ErrorKind::InvalidInput) =>
            {
                Ok(())
            }
            synced => synced,
        };
        self.with_file(reactor, file.number, sync).await?;
        self.check_last(reactor).await?;
        self.durable = self.durable.max(last.unwrap_or_default());
        Ok(())
    }

    /// Fails if a WAL file is missing or truncated, which must not be mistaken for the end of the log.
    async fn check_files(&self, reactor: &Reactor) -> Result<(), RecoverError> {
        let identity = wal_identity(&self.place, &self.loaded.manifest);
        for &number in &self.loaded.manifest.wal_files {
            let check = async |file, len| {
                let is_whole = len >= identity.file_bytes
                    || read_footer_position(reactor, file, len, number, &identity)
                        .await
                        .is_ok_and(|at| at.is_some());
                Ok((!is_whole).then(|| format!("the file has {len} of {} B", identity.file_bytes)))
            };
            let checked = self.with_file(reactor, number, check).await?;
            if let Some(reason) = checked.unwrap_or_else(|| Some("the file is missing".to_owned())) {
                return Err(RecoverError::Damaged {
                    path: file_path(&self.place.dir, number),
                    position: 0,
                    reason,
                });
            }
        }
        Ok(())
    }

    pub(super) async fn refresh_manifest(&mut self, reactor: &Reactor) -> Result<(), RecoverError> {
        let ShardPlace { shard, superblock, dir } = &self.place;
        refresh(reactor, dir, *shard, superblock.directory, &mut self.loaded).await?;
        let witnessed = self.file.and_then(|file| {
            let GroupHeader { revision, number: said_by, position, .. } = file.last?;
            Some(Witnessed { revision, said_by, file: file.number, position })
        });
        check_witnessed(&self.place, &self.loaded, witnessed)
    }

    async fn read_headers(&self, reactor: &Reactor) -> Result<Vec<(FileNumber, FileHeader)>, RecoverError> {
        let (mut headers, ours) = (Vec::new(), (self.place.superblock.directory, self.place.shard));
        for &number in &self.loaded.manifest.wal_files {
            let header = FileHeader::read(&self.read_at(reactor, number, 0, BLOCK).await?).ok();
            headers.extend(header.filter(|it| (it.directory, it.shard) == ours).map(|it| (number, it)));
        }
        Ok(headers)
    }

    /// Returns fewer bytes at the end of the file, and none if the writer has removed it.
    async fn read_at(
        &self,
        reactor: &Reactor,
        number: FileNumber,
        position: u64,
        len: usize,
    ) -> Result<Vec<u8>, RecoverError> {
        let read = async |file, file_len: u64| {
            read(reactor, file, position, len.min(file_len.saturating_sub(position) as usize)).await
        };
        Ok(self.with_file(reactor, number, read).await?.unwrap_or_default())
    }

    async fn with_file<T>(
        &self,
        reactor: &Reactor,
        number: FileNumber,
        work: impl AsyncFnOnce(FileId, u64) -> io::Result<T>,
    ) -> Result<Option<T>, RecoverError> {
        let path = file_path(&self.place.dir, number);
        let io = |source| RecoverError::Io { path: path.clone(), source };
        let (file, len) = match reactor.open(&path, OpenMode::Read).await {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            opened => opened.map_err(io)?,
        };
        let result = work(file, len).await;
        reactor.run(Op::Close { file }).await.and(result).map(Some).map_err(io)
    }
}
