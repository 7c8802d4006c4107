//! Damage to what was durable: opening refuses and says where, or a read does, or nothing is
//! missing. Wrong bytes are never served and the log is never shorter, but for its very last group
//! when no marker follows it.

use std::path::{Path, PathBuf};

use thalweg::internal::manifest::{SegmentKind, decode_edit};
use thalweg::internal::segment::{TRAILER_BYTES, Trailer};
use thalweg::internal::wal::file_header::FileHeader;
use thalweg::internal::wal::group::GroupHeader;
use thalweg::{Config, PartitionConfig};
use thalweg_io::BLOCK;
use thalweg_io::sim::{SimDisk, SimOptions};

use thalweg_tests::{Wrong, simulated};

use crate::afterwards::{keeps_working, sample_keeps_working};
use crate::sampling::sample;
use crate::simulated::power_cuts::world::{Life, Model, check, config, read_all};

/// A disk, what it promises, and where its structures are.
pub(crate) struct Image {
    pub(crate) disk: SimDisk,
    pub(crate) model: Model,
    pub(crate) config: Config,
}

/// What came of opening a damaged image and reading all of it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// Nothing is missing.
    Whole,
    /// Did not open; the reason.
    Refused(String),
    /// Opened; a read failed and said so.
    Unreadable(String),
    /// Opened, and something is missing or wrong.
    Broken(String),
}

impl Image {
    /// Segments of every kind, a WAL with several groups in two files. `marked` ends it with a
    /// marker; else it ends with the last acknowledged group.
    pub(crate) fn new(marked: bool) -> Image {
        let mut config = config();
        if !marked {
            config.wal.idle_marker_delay_us = u32::MAX;
        }
        let disk = SimDisk::with_options(3, SimOptions::kind());
        let (mut model, mut next_id) = (Model::new(), 1);
        let mut life = Life::open(&disk, &config, &mut model, &mut next_id).unwrap();
        life.create("a", PartitionConfig::default());
        assert!(life.pump());
        for _ in 0..20 {
            life.append("a", 2, 3900);
            assert!(life.pump());
        }
        // A file that creates a partition without a batch of it is not promoted.
        life.create("b", PartitionConfig::default());
        assert!(life.pump());
        for _ in 0..10 {
            life.append("a", 3, 600);
            life.append("b", 2, 300);
            assert!(life.pump());
        }
        life.trim("b", 4);
        for _ in 0..8 {
            life.append("a", 2, 3900);
            life.append("b", 1, 40);
            assert!(life.pump());
        }
        if marked {
            assert!(life.settle(20_000));
        }
        disk.kill();
        drop(life);
        Image { disk, model, config }
    }

    /// Opens a copy of the image after `damage`, and reads it.
    pub(crate) fn after(&self, damage: impl FnOnce(&SimDisk)) -> Outcome {
        let disk = self.disk.snapshot();
        damage(&disk);
        let before = disk.files();
        let mut shard = match simulated::open(&disk, &self.config) {
            Ok(shard) => shard,
            Err(error) => {
                assert_eq!(disk.files(), before, "refused ({error}), and changed the files");
                return Outcome::Refused(error.to_string());
            }
        };
        let outcome = match check(&mut shard, &mut self.model.clone()) {
            Ok(()) => Outcome::Whole,
            Err(Wrong::Unreadable(why)) => return Outcome::Unreadable(why),
            Err(Wrong::Broken(why)) => Outcome::Broken(why),
        };
        sample_keeps_working(shard, &disk, &self.config);
        outcome
    }

    pub(crate) fn paths(&self, part: &str) -> Vec<PathBuf> {
        let files = self.disk.files().into_iter().map(|(path, _)| path);
        files.filter(|path| path.to_string_lossy().contains(part)).collect()
    }

    pub(crate) fn bytes(&self, path: &Path) -> Vec<u8> {
        self.disk.contents(path).unwrap()
    }

