//! Any single bit of a small data directory, flipped: opened and read, it is whole, or refused, or a
//! read fails and says so. Wrong bytes are never served, and nothing is missing unsaid but the very last
//! group of a log that ended without a marker. `thalweg verify` says the same.
//!
//! Every bit of each kind of header is flipped, and one in so many elsewhere. `THALWEG_EXHAUSTIVE=1` flips
//! every one, those of the batches in segments too, and verifies after each flip.

use std::collections::BTreeMap;
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use thalweg::internal::manifest::{EDIT_HEADER_BYTES, decode_edit};
use thalweg::internal::record::BATCH_HEADER_BYTES;
use thalweg::internal::segment::{ENTRY_BYTES, RUN_BYTES, TRAILER_BYTES};
use thalweg::internal::wal::file_header::FILE_HEADER_BYTES;
use thalweg::internal::wal::group::GROUP_HEADER_BYTES;
use thalweg::{OwnedShard, PartitionConfig, ReadFrom};
use thalweg_io::BLOCK;
use thalweg_io::sim::{SimDisk, SimOptions};
use thalweg_tests::{scoreboard, simulated};

use crate::afterwards::sample_keeps_working;
use crate::sampling;
use crate::simulated::corruption::damage::Image;
use crate::simulated::power_cuts::world::{Life, Model, config};

/// Bytes of WAL of which every bit is flipped.
const WAL_BYTES: u64 = 64 << 10;
/// The superblock's fields; the rest of its block is padding.
const SUPERBLOCK_BYTES: usize = 64;
/// One flip in so many is also shown to `verify`.
const VERIFIED: u64 = 16;
/// One bit in so many is flipped, unless all are: prime to 8.
const STRIDE: u64 = 61;
/// The same, in the last groups of the WAL.
const LAST: u64 = 7;
/// The same, of a segment's batches.
const BATCHES: u64 = 509;
/// A flip that takes longer hangs.
const HANGS: Duration = Duration::from_secs(60);

const MARKED: fn() -> Image = || small_image(true);

/// Offsets and values by partition.
type Rows = BTreeMap<String, Vec<(u64, Vec<u8>)>>;

/// What came of a flip.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Outcome {
    /// Nothing is missing.
    Whole,
    /// It did not open, and said why.
    Refused,
    /// A read failed, and said why.
    Unreadable,
    /// The records of the last group are missing.
    LastGroupGone,
}

/// How often each of them came.
type Counts = BTreeMap<Outcome, u64>;

/// A WAL file whose groups fill [`WAL_BYTES`], behind segments of both kinds.
fn small_image(marked: bool) -> Image {
    let mut config = config();
    config.wal.file_bytes = 148 << 10;
    config.group.bytes_max = 4 << 10;
    config.limits.batch_bytes_max = 4 << 10;
    if !marked {
        config.wal.idle_marker_delay_us = u32::MAX;
    }
    let disk = SimDisk::with_options(3, SimOptions::kind());
    let (mut model, mut next_id) = (Model::new(), 1);
    let mut life = Life::open(&disk, &config, &mut model, &mut next_id).unwrap();
    ["a", "b", "c"].iter().for_each(|name| life.create(name, PartitionConfig::default()));
    assert!(life.pump());
    // Of several partitions first, then of one: a file of that is promoted.
    for round in 0..52 {
        life.append("a", 3, if round < 20 { 700 } else { 1200 });
        if round < 20 {
            life.append("b", 2, 300);
            life.append("c", 1, 400);
        }
        assert!(life.pump());
        if round == 30 {
            life.trim("a", 7);
        }
    }
    assert!(life.settle(20_000));
    let writing = Image { disk: disk.clone(), model: Model::new(), config: config.clone() };
    // At least one append, because the last file with groups may have been sealed.
    loop {
        life.append("a", 3, 1200);
        assert!(life.pump());
        if active(&writing).1 >= WAL_BYTES {
            break;
        }
    }
    if marked {
        assert!(life.settle(20_000));
    }
    disk.kill();
    drop(life);
    Image { disk, model, config }
}

