//! Reads one shard's WAL group by group, while writers in other processes start and stop.
//!
//! A cursor keeps no file open. It reads the new groups, and the places that [`Changes`] selects.

mod checks;
mod goal;

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use thalweg_io::{BLOCK, Nanos, Reactor};

use self::goal::Mark;
use crate::files::names::file_path;
use crate::ids::{FileNumber, GroupNumber, WalSequence};
use crate::manifest::{StoredManifest, load_live, manifest_name, refresh};
use crate::recovery::changes::{Changes, Place, Verdict};
use crate::recovery::host::Host;
use crate::recovery::live_files::{join, next_read_bytes, published_bytes, read_at, read_header};
use crate::recovery::open::AtomicsOfShard;
use crate::recovery::recover::{FoundAtomic, RecoverError, ShardPlace, atomics_in, wal_identity};
use crate::recovery::replay::check_witnessed;
use crate::wal::file_header::FileHeader;
use crate::wal::group::GroupHeader;
use crate::wal::scan::{FoundGroup, Witnessed, read_group};

/// A step ends after this many bytes of groups.
const STEP_BYTES: usize = 4 << 20;
/// Groups that wait for another shard keep at most this many bytes in memory.
const PENDING_BYTES_MAX: usize = 16 << 20;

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
    /// The group's bytes, including its header. Empty if the cursor keeps no more bytes.
    pub bytes: Bytes,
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
    /// Whether the groups that it reads keep their bytes, for the cache.
    pub keeps_bytes: bool,
    /// The last atomic append among the groups that were released or skipped.
    resolved: u64,
    /// The first [mark](Self::mark) of the last update.
    goal: Option<Mark>,
    last_mark: Mark,
    /// Whether the unused parts of the WAL files have been searched for signs of corruption.
    pub is_checked: bool,
    /// Whether the last group was found in its place after the manifest was read.
    is_last_checked: bool,
    /// The headers of the WAL files, as they were last read.
    headers: BTreeMap<FileNumber, Option<FileHeader>>,
    /// The generation of each WAL file from which a group was last released.
    released_from: BTreeMap<FileNumber, WalSequence>,
    /// The bytes of groups that each of the last two steps has found.
    growth: [usize; 2],
    pub changes: Changes,
}

impl Cursor {
    /// A cursor at the start of the WAL.
    pub(super) async fn open(reactor: &Reactor, place: ShardPlace) -> Result<Cursor, RecoverError> {
        let loaded = load_live(reactor, &place.dir, place.shard, place.superblock.directory).await?;
        let mut cursor = Cursor {
            place,
            loaded,
            file: None,
            next: GroupNumber(0),
            limit: None,
            durable: GroupNumber(0),
            pending: VecDeque::new(),
            pending_bytes: 0,
            keeps_bytes: true,
            resolved: 0,
            goal: None,
            last_mark: Mark::default(),
            is_checked: false,
            is_last_checked: false,
            headers: BTreeMap::new(),
            released_from: BTreeMap::new(),
            growth: [0; 2],
            changes: Changes::default(),
        };
        cursor.rewind();
        Ok(cursor)
    }

    /// Moves to the start of the WAL, according to the last manifest that was read.
    pub(super) fn rewind(&mut self) {
        let manifest = &self.loaded.manifest;
        self.file = None;
        self.limit = None;
        self.next = manifest.floor_group;
        self.durable = manifest.durable_group();
        self.resolved = self.resolved.max(manifest.joint_resolved);
        self.pending.clear();
        self.pending_bytes = 0;
        self.headers.clear();
        self.released_from.clear();
        self.marks().for_each(|mark| mark.end = None);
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
        self.released_from.extend(groups.iter().map(|group| (group.file, group.found.header.sequence)));
        let parts = atomics_in(groups.iter().map(|group| &group.found));
        self.resolved = parts.iter().map(|part| part.transaction).fold(self.resolved, u64::max);
        groups
    }

    /// Reads up to the group that the writer has `published`, usually with one read and no other call.
    /// Returns whether it has stopped before that.
    pub(super) async fn step_to(
        &mut self,
        reactor: &Reactor,
        host: &dyn Host,
        published: GroupNumber,
    ) -> Result<bool, Interrupted> {
        self.durable = self.durable.max(published);
        if self.next > published {
            return Ok(false);
        }
        let known = self.pending.len();
        let has_more = self.read_groups(reactor, Some(published)).await?;
        self.note_growth(known);
        let must_look = self.next <= published || self.is_manifest_stale();
        Ok(has_more || must_look && self.look_ahead(reactor, host).await?)
    }

