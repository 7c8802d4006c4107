//! The ring of WAL files: one active, some full and waiting to be sealed, some spare.

use std::cmp::Reverse;
use std::collections::VecDeque;

use thalweg_io::{BLOCK, FileId};

use crate::ids::{FileNumber, GroupNumber, PartitionId, ShardId, WalPosition, WalSequence};
use crate::planted::{Planted, planted};
use crate::record::is_ahead;
use crate::wal::file_header::FileHeader;
use crate::wal::growth::{Growth, Sizing};

/// A device that spends over one part in this many of its time on large groups is too busy to copy them too.
const BUSY_ONE_IN: u64 = 3;

/// The distance between the positions of consecutive files. It leaves room to extend a file by the largest
/// batch that can be configured.
pub(crate) fn stride(file_bytes: u64) -> u64 {
    file_bytes.saturating_add(2 << 30)
}

/// A file that is ready to become the active one.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SpareFile {
    pub number: FileNumber,
    pub id: FileId,
    /// The bytes available for groups.
    pub len: u64,
    /// The file's blocks are written up to this byte. Later ones are allocated but unwritten.
    pub filled_to: u64,
}

impl SpareFile {
    /// A file whose blocks are all written.
    pub(crate) fn filled(number: FileNumber, id: FileId, len: u64) -> SpareFile {
        SpareFile { number, id, len, filled_to: len }
    }
}

/// The spare file that is being extended or filled with zeros.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Filling {
    pub number: FileNumber,
    /// An extension, a write of zeros or a sync is in flight. The file must not be used until that completes.
    pub writing: bool,
    /// The WAL is waiting to make this file the active one.
    pub wanted: bool,
}

/// A WAL file in use.
#[derive(Debug)]
pub(crate) struct WalFile {
    pub number: FileNumber,
    pub id: FileId,
    pub sequence: WalSequence,
    pub salt: u64,
    pub first_group: GroupNumber,
    /// The next byte to write, a multiple of 4,096.
    pub position: u64,
    /// The length that the manifest requires.
    pub listed_len: u64,
    /// The bytes available for groups: more than listed if the file was extended for a large group.
    pub len: u64,
    /// As [`SpareFile::filled_to`], when it became the active file.
    pub filled_to: u64,
    /// The partitions that have batches in the file, each listed once.
    pub touched: Vec<PartitionId>,
    /// The partitions whose creation, and so whose name, is in the file.
    pub created: Vec<PartitionId>,
    /// The highest number of any atomic append that has a part in the file.
    pub last_atomic: u64,
    /// Wall clock of the first group, ms.
    pub since_ms: i64,
    /// The earliest wall-clock time at which a partition's age limit requires sealing the file, ms.
    pub seal_at_ms: i64,
    /// Bytes of batches in it.
    pub batch_bytes: u64,
    pub batches: u64,
    /// The time that the device spent writing the file's large groups, ns.
    pub large_writes_ns: u64,
    /// Whether large groups kept the device busy while it was the active file.
    pub was_busy: bool,
    /// Whether the file was extended for a large group, or its end was cut off to promote it.
    pub is_resized: bool,
    /// Whether the file holds batches that a truncation removed.
    pub has_truncated: bool,
    /// Whether a read has found the file corrupt.
    pub is_corrupt: bool,
}

impl WalFile {
    /// A file of `len` bytes that was found on the disk, before its groups are replayed.
    pub(crate) fn found(
        number: FileNumber,
        id: FileId,
        header: &FileHeader,
        len: u64,
        listed_len: u64,
    ) -> WalFile {
        WalFile {
            number,
            id,
            sequence: header.sequence,
            salt: header.salt,
            first_group: header.first_group,
            position: BLOCK as u64,
            listed_len,
            len,
            filled_to: u64::MAX,
            touched: Vec::new(),
            created: Vec::new(),
            last_atomic: 0,
            since_ms: header.started_ms,
            seal_at_ms: if len > listed_len { i64::MIN } else { i64::MAX },
            batch_bytes: 0,
            batches: 0,
            large_writes_ns: 0,
            was_busy: false,
            is_resized: len != listed_len,
            has_truncated: false,
            is_corrupt: false,
        }
    }

