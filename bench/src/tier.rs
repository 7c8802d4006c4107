//! The history of a log in an object store: uploads, against a plain copy of the same bytes to the same
//! store, alternating in one run; reading back; and what both do to appends beside them.
//!
//! Unless one is named, the store is a folder on the log's own disk, so nothing of a network is in the
//! figures. Only where appends go on beside it is it in memory: on one disk they would show what any other
//! writer does to them.

use std::fs;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;
use hdrhistogram::Histogram;
use rustix::fs::{Advice, fadvise};
use thalweg::{Engine, FetchOptions, Offset, Partition, PartitionConfig, ReadFrom};
use thalweg_cluster::store::{self, Created, Memory, ObjectStore};
use thalweg_cluster::tier::{Tier, TierConfig};
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::task::JoinSet;

use crate::append::{kept, us, warm_up};
use crate::bench::{Bench, Place, quiet, run_at, settle};
use crate::clock;
use crate::load::{self, Loaded};
use crate::result::{Loop, Target, Unit, over};
use crate::{Error, Result};

/// Bytes that go to the store in one measurement, and in one of a quick run.
const BYTES: u64 = 512 << 20;
const BYTES_QUICK: u64 = 64 << 20;
/// So many times less is uploaded beside appends, and so many times more often: with a host that stands
/// still for a moment now and then, a p99 says something only as the median of many.
const TURNS: u64 = 8;
/// Tail cache, bytes: a backlog lies on the disk.
const CACHE_BYTES: u64 = 16 << 20;
/// Records of an append that fills a partition.
const FILL_RECORDS: usize = 64;
/// Appends a second beside an upload, by the clock, and their turns in a round. At the higher rate a host
/// that counts its guests' time stops the machine, and the p99 is that.
const APPENDS: [(u32, u64); 2] = [(1_000, TURNS), (5_000, 2)];
/// The rest before appends are measured, on top of that until the log has settled. Two seconds after memory
/// is freed a guest gives it back to its host, and the disk stands still for 10 ms or more: that hit appends
/// alone most often, and flattered all that is compared with them.
const REST: Duration = Duration::from_millis(1500);
/// Places that are fetched from, far from each other.
const FETCHES: u64 = 32;
/// The folder of the plain copies in the store.
const COPIES: &str = "copy";

/// An open log with its history, and the same objects as plain files.
struct Bed {
    engine: Engine,
    hot: Partition,
    store: Arc<dyn ObjectStore>,
    tier: Tier,
    runtime: Handle,
    files: Vec<PathBuf>,
    /// What the plain copies go through: an upload has its memory from the one before too.
    memory: Mutex<Vec<Vec<u8>>>,
    bytes: u64,
    rest: Duration,
}

/// How fast everything was in one round, bytes/s.
struct Round {
    upload: f64,
    copy: f64,
    catch_up: f64,
}

/// What appends and others did to each other in one turn: p99, µs, and bytes/s.
struct Turn {
    alone: f64,
    beside_upload: f64,
    beside_reader: f64,
    upload: f64,
    catch_up: f64,
}

/// Appends by the clock at one rate, over all rounds.
struct Appends {
    per_s: u32,
    turns: Vec<Turn>,
    alone: Histogram<u64>,
    beside_upload: Histogram<u64>,
    beside_reader: Histogram<u64>,
}

/// Fetches of old records, over all rounds.
struct Fetches {
    cold: Histogram<u64>,
    warm: Histogram<u64>,
}

/// Runs it all.
///
/// # Errors
/// The engine's, the store's or the host's.
pub fn run(bench: &Bench<'_>) -> Result<()> {
    (bench.progress)("filling what is uploaded");
    let folder = format!("file://{}", bench.dir.join("tier-store").display());
    let bytes = if bench.effort.quick { BYTES_QUICK } else { BYTES };
    let open = || store::open(bench.store.unwrap_or(&folder), &Default::default());
    let store = open()?;
    let runtime = Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    if let Some(found) = runtime.block_on(store.list("", "", 1))?.first() {
        return Err(format!("{} has {} in it: name a prefix that is empty", store.url(), found.name).into());
    }
    let measured = measure(bench, &runtime, store, bytes);
    // Opened anew: some of its connections have ended with the threads that uploaded.
    let emptied = runtime.block_on(empty(&*open()?));
    measured.and(emptied)
}

/// Deletes all that is in a store.
async fn empty(store: &dyn ObjectStore) -> Result<()> {
    for object in store.list("", "", usize::MAX).await? {
        store.delete(&object.name).await?;
    }
    Ok(())
}

