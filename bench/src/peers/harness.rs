//! Runs a preset. Each engine has one log, which stays open for all loads.

use std::time::Duration;

use thalweg::Partition;

use super::engines::{fill, maintained};
use super::load::{Load, RECORD_BYTES, WRITERS};
use super::presets::{Case, Preset, Subjects};
use super::styles::append_blocking;
use super::trials::{Row, settle, trials};
use super::{Peer, Result, figures, raft, subject};
use crate::append::kept;
use crate::bench::Bench;

/// The Raft logs are not compacted, so this bounds their size.
const RAFT_TRIAL_MAX: Duration = Duration::from_secs(10);
/// Fits the default batch limit.
const RECORD_BYTES_MAX: usize = 512 << 10;

/// Narrows or varies the comparisons with other engines.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Selection {
    /// The loads to run, such as `burst`, `paced` or `paced.4000`. Empty for all.
    pub loads: Vec<String>,
    /// The numbers of callers that the `threads` benchmark tries. Empty for the powers of two up to 64.
    pub threads: Vec<usize>,
    /// The size of its records. None for 1 KiB.
    pub record_bytes: Option<usize>,
}

impl Selection {
    /// Checks the numbers.
    ///
    /// # Errors
    /// One of them is out of range.
    pub fn validate(&self) -> Result<()> {
        if let Some(count) = self.threads.iter().find(|count| !(1..=WRITERS).contains(count)) {
            return Err(format!("--threads={count}: must be 1 to {WRITERS}").into());
        }
        match self.record_bytes.filter(|bytes| !(1..=RECORD_BYTES_MAX).contains(bytes)) {
            Some(bytes) => Err(format!("--record-bytes={bytes}: must be 1 to {RECORD_BYTES_MAX}").into()),
            None => Ok(()),
        }
    }

    fn cases<'a>(&self, all: &'a [Case]) -> Result<Vec<&'a Case>> {
        let names = |name: &String, case: &Case| case.id == *name || case.id.starts_with(&format!("{name}."));
        if let Some(name) = self.loads.iter().find(|name| !all.iter().any(|case| names(name, case))) {
            let known = Vec::from_iter(all.iter().map(|case| case.id.as_str())).join(", ");
            return Err(format!("there is no load {name:?}; the loads are {known}").into());
        }
        let is_wanted = |case: &&Case| self.loads.is_empty() || self.loads.iter().any(|it| names(it, case));
        Ok(all.iter().filter(is_wanted).collect())
    }
}

/// Runs each selected load in trials of `time`, in which the engines take turns.
pub(crate) fn compare(
    bench: &Bench<'_>,
    preset: &Preset,
    selection: &Selection,
    time: Duration,
) -> Result<()> {
    selection.validate()?;
    let cases = selection.cases(&preset.cases)?;
    (bench.progress)("opening and filling the engines to compare");
    let dir = bench.dir.join(preset.name);
    std::fs::create_dir(&dir)?;
    let engine = bench.engine(&format!("{}/thalweg", preset.name), |_| {})?;
    let log = engine.create("log", kept())?;
    fill(bench, |records| append_blocking(&log, records))?;
    let record_bytes = cases.iter().map(|case| case.shape.record_bytes).max().unwrap_or(RECORD_BYTES);
    let peers = preset.peers.open(bench, &dir, record_bytes)?;
    settle(bench)?;
    for case in cases {
        let scratch = format!("{}/{}", preset.name, case.id);
        std::fs::create_dir(bench.dir.join(&scratch))?;
        let rows = measure(bench, case, time, &log, &peers, &scratch)?;
        figures::report(bench, preset, case, rows);
        bench.clear(&scratch)?;
    }
    drop(peers);
    engine.close()?;
    bench.clear(preset.name)
}

fn measure(
    bench: &Bench<'_>,
    case: &Case,
    time: Duration,
    log: &Partition,
    peers: &[Box<dyn Peer>],
    scratch: &str,
) -> Result<Vec<Row>> {
    let (styles, peers) = match &case.subjects {
        Subjects::WithPeers(styles) => (styles, peers),
        Subjects::Alone(styles) => (styles, &[][..]),
        Subjects::Raft { groups } => {
            return raft::saves(bench, *groups, &Load::new(case.shape, time.min(RAFT_TRIAL_MAX)));
        }
    };
    let mut subjects = styles.iter().map(|it| it.open(bench, log, scratch)).collect::<Result<Vec<_>>>()?;
    subjects.extend(peers.iter().map(|peer| {
        let append = |writer, records: &[&[u8]]| match records {
            [record] => peer.append(writer, record),
            _ => peer.append_batch(writer, records),
        };
        subject(peer.about(), move |load| maintained(peer.as_ref(), || load.on_threads(append)))
    }));
    trials(bench, &case.what, &mut subjects, &Load::new(case.shape, time))
}