    /// WAL files in use, in order of use, with the groups of each.
    pub(crate) fn wal(&self) -> Vec<(PathBuf, Vec<GroupHeader>)> {
        let mut found: Vec<(FileHeader, PathBuf, Vec<GroupHeader>)> = Vec::new();
        for path in self.paths(".log") {
            let bytes = self.bytes(&path);
            let segment = trailer(&bytes).is_some();
            let Ok(header) = FileHeader::read(&bytes) else { continue };
            let mut groups = Vec::new();
            let mut at = BLOCK;
            while let Some(Ok(group)) = bytes.get(at..).map(GroupHeader::read)
                && group.sequence == header.sequence
            {
                at += (group.len as usize).next_multiple_of(BLOCK);
                groups.push(group);
            }
            if !segment && !groups.is_empty() {
                found.push((header, path, groups));
            }
        }
        found.sort_by_key(|(header, ..)| header.sequence);
        found.into_iter().map(|(_, path, groups)| (path, groups)).collect()
    }

    pub(crate) fn segments(&self) -> Vec<(PathBuf, Trailer)> {
        let read = |path: PathBuf| trailer(&self.bytes(&path)).map(|trailer| (path, trailer));
        self.paths(".log").into_iter().filter_map(read).collect()
    }
}

fn trailer(bytes: &[u8]) -> Option<Trailer> {
    Trailer::read(bytes.last_chunk::<TRAILER_BYTES>()?).ok()
}

#[test]
fn the_image_has_everything() {
    let image = Image::new(true);
    assert_eq!(image.after(|_| ()), Outcome::Whole);
    let live = image.wal();
    assert!(live.len() >= 2 && live.iter().map(|(_, groups)| groups.len()).sum::<usize>() > 10, "{live:?}");
    let kinds: Vec<_> = image.segments().into_iter().map(|(_, trailer)| trailer.kind).collect();
    assert!(kinds.contains(&SegmentKind::Promoted) && kinds.len() > 1, "{kinds:?}");
}

/// The manifest's last edit, lost: the file it added is in use, and nothing else says so.
#[test]
fn a_lost_edit_of_the_manifest_is_noticed() {
    let mut config = config();
    config.segment.check_interval_ms = 10_000;
    let disk = SimDisk::with_options(5, SimOptions::kind());
    let (mut model, mut next_id) = (Model::new(), 1);
    let mut life = Life::open(&disk, &config, &mut model, &mut next_id).unwrap();
    life.create("a", PartitionConfig::default());
    assert!(life.pump());
    for _ in 0..60 {
        life.append("a", 2, 3900);
        assert!(life.pump());
    }
    assert!(life.settle(20_000));
    disk.kill();
    drop(life);
    let image = Image { disk, model, config };
    let path = image.paths("MANIFEST-").pop().unwrap();
    let bytes = image.bytes(&path);
    let mut edits = Vec::new();
    let mut at = 0;
    while let Some(Ok((frame, _))) = bytes.get(at..).map(decode_edit) {
        edits.push(at as u64);
        at += (frame.len as usize).next_multiple_of(BLOCK);
    }
    assert!(edits.len() > 3, "{edits:?}");
    // An edit with no group behind it is torn for all that is known; nothing depends on it yet.
    let noticed = |outcome: &Outcome, from: &u64, what: &str| {
        let refused = matches!(outcome, Outcome::Refused(_));
        assert!(refused || *outcome == Outcome::Whole, "edit at {from} {what}: {outcome:?}");
        usize::from(refused)
    };
    let mut refused = 0;
    for from in &edits[1..] {
        // The edit and all behind it were lost, then only the edit.
        for size in [at as u64 - from, BLOCK as u64] {
            let outcome = image.after(|disk| disk.patch(&path, *from, &vec![0; size as usize]));
            refused += noticed(&outcome, from, "zeroed");
        }
        refused += noticed(&image.after(|disk| disk.flip_bit(&path, (from + 20) * 8)), from, "flipped");
        refused += noticed(&image.after(|disk| disk.truncate(&path, *from)), from, "cut off");
    }
    assert!(refused >= 4 * (edits.len() - 3), "{refused} of {edits:?}");
}

