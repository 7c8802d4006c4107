//! What was tried, for people, for programs and for the guide.

use std::path::Path;

use serde::Serialize;
use thalweg::internal::probe::{Sample, Setup};
use thalweg_bench::machine::Machine;
use thalweg_bench::result::median;

use super::knobs::Knob;
use crate::ratio::{Ratio, Says};
use crate::terminal::output::{Out, table};
use crate::terminal::times::rfc3339;

/// One side over all rounds.
#[derive(Debug, Serialize)]
pub(super) struct Side {
    name: String,
    /// Medians of the rounds.
    p50_us: f64,
    p99_us: f64,
    commits: u64,
}

/// What an experiment found.
#[derive(Debug, Serialize)]
pub(super) struct Found {
    knob: &'static str,
    topic: &'static str,
    sides: [Side; 2],
    /// The second side over the first, within each round.
    p50: Ratio,
    p99: Ratio,
    rounds: usize,
    /// Whether the core slept before each commit.
    pauses: bool,
}

/// What could not be tried.
#[derive(Debug, Serialize)]
pub(super) struct NotTried {
    pub(super) knob: &'static str,
    pub(super) why: String,
}

/// How it was measured.
pub(super) struct Conditions<'a> {
    pub(super) dir: &'a Path,
    pub(super) usual: Setup,
    pub(super) rounds: u16,
    pub(super) seconds: f64,
}

impl Found {
    /// Sums up the rounds of both sides.
    pub(super) fn of(knob: &Knob, names: [String; 2], samples: &[Vec<Sample>; 2]) -> Found {
        let us = |side: &[Sample], ns: fn(&Sample) -> u64| {
            side.iter().map(|sample| ns(sample) as f64 / 1000.0).collect::<Vec<_>>()
        };
        let over = |ns: fn(&Sample) -> u64| {
            let pairs = samples[0].iter().zip(&samples[1]);
            Ratio::of(pairs.map(|(first, second)| ns(second) as f64 / ns(first).max(1) as f64).collect())
        };
        let mut names = names.into_iter();
        let sides = samples.each_ref().map(|side| Side {
            name: names.next().unwrap_or_default(),
            p50_us: median(&us(side, |sample| sample.p50_ns)),
            p99_us: median(&us(side, |sample| sample.p99_ns)),
            commits: side.iter().map(|sample| sample.commits).sum(),
        });
        let (p50, p99) = (over(|sample| sample.p50_ns), over(|sample| sample.p99_ns));
        let (rounds, pauses) = (samples[0].len(), knob.pauses());
        Found { knob: knob.id, topic: knob.topic, sides, p50, p99, rounds, pauses }
    }

    fn tried(&self) -> String {
        let when = if self.pauses { ", commits after pauses" } else { "" };
        format!("{} instead of {}{when}", self.sides[1].name, self.sides[0].name)
    }
}

impl Conditions<'_> {
    /// What all experiments have in common.
    fn words(&self) -> String {
        let Setup { backend, strategy, polls, load, .. } = self.usual;
        let waits = if polls { "polling" } else { "asleep" };
        format!(
            "{} rounds of {} s for each side; commits of {} KiB one at a time, by {strategy} ({backend}, \
             {waits}) unless the setting under test changes that",
            self.rounds,
            self.seconds,
            load.bytes / 1024,
        )
    }
}

/// What a reader has to know of the figures.
const READING: &str = "A ratio above 1 is slower. In brackets: the 95% confidence interval of the median.";

/// A table for people.
pub(super) fn print(
    out: &mut Out,
    conditions: &Conditions<'_>,
    found: &[Found],
    left: &[NotTried],
) -> anyhow::Result<()> {
    if !found.is_empty() {
        out.line(conditions.words())?;
        out.line(READING)?;
        out.line("")?;
        let micros = |[first, second]: [f64; 2]| format!("{first:.1} to {second:.1}");
        let row = |found: &Found| {
            let [first, second] = &found.sides;
            [
                found.knob.to_owned(),
                found.tried(),
                micros([first.p50_us, second.p50_us]),
                found.p50.to_string(),
                micros([first.p99_us, second.p99_us]),
                found.p99.to_string(),
            ]
        };
        let heads = ["KNOB", "TRIED", "P50 µs", "P50 RATIO", "P99 µs", "P99 RATIO"];
        table(out, heads, &found.iter().map(row).collect::<Vec<_>>())?;
    }
    for NotTried { knob, why } in left {
        out.paragraph(format_args!("not tried: {knob}: {why}"))?;
    }
    if found.iter().any(|found| found.p50.says == Says::TooNoisy) {
        out.paragraph("some results are too noisy to tell: stop other workloads, or raise --rounds")?;
    }
    Ok(())
}

/// The table of the guide.
pub(super) fn markdown(
    out: &mut Out,
    conditions: &Conditions<'_>,
    found: &[Found],
    left: &[NotTried],
) -> anyhow::Result<()> {
    let machine = Machine::below(conditions.dir);
    let date = rfc3339(i64::try_from(machine.began_unix_s)?.saturating_mul(1000)).unwrap_or_default();
    let fua = if machine.fua { "FUA" } else { "no FUA" };
    out.line(format_args!(
        "Measured by `thalweg doctor experiment --markdown`, version {}, on {}: {}, {} cores, \
         kernel {}, {} on {} ({}, {fua}). {}. {READING}",
        format!("{} {}", machine.version, machine.commit).trim_end(),
        date.split('T').next().unwrap_or_default(),
        machine.cpu,
        machine.cores,
        machine.kernel,
        machine.file_system,
        machine.device,
        machine.write_cache,
        conditions.words(),
    ))?;
    out.paragraph("| knob | tried | p50 | p99 |")?;
    out.line("|---|---|---|---|")?;
    for found in found {
        let Found { knob, topic, p50, p99, .. } = found;
        out.line(format_args!("| [`{knob}`]({topic}.md) | {} | {p50} | {p99} |", found.tried()))?;
    }
    if !left.is_empty() {
        out.paragraph("Not tried there:")?;
        out.line("")?;
    }
    for NotTried { knob, why } in left {
        out.line(format_args!("- `{knob}`: {why}"))?;
    }
    Ok(())
}
