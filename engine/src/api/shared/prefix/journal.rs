//! The file that holds the position of a reader of many partitions: a snapshot, and a journal of changes.
//!
//! The file has two areas, whose blocks alternate so that both can grow. A store appends the changed entries
//! to the current area. When that is full, a snapshot starts the other area, and zeros then overwrite the old
//! one. So the names of deleted partitions disappear, and only more partitions need more disk space. After a
//! sync the journal continues in a new block, so a torn write cannot damage what was synced.
//!
//! Source: `docs/internals/format.md`, "Position of many partitions".

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use thalweg_io::fork::Origin;
use thalweg_io::locked_file::LockedFile;
use thalweg_io::{BLOCK, Nanos, monotonic};

use crate::api::shared::PositionError;
use crate::api::shared::checkpoint::{Checkpoint, Witness};
use crate::api::shared::position::{SYNC_US, lock_file};
use crate::ids::{Offset, PartitionId};
use crate::manifest::HistoryPoint;
use crate::wire::{Fields, Malformed, check_crc, push_prefixed, push_uvarint};

const MAGIC: &[u8] = b"TLWSET\0";
const VERSION: u8 = 1;
const AREA_BYTES_MIN: usize = 256 << 10;
/// How long a deleted partition's name may stay in the file. Removing it takes a snapshot.
const PURGE_US: u64 = 10_000_000;

/// New entries by their partitions' names. None removes an entry.
pub(super) type Updates = BTreeMap<Arc<str>, Option<Checkpoint>>;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Positions {
    pub directory: u128,
    pub prefix: String,
    pub entries: BTreeMap<Arc<str>, Checkpoint>,
}

fn push_update(out: &mut Vec<u8>, name: &str, entry: Option<&Checkpoint>) {
    push_prefixed(out, name.as_bytes());
    let Some(&Checkpoint { partition, offset, witness, point, since }) = entry else { return out.push(0) };
    let optional = |offset: Option<Offset>| offset.map_or(0, |offset| offset.0 + 1);
    let (id, witnessed) = (u64::from(partition.0) + 1, witness.map(|witness| witness.offset));
    for number in [id, optional(offset), since.0, point.group, optional(witnessed)] {
        push_uvarint(out, number);
    }
    out.extend(witness.map_or(0, |witness| witness.checksum).to_le_bytes());
    out.extend(point.opening.to_le_bytes());
}

fn read_text<'a>(fields: &mut Fields<'a>) -> Result<&'a str, Malformed> {
    let text = str::from_utf8(fields.prefixed("name")?);
    text.map_err(|error| Malformed::Short { field: "name's UTF-8", at: error.valid_up_to() })
}

fn apply_updates(
    mut fields: Fields<'_>,
    entries: &mut BTreeMap<Arc<str>, Checkpoint>,
) -> Result<(), Malformed> {
    while fields.remaining() > 0 {
        let name = read_text(&mut fields)?;
        let Some(id) = fields.uvarint("partition")?.checked_sub(1) else {
            entries.remove(name);
            continue;
        };
        let id = u32::try_from(id).map_err(|_| Malformed::Impossible { field: "partition", value: id })?;
        let offset = fields.uvarint("offset")?.checked_sub(1).map(Offset);
        let (since, group) = (Offset(fields.uvarint("since")?), fields.uvarint("group")?);
        let (witnessed, checksum) = (fields.uvarint("witness")?.checked_sub(1), fields.u32("checksum")?);
        let witness = witnessed.map(|offset| Witness { offset: Offset(offset), checksum });
        let point = HistoryPoint { opening: fields.u64("opening")?, group };
        entries.insert(name.into(), Checkpoint { partition: PartitionId(id), offset, witness, point, since });
    }
    Ok(())
}

/// Appends a frame, whose checksum continues that of the frame before it. Returns its own.
fn push_frame(out: &mut Vec<u8>, previous_crc: u32, body: &[u8]) -> u32 {
    let crc = crc32c::crc32c_append(previous_crc, body);
    out.extend(crc.to_le_bytes());
    push_prefixed(out, body);
    crc
}

/// The body and the checksum of the next frame.
fn read_frame<'a>(fields: &mut Fields<'a>, previous_crc: u32) -> Result<(Fields<'a>, u32), Malformed> {
    let (crc, body) = (fields.u32("crc32c")?, fields.prefixed("frame")?);
    if body.is_empty() {
        return Err(Malformed::Impossible { field: "frame's length", value: 0 });
    }
    check_crc("frame", crc, crc32c::crc32c_append(previous_crc, body))?;
    Ok((Fields::new(body), crc))
}

impl Positions {
    /// The start of an area, and its checksum.
    fn snapshot(&self, generation: u64) -> (Vec<u8>, u32) {
        let mut body = [&generation.to_le_bytes()[..], &self.directory.to_le_bytes()].concat();
        push_prefixed(&mut body, self.prefix.as_bytes());
        self.entries.iter().for_each(|(name, entry)| push_update(&mut body, name, Some(entry)));
        let mut bytes = [MAGIC, &[VERSION]].concat();
        let crc = push_frame(&mut bytes, 0, &body);
        (bytes, crc)
    }

