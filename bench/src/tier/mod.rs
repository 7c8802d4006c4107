//! Tiered storage: uploads compared with a plain copy of the same bytes, remote reads, and the effect of
//! both on appends.
//!
//! The default store is a folder on the log's disk, so the figures include no network.
//!
//! The records are constant, so they are uploaded without compression, as in `bench modes`.

mod bed;
mod beside;
mod copy;

use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use thalweg::{FetchOptions, Offset, Partition, ReadFrom};
use thalweg_remote::store::{self, ObjectStore};
use tokio::runtime::{Builder, Runtime};

use self::bed::uncompressed;
pub(crate) use self::bed::{Bed, forget};
use self::beside::Beside;
pub(crate) use self::beside::append_beside;
use self::copy::{COPIES, Check, PlainCopy};
use crate::Result;
use crate::bench::Bench;
use crate::load;
use crate::result::{Loop, Target, Unit, over};

/// Bytes that go to the store in one measurement, and in one of a quick run.
const BYTES: u64 = 512 << 20;
const BYTES_QUICK: u64 = 16 << 20;
/// One part in so many of them fits into the tier's cache.
const CACHED_ONE_IN: u64 = 8;
/// Readers yield to commits until this long after the last commit or trim.
pub(crate) const QUIET_AFTER: Duration = Duration::from_millis(1100);
/// Places that are fetched from, far from each other.
const FETCHES: u64 = 32;
/// The folder of the files that the plain copies are made of.
const FILES: &str = "tier-files";

/// A tier's objects, and the same objects as plain files.
struct Race {
    bed: Bed,
    copy: PlainCopy,
    bytes: u64,
}

/// How bytes get into the store.
#[derive(Clone, Copy)]
enum Way {
    Upload,
    Copy,
    CheckedCopy,
}

/// The two orders of the `nth` trial. Upload and copy change places, because the first may be a third
/// faster on a rested disk.
fn orders(nth: usize) -> [[Way; 3]; 2] {
    let mut orders = [[Way::Upload, Way::Copy, Way::CheckedCopy], [Way::Copy, Way::Upload, Way::CheckedCopy]];
    orders.iter_mut().for_each(|order| order.rotate_left(nth % 3));
    orders.rotate_left(nth % 2);
    orders
}

/// How fast everything was in one round, bytes/s.
struct Round {
    upload: f64,
    copy: f64,
    checked_copy: f64,
    catch_up: f64,
}

/// Fetches of old records, over all rounds.
struct Fetches {
    cold: Histogram<u64>,
    warm: Histogram<u64>,
}

/// Runs the benchmark.
///
/// # Errors
/// If the engine, the store or the operating system fails.
pub(crate) fn run(bench: &Bench<'_>) -> Result<()> {
    (bench.progress)("writing the data to upload");
    let folder = format!("file://{}", bench.dir.join("tier-store").display());
    let bytes = if bench.effort.quick { BYTES_QUICK } else { BYTES };
    let open = || store::open(bench.store.unwrap_or(&folder), &Default::default());
    let store = open()?;
    let runtime = Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    if let Some(found) = runtime.block_on(store.list("", "", 1))?.first() {
        return Err(
            format!("{} already contains {}: give a prefix that is empty", store.url(), found.name).into()
        );
    }
    // Open the store twice, because a connection stays on the runtime that created it.
    let race = Race::open(bench, &runtime, open()?, store.clone(), bytes);
    let measured = race.and_then(|race| measure(bench, &runtime, race));
    let emptied = runtime.block_on(empty(&*store, ""));
    measured.and(emptied)
}

/// Deletes all that is in a store below `prefix`.
async fn empty(store: &dyn ObjectStore, prefix: &str) -> Result<()> {
    for object in store.list(prefix, "", usize::MAX).await? {
        store.delete(&object.name).await?;
    }
    Ok(())
}

fn measure(bench: &Bench<'_>, runtime: &Runtime, mut race: Race) -> Result<()> {
    let mut beside = Beside::open(bench, runtime)?;
    let mut fetches = Fetches { cold: load::histogram(), warm: load::histogram() };
    let mut rounds = Vec::new();
    for nth in bench.rounds("tiered storage") {
        rounds.push(race.round(nth, &mut fetches)?);
        beside.round()?;
    }
    race.bed.close(bench)?;
    bench.clear(FILES)?;
    tell(bench, &rounds, fetches);
    beside.tell(bench)
}