/// Reads all of a log.
fn rows(shard: &mut OwnedShard) -> Result<Rows, String> {
    let mut rows = Rows::new();
    for partition in shard.log().partitions() {
        let found = rows.entry(partition.name().to_owned()).or_default();
        let mut reader = partition.read(ReadFrom::Earliest).to_end();
        while let Some(batch) = shard.block_on(reader.next_batch()) {
            let batch = batch.map_err(|error| error.to_string())?;
            for record in batch.records() {
                let record = record.map_err(|error| error.to_string())?;
                found.push((record.offset.0, record.value().unwrap_or_default().to_vec()));
            }
        }
    }
    Ok(rows)
}

/// A thread's own copy of the image, what is in it, and what its last group holds.
struct Flipped {
    image: Image,
    want: Rows,
    without_last_group: Rows,
    last_group: (PathBuf, Range<u64>),
}

impl Flipped {
    fn new(image: Image) -> Flipped {
        let want = rows(&mut simulated::open(&image.disk.snapshot(), &image.config).unwrap()).unwrap();
        let (path, groups) = image.wal().pop().unwrap();
        let last = groups.last().unwrap();
        let disk = image.disk.snapshot();
        disk.patch(&path, last.position, &vec![0; (last.len as usize).next_multiple_of(BLOCK)]);
        let without_last_group = match simulated::open(&disk, &image.config) {
            Ok(mut shard) => rows(&mut shard).unwrap(),
            Err(_) => want.clone(),
        };
        let last_group = (path, last.position..last.position + u64::from(last.len));
        Flipped { image, want, without_last_group, last_group }
    }

    /// Flips a bit and looks at what is left.
    fn flip(&self, path: &Path, bit: u64, verified: bool) -> Result<Outcome, String> {
        let disk = self.image.disk.snapshot();
        disk.flip_bit(path, bit);
        let outcome = self.open(&disk, path, bit)?;
        if verified {
            let disk = self.image.disk.snapshot();
            disk.flip_bit(path, bit);
            let report = simulated::verify(&disk).map_err(|error| error.to_string())?;
            let damaged = matches!(outcome, Outcome::Refused | Outcome::Unreadable);
            if damaged == report.is_clean() {
                return Err(format!("{outcome:?}, and verify finds {:?}", report.damage));
            }
        }
        Ok(outcome)
    }

    fn open(&self, disk: &SimDisk, path: &Path, bit: u64) -> Result<Outcome, String> {
        let files = disk.files();
        let mut shard = match simulated::open(disk, &self.image.config) {
            Ok(shard) => shard,
            Err(_) if disk.files() == files => return Ok(Outcome::Refused),
            Err(error) => return Err(format!("refused ({error}), and changed the files")),
        };
        let Ok(found) = rows(&mut shard) else { return Ok(Outcome::Unreadable) };
        sample_keeps_working(shard, disk, &self.image.config);
        if found == self.want {
            return Ok(Outcome::Whole);
        }
        let in_last = *path == *self.last_group.0 && self.last_group.1.contains(&(bit / 8));
        if found == self.without_last_group && in_last {
            return Ok(Outcome::LastGroupGone);
        }
        for (name, rows) in &self.want {
            let there = found.get(name).map_or(0, Vec::len);
            if found.get(name).is_none_or(|found| !rows.starts_with(found)) {
                return Err(format!("{name} holds something else: {there} records of {}", rows.len()));
            }
        }
        Err("records are missing, and nobody says so".to_owned())
    }
}

