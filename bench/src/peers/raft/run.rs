//! The trials for each number of groups, and their results.

use std::fs::File;
use std::time::Duration;

use super::compacted;
use super::reopen::{self, Reopened};
use super::setup::{Kind, NAME, Setup};
use crate::Result;
use crate::bench::Bench;
use crate::peers::About;
use crate::peers::figures::{best_peer, device_total, rate};
use crate::peers::load::{Load, RECORD_BYTES, Shape};
use crate::peers::trials::{Row, settle, trials};
use crate::result::{Report, Target, Unit, median, over};

pub(super) const MIB: f64 = (1 << 20) as f64;

/// A number of groups or of writers, and its label.
type Count = (usize, &'static str);

/// A quick run leaves out the last.
const GROUPS: [Count; 3] = [(1, "1 group"), (100, "100 groups"), (10_000, "10,000 groups")];
/// Each load, with its target: Thalweg's throughput over that of the better raft-engine.
const LOADS: [(Count, f64); 2] = [((1, "1 writer"), 1.0), ((64, "64 writers"), 1.5)];
/// The entries in all groups together when reopening is measured.
const ENTRIES: u64 = 100_000;
const ENTRIES_QUICK: u64 = 1000;

pub(crate) fn run(bench: &Bench<'_>, time: Duration) -> Result<()> {
    for groups in GROUPS.into_iter().take(bench.if_quick(2, GROUPS.len())) {
        std::fs::create_dir(bench.dir.join(NAME))?;
        let setups: Vec<_> = Kind::ALL.iter().map(|kind| Setup::new(bench, *kind, groups.0)).collect();
        // Reopening comes first, because the timed loads leave more entries in a faster engine.
        reopening(bench, &setups, groups)?;
        saving(bench, &setups, groups, time)?;
        bench.clear(NAME)?;
    }
    compacted::run(bench)
}

/// The trials of one load on new logs. Thalweg's row is the first.
pub(in crate::peers) fn saves(bench: &Bench<'_>, groups: usize, load: &Load) -> Result<Vec<Row>> {
    std::fs::create_dir(bench.dir.join(NAME))?;
    let open = |kind: &Kind| {
        let setup = Setup::new(bench, *kind, groups);
        setup.create(bench.if_quick(ENTRIES_QUICK, ENTRIES) / groups as u64).and_then(|()| setup.writers())
    };
    let mut subjects = Kind::ALL.iter().map(open).collect::<Result<Vec<_>>>()?;
    settle(bench)?;
    let rows = trials(bench, "Raft saves", &mut subjects, load)?;
    drop(subjects);
    bench.clear(NAME).map(|()| rows)
}

/// The start of the ids and of the labels of an engine's results.
fn names(id: &str, what: &str, about: About) -> (String, String) {
    (format!("{id}.{}", about.name.replace(' ', "_")), format!("{what}, {}", about.name))
}

/// Creates the directories with the same entries, and reopens each once per trial.
fn reopening(bench: &Bench<'_>, setups: &[Setup], (groups, what): Count) -> Result<()> {
    (bench.progress)(&format!("Raft: creating {what}"));
    let entries = bench.if_quick(ENTRIES_QUICK, ENTRIES);
    setups.iter().try_for_each(|setup| setup.create(entries / groups as u64))?;
    // Prefilled files must not be written back during a measurement.
    rustix::fs::syncfs(File::open(&bench.dir)?)?;
    let mut trials: Vec<Vec<Reopened>> = setups.iter().map(|_| Vec::new()).collect();
    for _ in bench.rounds(&format!("Raft: reopening {what}")) {
        for (setup, trials) in setups.iter().zip(&mut trials) {
            trials.push(reopen::measure(setup, entries)?);
        }
    }
    let mut report = bench.report.borrow_mut();
    for (setup, trials) in setups.iter().zip(&trials) {
        let (id, what) = names(&format!("raft.{groups}"), what, setup.kind.about());
        let seconds: Vec<f64> = trials.iter().map(|trial| trial.seconds).collect();
        report.figure(&format!("{id}.reopen"), &format!("{what}: time to reopen"), Unit::S, &seconds);
        let mib: Vec<f64> = trials.iter().map(|trial| trial.resident_bytes as f64 / MIB).collect();
        let what = format!("{what}: resident MiB added by reopening");
        report.figure(&format!("{id}.memory"), &what, Unit::Count, &mib);
    }
    let (id, is_own) = (format!("raft.{groups}"), |setup: &Setup| setup.kind.about() == About::THALWEG);
    let mut goal = |name: &str, figure: &str, most: f64, of: fn(&Reopened) -> f64| {
        let all = || {
            setups.iter().zip(&trials).map(|(setup, trials)| (setup, Vec::from_iter(trials.iter().map(of))))
        };
        let best =
            all().filter(|(setup, _)| !is_own(setup)).min_by(|a, b| median(&a.1).total_cmp(&median(&b.1)));
        if let (Some((_, own)), Some((peer, best))) = (all().find(|(setup, _)| is_own(setup)), best) {
            let what = format!("{what}: {figure} / best peer ({})", peer.kind.about().name);
            report.row(
                &format!("{id}.{name}.of_peer"),
                &what,
                Unit::Ratio,
                Target::AtMost(most),
                &over(&own, &best),
            );
        }
    };
    goal("reopen", "time to reopen", 2.0, |trial| trial.seconds);
    goal("memory", "memory added by reopening", 3.0, |trial| trial.resident_bytes as f64);
    Ok(())
}

fn saving(bench: &Bench<'_>, setups: &[Setup], (groups, what): Count, time: Duration) -> Result<()> {
    let mut subjects = setups.iter().map(Setup::writers).collect::<Result<Vec<_>>>()?;
    for ((writers, by), least) in LOADS {
        let load = Load::new(Shape::threads(writers), time);
        let rows = trials(bench, by, &mut subjects, &load)?;
        let (id, what) = (format!("raft.{groups}.{writers}"), format!("{what}, {by}"));
        let mut report = bench.report.borrow_mut();
        rows.iter().for_each(|row| figures(&mut report, names(&id, &what, row.about), row));
        if let (Some(own), Some(best)) =
            (rows.iter().find(|row| row.about == About::THALWEG), best_peer(&rows))
        {
            let what = format!("{what}: throughput / best peer ({})", best.about.name);
            let rates = over(&own.each(rate), &best.each(rate));
            report.row(&format!("{id}.of_peer"), &what, Unit::RateRatio, Target::AtLeast(least), &rates);
        }
    }
    Ok(())
}

fn figures(report: &mut Report, (id, what): (String, String), row: &Row) {
    report.figure(&format!("{id}.rate"), &format!("{what}: saves"), Unit::RecordsPerS, &row.each(rate));
    // Over all trials together, because background work comes in bursts.
    let payload = row.total(|of| of.records) * RECORD_BYTES as f64;
    let written = device_total(row, |(bytes, _)| bytes).map(|bytes| bytes / payload);
    let what = format!("{what}: bytes written / payload");
    report.figure(&format!("{id}.written"), &what, Unit::Ratio, written.as_slice());
}