fn tell(bench: &Bench<'_>, rounds: &[Round], fetches: Fetches) {
    let group = "one fetch of old records from an object store";
    bench.curve("tier.fetch.cold", "uncached", group, Loop::Closed, fetches.cold);
    bench.curve("tier.fetch.warm", "cached", group, Loop::Closed, fetches.warm);
    let of = |value: fn(&Round) -> f64| rounds.iter().map(value).collect::<Vec<f64>>();
    let (upload, copy) = (of(|round| round.upload), of(|round| round.copy));
    let mut report = bench.report.borrow_mut();
    let what = "upload to an object store / plain copy of the same objects";
    report.row("tier.upload", what, Unit::RateRatio, Target::AtLeast(0.8), &over(&upload, &copy));
    let what = "upload / plain copy verified by checksum or by reading it back";
    report.figure(
        "tier.upload.checked",
        what,
        Unit::RateRatio,
        &over(&upload, &of(|round| round.checked_copy)),
    );
    report.figure("tier.upload.speed", "upload to an object store", Unit::BytesPerS, &upload);
    report.figure("tier.copy.speed", "plain copy to the object store", Unit::BytesPerS, &copy);
    let what = "reading a partition from the object store, from offset 0";
    report.figure("tier.catch_up", what, Unit::BytesPerS, &of(|round| round.catch_up));
}

impl Race {
    /// Opens a log, and uploads as much as a round does: the plain copies are of these objects.
    fn open(
        bench: &Bench<'_>,
        runtime: &Runtime,
        for_uploads: Arc<dyn ObjectStore>,
        for_copies: Arc<dyn ObjectStore>,
        bytes: u64,
    ) -> Result<Race> {
        let bed = Bed::open(bench, runtime, "tier", for_uploads, uncompressed(bytes / CACHED_ONE_IN))?;
        bed.fill("first", bytes, true)?;
        bed.upload()?;
        let copy = PlainCopy::of_objects(&bed, for_copies, &bench.dir.join(FILES))?;
        bed.remove(&["first"])?;
        Ok(Race { bed, copy, bytes })
    }

    fn round(&mut self, nth: usize, fetches: &mut Fetches) -> Result<Round> {
        let (first, second) = (format!("a-{nth}"), format!("b-{nth}"));
        let [one, other] = orders(nth);
        let (old, once) = self.heat(&first, one)?;
        let (older, twice) = self.heat(&second, other)?;
        // As many bytes in both.
        let [upload, copy, checked_copy] = [0, 1, 2].map(|at| 2.0 / (1.0 / once[at] + 1.0 / twice[at]));
        let ends = (forget(&old)?, forget(&older)?);
        thread::sleep(QUIET_AFTER);
        fetch_some(&old, ends.0, &mut fetches.cold)?;
        fetch_some(&old, ends.0, &mut fetches.warm)?;
        let begin = Instant::now();
        let catch_up = read_all(&older, ends.1)? as f64 / begin.elapsed().as_secs_f64();
        self.bed.remove(&[first, second])?;
        // Last: a store may go on deleting after it has answered.
        self.bed.runtime.block_on(empty(&*self.copy.store, COPIES))?;
        Ok(Round { upload, copy, checked_copy, catch_up })
    }

    /// Fills a partition, and sends as much in each way; bytes/s by [`Way`].
    fn heat(&mut self, name: &str, order: [Way; 3]) -> Result<(Partition, [f64; 3])> {
        let (partition, mut speeds) = (self.bed.fill(name, self.bytes, true)?, [0.0; 3]);
        for way in order {
            speeds[way as usize] = match way {
                Way::Upload => self.bed.upload()?,
                Way::Copy => self.copy.run(&self.bed.runtime, Check::Nothing)?,
                Way::CheckedCopy => self.copy.run(&self.bed.runtime, Check::Checksum)?,
            };
        }
        Ok((partition, speeds))
    }
}

/// Fetches a batch here and there, before `end`.
fn fetch_some(partition: &Partition, end: Offset, latency: &mut Histogram<u64>) -> Result<()> {
    let options = FetchOptions { bytes_max: 1 << 10, ..FetchOptions::default() };
    for nth in 0..FETCHES {
        let begin = Instant::now();
        let fetched = partition.fetch(Offset(end.0 / FETCHES * nth), options).wait()?;
        load::note(latency, begin.elapsed());
        if fetched.batches.is_empty() {
            return Err("a fetch from tiered storage returned no records".into());
        }
    }
    Ok(())
}

/// Reads a partition from its start to `wanted`; its bytes.
fn read_all(partition: &Partition, wanted: Offset) -> Result<usize> {
    let (mut bytes, mut end) = (0, Offset(0));
    for batch in partition.read(ReadFrom::Earliest).to_end() {
        let batch = batch?;
        bytes += batch.bytes().len();
        end = batch.end_offset();
    }
    if end != wanted {
        return Err(format!("only {end} of {wanted} records were read").into());
    }
    Ok(bytes)
}