fn measure(bench: &Bench<'_>, runtime: &Runtime, store: Arc<dyn ObjectStore>, bytes: u64) -> Result<()> {
    let bed = Bed::open(bench, runtime, "tier", store, bytes)?;
    let away = Bed::open(bench, runtime, "tier-away", Arc::new(Memory::default()), bytes / TURNS)?;
    let mut fetches = Fetches { cold: load::histogram(), warm: load::histogram() };
    let (mut rounds, mut appends) = (Vec::new(), APPENDS.map(|(per_s, _)| Appends::new(per_s)));
    for nth in bench.rounds("a history in an object store") {
        rounds.push(bed.round(nth, &mut fetches)?);
        for (appends, (_, turns)) in appends.iter_mut().zip(APPENDS) {
            for _ in 0..if bench.effort.quick { 1 } else { turns } {
                away.turn(appends)?;
            }
        }
    }
    bed.close()?;
    away.close()?;
    bench.clear("tier")?;
    bench.clear("tier-away")?;
    bench.clear("tier-files")?;
    bench.clear("tier-away-files")?;
    tell(bench, &rounds, fetches);
    appends.into_iter().for_each(|appends| appends.tell(bench));
    Ok(())
}

fn tell(bench: &Bench<'_>, rounds: &[Round], fetches: Fetches) {
    let group = "one fetch of old records from an object store";
    bench.curve("tier.fetch.cold", "never read before", group, Loop::Closed, fetches.cold);
    bench.curve("tier.fetch.warm", "read before", group, Loop::Closed, fetches.warm);
    let of = |value: fn(&Round) -> f64| rounds.iter().map(value).collect::<Vec<f64>>();
    let (upload, copy) = (of(|round| round.upload), of(|round| round.copy));
    let mut report = bench.report.borrow_mut();
    let what = "upload to an object store / plain copy of the same objects to it";
    report.row("tier.upload", what, Unit::RateRatio, Target::AtLeast(0.8), &over(&upload, &copy));
    report.figure("tier.upload.speed", "upload to an object store", Unit::BytesPerS, &upload);
    report.figure("tier.copy.speed", "plain copy to it", Unit::BytesPerS, &copy);
    let what = "a reader from offset 0, all of it from the object store";
    report.figure("tier.catch_up", what, Unit::BytesPerS, &of(|round| round.catch_up));
}

impl Appends {
    fn new(per_s: u32) -> Appends {
        let [alone, beside_upload, beside_reader] = std::array::from_fn(|_| load::histogram());
        Appends { per_s, turns: Vec::new(), alone, beside_upload, beside_reader }
    }

    fn tell(self, bench: &Bench<'_>) {
        let (id, appends) = (format!("tier.appends.{}", self.per_s), format!("{} appends/s", self.per_s));
        let of = |value: fn(&Turn) -> f64| self.turns.iter().map(value).collect::<Vec<f64>>();
        let (group, alone) = (format!("{appends} by the clock"), of(|turn| turn.alone));
        bench.curve(&format!("{id}.alone"), "alone", &group, Loop::Open, self.alone);
        let what = format!("{appends}: p99 alone");
        bench.report.borrow_mut().figure(&format!("{id}.alone.p99"), &what, Unit::Us, &alone);
        let beside = |name, other, latency, p99: Vec<f64>, speed: Vec<f64>| {
            let id = format!("{id}.{name}");
            bench.curve(&id, &format!("beside {other}"), &group, Loop::Open, latency);
            let mut report = bench.report.borrow_mut();
            let what = format!("{appends}: p99 beside {other} at full speed / alone");
            report.row(&format!("{id}.p99"), &what, Unit::Ratio, Target::AtMost(1.1), &over(&p99, &alone));
            let what = format!("{other} beside {appends}, with a store in memory");
            report.figure(&format!("{id}.speed"), &what, Unit::BytesPerS, &speed);
        };
        let (p99, speed) = (of(|turn| turn.beside_upload), of(|turn| turn.upload));
        beside("upload", "an upload", self.beside_upload, p99, speed);
        let (p99, speed) = (of(|turn| turn.beside_reader), of(|turn| turn.catch_up));
        beside("reader", "a reader of the history", self.beside_reader, p99, speed);
    }
}

impl Bed {
    /// Opens a log, and uploads as much as a round does: the plain copies are of these objects.
    fn open(
        bench: &Bench<'_>,
        runtime: &Runtime,
        name: &str,
        store: Arc<dyn ObjectStore>,
        bytes: u64,
    ) -> Result<Bed> {
        let little = bench.config_with_little_cache(name, CACHE_BYTES);
        let engine = bench.engine(name, |config| *config = little)?;
        let hot = engine.create("hot", kept())?;
        let copy = format!("file://{}", bench.dir.join(name).join("tier").display());
        let copy = store::open(&copy, &Default::default())?;
        // Only when it is told to.
        let config = TierConfig {
            upload_bytes_min: u64::MAX,
            upload_age_max_ms: u64::MAX,
            check_interval_ms: u64::MAX,
            linger_ms: 0,
            cache_bytes: bytes / TURNS,
            ..TierConfig::default()
        };
        let tier = Tier::start(engine.log(), store.clone(), copy, config, false)?;
        let runtime = runtime.handle().clone();
        let rest = if bench.effort.quick { Duration::ZERO } else { REST };
        let mut bed = Bed {
            engine,
            hot,
            store,
            tier,
            runtime,
            files: Vec::new(),
            memory: Mutex::default(),
            bytes,
            rest,
        };
        warm_up(&bed.hot)?;
        bed.fill("first")?;
        bed.upload()?;
        bed.files = bed.save_objects(&bench.dir.join(format!("{name}-files")))?;
        bed.remove("first")?;
        Ok(bed)
    }

