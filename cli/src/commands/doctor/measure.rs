//! `thalweg doctor --measure`: what commits take, how much the cores are disturbed, and which checks do not
//! agree with that.

use std::path::{Path, PathBuf};

use serde::Serialize;
use thalweg::internal::probe::{Budget, Doubt, Measurement, ProbeReport, Sampler, Setup};
use thalweg_tuning::noise::Noise;
use thalweg_tuning::{Examined, Host, Verdict};

use super::noise::{glance, print_cores};
use crate::commands::probe::explain;
use crate::global::Global;
use crate::open;
use crate::terminal::errors::parts;
use crate::terminal::output::Out;
use crate::terminal::progress::{Progress, ProgressKind, Unit};

/// The device's part of the time, about.
const DEVICE_PART: f64 = 0.8;
/// A core may be away for so much of the time, percent: as much as the check of stolen time lets pass.
const LOST_PERCENT_MAX: f64 = 1.0;

/// All of it.
#[derive(Debug, Serialize)]
pub(super) struct Measured {
    /// Where commits were made.
    dir: PathBuf,
    commit: Option<Commit>,
    /// Why there are no figures of commits.
    not_measured: Option<String>,
    /// None if a log is in use: threads that never yield would hold it up.
    cores: Vec<Noise>,
    contradicts: Vec<Contradiction>,
}

/// A commit of 4 KiB, one at a time, as an engine would make it.
#[derive(Debug, Serialize)]
struct Commit {
    backend: String,
    strategy: String,
    polls: bool,
    p50_us: f64,
    p99_us: f64,
    p999_us: f64,
    /// Why the figures are not to be trusted, if they are not.
    doubt: Option<String>,
}

/// A check whose verdict does not agree with what was measured.
#[derive(Debug, Serialize)]
struct Contradiction {
    check: &'static str,
    verdict: Verdict,
    measured: String,
}

/// What can speak against a check.
struct Seen {
    /// Commits waited for other programs.
    crowded: bool,
    /// Commits waited for their own thread, which polled.
    starved: bool,
    /// For how much of the time the core was away that was so most, percent.
    most_lost: Option<f64>,
}

/// Measures. That commits can't be measured is part of what is found.
pub(super) fn run(global: &Global, host: &Host, found: &[Examined]) -> anyhow::Result<Measured> {
    let mut config = open::config(global)?;
    // A log that is not made yet will most likely be on the same disk as the folder around it.
    let there = host.log.data_dir.ancestors().find(|dir| dir.is_dir());
    config.data_dir = there.unwrap_or(Path::new("/")).to_owned();
    let mut progress = Progress::start(ProgressKind::Auto, Unit::Percent, Some(100));
    let mut show = |part: f64| {
        let percent = (part * 100.0) as u64;
        progress.show(percent, || format!("{percent}% measured"));
    };
    let probed = Sampler::open(&config).and_then(|sampler| {
        Ok((sampler.usual(), sampler.probe(Budget::DEFAULT, &mut |part| show(part * DEVICE_PART))?))
    });
    let cores = match &probed {
        // Whoever may not look into a log's directory can't know that the log is closed.
        Err(_) if host.log.data_dir.is_dir() => Vec::new(),
        _ => glance(&mut |part| show(DEVICE_PART + part * (1.0 - DEVICE_PART)))?,
    };
    progress.finish(|| "measured".to_owned());
    let seen = Seen::of(probed.as_ref().ok().map(|(_, report)| report), &cores);
    let commit = probed.as_ref().ok().map(|(setup, report)| Commit::of(setup, report));
    let not_measured = probed.err().map(|error| match parts(&explain(error)) {
        (what, Some(hint)) => format!("{what}; {hint}"),
        (what, None) => what,
    });
    let contradicts = found.iter().filter_map(|found| {
        let (check, verdict) = (found.id, found.finding.verdict);
        Some(Contradiction { check, verdict, measured: seen.against(check, verdict)? })
    });
    let contradicts = contradicts.collect();
    Ok(Measured { dir: config.data_dir, commit, not_measured, cores, contradicts })
}