    /// Reads some more groups. Returns whether it has stopped before the end of the WAL.
    pub(super) async fn step(
        &mut self,
        reactor: &Reactor,
        host: &dyn Host,
        published: Option<GroupNumber>,
    ) -> Result<bool, Interrupted> {
        self.durable = self.durable.max(published.max(self.last_mark.published).unwrap_or_default());
        let has_more = self.read_new_groups(reactor, host).await?
            || !self.is_file_growing() && self.look_ahead(reactor, host).await?;
        self.pass_marks(has_more);
        if !has_more {
            self.sync_if_unproven(reactor).await?;
        }
        Ok(has_more)
    }

    fn is_sealed(&self) -> bool {
        let manifest = &self.loaded.manifest;
        self.file.map_or(self.next < manifest.floor_group, |file| file.header.sequence < manifest.floor)
    }

    /// Whether the last group was written under a later manifest than the one that was read.
    fn is_manifest_stale(&self) -> bool {
        self.file.and_then(|file| file.last).is_some_and(|last| last.revision > self.loaded.manifest.revision)
    }

    /// Whether the writer keeps appending to the current file, so that a poll need not look anywhere else.
    fn is_file_growing(&self) -> bool {
        let is_at_end = self.last_mark.end.is_some() && self.limit.is_none();
        is_at_end && self.next > self.durable && !self.growth.contains(&0) && !self.is_manifest_stale()
    }

    /// As [`read_groups`](Self::read_groups), if the file may have new ones.
    async fn read_new_groups(&mut self, reactor: &Reactor, host: &dyn Host) -> Result<bool, RecoverError> {
        let (known, mut has_more) = (self.pending.len(), false);
        if let Some(file) = self.file {
            let verdict =
                self.changes.check(Place::End, host.change_time(&file_path(&self.place.dir, file.number)));
            // A slow write lands long after it sets the timestamp, and no later write follows the last proof.
            let awaits_proof = self.first_unproven().is_some();
            let is_behind = self.last_mark.end.is_none() || self.next <= self.durable;
            if verdict != Verdict::Unchanged || awaits_proof || is_behind {
                has_more = self.read_groups(reactor, None).await?;
            }
            let records = self.pending.range(known..).map(|it| it.found.header).rfind(|it| !it.is_marker());
            if let Some(header) = records.filter(|_| verdict != Verdict::Changed) {
                self.changes.note_unannounced(header.written_ms);
            }
        }
        self.note_growth(known);
        Ok(has_more)
    }

    /// Makes the next step look beyond the current file, whose writer has ended.
    pub(super) fn forget_growth(&mut self) {
        self.growth = [0; 2];
    }

    /// Notes how much a step has added to the `known` pending groups.
    fn note_growth(&mut self, known: usize) {
        let lengths = self.pending.range(known..).map(|it| it.found.end - it.found.header.position);
        self.growth = [lengths.sum::<u64>() as usize, self.growth[0]];
    }

    /// Continues reading the current file, until it has the group `last`. Returns whether it stopped only
    /// because of `STEP_BYTES`.
    async fn read_groups(
        &mut self,
        reactor: &Reactor,
        last: Option<GroupNumber>,
    ) -> Result<bool, RecoverError> {
        let Some(mut file) = self.file else { return Ok(false) };
        self.durable = self.durable.max(GroupNumber(file.header.first_group.0.saturating_sub(1)));
        let (start, expected) = (file.position, self.growth[0].min(self.growth[1]));
        // The start of a group that the last read has covered in part, and how much of it is missing.
        let (mut partial, mut missing) = (Bytes::new(), 0);
        while file.position < start + STEP_BYTES as u64 {
            let from = file.position + partial.len() as u64;
            let len = match last {
                Some(last) => published_bytes(last.0 - self.next.0 + 1, file.last).max(missing),
                None => next_read_bytes((from - start) as usize, expected).max(missing + BLOCK),
            };
            let mut bytes = read_at(reactor, &self.place, file.number, from, len).await?;
            let is_short = bytes.len() < len;
            let completed = join(&partial, &bytes.split_to(missing.min(bytes.len())));
            for mut piece in [completed, bytes] {
                let Some(lacks) = self.take_groups(&mut file, &mut piece, reactor.now()) else {
                    return Ok(false);
                };
                // A copy frees the read's buffer for the next read.
                (partial, missing) = (join(&piece, &[]), lacks);
            }
            if is_short || last.is_some_and(|last| self.next > last) {
                return Ok(false);
            }
        }
        self.changes.forget_end();
        Ok(true)
    }