    /// An area's generation, and its snapshot with the journal up to the first frame that is not intact.
    fn read(area: &[u8]) -> Result<(u64, Positions), Malformed> {
        let mut fields = Fields::new(area);
        let (magic, version) = (fields.take(MAGIC.len(), "magic")?, fields.u8("version")?);
        if magic != MAGIC {
            return Err(Malformed::Impossible { field: "magic", value: Fields::new(area).u64("magic")? });
        }
        if version != VERSION {
            return Err(Malformed::Version { what: "it", found: version.into(), known: VERSION.into() });
        }
        let (mut body, mut crc) = read_frame(&mut fields, 0)?;
        let generation = body.u64("generation")?;
        let directory = u128::from(body.u64("directory")?) | (u128::from(body.u64("directory")?) << 64);
        let (prefix, mut entries) = (read_text(&mut body)?.to_owned(), BTreeMap::new());
        let mut end = fields.position();
        loop {
            apply_updates(body, &mut entries)?;
            let next = [end, end.next_multiple_of(BLOCK)].into_iter().find_map(|start| {
                let mut fields = Fields::new(area.get(start..)?);
                Some((read_frame(&mut fields, crc).ok()?, start + fields.position()))
            });
            let Some(next) = next else { return Ok((generation, Positions { directory, prefix, entries })) };
            ((body, crc), end) = next;
        }
    }
}

/// The bytes of an area without its unused zeros. One block of them stays, because a frame may end in zeros.
fn area_of(file: &[u8], area: usize) -> Vec<u8> {
    let blocks = Vec::from_iter(file.chunks(BLOCK).skip(area).step_by(2));
    let last = blocks.iter().rposition(|block| **block != [0; BLOCK][..block.len()]);
    blocks[..last.map_or(0, |last| blocks.len().min(last + 2))].concat()
}

/// The index of the area that counts, with its generation and contents.
fn newest(areas: &[Vec<u8>; 2]) -> (usize, Result<(u64, Positions), Malformed>) {
    match [&areas[0], &areas[1]].map(|area| Positions::read(area)) {
        [Ok(first), Ok(second)] if first.0 > second.0 => (0, Ok(first)),
        [_, Ok(second)] => (1, Ok(second)),
        [_, second] if areas[0].is_empty() => (0, second),
        [first, _] => (0, first),
    }
}

/// The log's identity and the positions in a file that another reader may hold.
pub(in crate::api::shared) fn read_stored(bytes: &[u8]) -> Result<(u128, Vec<Checkpoint>), Malformed> {
    let (_, positions) = newest(&[0, 1].map(|area| area_of(bytes, area))).1?;
    Ok((positions.directory, positions.entries.into_values().collect()))
}

/// The locked file of one name.
pub(super) struct Journal {
    pub path: PathBuf,
    file: LockedFile,
    origin: Origin,
    pub positions: Positions,
    /// Counts the snapshots. A file has no position before the first.
    generation: u64,
    area: usize,
    /// How many bytes of each area the next snapshot must overwrite.
    used: [usize; 2],
    /// Where the next frame begins, and the checksum of the last.
    end: usize,
    crc: u32,
    /// The bytes that each area has on the disk. It is 0 while a snapshot is due: at first, and after errors.
    capacity: usize,
    is_dirty: bool,
    sync_at: Nanos,
    /// When to remove the names of deleted partitions, if the file has any.
    purge_at: Option<Nanos>,
}

impl Journal {
    /// Also returns whether the file has a position, or why it cannot be read. Call
    /// [`write_snapshot`](Self::write_snapshot) next.
    pub(super) fn open(dir: &Path, name: &str) -> Result<(Journal, Result<bool, Malformed>), PositionError> {
        let (path, file, bytes) = lock_file(dir, name, u64::MAX)?;
        let areas = [0, 1].map(|area| area_of(&bytes, area));
        let (area, newest) = newest(&areas);
        let is_new = bytes.len() <= BLOCK && areas[0].is_empty();
        let found = newest.as_ref().map(|(generation, _)| *generation > 0).map_err(|error| *error);
        let (generation, positions) = newest.unwrap_or_default();
        let mut journal = Journal {
            path,
            file,
            origin: Origin::current(),
            positions,
            generation,
            area,
            used: areas.map(|area| area.len()),
            end: 0,
            crc: 0,
            capacity: 0,
            is_dirty: false,
            sync_at: monotonic(),
            purge_at: None,
        };
        if is_new {
            // Without generation 0, a kill during the first snapshot would look like corruption.
            let (empty, _) = journal.positions.snapshot(0);
            journal.guard(|it| it.overwrite(0, empty).and_then(|()| it.file.sync()))?;
        }
        Ok((journal, if is_new { Ok(false) } else { found }))
    }

