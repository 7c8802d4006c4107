//! The bounds on space, files, writes and removed records, measured on the disk itself.

use std::collections::BTreeMap;
use std::io::BufRead;
use std::path::PathBuf;

use thalweg::internal::segment::{TRAILER_BYTES, Trailer};
use thalweg::{Config, ShardStats};
use thalweg_tests::files::logs;
use thalweg_tests::{Host, HostExt, Sim};

use crate::simulated::year::model::{Model, TAG};

/// The lifetimes among the story's partitions, and the size tiers between one block and a segment that is not
/// small.
const LIFETIMES: u64 = 6;
const TIERS: u64 = 2;
/// What a batch of one record takes beside its value.
pub(crate) const BATCH_OVERHEAD_BYTES: u64 = 80;

/// The bytes of batches that a full disk takes again after `removed` bytes were deleted, if another program
/// has `taken` its free bytes. Writes resume once two WAL files are free beside the reserve, and segments
/// take at most 1.3 times their batches. Source: `docs/operate/sizing.md`.
pub(crate) fn writable_bytes(config: &Config, removed: u64, taken: u64) -> u64 {
    removed.saturating_sub(2 * config.wal.file_bytes + taken) * 10 / 13
}

/// The live bytes, and the length of each segment.
async fn measure(host: &mut Sim, model: &Model) -> (u64, Vec<u64>) {
    let mut live = 0;
    for (name, topic) in &model.topics {
        let retained = topic.records[topic.log_start as usize..].iter();
        let appended =
            retained.map(|number| model.written[*number].bytes as u64 + BATCH_OVERHEAD_BYTES).sum();
        // Only the engine knows what compaction has left.
        live +=
            if topic.config.compact { host.describe(&host.partition(name)).await.bytes } else { appended };
    }
    let length = |path: &PathBuf| {
        let bytes = host.disk.contents(path)?;
        Trailer::read(&bytes[bytes.len() - TRAILER_BYTES..]).ok().map(|_| bytes.len() as u64)
    };
    (live, logs(&host.disk).iter().filter_map(length).collect())
}

/// For a log whose maintenance has settled.
pub(super) async fn check_space_and_files(host: &mut Sim, model: &Model) {
    let (live, segments) = measure(host, model).await;
    let (config, count, bytes) = (host.config(), segments.len() as u64, segments.iter().sum::<u64>());
    let small = config.segment.dedicated_bytes_min.min(config.wal.file_bytes / 4);
    let files_max = 2 * live / small + LIFETIMES * TIERS * u64::from(config.segment.merge_fan_in);
    assert!(count <= files_max, "files: {count} segments hold {live} B");
    let small_count = segments.iter().filter(|len| **len < small).count() as u64;
    let bytes_max = live * 13 / 10 + config.wal.file_bytes + small_count * 8192;
    assert!(bytes <= bytes_max, "space: {count} segments take {bytes} B for {live} B");
}

/// What has been seen on the disk so far.
#[derive(Default)]
pub(super) struct Watch {
    /// For each record of the idle partition, the segment that it is in and how often that has changed.
    places: BTreeMap<usize, (PathBuf, u32)>,
    /// In earlier processes.
    pub rewritten_bytes: u64,
}

impl Watch {
    /// Searches all files for records.
    pub(super) fn check_files(&mut self, host: &Sim, model: &Model, now_ms: i64) {
        let (within_ms, idle) = (host.maintenance.purge_within_ms as i64, &model.topics["idle"].records);
        for (path, _) in host.disk.files() {
            let bytes = host.disk.contents(&path).expect("it is listed");
            let is_segment = !path.starts_with("shard-0/quarantine")
                && bytes.len() >= TRAILER_BYTES
                && Trailer::read(&bytes[bytes.len() - TRAILER_BYTES..]).is_ok();
            for number in
                tags(&thalweg_tests::unpacked(&bytes)).filter(|number| *number < model.written.len())
            {
                let waited_ms = model.written[number].removed_ms.map_or(0, |removed_ms| now_ms - removed_ms);
                assert!(waited_ms <= within_ms, "purge: record {number} is in {path:?} after {waited_ms} ms");
                if is_segment && idle.binary_search(&number).is_ok() {
                    let (place, moves) = self.places.entry(number).or_insert((path.clone(), 0));
                    *moves += u32::from(std::mem::replace(place, path.clone()) != path);
                    assert!(
                        *moves <= TIERS as u32 + 2,
                        "writes: record {number} never changes, and has moved {moves} times"
                    );
                }
            }
        }
    }

    pub(super) fn check_writes(&self, model: &Model, stats: &ShardStats) {
        let (rewritten, produced) = (self.rewritten_bytes + stats.rewritten_bytes, model.produced_bytes);
        assert!(rewritten <= 3 * produced, "writes: {rewritten} B are rewritten for {produced} B");
    }
}

fn tags(mut bytes: &[u8]) -> impl Iterator<Item = usize> {
    // The standard library's search is fast even in an unoptimized build.
    let rests = std::iter::from_fn(move || (bytes.skip_until(TAG[0]).ok()? > 0).then_some(bytes));
    rests.filter_map(|rest| Some(u64::from_le_bytes(*rest.strip_prefix(&TAG[1..])?.first_chunk()?) as usize))
}