    /// Takes the whole groups off the front of `bytes`. Returns how many bytes the remaining one lacks, or
    /// none if the file's groups have ended.
    fn take_groups(&mut self, file: &mut CurrentFile, bytes: &mut Bytes, now: Nanos) -> Option<usize> {
        let identity = wal_identity(&self.place, &self.loaded.manifest);
        while !bytes.is_empty() {
            let header = GroupHeader::read(bytes).ok();
            let header = header.filter(|it| it.number == self.next && self.limit != Some(self.next))?;
            let (padded, at) = ((header.len as usize).next_multiple_of(BLOCK), file.position as usize);
            if padded > bytes.len() {
                return Some(padded - bytes.len());
            }
            let found = read_group(&identity, self.next, 0, &file.header, file.previous(), bytes, at).ok()?;
            (file.position, file.last) = (found.end, Some(header));
            (self.file, self.next) = (Some(*file), self.next.next());
            self.durable = self.durable.max(header.durable);
            let group = bytes.split_to(padded);
            let is_kept = self.keeps_bytes && self.pending_bytes < PENDING_BYTES_MAX;
            let kept = if is_kept { group } else { Bytes::new() };
            self.pending_bytes += kept.len();
            self.pending.push_back(ReadGroup { found, file: file.number, bytes: kept, read_at: now });
        }
        Some(0)
    }

    /// Finds out whether the WAL goes on, after the last intact group of the current file.
    async fn look_ahead(&mut self, reactor: &Reactor, host: &dyn Host) -> Result<bool, Interrupted> {
        if self.locate(reactor, Some(host)).await? {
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
        if !self.is_last_checked {
            self.check_last(reactor).await?;
            self.is_last_checked = true;
        }
        self.durable = self.durable.max(self.loaded.manifest.durable_group());
        Ok(false)
    }

    /// Reads the next group, which is known to be durable.
    async fn read_proven(&mut self, reactor: &Reactor) -> Result<(), Interrupted> {
        let next = self.next;
        self.read_groups(reactor, None).await?;
        if self.next > next || self.locate(reactor, None).await? {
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

    /// Looks for the next file. With a `host`, it reads only the files that may have changed.
    async fn locate(&mut self, reactor: &Reactor, host: Option<&dyn Host>) -> Result<bool, Interrupted> {
        let manifest = self.place.dir.join(manifest_name(self.loaded.generation));
        let verdict = host.map(|host| self.changes.check(Place::Manifest, host.change_time(&manifest)));
        if verdict != Some(Verdict::Unchanged) || self.is_manifest_stale() {
            self.refresh_manifest(reactor).await?;
        }
        self.read_headers(reactor, host).await?;
        self.enter_next_file()
    }

    /// Finds where the current file ends. If the cursor is there, enters the next file and returns true.
    fn enter_next_file(&mut self) -> Result<bool, Interrupted> {
        // As in recovery, a later file takes the place of all groups from its first one on.
        let first_from = |sequence: u64| {
            let headers = self.headers.iter().filter_map(|(number, header)| Some((*number, (*header)?)));
            let later = headers.filter(|(_, header)| header.sequence.0 >= sequence);
            later.min_by_key(|(_, header)| (header.first_group, Reverse(header.sequence)))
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
        self.changes.forget_end();
        Ok(true)
    }

    pub(super) async fn refresh_manifest(&mut self, reactor: &Reactor) -> Result<(), RecoverError> {
        let ShardPlace { shard, superblock, dir } = &self.place;
        self.is_last_checked = false;
        refresh(reactor, dir, *shard, superblock.directory, &mut self.loaded).await?;
        let witnessed = self.file.and_then(|file| {
            let GroupHeader { revision, number: said_by, position, .. } = file.last?;
            Some(Witnessed { revision, said_by, file: file.number, position })
        });
        check_witnessed(&self.place, &self.loaded, witnessed)
    }

    /// Brings `headers` up to date. With a `host`, it reads only the files that may have changed.
    async fn read_headers(&mut self, reactor: &Reactor, host: Option<&dyn Host>) -> Result<(), RecoverError> {
        let manifest = &self.loaded.manifest;
        self.headers.retain(|number, _| manifest.wal_files.contains(number));
        // A file with a stable group keeps its header until it is sealed. Recovery may free any other file.
        self.released_from.retain(|_, sequence| *sequence >= manifest.floor);
        let cached = |number: &FileNumber| self.headers.get(number)?.map(|header| header.sequence);
        let may_change = |it: &FileNumber| self.released_from.get(it).is_none_or(|s| cached(it) != Some(*s));
        let files = Vec::from_iter(manifest.wal_files.iter().copied().filter(may_change));
        self.changes.retain_headers(&files);
        for number in files {
            let path = file_path(&self.place.dir, number);
            let verdict = host.map(|host| self.changes.check(Place::Header(number), host.change_time(&path)));
            if verdict != Some(Verdict::Unchanged) || !self.headers.contains_key(&number) {
                self.headers.insert(number, read_header(reactor, &self.place, number).await?);
            }
        }
        Ok(())
    }
}
