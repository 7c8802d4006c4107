//! What uploads and reads from the store do to concurrent appends.
//!
//! Appends run at a fixed rate. In a turn, they run beside each background load ([`Company`]) for a
//! fraction of a second, in a changing order, because a shared host drifts within seconds. There, a stall
//! decides the p99 of about one turn in four, so a trial reports the robust [`shift`] of its turns. The
//! geometric mean and the p99 of all appends are reported too, because they show rare effects. Appends
//! alone are measured twice, which gives both the baseline and the noise.
//!
//! The store is in memory, because a store on the log's disk would compete with the appends for it.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::thread;
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use thalweg::internal::replacing;
use thalweg::{Offset, Partition, PartitionConfig, ReadFrom};
use thalweg_remote::store::Memory;
use tokio::runtime::Runtime;

use super::bed::{Bed, forget, uncompressed};
use crate::append::{kept, us, warm_up};
use crate::bench::{Bench, Place, run_at, settle};
use crate::load::{self, Loaded};
use crate::machine::stolen_s;
use crate::mixed::COMMIT_P99;
use crate::result::{Loop, Unit, median};
use crate::{Result, clock};

/// Appends per second. At the highest rate, a host with a CPU quota may pause the machine in each period,
/// and that pause is then the p99 beside any load.
const RATES: [u32; 3] = [1_000, 2_000, 5_000];
/// Turns at each rate in a round, and in one of a quick run.
const TURNS: usize = 12;
const TURNS_QUICK: usize = 1;
/// The backlog of a turn, bytes: as much as makes an upload due.
const UPLOAD_BYTES: u64 = 8 << 20;
/// Bytes that the reader reads repeatedly, and the same in a quick run.
const READ_BYTES: u64 = 128 << 20;
const READ_BYTES_QUICK: u64 = 32 << 20;
/// The tier's cache holds one part in so many of them.
const CACHED_ONE_IN: u64 = 8;
/// An extra pause before a trial. A virtual machine returns freed memory to its host after two seconds,
/// which stalls the disk for 10 ms or more.
const REST: Duration = Duration::from_millis(1500);
/// The warm-up of the appends, as a fraction of a second. Background work that began before their first
/// commit would assume that the device is idle.
const LEAD_IN_ONE_IN: u32 = 20;
/// How long a background load runs before the first upload. Later ones match the last upload's time,
/// because a longer turn is more likely to include a stall of the host.
const TIME_FIRST: Duration = Duration::from_millis(250);

/// What goes on beside the appends.
#[derive(Clone, Copy)]
enum Company {
    Alone,
    Upload,
    Reader,
    AloneAgain,
}

/// The order of the `nth` turn. In twelve turns, each load has each position equally often, and follows
/// each other load about equally often.
fn order(nth: usize) -> [Company; 4] {
    const ALL: [Company; 4] = [Company::Alone, Company::Upload, Company::Reader, Company::AloneAgain];
    const ORDERS: [[usize; 4]; 3] = [[0, 1, 2, 3], [1, 0, 3, 2], [0, 2, 1, 3]];
    ORDERS[nth % ORDERS.len()].map(|at| ALL[(at + nth / ORDERS.len()) % ALL.len()])
}

/// Appends at one rate in one company, over all turns.
struct Seen {
    latency: Histogram<u64>,
    /// By turn: their p99, µs, and how fast the company was, bytes/s.
    p99: Vec<f64>,
    speed: Vec<f64>,
}

/// Appends at one rate.
struct Appends {
    per_s: u32,
    /// By [`Company`].
    seen: [Seen; 4],
    /// How long the background loads other than uploads run.
    time: Duration,
    /// The steal time of each trial, in percent.
    stolen: Vec<f64>,
}

/// The partitions that take the appends. They are on one shard.
struct Hot {
    /// Takes the appends during an upload. The next upload includes them, as in a log that uploads
    /// continuously.
    tiered: Partition,
    /// Takes all other appends. If uploads included these too, each would take longer than the last.
    local: Partition,
}

