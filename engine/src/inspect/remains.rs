//! The readable part of a corrupt WAL: its intact and partly intact groups, and the holes between them.

use std::collections::BTreeMap;
use std::io;
use std::rc::Rc;

use thalweg_io::{BLOCK, Reactor};

use crate::ids::{FileNumber, GroupNumber, WalSequence};
use crate::record::{BatchHeader, BatchKind, check_batch};
use crate::wal::control::Control;
use crate::wal::file_header::FileHeader;
use crate::wal::group::{BatchDigest, GROUP_HEADER_BYTES, GroupHeader};
use crate::wal::life::{FoundFile, Life, WalIdentity, read_file};
use crate::wal::replica::AnyControl;
use crate::wal::scan::Scan;

/// The groups and holes of a WAL, ordered by group number.
#[derive(Default)]
pub(super) struct Remains {
    pub pieces: Vec<Piece>,
}

pub(super) enum Piece {
    Group(Group),
    Hole(Hole),
}

/// A group whose header is intact.
pub(super) struct Group {
    pub file: FileNumber,
    pub header: GroupHeader,
    /// The contents of the whole file that holds the group.
    pub bytes: Rc<[u8]>,
    pub parts: Vec<Part>,
}

/// An intact or corrupt batch of a group.
pub(super) enum Part {
    /// An intact batch: its byte position in the file, and its header.
    Whole(usize, BatchHeader),
    /// A batch that fails its checksum. `claims` is its unverified header, present only if the group's digest
    /// confirms the batch boundaries.
    Broken { at: usize, bytes: u64, claims: Option<BatchHeader>, reason: String },
}

/// An unreadable range of the WAL that held, or may have held, durable groups.
pub(super) struct Hole {
    pub file: FileNumber,
    pub position: u64,
    /// An upper bound on the bytes of the lost groups.
    pub bytes: u64,
    pub reason: String,
}

/// The location and description of one corruption in the WAL.
pub(super) struct Flaw {
    pub file: FileNumber,
    pub position: u64,
    pub reason: String,
}

impl Remains {
    /// Reads everything readable in a corrupt WAL. `gone` lists the WAL files that are missing.
    pub(super) async fn read(
        reactor: &Reactor,
        scan: &Scan,
        gone: &[FileNumber],
        identity: &WalIdentity,
    ) -> io::Result<Remains> {
        let mut walk = Walk::new(identity, scan);
        walk.files(reactor, scan, None).await?;
        walk.end(scan);
        walk.unknown_files(scan, gone);
        Ok(walk.remains)
    }

    /// Reads the groups of an intact WAL, up to its end.
    pub(super) async fn read_clean(
        reactor: &Reactor,
        scan: &Scan,
        identity: &WalIdentity,
    ) -> io::Result<Remains> {
        let mut walk = Walk::new(identity, scan);
        walk.files(reactor, scan, Some(scan.tail.missing)).await?;
        Ok(walk.remains)
    }

    pub(super) fn groups(&self) -> impl Iterator<Item = &Group> {
        self.pieces.iter().filter_map(|piece| match piece {
            Piece::Group(group) => Some(group),
            Piece::Hole(_) => None,
        })
    }

    /// Fails if a group that `scan` found intact is missing or corrupt here. A repair would drop its records.
    pub(super) fn check_against(&self, scan: &Scan) -> io::Result<()> {
        let mut intact = self.groups().filter(|group| group.whole().count() == group.parts.len());
        for number in scan.groups.iter().map(|group| group.header.number) {
            if !intact.any(|group| group.header.number == number) {
                return Err(io::Error::other(format!(
                    "repeated reads of WAL group {number} gave different results, so nothing was changed; \
                     check the device's health, then repair again"
                )));
            }
        }
        Ok(())
    }

    /// The partition table changes in the intact batches, in order.
    pub(super) fn controls(&self) -> Vec<Control> {
        self.groups()
            .flat_map(Group::whole)
            .filter_map(|(group, at, header)| group.control(at, header))
            .collect()
    }

    /// Every hole and corrupt batch, in WAL order.
    pub(super) fn flaws(&self) -> Vec<Flaw> {
        let mut flaws = Vec::new();
        for piece in &self.pieces {
            match piece {
                Piece::Hole(hole) => {
                    let (file, position) = (hole.file, hole.position);
                    flaws.push(Flaw { file, position, reason: hole.reason.clone() });
                }
                Piece::Group(group) => {
                    for part in &group.parts {
                        let Part::Broken { at, reason, .. } = part else { continue };
                        let reason = format!("group {}: {reason}", group.header.number);
                        flaws.push(Flaw { file: group.file, position: *at as u64, reason });
                    }
                }
            }
        }
        flaws
    }
}