    fn close(self) -> Result<()> {
        drop(self.tier);
        Ok(self.engine.close()?)
    }

    fn round(&self, nth: usize, fetches: &mut Fetches) -> Result<Round> {
        let (first, second) = (format!("a-{nth}"), format!("b-{nth}"));
        let old = self.fill(&first)?;
        // Whoever is second finds a busier disk.
        let before = if nth.is_multiple_of(2) { None } else { Some(self.copy()?) };
        let upload = self.upload()?;
        let copy = before.map_or_else(|| self.copy(), Ok)?;
        let older = self.fill(&second)?;
        self.upload()?;
        fetch_some(&old, &mut fetches.cold)?;
        fetch_some(&old, &mut fetches.warm)?;
        let (end, begin) = (forget(&older)?, Instant::now());
        let catch_up = read_all(&older, end)? as f64 / begin.elapsed().as_secs_f64();
        self.remove(&first)?;
        self.remove(&second)?;
        Ok(Round { upload, copy, catch_up })
    }

    /// Appends by the clock, alone, beside an upload, and beside a reader of what was uploaded.
    fn turn(&self, appends: &mut Appends) -> Result<()> {
        let (nth, per_s) = (appends.turns.len() as u64, appends.per_s);
        let name = format!("c-{per_s}-{nth}");
        let filled = self.fill(&name)?;
        // Whoever comes first finds a busier disk. How long an upload takes is known from the turns before.
        let usual = appends.beside_upload.len().checked_div(nth).filter(|_| !nth.is_multiple_of(2));
        let first = usual.map(|records| self.append_alone(per_s, records)).transpose()?;
        let (beside, upload) = self.append_beside(per_s, || self.upload())?;
        let alone = first.map_or_else(|| self.append_alone(per_s, beside.records), Ok)?;
        let end = forget(&filled)?;
        let (reading, catch_up) = self.append_beside(per_s, || read_for(&filled, end, beside.time))?;
        appends.turns.push(Turn {
            alone: us(&alone.latency, 0.99),
            beside_upload: us(&beside.latency, 0.99),
            beside_reader: us(&reading.latency, 0.99),
            upload,
            catch_up,
        });
        appends.alone.add(alone.latency)?;
        appends.beside_upload.add(beside.latency)?;
        appends.beside_reader.add(reading.latency)?;
        self.remove(&name)
    }

    /// A new partition, full.
    fn fill(&self, name: &str) -> Result<Partition> {
        let partition = self.engine.create(name, PartitionConfig { tiered: true, ..Default::default() })?;
        load::fill(&partition, self.bytes, load::RECORD_BYTES, FILL_RECORDS)?;
        quiet(&self.engine)?;
        Ok(partition)
    }

    /// Uploads what was filled in; bytes a second.
    fn upload(&self) -> Result<f64> {
        let (before, begin) = (self.tier.status().uploaded_bytes, Instant::now());
        self.runtime.block_on(self.tier.flush())?;
        let took = begin.elapsed().as_secs_f64();
        Ok((self.tier.status().uploaded_bytes - before) as f64 / took)
    }

    /// Writes the objects of the store into plain files.
    fn save_objects(&self, folder: &Path) -> Result<Vec<PathBuf>> {
        fs::create_dir(folder)?;
        let mut files = Vec::new();
        for object in self.runtime.block_on(self.store.list("segment/", "", 10_000))? {
            let file = folder.join(files.len().to_string());
            fs::write(&file, self.runtime.block_on(self.store.get(&object.name))?)?;
            fs::File::open(&file)?.sync_all()?;
            files.push(file);
        }
        Ok(files)
    }