impl Commit {
    fn of(setup: &Setup, report: &ProbeReport) -> Commit {
        let Measurement { polls, p50_ns, p99_ns, p999_ns, .. } = report.smallest;
        let [p50_us, p99_us, p999_us] = [p50_ns, p99_ns, p999_ns].map(|ns| ns as f64 / 1000.0);
        let (backend, strategy) = (setup.backend.to_string(), setup.strategy.to_string());
        let doubt = report.doubt().map(|doubt| doubt.to_string());
        Commit { backend, strategy, polls, p50_us, p99_us, p999_us, doubt }
    }
}

impl Seen {
    fn of(report: Option<&ProbeReport>, cores: &[Noise]) -> Seen {
        let lost = cores.iter().map(Noise::lost_percent);
        Seen {
            crowded: report.is_some_and(|report| report.doubt() == Some(Doubt::Crowded)),
            starved: report.is_some_and(ProbeReport::is_starved),
            most_lost: lost.max_by(f64::total_cmp),
        }
    }

    /// What was measured that a check with this verdict did not expect.
    fn against(&self, check: &str, verdict: Verdict) -> Option<String> {
        match (check, verdict, self.most_lost) {
            ("isolation", Verdict::Pass, _) if self.crowded => Some(Doubt::Crowded.to_string()),
            ("disk-interrupts", Verdict::Pass, _) if self.starved => {
                Some("commits took whole scheduler ticks while their thread polled".to_owned())
            }
            ("steal", Verdict::Warn, Some(lost)) if lost <= LOST_PERCENT_MAX => {
                Some(format!("no core was stalled for more than {LOST_PERCENT_MAX} % of the time"))
            }
            _ => None,
        }
    }
}

impl Measured {
    /// Some lines, and a table of the cores.
    pub(super) fn print(&self, out: &mut Out) -> anyhow::Result<()> {
        out.paragraph(format_args!("measured in {}", self.dir.display()))?;
        if let Some(why) = &self.not_measured {
            out.line(format_args!("  {why}"))?;
        }
        if let Some(commit) = &self.commit {
            commit.print(out)?;
        }
        if self.cores.is_empty() {
            out.line("  the cores were not measured: busy threads would slow down a log that is open")?;
        } else {
            out.line("")?;
            print_cores(out, &self.cores)?;
        }
        if !self.contradicts.is_empty() {
            out.paragraph("the measurements contradict these checks:")?;
        }
        for Contradiction { check, verdict, measured } in &self.contradicts {
            let said = if *verdict == Verdict::Pass { "passed" } else { "warned" };
            out.line(format_args!("  {check}, which {said}: {measured}"))?;
        }
        Ok(())
    }
}

impl Commit {
    fn print(&self, out: &mut Out) -> anyhow::Result<()> {
        let Commit { backend, strategy, p50_us, p99_us, p999_us, .. } = self;
        let waits = if self.polls { "polling" } else { "sleeping" };
        out.line(format_args!(
            "  a commit of 4 KiB: p50 {p50_us:.0} µs, p99 {p99_us:.0} µs, p99.9 {p999_us:.0} µs, by \
             {strategy} ({backend}, {waits})"
        ))?;
        if let Some(doubt) = &self.doubt {
            out.line(format_args!("  the machine is too noisy for these results to be trusted: {doubt}"))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use thalweg_tuning::CHECKS;

    use super::*;

    #[test]
    fn only_verdicts_that_do_not_agree_with_what_was_measured_are_named() {
        let named = |seen: &Seen, verdict| {
            let checks = CHECKS.iter().filter(|check| seen.against(check.id, verdict).is_some());
            checks.map(|check| check.id).collect::<Vec<_>>()
        };
        let quiet = Seen { crowded: false, starved: false, most_lost: Some(0.2) };
        let busy = Seen { crowded: true, starved: true, most_lost: Some(7.0) };
        let log_in_use = Seen { most_lost: None, ..quiet };
        assert_eq!(named(&busy, Verdict::Pass), ["isolation", "disk-interrupts"]);
        assert_eq!(named(&quiet, Verdict::Warn), ["steal"]);
        for (seen, verdict) in [(&quiet, Verdict::Pass), (&busy, Verdict::Warn), (&log_in_use, Verdict::Warn)]
        {
            assert_eq!(named(seen, verdict), Vec::<&str>::new());
        }
    }
}