/// Flips every `stride`-th bit of `bytes` in `path`, on all cores. A stride above 1 is also sampled.
#[track_caller]
fn flip_all(what: &str, image: fn() -> Image, path: &Path, bytes: Range<u64>, stride: u64) -> Counts {
    let exhaustive = std::env::var_os("THALWEG_EXHAUSTIVE").is_some();
    let stride = if exhaustive || stride == 1 { 1 } else { stride * sampling::stride() };
    let threads = thread::available_parallelism().map_or(1, |count| count.get() as u64);
    let (bits, began) = (bytes.start * 8..bytes.end * 8, Instant::now());
    let places: Vec<AtomicU64> = (0..threads).map(|_| AtomicU64::new(bits.start)).collect();
    let work = |index: u64| -> Result<Counts, String> {
        let flipped = Flipped::new(image());
        let mut counts = Counts::new();
        let mut bit = bits.start + index * stride;
        while bit < bits.end {
            places[index as usize].store(bit, Ordering::Relaxed);
            let verified = exhaustive || (bit / stride).is_multiple_of(VERIFIED);
            let outcome = catch_unwind(AssertUnwindSafe(|| flipped.flip(path, bit, verified)));
            let outcome = outcome.unwrap_or_else(|_| Err("a panic".to_owned()));
            *counts.entry(outcome.map_err(|why| format!("bit {bit}: {why}"))?).or_default() += 1;
            bit += threads * stride;
        }
        places[index as usize].store(u64::MAX, Ordering::Relaxed);
        Ok(counts)
    };
    let found: Vec<Result<Counts, String>> = thread::scope(|scope| {
        let workers: Vec<_> = (0..threads).map(|index| scope.spawn(move || work(index))).collect();
        watch(what, &places);
        workers.into_iter().map(|worker| worker.join().expect("a caught panic")).collect()
    });
    let mut counts = Counts::new();
    for result in found {
        let of_worker = result.unwrap_or_else(|why| panic!("{what}, {}, {why}", path.display()));
        of_worker.into_iter().for_each(|(outcome, count)| *counts.entry(outcome).or_default() += count);
    }
    let flips: u64 = counts.values().sum();
    println!("{what}: {flips} flips, {:.0}/s, {counts:?}", flips as f64 / began.elapsed().as_secs_f64());
    counts
}

/// Waits for the workers; a flip that hangs is named, and ends the process.
fn watch(what: &str, places: &[AtomicU64]) {
    let now = || places.iter().map(|place| place.load(Ordering::Relaxed)).collect::<Vec<_>>();
    let (mut last, mut since) = (now(), Instant::now());
    while last.iter().any(|place| *place != u64::MAX) {
        thread::sleep(Duration::from_millis(20));
        let next = now();
        let stuck = last.iter().zip(&next).any(|(last, next)| last == next && *next != u64::MAX);
        if !stuck || since.elapsed() < HANGS {
            since = if stuck { since } else { Instant::now() };
            last = next;
            continue;
        }
        eprintln!("{what}: bits {next:?}: a flip hangs");
        std::process::exit(1);
    }
}

/// Notes what was counted, and asserts that only logs without a marker may lose their last group.
#[track_caller]
fn note(what: &str, counts: &Counts, marked: bool) {
    let of = |outcome| counts.get(&outcome).copied().unwrap_or(0);
    let counted = [
        ("flips", counts.values().sum()),
        ("intact", of(Outcome::Whole)),
        ("refused", of(Outcome::Refused)),
        ("unreadable", of(Outcome::Unreadable)),
        ("torn", of(Outcome::LastGroupGone)),
    ];
    scoreboard::count(&format!("bit flips, {what}"), &counted);
    assert!(!marked || of(Outcome::LastGroupGone) == 0, "{what}: {counts:?}");
    assert!(of(Outcome::Refused) + of(Outcome::Unreadable) > 0, "{what}: {counts:?}");
}

/// The file that is written to, and the end of its groups.
fn active(image: &Image) -> (PathBuf, u64) {
    let (path, groups) = image.wal().pop().unwrap();
    let last = groups.last().unwrap();
    (path, last.position + u64::from(last.len))
}