    /// Moves the sealing deadline to at most `age_max_ms` from now, for a partition with that age limit.
    pub(crate) fn seal_within(&mut self, age_max_ms: Option<u64>, now_ms: i64) {
        if let Some(age_max_ms) = age_max_ms {
            self.seal_at_ms = self.seal_at_ms.min(now_ms.saturating_add_unsigned(age_max_ms));
        }
    }

    /// Whether the file is due for sealing by age: it has reached a partition's deadline or `age_max_ms`.
    /// A file that was begun while the clock was ahead has no known age, and is due too.
    pub(crate) fn is_old(&self, now_ms: i64, age_max_ms: u64) -> bool {
        let age_max_ms = i64::try_from(age_max_ms).unwrap_or(i64::MAX);
        now_ms >= self.seal_at_ms
            || now_ms.saturating_sub(self.since_ms) >= age_max_ms
            || is_ahead(self.since_ms, now_ms)
    }
}

/// The state of a shard's WAL: its files, and the numbers of the next file and group.
pub(crate) struct WalRing {
    pub shard: ShardId,
    pub directory: u128,
    /// The length of a full-size file.
    pub file_bytes: u64,
    pub sizing: Sizing,
    pub growth: Growth,
    pub active: Option<WalFile>,
    pub full: VecDeque<WalFile>,
    pub spares: VecDeque<SpareFile>,
    pub filling: Option<Filling>,
    /// Files that are removed instead of being used again, because old records linger in their unused parts.
    pub retiring: Vec<FileNumber>,
    /// Groups from this size on count towards [`WalFile::was_busy`].
    pub large_bytes: u64,
    pub next_sequence: WalSequence,
    pub next_group: GroupNumber,
    /// Checksum of the last group header built.
    pub previous: u32,
    /// The last group known durable.
    pub durable: GroupNumber,
}

impl WalRing {
    pub(crate) fn stride(&self) -> u64 {
        stride(self.file_bytes)
    }

    /// Whether a group of up to `len` bytes fits in the active file, with a block left for an idle marker.
    pub(crate) fn fits(&self, len: u64) -> bool {
        let room = |active: &WalFile| active.position + len + BLOCK as u64 <= self.end();
        self.active.as_ref().is_some_and(|active| room(active) || planted(Planted::WalFileOverfilled))
    }

    /// The length of the file in which a request that does not fit now would come first.
    pub(crate) fn empty_bytes(&self) -> u64 {
        // The WAL never leaves an empty file, because recovery would miss one that has no header.
        let unused = self.active.as_ref().filter(|active| active.position == 0);
        let spare = || self.spares.iter().map(|spare| spare.len).max();
        unused.map(|active| active.listed_len).or_else(spare).unwrap_or(self.spare_bytes())
    }

    /// Takes the longest spare file with the most written blocks. None while a write to it is in flight.
    fn take_spare(&mut self) -> Option<SpareFile> {
        let rank = |(_, spare): &(usize, &SpareFile)| Reverse((spare.len, spare.filled_to.min(spare.len)));
        let (index, spare) = self.spares.iter().enumerate().min_by_key(rank)?;
        if let Some(filling) = self.filling.as_mut().filter(|filling| filling.number == spare.number) {
            filling.wanted = true;
            if filling.writing {
                return None;
            }
            self.filling = None;
        }
        self.spares.remove(index)
    }

    /// The written blocks that lie ahead of the next group, bytes.
    pub(crate) fn prewritten_bytes(&self) -> u64 {
        let active = self.active.iter().map(|it| it.filled_to.min(it.listed_len).saturating_sub(it.position));
        active.chain(self.spares.iter().map(|spare| spare.filled_to.min(spare.len))).sum()
    }