impl Group {
    /// The intact batches, with their byte positions in the file.
    pub(super) fn whole(&self) -> impl Iterator<Item = (&Group, usize, &BatchHeader)> {
        self.parts.iter().filter_map(move |part| match part {
            Part::Whole(at, header) => Some((self, *at, header)),
            Part::Broken { .. } => None,
        })
    }

    /// Decodes an intact batch as a partition table change, if it is one.
    pub(super) fn control(&self, at: usize, header: &BatchHeader) -> Option<Control> {
        match self.any_control(at, header)? {
            AnyControl::Catalog(control) => Some(control),
            AnyControl::Replica(_) => None,
        }
    }

    /// Like `control`, but also decodes the replica controls of format version 2.
    pub(super) fn any_control(&self, at: usize, header: &BatchHeader) -> Option<AnyControl> {
        let bytes = self.bytes.get(at..at + header.len as usize)?;
        (header.kind == BatchKind::Control).then(|| AnyControl::decode(header, bytes).ok()).flatten()
    }

    fn read(file: FileNumber, header: GroupHeader, bytes: &Rc<[u8]>) -> Group {
        let start = header.position as usize;
        let end = start + header.len as usize;
        let there = &bytes[..end.min(bytes.len())];
        let framed = framed(&header, &there[start..]);
        let mut parts = Vec::new();
        let mut at = start + GROUP_HEADER_BYTES;
        for _ in 0..header.batch_count {
            let rest = there.get(at..).unwrap_or_default();
            match (check_batch(rest), BatchHeader::read(rest)) {
                (Ok(batch), _) => {
                    parts.push(Part::Whole(at, batch));
                    at += batch.stride();
                }
                (Err(error), Ok(claims)) if framed => {
                    let (bytes, reason) = (claims.stride() as u64, error.to_string());
                    parts.push(Part::Broken { at, bytes, claims: Some(claims), reason });
                    at += claims.stride();
                }
                (Err(error), _) => {
                    // The position of the next batch is unknown, so the rest of the group is lost.
                    let (bytes, reason) = (end.saturating_sub(at) as u64, error.to_string());
                    parts.push(Part::Broken { at, bytes, claims: None, reason });
                    break;
                }
            }
        }
        Group { file, header, bytes: bytes.clone(), parts }
    }
}

/// Whether the batch boundaries can be trusted: the stored batch checksums match the group's digest, and the
/// batches follow each other exactly to the group's end.
fn framed(group: &GroupHeader, bytes: &[u8]) -> bool {
    let mut digest = BatchDigest::default();
    let mut at = GROUP_HEADER_BYTES;
    for _ in 0..group.batch_count {
        let Ok(batch) = BatchHeader::read(bytes.get(at..).unwrap_or_default()) else { return false };
        digest.add(batch.crc);
        at += batch.stride();
    }
    digest.get() == group.batch_digest && at == group.len as usize
}

struct Walk<'a> {
    identity: &'a WalIdentity,
    remains: Remains,
    /// The number of the next group. `at` is the position after the last group read.
    expected: GroupNumber,
    at: (WalSequence, u64),
    /// Each live file's length, by sequence number. `absent` counts the files missing within holes.
    there: BTreeMap<WalSequence, u64>,
    absent: usize,
}

