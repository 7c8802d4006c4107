//! Compares the commit strategy `auto` with each strategy that can be configured.
//!
//! The candidates open one directory in turn. Two open engines would poll on the same core, and their files
//! would lie in different parts of the device. The calling thread drives the shard, because a second
//! polling thread could starve the kernel's I/O threads on a small machine. Each trial measures one
//! strategy twice, and the difference shows the noise.

use std::time::{Duration, Instant};

use thalweg::OwnedShard;
use thalweg::config::CommitSetting;

use crate::Result;
use crate::append::{kept, warm_up};
use crate::bench::{Bench, Place, run_at};
use crate::load;
use crate::result::{Line, Sweep, Target, Unit, median, over};

/// The directory and the partition that all share.
const NAME: &str = "strategies";
/// The strategies that can be configured.
const FORCED: [CommitSetting; 4] =
    [CommitSetting::Dsync, CommitSetting::WriteThenSync, CommitSetting::Hybrid, CommitSetting::Blocking];
/// Appends in flight while throughput is measured.
const MANY: usize = 64;
/// Before the first measurement on an engine that was just opened.
const WARM_UP: Duration = Duration::from_millis(100);
/// Background work counts as finished after this long without a write. The number of waits is limited.
const QUIET: Duration = Duration::from_millis(50);
const QUIET_WAITS_MAX: u32 = 40;
/// How long a shard with nothing to do sleeps meanwhile.
const STEP: Duration = Duration::from_millis(1);

/// A strategy, and its results in each trial.
struct Candidate {
    /// Last part of the names of its figures.
    id: String,
    setting: CommitSetting,
    /// One append in flight, µs.
    p50_us: Vec<f64>,
    /// Records a second of the same.
    alone_per_s: Vec<f64>,
    /// Records a second with [`MANY`] in flight.
    per_s: Vec<f64>,
}

impl Candidate {
    fn new(id: &str, setting: CommitSetting) -> Candidate {
        let [p50_us, alone_per_s, per_s] = [const { Vec::new() }; 3];
        Candidate { id: id.to_owned(), setting, p50_us, alone_per_s, per_s }
    }

    /// Opens the directory in this way, measures, and closes it.
    fn measure(&mut self, bench: &Bench<'_>) -> Result<()> {
        let mut shard = open(bench, self.setting)?;
        let partition = shard.log().partition(NAME)?;
        quiet(&mut shard)?;
        load::turned(&mut shard, &partition, 1, WARM_UP)?;
        let alone = load::turned(&mut shard, &partition, 1, bench.time())?;
        let many = load::turned(&mut shard, &partition, MANY, bench.time())?;
        self.p50_us.push(alone.latency.value_at_quantile(0.5) as f64 / 1000.0);
        self.alone_per_s.push(alone.per_s());
        self.per_s.push(many.per_s());
        shard.close()?;
        Ok(())
    }
}

/// Runs the benchmark.
///
/// # Errors
/// If the engine or the operating system fails.
pub fn run(bench: &Bench<'_>) -> Result<()> {
    let chosen = prepare(bench)?;
    let mut candidates: Vec<Candidate> =
        FORCED.iter().map(|setting| Candidate::new(&word(*setting), *setting)).collect();
    candidates.push(Candidate::new("auto", CommitSetting::Auto));
    candidates.push(Candidate::new("again", chosen));
    for round in bench.rounds("strategies") {
        for at in order(candidates.len(), round) {
            candidates[at].measure(bench)?;
        }
    }
    bench.clear(NAME)?;
    report(bench, &candidates, chosen);
    Ok(())
}

/// Appends until the log reuses its files. Returns the strategy that `auto` selects.
fn prepare(bench: &Bench<'_>) -> Result<CommitSetting> {
    let engine = bench.engine(NAME, |config| config.commit.strategy = CommitSetting::Auto)?;
    let strategy = engine.commit().strategy;
    warm_up(bench, &engine.create(NAME, kept())?)?;
    bench.settle(&engine)?;
    engine.close()?;
    let chosen = FORCED.into_iter().find(|setting| setting.forced() == Some(strategy));
    Ok(chosen.ok_or("internal error: auto means an unknown commit strategy")?)
}

fn open(bench: &Bench<'_>, setting: CommitSetting) -> Result<OwnedShard> {
    run_at(Place::Shard);
    let mut config = bench.config(NAME);
    (config.commit.strategy, config.shards) = (setting, None);
    Ok(OwnedShard::open(config)?)
}