    /// Whether the active file has used up its written blocks long before the end of a full-size file, while
    /// a spare has half as many written bytes as the active file is long.
    pub(crate) fn has_better_spare(&self) -> bool {
        let is_used_up = |it: &&WalFile| it.position >= it.filled_to && it.position < self.file_bytes / 4 * 3;
        let Some(active) = self.active.as_ref().filter(is_used_up) else { return false };
        self.spares.iter().any(|spare| spare.filled_to >= active.listed_len / 2)
    }

    /// Whether `number` is being filled with zeros.
    pub(crate) fn is_filling(&self, number: FileNumber) -> bool {
        self.filling.is_some_and(|filling| filling.number == number)
    }

    /// Makes a spare file the active one, in a new generation, and queues the old active file for sealing.
    /// Returns false if no spare is ready.
    pub(crate) fn roll(&mut self, salt: u64, now_ms: i64) -> bool {
        let Some(spare) = self.take_spare() else { return false };
        if let Some(mut active) = self.active.take() {
            let active_ms = u64::try_from(now_ms.saturating_sub(active.since_ms)).unwrap_or(0);
            active.was_busy = active.large_writes_ns > active_ms.saturating_mul(1_000_000) / BUSY_ONE_IN;
            self.full.push_back(active);
        }
        self.active = Some(WalFile {
            number: spare.number,
            id: spare.id,
            sequence: self.next_sequence,
            salt,
            first_group: self.next_group,
            position: 0,
            listed_len: spare.len,
            len: spare.len,
            filled_to: spare.filled_to,
            touched: Vec::new(),
            created: Vec::new(),
            last_atomic: 0,
            since_ms: now_ms,
            seal_at_ms: i64::MAX,
            batch_bytes: 0,
            batches: 0,
            large_writes_ns: 0,
            was_busy: false,
            is_resized: false,
            has_truncated: false,
            is_corrupt: false,
        });
        self.next_sequence = WalSequence(self.next_sequence.0 + 1);
        true
    }

    /// Asserts what recovery assumes of the place where the next group is written.
    pub(crate) fn check_next_group(&self) {
        let Some(active) = &self.active else { return };
        assert!(active.position.is_multiple_of(BLOCK as u64), "a group starts at a block boundary");
        assert!(!self.is_filling(active.number), "no group goes to a file that is being filled with zeros");
        if active.position == 0 {
            assert_eq!(active.first_group, self.next_group, "a file's header names its first group");
            assert!(self.durable.next() >= self.next_group, "all groups before a new file are durable");
        }
    }

    /// The header of the active file, to be written in front of its first group.
    pub(crate) fn file_header(&self, active: &WalFile, now_ms: i64) -> FileHeader {
        FileHeader {
            shard: self.shard,
            sequence: active.sequence,
            salt: active.salt,
            first_group: active.first_group,
            previous: self.previous,
            directory: self.directory,
            started_ms: now_ms,
            file_bytes: self.file_bytes,
        }
    }

    /// The file and byte at a position, if the WAL still has it.
    pub(crate) fn locate(&self, position: WalPosition) -> Option<(&WalFile, u64)> {
        let (sequence, byte) = position.split(self.stride());
        let files = self.full.iter().chain(&self.active);
        files.into_iter().find(|file| file.sequence == sequence).map(|file| (file, byte))
    }

    /// Bytes of groups not yet in segments.
    pub(crate) fn unsealed_bytes(&self) -> u64 {
        self.full.iter().chain(&self.active).map(|file| file.position).sum()
    }

    /// The files in use that are marked as corrupt.
    pub(crate) fn corrupt_files(&self) -> impl Iterator<Item = FileNumber> {
        self.full.iter().chain(&self.active).filter(|file| file.is_corrupt).map(|file| file.number)
    }

    /// Files in the ring.
    pub(crate) fn files(&self) -> usize {
        self.full.len() + self.spares.len() + usize::from(self.active.is_some())
    }
}