/// A log that is appended to, uploaded and read.
struct Stage {
    bed: Bed,
    /// In the store only, up to this offset.
    old: (Partition, Offset),
    /// The objects of that.
    objects: BTreeSet<String>,
    /// The offset at which its reader has stopped.
    read_to: AtomicU64,
}

/// The measurement, over all rounds.
pub(super) struct Beside {
    stage: Stage,
    appends: [Appends; RATES.len()],
    quick: bool,
}

impl Beside {
    pub(super) fn open(bench: &Bench<'_>, runtime: &Runtime) -> Result<Beside> {
        let bytes = bench.if_quick(READ_BYTES_QUICK, READ_BYTES);
        let bed = Bed::open(
            bench,
            runtime,
            "tier-beside",
            Arc::new(Memory::default()),
            uncompressed(bytes / CACHED_ONE_IN),
        )?;
        warm_up(bench, &bed.engine.create("first", kept())?)?;
        let old = bed.fill("old", bytes, true)?;
        bed.upload()?;
        let (end, objects) = (forget(&old)?, objects(&bed)?);
        let appends = RATES.map(|per_s| Appends {
            per_s,
            seen: std::array::from_fn(|_| Seen {
                latency: load::histogram(),
                p99: Vec::new(),
                speed: Vec::new(),
            }),
            time: TIME_FIRST,
            stolen: Vec::new(),
        });
        Ok(Beside {
            stage: Stage { bed, old: (old, end), objects, read_to: AtomicU64::new(0) },
            appends,
            quick: bench.effort.quick,
        })
    }

    pub(super) fn round(&mut self) -> Result<()> {
        let (bed, turns) = (&self.stage.bed, if self.quick { TURNS_QUICK } else { TURNS });
        for appends in &mut self.appends {
            let mut names: Vec<_> = (0..turns).map(|nth| format!("backlog-{nth}")).collect();
            let backlog: Result<Vec<_>> =
                names.iter().map(|name| bed.fill(name, UPLOAD_BYTES, false)).collect();
            let hot = Hot::create(bed, &mut names)?;
            if !self.quick {
                settle(&bed.engine)?;
                thread::sleep(REST);
            }
            let (stolen, begin) = (stolen_s(), Instant::now());
            backlog?.iter().try_for_each(|backlog| self.stage.turn(appends, &hot, backlog))?;
            appends.stolen.push(100.0 * (stolen_s() - stolen) / begin.elapsed().as_secs_f64());
            bed.remove(&names)?;
        }
        Ok(())
    }

    /// Closes the log, and adds the results to the report.
    pub(super) fn tell(self, bench: &Bench<'_>) -> Result<()> {
        self.appends.into_iter().for_each(|appends| appends.tell(bench));
        self.stage.bed.close(bench)
    }
}

impl Hot {
    /// Creates both partitions, and adds the names of all created partitions to `names`.
    fn create(bed: &Bed, names: &mut Vec<String>) -> Result<Hot> {
        let mut create = |config| {
            let name = format!("hot-{}", names.len());
            names.push(name.clone());
            bed.engine.create(&name, config)
        };
        let shard = |partition: &Partition| partition.id().0 as usize % bed.engine.log().shards();
        let tiered = create(tiered())?;
        // Each goes to a shard that has the fewest.
        loop {
            let local = create(PartitionConfig::default())?;
            if shard(&local) == shard(&tiered) {
                return Ok(Hot { tiered, local });
            }
        }
    }
}