/// Drives the shard until it has finished the previous candidate's background work, or the wait times out.
fn quiet(shard: &mut OwnedShard) -> Result<()> {
    let mut before = None;
    for _ in 0..QUIET_WAITS_MAX {
        let begin = Instant::now();
        while begin.elapsed() < QUIET {
            if !shard.turn() {
                std::thread::sleep(STEP);
            }
        }
        let asked = shard.log().stats(0);
        let now = shard.block_on(asked).ok_or("the shard is closed")?.background_bytes;
        if before.replace(now) == Some(now) {
            break;
        }
    }
    Ok(())
}

/// The order of the candidates in a trial: rotated, and reversed in every other trial. With an even
/// `count`, each candidate has each position once in `count` trials.
fn order(count: usize, round: usize) -> Vec<usize> {
    let mut order: Vec<usize> = (0..count).collect();
    order.rotate_left((round + round % 2) % count.max(1));
    if round % 2 == 1 {
        order.reverse();
    }
    order
}

fn word(setting: CommitSetting) -> String {
    setting.forced().map_or_else(|| "auto".to_owned(), |strategy| strategy.to_string())
}

/// Ratios refer to the strategy with the best median. Picking the best in each trial would select for luck,
/// and make every strategy look worse than it is.
fn report(bench: &Bench<'_>, candidates: &[Candidate], chosen: CommitSetting) {
    let (forced, others) = candidates.split_at(FORCED.len());
    let by_p50 = |a: &&Candidate, b: &&Candidate| median(&a.p50_us).total_cmp(&median(&b.p50_us));
    let by_rate = |a: &&Candidate, b: &&Candidate| median(&a.per_s).total_cmp(&median(&b.per_s));
    let (fastest, busiest) = (forced.iter().min_by(by_p50), forced.iter().max_by(by_rate));
    let same = forced.iter().find(|each| each.setting == chosen);
    let [auto, again] = others else { return };
    let (Some(fastest), Some(busiest), Some(same)) = (fastest, busiest, same) else { return };
    let mut report = bench.report.borrow_mut();
    let what = format!("p50: the strategy auto ({}) / best strategy ({})", same.id, fastest.id);
    let rounds = over(&auto.p50_us, &fastest.p50_us);
    report.row("strategies.auto.p50", &what, Unit::Ratio, Target::AtMost(1.10), &rounds);
    let what = format!("throughput, {MANY} in flight: the strategy auto / best strategy ({})", busiest.id);
    report.figure("strategies.auto.rate", &what, Unit::RateRatio, &over(&auto.per_s, &busiest.per_s));
    let what = format!("noise check, p50: second / first measurement of {}", same.id);
    report.figure("strategies.control.p50", &what, Unit::Ratio, &over(&again.p50_us, &same.p50_us));
    let what = format!("noise check, throughput: second / first measurement of {}", same.id);
    report.figure("strategies.control.rate", &what, Unit::RateRatio, &over(&again.per_s, &same.per_s));
    for each in forced.iter().chain([auto]) {
        let Candidate { id, p50_us, per_s, .. } = each;
        let (at, what) = (format!("strategies.{id}.p50_us"), format!("{id}: one append in flight, p50"));
        report.figure(&at, &what, Unit::Us, p50_us);
        if each.setting != CommitSetting::Auto {
            let (at, what) = (format!("strategies.{id}.p50"), format!("{id}: p50 / {}", fastest.id));
            report.figure(&at, &what, Unit::Ratio, &over(p50_us, &fastest.p50_us));
        }
        let (at, what) = (format!("strategies.{id}.{MANY}"), format!("{id}: {MANY} in flight"));
        report.figure(&at, &what, Unit::RecordsPerS, per_s);
    }
    let points =
        |each: &Candidate| vec![(1.0, median(&each.alone_per_s)), (MANY as f64, median(&each.per_s))];
    let line = |each: &Candidate| Line { name: each.id.clone(), points: points(each) };
    report.sweeps.push(Sweep {
        id: "strategies.in_flight".into(),
        what: "Durable records per second, 1 KiB each, by commit strategy".into(),
        x: "appends in flight".into(),
        y: "records/s".into(),
        lines: forced.iter().chain([auto]).map(line).collect(),
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn everyone_is_in_every_place_once() {
        let rounds: Vec<Vec<usize>> = (0..6).map(|round| order(6, round)).collect();
        for place in 0..6 {
            let mut there: Vec<usize> = rounds.iter().map(|round| round[place]).collect();
            there.sort_unstable();
            assert_eq!(there, [0, 1, 2, 3, 4, 5], "place {place} in {rounds:?}");
        }
    }
}
