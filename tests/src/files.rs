//! The files of a log on a simulated disk, and the groups in them.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::path::PathBuf;

use thalweg::internal::segment::{TRAILER_BYTES, Trailer};
use thalweg::internal::wal::file_header::FileHeader;
use thalweg::internal::wal::group::GroupHeader;
use thalweg_io::BLOCK;
use thalweg_io::sim::SimDisk;

/// Files in use: not those kept aside.
#[must_use]
pub fn files(disk: &SimDisk) -> Vec<PathBuf> {
    let files = disk.files().into_iter().filter(|(_, len)| *len > 0).map(|(path, _)| path);
    files.filter(|path| !path.to_string_lossy().contains("quarantine")).collect()
}

/// WAL files and segments.
#[must_use]
pub fn logs(disk: &SimDisk) -> Vec<PathBuf> {
    files(disk)
        .into_iter()
        .filter(|path| path.extension().is_some_and(|extension| extension == "log"))
        .collect()
}

/// The WAL file that was begun last, with the positions of its groups.
#[must_use]
pub fn newest(disk: &SimDisk) -> Option<(PathBuf, Vec<u64>)> {
    let header = |path: PathBuf| Some((FileHeader::read(&disk.contents(&path)?).ok()?, path));
    let (_, path) = logs(disk).into_iter().filter_map(header).max_by_key(|(header, _)| header.sequence)?;
    let groups = groups(&disk.contents(&path)?).into_iter().map(|group| group.start as u64).collect();
    Some((path, groups))
}

/// Where the groups of a file's present life lie.
#[must_use]
pub fn groups(bytes: &[u8]) -> Vec<Range<usize>> {
    let (mut groups, mut at, mut sequence) = (Vec::new(), BLOCK, None);
    while let Some(Ok(group)) = bytes.get(at..).map(GroupHeader::read)
        && *sequence.get_or_insert(group.sequence) == group.sequence
    {
        groups.push(at..at + group.len as usize);
        at += (group.len as usize).next_multiple_of(BLOCK);
    }
    groups
}

/// Counts the changes in length of a disk's WAL files, so that a test can assert that it covers them.
#[derive(Debug, Default)]
pub struct Resizes {
    /// How often a file was longer than at the previous observation, or a new one longer than all were.
    pub grown: u64,
    /// How often it was shorter.
    pub shrunk: u64,
    lengths: BTreeMap<PathBuf, u64>,
    /// Promoting and recycling change a length too, so a file that has been a segment no longer counts.
    segments: BTreeSet<PathBuf>,
}

impl Resizes {
    /// Compares the files with those at the previous call.
    pub fn observe(&mut self, disk: &SimDisk) {
        let has_trailer = |bytes: Vec<u8>| {
            bytes.last_chunk::<TRAILER_BYTES>().is_some_and(|trailer| Trailer::read(trailer).is_ok())
        };
        let wal_lengths = self.lengths.iter().filter(|(path, _)| !self.segments.contains(*path));
        let longest = wal_lengths.map(|(_, len)| *len).max();
        for (path, len) in disk.files() {
            if path.extension().is_none_or(|it| it != "log") || self.segments.contains(&path) {
                continue;
            }
            let before = self.lengths.insert(path.clone(), len);
            if before == Some(len) {
                continue;
            }
            if disk.contents(&path).is_some_and(has_trailer) {
                self.segments.insert(path);
            } else if let Some(longest) = longest {
                self.grown += u64::from(len > before.unwrap_or(longest));
                self.shrunk += u64::from(before.is_some_and(|before| len < before));
            }
        }
    }
}