/// What a repair leaves opens, and reads without an error, whatever the damage.
#[test]
fn a_repair_lets_the_log_open_again() {
    let image = Image::new(true);
    let mut repaired = 0;
    let damages = image.disk.files().into_iter().flat_map(|(path, len)| {
        let points = (0..len).step_by(if len > 60_000 { 7 * BLOCK } else { BLOCK });
        points.map(move |at| (path.clone(), at, len))
    });
    for (path, at, len) in damages {
        for cut in [false, true] {
            let disk = image.disk.snapshot();
            if cut {
                disk.truncate(&path, at);
            } else {
                disk.patch(&path, at, &vec![0xa5; (len - at).min(BLOCK as u64) as usize]);
            }
            let Err(refused) = simulated::open(&disk, &image.config).map(drop) else { continue };
            let report = match simulated::repair(&disk, true) {
                Ok(report) => report,
                // Nothing else says what the directory is, or which partitions there are.
                Err(_) if path.ends_with("SUPERBLOCK") || path.to_string_lossy().contains("MANIFEST") => {
                    continue;
                }
                Err(error) => panic!("{} at {at}: {refused}: {error}", path.display()),
            };
            let what = format!("{} at {at} of {len}, cut {cut}: {refused}; {report:?}", path.display());
            let mut shard =
                simulated::open(&disk, &image.config).unwrap_or_else(|error| panic!("{what}: {error}"));
            read_all(&mut shard).unwrap_or_else(|error| panic!("{what}: {error}"));
            keeps_working(shard, &disk, &image.config);
            repaired += 1;
        }
    }
    assert!(repaired > 20, "{repaired} repairs");
}

#[test]
fn a_missing_file_is_refused() {
    let image = Image::new(true);
    for (path, _) in image.disk.files() {
        let outcome = image.after(|disk| assert!(disk.remove(&path)));
        println!("{}: {outcome:?}", path.display());
        let Outcome::Refused(why) = outcome else { panic!("{}: {outcome:?}", path.display()) };
        let name = path.file_name().unwrap().to_string_lossy().into_owned();
        assert!(why.contains(&name) || why.contains("manifest"), "{name}: {why}");
    }
}

#[test]
fn a_file_cut_short_is_noticed() {
    let image = Image::new(true);
    for (path, len) in image.disk.files() {
        let mut lengths: Vec<u64> = (0..len).step_by(BLOCK).chain([1, 511, len - 1, len - 512]).collect();
        lengths.dedup();
        for to in lengths {
            if let Outcome::Broken(why) = image.after(|disk| disk.truncate(&path, to)) {
                panic!("{} cut to {to} of {len}: {why}", path.display());
            }
        }
    }
}

#[test]
fn a_zeroed_block_is_noticed() {
    let image = Image::new(true);
    let (last_file, marker) =
        image.wal().last().map(|(path, groups)| (path.clone(), groups[groups.len() - 1])).unwrap();
    assert!(marker.is_marker());
    for (path, len) in image.disk.files() {
        let shapes = [(512, 512), (BLOCK, BLOCK), (BLOCK, 2 * BLOCK), (BLOCK, 5 * BLOCK)];
        for (turn, (unit, size)) in shapes.into_iter().enumerate() {
            for at in sample(len.div_ceil(unit as u64), turn).map(|nth| nth * unit as u64) {
                let size = (size as u64).min(len - at);
                // The last group and its marker zeroed together look like neither ever written.
                let both = path == last_file && at < marker.position && at + size > marker.position;
                match image.after(|disk| disk.patch(&path, at, &vec![0; size as usize])) {
                    Outcome::Broken(why) if !both => {
                        panic!("{}: {size} B at {at} zeroed: {why}", path.display())
                    }
                    _ => {}
                }
            }
        }
    }
}

#[test]
fn a_file_that_nobody_knows_is_put_aside_and_quarantine_is_bounded() {
    let image = Image::new(true);
    let disk = image.disk.snapshot();
    let aside = |disk: &SimDisk| {
        let in_quarantine = |path: &Path| path.parent().is_some_and(|dir| dir.ends_with("quarantine"));
        let files = disk.files().into_iter().filter(|(path, _)| in_quarantine(path));
        files.map(|(_, bytes)| bytes).collect::<Vec<_>>()
    };
    let large = vec![7; 12 << 20];
    for round in 1..=8usize {
        disk.put("shard-0/00000000ffffff00.log", &large);
        disk.advance_us(5_000);
        let mut shard = simulated::open(&disk, &image.config).unwrap();
        check(&mut shard, &mut image.model.clone()).unwrap();
        disk.kill();
        drop(shard);
        let kept = aside(&disk);
        assert_eq!(kept.len(), round.min(5), "five of 12 MiB each fit in 64 MiB");
        assert!(kept.iter().all(|bytes| *bytes == large.len() as u64));
    }
    keeps_working(simulated::open(&disk, &image.config).unwrap(), &disk, &image.config);
}