impl<'a> Walk<'a> {
    fn new(identity: &'a WalIdentity, scan: &Scan) -> Walk<'a> {
        Walk {
            identity,
            remains: Remains::default(),
            expected: identity.floor_group,
            at: (identity.floor, BLOCK as u64),
            there: scan.live().map(|(_, file, header)| (header.sequence, file.len)).collect(),
            absent: 0,
        }
    }

    async fn files(&mut self, reactor: &Reactor, scan: &Scan, end: Option<GroupNumber>) -> io::Result<()> {
        let live: Vec<_> = scan.live().collect();
        for (index, (_, file, header)) in live.iter().enumerate() {
            // A later file may start at a group number that this file also has, if the log was cut there.
            let later = live[index + 1..].iter().filter(|(_, file, _)| matches!(file.life, Life::Live(_)));
            let limit = later.map(|(.., header)| header.first_group).chain(end).min();
            let (bytes, unreadable) = read_file(reactor, file.id, file.len).await?;
            self.file(file, header, limit.unwrap_or(GroupNumber(u64::MAX)), bytes.into());
            let last = index + 1 == live.len();
            if let Some(from) = unreadable.filter(|_| last && end.is_none()) {
                self.rest_of_file(scan, from, "the disk returned a read error");
            }
        }
        Ok(())
    }

    fn file(&mut self, file: &FoundFile, header: &FileHeader, limit: GroupNumber, bytes: Rc<[u8]>) {
        let mut at = BLOCK;
        while at + BLOCK <= bytes.len() {
            let group = GroupHeader::read(&bytes[at..at + BLOCK]).ok().filter(|group| {
                (group.sequence, group.salt) == (header.sequence, header.salt)
                    && group.shard == self.identity.shard
                    && group.position == at as u64
                    && (self.expected..limit).contains(&group.number)
            });
            let Some(group) = group else {
                at += BLOCK;
                continue;
            };
            self.hole_before(file.number, &group);
            let read = Group::read(file.number, group, &bytes);
            // Skip by the group's checksummed length, so that a corrupt batch length hides no later group.
            at += (group.len as usize).next_multiple_of(BLOCK);
            self.expected = group.number.next();
            self.at = (group.sequence, at as u64);
            self.remains.pieces.push(Piece::Group(read));
        }
    }

    /// The bytes of WAL between the end of the last group read and the given position.
    fn bytes_to(&self, sequence: WalSequence, position: u64) -> u64 {
        let files = sequence.0.saturating_sub(self.at.0.0);
        let between = self.there.range(self.at.0..sequence.max(self.at.0));
        let extensions: u64 = between.map(|(_, len)| len.saturating_sub(self.identity.file_bytes)).sum();
        let end = files.saturating_mul(self.identity.file_bytes).saturating_add(extensions + position);
        end.saturating_sub(self.at.1).saturating_sub(files.saturating_mul(BLOCK as u64))
    }

    fn hole_before(&mut self, file: FileNumber, group: &GroupHeader) {
        if group.number == self.expected {
            return;
        }
        let (from, last) = (self.expected, group.number.0 - 1);
        let same = self.at.0 == group.sequence;
        let lives = group.sequence.0.saturating_sub(self.at.0.0);
        let found = self.there.range(self.at.0..group.sequence).count();
        self.absent += usize::try_from(lives).unwrap_or(usize::MAX).saturating_sub(found);
        let bytes = self.bytes_to(group.sequence, group.position).max(BLOCK as u64);
        let reason =
            format!("groups {from} to {last} can't be read, and group {} follows them", group.number);
        let position = if same { self.at.1 } else { BLOCK as u64 };
        self.remains.pieces.push(Piece::Hole(Hole { file, position, bytes, reason }));
    }

    /// Adds a final hole if groups after the last readable one are known to have been durable, or if the last
    /// file has lost its end.
    fn end(&mut self, scan: &Scan) {
        let begun = scan.live().map(|(_, _, header)| header.first_group.0.saturating_sub(1)).max();
        let said = scan.tail.later_durable.map_or(0, |proof| proof.durable.0);
        let durable = begun.unwrap_or(0).max(said).max(scan.tail.outside_durable.0);
        let short = scan.live().last().and_then(|(_, file, _)| file.flaw.clone());
        if durable >= self.expected.0 {
            self.rest_of_file(scan, 0, &format!("groups {} to {durable} were durable", self.expected));
        } else if let Some(short) = short {
            self.rest_of_file(scan, 0, &short);
        }
    }

    /// Counts the last file as lost after the last group read, unless a nonzero `from` lies before that.
    fn rest_of_file(&mut self, scan: &Scan, from: u64, why: &str) {
        let Some((_, file, header)) = scan.live().last() else { return };
        let bytes = self.bytes_to(header.sequence, self.identity.file_bytes.max(file.len));
        let known = self.remains.pieces.last().is_some_and(|piece| matches!(piece, Piece::Hole(_)));
        let behind = self.at.0 == header.sequence && from > 0 && from < self.at.1;
        if bytes == 0 || known || behind {
            return;
        }
        let position = if self.at.0 == header.sequence { self.at.1 } else { BLOCK as u64 };
        let reason = format!("group {} and any later groups can't be read: {why}", self.expected);
        self.remains.pieces.push(Piece::Hole(Hole { file: file.number, position, bytes, reason }));
    }

    /// Adds a hole for each file that may have held the end of the log, but is missing or too short to tell.
    fn unknown_files(&mut self, scan: &Scan, gone: &[FileNumber]) {
        let spare = scan.files.iter().filter(|file| file.life == Life::Spare && file.flaw.is_some());
        let unknown: Vec<_> = gone.iter().copied().chain(spare.map(|file| file.number)).collect();
        // Skip as many files as the holes between groups already account for.
        for file in unknown.into_iter().skip(self.absent) {
            let state = if gone.contains(&file) { "is missing" } else { "can't be read" };
            let reason = format!("the file {state}, and may have held the last groups");
            let bytes = self.identity.file_bytes.saturating_sub(BLOCK as u64);
            self.remains.pieces.push(Piece::Hole(Hole { file, position: 0, bytes, reason }));
        }
    }
}