    /// Durably replaces the file's contents with `positions`.
    pub(super) fn write_snapshot(&mut self) -> Result<(), PositionError> {
        let (snapshot, crc) = self.positions.snapshot(self.generation + 1);
        let (old, end) = (self.area, snapshot.len().next_multiple_of(BLOCK));
        let capacity = (end + end / 2).next_power_of_two().max(AREA_BYTES_MIN);
        if capacity > self.capacity {
            self.used = self.used.map(|used| used.max(capacity));
        }
        self.guard(|it| {
            it.overwrite(1 - old, snapshot)?;
            it.file.sync()?;
            (it.area, it.generation) = (1 - old, it.generation + 1);
            it.overwrite(old, Vec::new())?;
            it.file.sync()
        })?;
        (self.end, self.crc, self.capacity) = (end, crc, capacity);
        (self.is_dirty, self.purge_at, self.sync_at) = (false, None, monotonic().plus_us(SYNC_US));
        Ok(())
    }

    /// Makes `updates` survive the end of the process, all or none.
    pub(super) fn write(&mut self, updates: &Updates) -> Result<(), PositionError> {
        let (mut body, mut frame) = (Vec::new(), Vec::new());
        for (name, entry) in updates {
            push_update(&mut body, name, entry.as_ref());
            if let Some(entry) = entry {
                self.positions.entries.insert(name.clone(), *entry);
            } else if self.positions.entries.remove(name).is_some() {
                self.purge_at.get_or_insert(monotonic().plus_us(PURGE_US));
            }
        }
        let crc = push_frame(&mut frame, self.crc, &body);
        self.is_dirty = true;
        if self.end + frame.len() > self.capacity {
            return self.write_snapshot();
        }
        self.used[self.area] = self.end + frame.len();
        self.guard(|it| it.write_at(it.area, it.end, &frame))?;
        (self.end, self.crc) = (self.end + frame.len(), crc);
        Ok(())
    }

    /// Writes `first`, unless the file has an offset for `name`, or the entry of an earlier partition.
    pub(super) fn write_first(&mut self, name: &Arc<str>, first: Checkpoint) -> Result<(), PositionError> {
        let stays = |it: &&Checkpoint| it.offset.is_some() || it.partition != first.partition;
        match self.positions.entries.get(name).filter(stays).copied() {
            Some(_) if self.capacity > 0 => Ok(()),
            stored => self.write(&Updates::from([(name.clone(), stored.or(Some(first)))])),
        }
    }

    /// When [`sync_if_due`](Self::sync_if_due) has work.
    pub(super) fn due_at(&self) -> Option<Nanos> {
        if self.is_dirty { Some(self.sync_at) } else { self.purge_at }
    }

    pub(super) fn sync_if_due(&mut self) -> Result<(), PositionError> {
        match self.due_at() {
            Some(due_at) if monotonic() >= due_at => self.sync_before(monotonic()),
            _ => Ok(()),
        }
    }

    /// Makes the position durable, and removes the names of deleted partitions.
    pub(super) fn sync(&mut self) -> Result<(), PositionError> {
        self.sync_before(Nanos(u64::MAX))
    }

    fn sync_before(&mut self, time: Nanos) -> Result<(), PositionError> {
        // After a failed sync, the kernel takes the pages for clean until they are written again.
        if self.purge_at.is_some_and(|at| at <= time) || self.is_dirty && self.capacity == 0 {
            self.write_snapshot()?;
        } else if self.is_dirty {
            self.guard(|it| it.file.sync())?;
            (self.end, self.is_dirty) = (self.end.next_multiple_of(BLOCK), false);
            self.sync_at = monotonic().plus_us(SYNC_US);
        }
        Ok(())
    }

    /// Gives an area these first bytes, and zeros after them.
    fn overwrite(&mut self, area: usize, mut bytes: Vec<u8>) -> io::Result<()> {
        let len = bytes.len();
        self.used[area] = self.used[area].max(len);
        bytes.resize(self.used[area], 0);
        self.write_at(area, 0, &bytes)?;
        self.used[area] = len;
        Ok(())
    }

    fn write_at(&self, area: usize, mut position: usize, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            let (block, within) = (position / BLOCK, position % BLOCK);
            let (piece, rest) = bytes.split_at(bytes.len().min(BLOCK - within));
            self.file.write_at(piece, ((2 * block + area) * BLOCK + within) as u64)?;
            (position, bytes) = (position + piece.len(), rest);
        }
        Ok(())
    }

    /// Runs `work` on the file. If it fails, the journal may have a hole, so a snapshot has to come next.
    fn guard(&mut self, work: impl FnOnce(&mut Journal) -> io::Result<()>) -> Result<(), PositionError> {
        if self.origin.is_inherited() {
            return Err(PositionError::Forked(self.path.clone()));
        }
        work(self).map_err(|source| {
            self.capacity = 0;
            PositionError::Io { path: self.path.clone(), source }
        })
    }
}

impl Drop for Journal {
    fn drop(&mut self) {
        if let Err(error @ PositionError::Io { .. }) = self.sync() {
            tracing::warn!(%error, "cannot sync a reader's position, so a power cut may move it back");
        }
    }
}

#[cfg(test)]
mod tests;