/// A header of each kind: its name, file, position and length.
fn headers(image: &Image) -> Vec<(&'static str, PathBuf, u64, usize)> {
    let mut headers = vec![("superblock", PathBuf::from("SUPERBLOCK"), 0, SUPERBLOCK_BYTES)];
    let (path, groups) = image.wal().pop().unwrap();
    let [.., group, marker] = &groups[..] else { panic!("{groups:?}") };
    headers.push(("WAL file header", path.clone(), 0, FILE_HEADER_BYTES));
    headers.push(("group and batch", path.clone(), group.position, GROUP_HEADER_BYTES + BATCH_HEADER_BYTES));
    headers.push(("marker", path, marker.position, GROUP_HEADER_BYTES));
    let mut segments = image.segments();
    segments.sort_by_key(|(_, trailer)| trailer.kind as u8);
    segments.dedup_by_key(|(_, trailer)| trailer.kind);
    for (path, trailer) in segments {
        let (footer, len) = (trailer.footer_position, trailer.file_bytes());
        // A promoted segment begins with the header of its WAL file.
        headers.push(("start of a segment", path.clone(), 0, BATCH_HEADER_BYTES));
        headers.push(("index entry", path.clone(), footer, ENTRY_BYTES));
        headers.push(("run", path.clone(), footer + trailer.footer_bytes() - RUN_BYTES as u64, RUN_BYTES));
        headers.push(("trailer", path, len - TRAILER_BYTES as u64, TRAILER_BYTES));
    }
    for path in image.paths("MANIFEST-") {
        let bytes = image.bytes(&path);
        let mut edits = (0..bytes.len()).step_by(BLOCK).filter(|at| decode_edit(&bytes[*at..]).is_ok());
        for at in [edits.next(), edits.next_back()].into_iter().flatten() {
            headers.push(("manifest edit", path.clone(), at as u64, EDIT_HEADER_BYTES));
        }
    }
    headers
}

#[test]
fn every_flipped_bit_of_a_header_is_noticed() {
    let (image, mut counts): (fn() -> Image, _) = (|| Image::new(true), Counts::new());
    for (what, path, at, len) in headers(&image()) {
        let of = flip_all(what, image, &path, at..at + len as u64, 1);
        of.into_iter().for_each(|(outcome, count)| *counts.entry(outcome).or_default() += count);
    }
    note("headers", &counts, true);
}

#[test]
fn a_flipped_bit_of_a_wal_is_noticed() {
    let (path, end) = active(&small_image(true));
    assert!(end >= WAL_BYTES, "{end} B of WAL");
    let counts = flip_all("WAL", MARKED, &path, 0..WAL_BYTES, STRIDE);
    note("WAL", &counts, true);
    let (_, groups) = small_image(true).wal().pop().unwrap();
    let tail = groups[groups.len() - 2].position;
    // The marker and the group before it, wherever they lie.
    let counts = flip_all("end of the WAL", MARKED, &path, tail..end, LAST);
    note("end of the WAL", &counts, true);
}

#[test]
fn a_flipped_bit_of_the_last_group_without_a_marker_is_noticed_or_drops_it() {
    let image = small_image(false);
    let (path, groups) = image.wal().pop().unwrap();
    let last = groups.last().unwrap();
    assert!(!last.is_marker());
    let end = last.position + u64::from(last.len);
    let before = groups[groups.len() - 2].position;
    let counts = flip_all("WAL without a marker", || small_image(false), &path, before..end, LAST);
    let flips_in_last = u64::from(last.len) * 8 / LAST / sampling::stride();
    assert!(counts[&Outcome::LastGroupGone] > flips_in_last / 2, "{counts:?}");
    note("WAL without a marker", &counts, false);
}

#[test]
fn a_flipped_bit_of_a_segments_index_is_noticed() {
    let image = small_image(true);
    let (mut index, mut batches) = (Counts::new(), Counts::new());
    let mut kinds = Vec::new();
    for (path, trailer) in image.segments() {
        if kinds.contains(&trailer.kind) {
            continue;
        }
        kinds.push(trailer.kind);
        let footer = trailer.footer_position;
        let of = flip_all("index of a segment", MARKED, &path, footer..trailer.file_bytes(), STRIDE);
        of.into_iter().for_each(|(outcome, count)| *index.entry(outcome).or_default() += count);
        let of = flip_all("batches of a segment", MARKED, &path, 0..footer, BATCHES);
        of.into_iter().for_each(|(outcome, count)| *batches.entry(outcome).or_default() += count);
    }
    assert!(kinds.len() > 1, "{kinds:?}");
    note("indexes of segments", &index, true);
    note("batches of segments", &batches, true);
}

#[test]
fn a_flipped_bit_of_manifest_and_superblock_is_noticed() {
    let image = small_image(true);
    for (path, len) in image.disk.files() {
        let name = path.file_name().unwrap().to_string_lossy().into_owned();
        let what = name.split('-').next().unwrap().to_lowercase();
        if ["superblock", "manifest"].contains(&&*what) {
            note(&what, &flip_all(&what, MARKED, &path, 0..len, STRIDE), true);
        }
    }
}