impl Stage {
    /// Runs one turn. Its upload covers `backlog` and the appends made during the previous upload.
    fn turn(&self, appends: &mut Appends, hot: &Hot, backlog: &Partition) -> Result<()> {
        backlog.configure(replacing(tiered())).wait()?;
        for company in order(appends.seen[0].p99.len()) {
            let (time, is_upload) = (appends.time, matches!(company, Company::Upload));
            let partition = if is_upload { &hot.tiered } else { &hot.local };
            let (loaded, speed) = append_beside(partition, appends.per_s, || match company {
                Company::Upload => self.bed.upload(),
                Company::Reader => self.read_for(time),
                Company::Alone | Company::AloneAgain => {
                    thread::sleep(time);
                    Ok(0.0)
                }
            })?;
            if is_upload {
                appends.time = loaded.time;
            }
            let seen = &mut appends.seen[company as usize];
            seen.p99.push(us(&loaded.latency, 0.99));
            seen.speed.push(speed);
            seen.latency.add(loaded.latency)?;
        }
        // These objects are never read. Deleting them frees their memory, as a remote store would.
        for name in objects(&self.bed)?.difference(&self.objects) {
            self.bed.runtime.block_on(self.bed.store.delete(name))?;
        }
        Ok(())
    }

    /// Reads from the store at full speed for `time`, and returns the bytes per second. It starts beyond
    /// the previous read-ahead, so that almost nothing comes from the cache.
    fn read_for(&self, time: Duration) -> Result<f64> {
        let (old, end) = (&self.old.0, self.old.1.0);
        let mut from = Offset((self.read_to.load(Ordering::Relaxed) + end / CACHED_ONE_IN) % end);
        let (begin, mut bytes) = (Instant::now(), 0);
        loop {
            for batch in old.read(ReadFrom::Offset(std::mem::take(&mut from))).to_end() {
                let batch = batch?;
                bytes += batch.bytes().len();
                if begin.elapsed() >= time {
                    self.read_to.store(batch.end_offset().0, Ordering::Relaxed);
                    return Ok(bytes as f64 / begin.elapsed().as_secs_f64());
                }
            }
        }
    }
}

/// Appends while `other` runs on another thread. Also returns the result of `other`.
pub(crate) fn append_beside(
    hot: &Partition,
    per_s: u32,
    other: impl FnOnce() -> Result<f64> + Send,
) -> Result<(Loaded, f64)> {
    append(hot, per_s, |sent, _| sent < u64::from(per_s / LEAD_IN_ONE_IN))?;
    let ended = OnceLock::new();
    thread::scope(|scope| {
        let beside = scope.spawn(|| {
            let done = other();
            ended.get_or_init(Instant::now);
            done
        });
        let appended = append(hot, per_s, |_, due| ended.get().is_none_or(|end| due < *end));
        let said = beside.join().map_err(|_| "the upload or read thread panicked")??;
        Ok((appended?, said))
    })
}

/// Appends by the clock for as long as `go_on` says: see [`clock::open_while`].
fn append(hot: &Partition, per_s: u32, go_on: impl Fn(u64, Instant) -> bool) -> Result<Loaded> {
    run_at(Place::Caller);
    let loaded = clock::open_while(std::slice::from_ref(hot), per_s.into(), clock::repeated(), go_on);
    run_at(Place::Anywhere);
    loaded
}

fn tiered() -> PartitionConfig {
    PartitionConfig::default().with_tiered(true)
}

/// The names of the objects that hold records.
fn objects(bed: &Bed) -> Result<BTreeSet<String>> {
    let found = bed.runtime.block_on(bed.store.list("segment/", "", usize::MAX))?;
    Ok(found.into_iter().map(|object| object.name).collect())
}

fn geometric_mean(values: &[f64]) -> f64 {
    (values.iter().map(|value| value.ln()).sum::<f64>() / values.len() as f64).exp()
}

/// How many times as large `these` are as `those`: the median of the ratios of each to each (Hodges and
/// Lehmann, 1963).
fn shift(these: &[f64], those: &[f64]) -> f64 {
    let ratios = these.iter().flat_map(|this| those.iter().map(move |that| this / that));
    median(&ratios.collect::<Vec<_>>())
}

