//! Runs a soak: opens, loads and closes one data directory repeatedly.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use tempfile::TempDir;
use thalweg::Config;

use super::check::Found;
use super::drift::{Sample, SoakReport};
use super::life::live;
use crate::Result;
use crate::load::histogram;
use crate::machine::Machine;

/// Partitions of the log.
pub(super) const PARTITIONS: u32 = 24;
/// The last of them are compacted.
const COMPACTED: u32 = 4;
/// The number of lives in a run, and the limits of a life's length.
const LIVES: u32 = 12;
const LIFE_LEAST: Duration = Duration::from_secs(2);
const LIFE_MOST: Duration = Duration::from_secs(300);
/// The number of samples in a run, and their minimum interval.
const SAMPLES: u32 = 30;
const SAMPLE_LEAST: Duration = Duration::from_millis(500);

/// Whether the records of a partition have keys.
pub(super) fn keyed(partition: u32) -> bool {
    partition >= PARTITIONS - COMPACTED
}

/// A folder of a run; removed when it is dropped.
pub struct Folder(TempDir);

impl Folder {
    /// Makes one below `dir`.
    ///
    /// # Errors
    /// If a system call fails.
    pub fn below(dir: &Path) -> Result<Folder> {
        Ok(Folder(tempfile::Builder::new().prefix("thalweg-soak-").tempdir_in(std::path::absolute(dir)?)?))
    }

    /// Where it is.
    #[must_use]
    pub fn path(&self) -> &Path {
        self.0.path()
    }

    /// Keeps the folder after the run.
    #[must_use]
    pub fn keep(self) -> PathBuf {
        self.0.keep()
    }
}

/// What is done, and for how long.
#[derive(Clone, Copy, Debug)]
pub struct Plan {
    /// How long.
    pub time: Duration,
    /// Appends a second, by the clock.
    pub per_s: f64,
    /// Records that a partition keeps.
    pub kept_records: u64,
}

impl Plan {
    fn life(&self) -> Duration {
        (self.time / LIVES).clamp(LIFE_LEAST, LIFE_MOST)
    }

    fn sample(&self) -> Duration {
        (self.time / SAMPLES).max(SAMPLE_LEAST)
    }
}

/// What has been done so far.
pub(super) struct Tally {
    pub(super) began: Instant,
    /// Ends of the partitions, as acknowledged.
    pub(super) ends: Vec<u64>,
    pub(super) appended: u64,
    pub(super) checked: u64,
    pub(super) trims: u64,
    pub(super) restarts: u64,
    pub(super) segments_rewritten: u64,
    pub(super) samples: Vec<Sample>,
    /// Since the last sample, over all lives: latencies, and how long records were appended.
    pub(super) latency: Histogram<u64>,
    pub(super) appending: Duration,
}

impl Tally {
    fn new() -> Tally {
        Tally {
            began: Instant::now(),
            ends: vec![0; PARTITIONS as usize],
            appended: 0,
            checked: 0,
            trims: 0,
            restarts: 0,
            segments_rewritten: 0,
            samples: Vec::new(),
            latency: histogram(),
            appending: Duration::ZERO,
        }
    }

    /// Whether it is time for another sample.
    pub(super) fn is_due(&self, plan: &Plan) -> bool {
        let last = self.samples.last().map_or(0.0, |sample| sample.at_s);
        self.began.elapsed().as_secs_f64() - last >= plan.sample().as_secs_f64()
    }

    /// Takes a sample.
    pub(super) fn sample(&mut self) {
        let appending = std::mem::take(&mut self.appending);
        self.samples.push(Sample::take(self.began.elapsed().as_secs_f64(), appending, &self.latency));
        self.latency.reset();
    }
}

/// Runs `plan` in the empty directory `dir`, until its time is up or `stop` returns true. `progress`
/// receives the elapsed seconds and a summary. A failed check ends the run, and is in the report.
///
/// # Errors
/// If the setup fails before the first append.
pub fn run(
    dir: &Path,
    config: &Config,
    plan: &Plan,
    stop: &dyn Fn() -> bool,
    progress: &mut dyn FnMut(f64, &str),
) -> Result<SoakReport> {
    run_for(plan.time, dir, config, plan, stop, progress)
}

