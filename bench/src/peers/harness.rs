//! Runs a preset. For callers that wait, each engine has one log, which stays open for all loads.

use std::path::PathBuf;
use std::time::Duration;

use super::engines::{fill, maintained};
use super::load::{Load, WRITERS};
use super::presets::{Case, Preset, Subjects};
use super::styles::{Style, append_blocking};
use super::trials::{settle, trials};
use super::{Peer, Result, Subject, figures, latency, raft, subject};
use crate::append::kept;
use crate::bench::Bench;

/// The Raft logs are not compacted, so this bounds their size.
const RAFT_TRIAL_MAX: Duration = Duration::from_secs(10);
/// Fits the default batch limit.
const RECORD_BYTES_MAX: usize = 512 << 10;

/// Narrows or varies `features`, `compression` and the comparisons with other engines.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Selection {
    /// The loads to run, such as `burst`, `paced` or `paced.4000`. Empty for all.
    pub loads: Vec<String>,
    /// The numbers of callers that the `threads` benchmark tries. Empty for the powers of two up to 64.
    pub threads: Vec<usize>,
    /// The size of the records of `threads`, `features` and an `input`. None for their defaults.
    pub record_bytes: Option<usize>,
    /// The engines that the `latency` benchmark measures. Empty for all.
    pub engines: Vec<String>,
    /// The interfaces that `features` and `compression` measure. Empty for all.
    pub interfaces: Vec<String>,
    /// The records of the large input of `features`. None for its default.
    pub records: Option<u64>,
    /// The file from which `compression` cuts its records. None for generated ones.
    pub input: Option<PathBuf>,
}

impl Selection {
    /// Checks the numbers and the engines.
    ///
    /// # Errors
    /// A number is out of range, or this build lacks an engine.
    pub fn validate(&self) -> Result<()> {
        if let Some(count) = self.threads.iter().find(|count| !(1..=WRITERS).contains(count)) {
            return Err(format!("--threads={count}: must be 1 to {WRITERS}").into());
        }
        if let Some(name) = self.engines.iter().find(|name| !latency::ENGINES.contains(&name.as_str())) {
            let known = latency::ENGINES.join(", ");
            return Err(format!("--engines: this build has no engine {name:?}; it has {known}").into());
        }
        match self.record_bytes.filter(|bytes| !(1..=RECORD_BYTES_MAX).contains(bytes)) {
            Some(bytes) => Err(format!("--record-bytes={bytes}: must be 1 to {RECORD_BYTES_MAX}").into()),
            None => Ok(()),
        }
    }

    /// Those of `all` whose id is one of the loads, or begins with one and a dot.
    pub(crate) fn choose<'a, T>(&self, all: &'a [T], id: fn(&T) -> &str) -> Result<Vec<&'a T>> {
        let names = |name: &String, case: &T| id(case) == name || id(case).starts_with(&format!("{name}."));
        if let Some(name) = self.loads.iter().find(|name| !all.iter().any(|case| names(name, case))) {
            let known = Vec::from_iter(all.iter().map(id)).join(", ");
            return Err(format!("there is no load {name:?}; the loads are {known}").into());
        }
        let is_wanted = |case: &&T| self.loads.is_empty() || self.loads.iter().any(|it| names(it, case));
        Ok(all.iter().filter(is_wanted).collect())
    }
}

/// Runs each selected load in trials of `time`.
pub(crate) fn compare(
    bench: &Bench<'_>,
    preset: &Preset,
    selection: &Selection,
    time: Duration,
) -> Result<()> {
    selection.validate()?;
    let (mut appends, mut saves) = (Vec::new(), Vec::new());
    for case in selection.choose(&preset.cases, |case| &case.id)? {
        match &case.subjects {
            Subjects::WithPeers(styles) | Subjects::Alone(styles) => appends.push((case, &styles[..])),
            Subjects::Raft { groups } => saves.push((case, *groups)),
            Subjects::Arrivals(scenario) => {
                let load = Load::new(case.shape, time);
                let rows = latency::measure(bench, &case.what, *scenario, &selection.engines, load)?;
                figures::report(bench, preset, case, rows);
            }
        }
    }
    compare_appends(bench, preset, &appends, time)?;
    // The other logs are closed by now, so that Raft's shard gets the core that it would have in a program.
    for (case, groups) in saves {
        let rows = raft::saves(bench, groups, &Load::new(case.shape, time.min(RAFT_TRIAL_MAX)))?;
        figures::report(bench, preset, case, rows);
    }
    Ok(())
}

fn compare_appends(
    bench: &Bench<'_>,
    preset: &Preset,
    cases: &[(&Case, &[Style])],
    time: Duration,
) -> Result<()> {
    let Some(record_bytes) = cases.iter().map(|(case, _)| case.shape.record_bytes).max() else {
        return Ok(());
    };
    (bench.progress)("opening and filling the engines to compare");
    let dir = bench.dir.join(preset.name);
    std::fs::create_dir(&dir)?;
    let engine = bench.engine(&format!("{}/thalweg", preset.name), |_| {})?;
    let log = engine.create("log", kept())?;
    fill(bench, |records| append_blocking(&log, records))?;
    let peers = preset.peers.open(bench, &dir, record_bytes)?;
    settle(bench)?;
    for (case, styles) in cases {
        let scratch = format!("{}/{}", preset.name, case.id);
        std::fs::create_dir(bench.dir.join(&scratch))?;
        let mut subjects =
            styles.iter().map(|it| it.open(bench, &log, &scratch)).collect::<Result<Vec<_>>>()?;
        if matches!(case.subjects, Subjects::WithPeers(_)) {
            subjects.extend(peers.iter().map(|peer| on_threads(peer.as_ref())));
        }
        let rows = trials(bench, &case.what, &mut subjects, &Load::new(case.shape, time))?;
        drop(subjects);
        figures::report(bench, preset, case, rows);
        bench.clear(&scratch)?;
    }
    drop(peers);
    engine.close()?;
    bench.clear(preset.name)
}

fn on_threads(peer: &dyn Peer) -> Box<dyn Subject + '_> {
    let append = |writer, records: &[&[u8]]| match records {
        [record] => peer.append(writer, record),
        _ => peer.append_batch(writer, records),
    };
    subject(peer.about(), move |load| maintained(peer, || load.on_threads(append)))
}