impl Appends {
    fn tell(self, bench: &Bench<'_>) {
        let (id, appends) = (format!("tier.appends.{}", self.per_s), format!("{} appends/s", self.per_s));
        let group = appends.clone();
        let figure = |name: &str, what: String, unit, values: &[f64]| {
            bench.report.borrow_mut().figure(&format!("{id}.{name}"), &what, unit, values);
        };
        let [alone, upload, reader, again] = self.seen;
        let turns = alone.p99.len() / self.stolen.len().max(1);
        let rounds = |seen: &Seen| seen.p99.chunks(turns.max(1)).map(<[f64]>::to_vec).collect::<Vec<_>>();
        let shifts = |seen: &Seen, from: &[Vec<f64>]| -> Vec<f64> {
            rounds(seen).iter().zip(from).map(|(these, those)| shift(these, those)).collect()
        };
        let (once, twice) = (rounds(&alone), rounds(&again));
        let both: Vec<_> = once.iter().zip(&twice).map(|(once, twice)| [&once[..], twice].concat()).collect();
        let usual: Vec<_> = both.iter().map(|turns| median(turns)).collect();
        figure("alone.p99", format!("{appends}: p99 alone"), Unit::Us, &usual);
        let what = format!("{appends}: noise check, p99: second / first measurement alone");
        figure("again.p99", what, Unit::Ratio, &shifts(&again, &once));
        figure("stolen", format!("{appends}: CPU steal time per core"), Unit::CorePercent, &self.stolen);
        let (alone_us, alone_mean_us) = (us(&alone.latency, 0.99), geometric_mean(&alone.p99));
        let pooled = |name: &str, company: &str, seen: &Seen| {
            let what = format!("{appends}: geometric mean of each interval's p99, {company} / alone");
            figure(
                &format!("{name}.p99.mean"),
                what,
                Unit::Ratio,
                &[geometric_mean(&seen.p99) / alone_mean_us],
            );
            let what = format!("{appends}: p99 of all intervals together, {company} / alone");
            figure(&format!("{name}.p99.pooled"), what, Unit::Ratio, &[us(&seen.latency, 0.99) / alone_us]);
        };
        pooled("again", "alone, repeated", &again);
        pooled("upload", "during an upload", &upload);
        pooled("reader", "during a remote read", &reader);
        bench.curve(&format!("{id}.alone"), "alone", &group, Loop::Open, alone.latency);
        bench.curve(&format!("{id}.again"), "alone, repeated", &group, Loop::Open, again.latency);
        for (name, other, seen) in [("upload", "an upload", upload), ("reader", "a remote read", reader)] {
            let ratios = shifts(&seen, &both);
            bench.curve(
                &format!("{id}.{name}"),
                &format!("during {other}"),
                &group,
                Loop::Open,
                seen.latency,
            );
            let what = format!("{appends}: p99 during {other} / alone, in-memory store");
            bench.report.borrow_mut().row(
                &format!("{id}.{name}.p99"),
                &what,
                Unit::Ratio,
                COMMIT_P99,
                &ratios,
            );
            let what = format!("speed of {other} during {appends}, in-memory store");
            figure(&format!("{name}.speed"), what, Unit::BytesPerS, &seen.speed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shift_shows_through_stalls_that_come_in_any_company() {
        let turns = |times: f64, stalls_us: [f64; 3]| -> Vec<f64> {
            (0..9).map(|nth| times * f64::from(300 + 5 * nth)).chain(stalls_us).collect()
        };
        let alone = turns(1.0, [1000.0, 1500.0, 3000.0]);
        for (times, stalls_us) in [(1.0, [900.0, 9000.0, 80_000.0]), (1.15, [800.0, 900.0, 1000.0])] {
            let found = shift(&turns(times, stalls_us), &alone);
            assert!((found / times - 1.0).abs() < 0.02, "{found} for {times}");
        }
        let mostly_stalled: Vec<_> = alone.iter().take(4).copied().chain([2000.0; 8]).collect();
        assert!(shift(&mostly_stalled, &alone) > 2.0);
    }
}