    /// Copies the files to the store, as many at once as an upload has under way; bytes a second. They come
    /// from the disk, as records do that are no longer in memory.
    fn copy(&self) -> Result<f64> {
        for file in &self.files {
            fadvise(fs::File::open(file)?, 0, None, Advice::DontNeed)?;
        }
        let at_once = TierConfig::default().uploads_max as usize;
        let kept = || self.memory.lock().unwrap_or_else(PoisonError::into_inner);
        let mut memory = std::mem::take(&mut *kept());
        let begin = Instant::now();
        let bytes = self.runtime.block_on(async {
            let (mut copying, mut bytes, mut files) = (JoinSet::new(), 0, self.files.iter().enumerate());
            loop {
                while copying.len() < at_once
                    && let Some((nth, file)) = files.next()
                {
                    let used = memory.pop().unwrap_or_default();
                    copying.spawn(copy_one(
                        self.store.clone(),
                        file.clone(),
                        format!("{COPIES}/{nth}"),
                        used,
                    ));
                }
                let Some(done) = copying.join_next().await else { return Ok::<_, Error>(bytes) };
                let (len, used) = done??;
                bytes += len;
                memory.push(used);
            }
        })?;
        let took = begin.elapsed().as_secs_f64();
        *kept() = memory;
        for nth in 0..self.files.len() {
            self.runtime.block_on(self.store.delete(&format!("{COPIES}/{nth}")))?;
        }
        Ok(bytes as f64 / took)
    }

    /// Lets all come to rest, and then appends for a tenth of a second: what is measured are producers that
    /// are at work. An upload that began before their first commit would take the device for its own.
    fn lead_in(&self, per_s: u32) -> Result<()> {
        settle(&self.engine)?;
        thread::sleep(self.rest);
        self.append(per_s, |sent, _| sent < u64::from(per_s / 10)).map(drop)
    }

    /// Appends so many records with nothing beside them.
    fn append_alone(&self, per_s: u32, records: u64) -> Result<Loaded> {
        self.lead_in(per_s)?;
        self.append(per_s, |sent, _| sent < records)
    }

    /// Appends for as long as `other` takes, on a thread of its own; with what it says.
    fn append_beside(&self, per_s: u32, other: impl FnOnce() -> Result<f64> + Send) -> Result<(Loaded, f64)> {
        self.lead_in(per_s)?;
        let ended = OnceLock::new();
        thread::scope(|scope| {
            let beside = scope.spawn(|| {
                let done = other();
                ended.get_or_init(Instant::now);
                done
            });
            let appended = self.append(per_s, |_, due| ended.get().is_none_or(|end| due < *end));
            let said = beside.join().map_err(|_| "what goes on beside the appends panicked")??;
            Ok((appended?, said))
        })
    }

    /// Appends by the clock for as long as `go_on` says: see [`clock::open_while`].
    fn append(&self, per_s: u32, go_on: impl Fn(u64, Instant) -> bool) -> Result<Loaded> {
        run_at(Place::Caller);
        let loaded = clock::open_while(std::slice::from_ref(&self.hot), per_s.into(), go_on);
        run_at(Place::Anywhere);
        loaded
    }

    /// Deletes a partition, here and in the store.
    fn remove(&self, name: &str) -> Result<()> {
        self.engine.delete(name)?;
        Ok(self.runtime.block_on(self.tier.tidy())?)
    }
}

/// Copies a file through `memory`; returns its length, and the memory.
async fn copy_one(
    store: Arc<dyn ObjectStore>,
    file: PathBuf,
    name: String,
    mut memory: Vec<u8>,
) -> Result<(u64, Vec<u8>)> {
    let read = move || {
        memory.clear();
        fs::File::open(file)?.read_to_end(&mut memory).map(|_| memory)
    };
    let bytes = Bytes::from(tokio::task::spawn_blocking(read).await??);
    match store.create(&name, bytes.clone()).await? {
        Created::Yes => Ok((bytes.len() as u64, bytes.try_into_mut().map(Vec::from).unwrap_or_default())),
        Created::Exists => Err(format!("{name} was there already").into()),
    }
}

/// Lets the disk forget a partition: what is read of it comes from the store.
fn forget(partition: &Partition) -> Result<Offset> {
    let end = partition.describe().wait().ok_or("the engine is closed")?.flushed;
    partition.trim(end).wait()?;
    Ok(end)
}

/// Fetches a batch here and there.
fn fetch_some(partition: &Partition, latency: &mut Histogram<u64>) -> Result<()> {
    let end = forget(partition)?;
    let options = FetchOptions { bytes_max: 1 << 10, ..FetchOptions::default() };
    for nth in 0..FETCHES {
        let begin = Instant::now();
        let fetched = partition.fetch(Offset(end.0 / FETCHES * nth), options).wait()?;
        load::note(latency, begin.elapsed());
        if fetched.batches.is_empty() {
            return Err("the history has lost records".into());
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

/// Reads a partition from the store, up to `end` over and over, for `time` at least; bytes a second.
fn read_for(partition: &Partition, end: Offset, time: Duration) -> Result<f64> {
    let (begin, mut bytes) = (Instant::now(), 0);
    while begin.elapsed() < time {
        bytes += read_all(partition, end)?;
    }
    Ok(bytes as f64 / begin.elapsed().as_secs_f64())
}