/// As [`run`], for `time`. The plan's own time only spaces the restarts and samples.
fn run_for(
    time: Duration,
    dir: &Path,
    config: &Config,
    plan: &Plan,
    stop: &dyn Fn() -> bool,
    progress: &mut dyn FnMut(f64, &str),
) -> Result<SoakReport> {
    let config = config.clone().with_data_dir(dir.join("log"));
    let machine = Machine::below(dir);
    let mut tally = Tally::new();
    let mut show = |tally: &Tally| {
        let words =
            format!("{} appended, {} checked, {} restarts", tally.appended, tally.checked, tally.restarts);
        progress(tally.began.elapsed().as_secs_f64(), &words);
    };
    let ends = tally.began + time;
    let mut found = None;
    loop {
        // The last life only verifies the whole log.
        let last = Instant::now() >= ends || stop();
        let until = if last { Instant::now() } else { ends.min(Instant::now() + plan.life()) };
        if let Err(what) = live(&config, plan, &mut tally, until, stop, &mut show) {
            if tally.appended == 0
                && let Found::Failed(error) = what
            {
                return Err(error);
            }
            found = Some(what.to_string());
            break;
        }
        if last {
            break;
        }
        tally.restarts += 1;
    }
    Ok(report(machine, tally, found))
}

fn report(machine: Machine, tally: Tally, found: Option<String>) -> SoakReport {
    let mut report = SoakReport {
        machine,
        seconds: tally.began.elapsed().as_secs_f64(),
        appended: tally.appended,
        checked: tally.checked,
        trims: tally.trims,
        restarts: tally.restarts,
        segments_rewritten: tally.segments_rewritten,
        resident_bytes: Default::default(),
        descriptors: Default::default(),
        p999_us: Default::default(),
        samples: tally.samples,
        found,
    };
    report.judge();
    report
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;
    use crate::load::tests::small_log;

    const HOUR: Duration = Duration::from_secs(3600);
    /// Restarts and samples as often as any plan does.
    const SHORT: Plan = Plan { time: Duration::ZERO, per_s: 4000.0, kept_records: 1000 };

    #[test]
    fn a_run_appends_reads_restarts_and_finds_nothing() {
        let (dir, enough, mut samples) = (tempfile::tempdir().unwrap(), Cell::new(false), 0);
        let mut progress = |_, words: &str| {
            let counts: Vec<u64> = words.split(' ').filter_map(|word| word.parse().ok()).collect();
            let [appended, _, restarts] = counts[..] else { panic!("{words}") };
            samples += 1;
            enough.set(appended > 1000 && restarts > 0 && samples > 3);
        };
        let config = small_log(dir.path());
        let report = run_for(HOUR, dir.path(), &config, &SHORT, &|| enough.get(), &mut progress).unwrap();
        assert_eq!(report.found, None);
        assert!(report.appended > 1000 && report.restarts >= 2, "{report:?}");
        // By the follower, and again at each opening.
        assert!(report.checked > report.appended, "{report:?}");
        assert!(report.samples.len() > 3 && report.samples[0].resident_bytes > 1 << 20, "{report:?}");
    }

    #[test]
    fn a_part_has_all_latencies_of_its_lives_and_only_their_time() {
        let dir = tempfile::tempdir().unwrap();
        let config = small_log(dir.path());
        let (mut tally, never) = (Tally::new(), Instant::now() + HOUR);
        let (unsampled, turns) = (Plan { time: SAMPLES * HOUR, ..SHORT }, Cell::new(0));
        let stop = || turns.replace(turns.get() + 1) > 2000;
        live(&config, &unsampled, &mut tally, never, &stop, &mut |_| {}).unwrap();
        let (before, sampled) = (tally.appended, Cell::new(false));
        std::thread::sleep(SAMPLE_LEAST);
        live(&config, &SHORT, &mut tally, never, &|| sampled.get(), &mut |_| sampled.set(true)).unwrap();
        let sample = tally.samples[0];
        assert!(before > 0 && sample.appended >= before, "{before} before, {sample:?}");
        assert!(sample.appending_s < sample.at_s - SAMPLE_LEAST.as_secs_f64(), "{sample:?}");
    }
}
