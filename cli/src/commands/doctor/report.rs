//! What was found, for people and for programs.

use std::cmp::Reverse;
use std::path::Path;

use serde::Serialize;
use thalweg_tuning::{Cost, Examined, Fix, Host, Verdict, script_line};

use super::measure::Measured;
use crate::terminal::output::{Out, table};

#[derive(Serialize)]
struct JsonReport<'a> {
    data_dir: &'a Path,
    /// The cores that were judged, and how they were found.
    shard_cores: Option<String>,
    worst: Verdict,
    checks: &'a [Examined],
    #[serde(skip_serializing_if = "Option::is_none")]
    measured: Option<&'a Measured>,
}

/// Everything as one object.
pub(super) fn json(
    out: &mut Out,
    host: &Host,
    found: &[Examined],
    measured: Option<&Measured>,
) -> anyhow::Result<()> {
    let worst = found.iter().map(|found| found.finding.verdict).max().unwrap_or(Verdict::Pass);
    let (data_dir, shard_cores) = (&host.log.data_dir, host.describe_shard_cores());
    out.json(&JsonReport { data_dir, shard_cores, worst, checks: found, measured })?;
    Ok(())
}

/// A table, the worst first; then what to do about it.
pub(super) fn print(out: &mut Out, host: &Host, found: &[Examined], all: bool) -> anyhow::Result<()> {
    let mut shown: Vec<_> =
        found.iter().filter(|found| all || found.finding.verdict != Verdict::Pass).collect();
    shown.sort_by_key(|found| Reverse(found.finding.verdict));
    let count = |verdict| found.iter().filter(|found| found.finding.verdict == verdict).count();
    out.line(format_args!(
        "{} fail, {} warn, {} unknown, {} pass, for {}",
        count(Verdict::Fail),
        count(Verdict::Warn),
        count(Verdict::Unknown),
        count(Verdict::Pass),
        host.log.data_dir.display()
    ))?;
    if let Some(cores) = host.describe_shard_cores() {
        out.line(format_args!("the shards' cores: {cores}"))?;
    }
    if shown.is_empty() {
        return Ok(());
    }
    out.line("")?;
    let rows: Vec<_> = shown.iter().map(|found| row(found)).collect();
    table(out, ["VERDICT", "CHECK", "ABOUT", "FOUND"], &rows)?;
    for found in shown.iter().filter(|found| found.finding.verdict != Verdict::Pass) {
        out.paragraph(format_args!("{}: {}", found.id, found.finding.reason))?;
        if let Some(cost) = &found.finding.cost {
            out.line(format_args!("  worth  {}", worth(cost)))?;
        }
        if let Some(fix) = &found.finding.fix {
            mend(out, host, fix)?;
        }
    }
    out.paragraph("the guide in tuning/ explains each check by its name")?;
    if found.iter().filter_map(|found| found.finding.fix.as_ref()).any(|fix| !fix.now.is_empty()) {
        out.line(
            "`thalweg doctor --fix` applies the automatic fixes; add --dry-run to print the commands instead",
        )?;
    }
    Ok(())
}

/// Polling is a choice, so it has no verdict. `tuning/cpu.md` has the method of these figures.
pub(super) fn polling(out: &mut Out, poll_us: u32) -> anyhow::Result<()> {
    out.paragraph(format_args!(
        "threads.poll_us is {poll_us}; it trades CPU time for latency under light load"
    ))?;
    out.line("  at 2,000 appends/s through tickets, measured on a virtual machine with two cores:")?;
    out.line("  500    the default: 0.2 cores, and a median of 195 µs")?;
    out.line("  2500   for a host with cores to spare: 1.3 cores, and a median of 147 µs")?;
    Ok(())
}

fn row(found: &Examined) -> [String; 4] {
    let verdict = match found.finding.verdict {
        Verdict::Pass => "pass",
        Verdict::Unknown => "unknown",
        Verdict::Warn => "WARN",
        Verdict::Fail => "FAIL",
    };
    [verdict, found.id, found.title, &found.finding.found].map(str::to_owned)
}

fn worth(cost: &Cost) -> String {
    match cost {
        Cost::Measured { effect } => format!("{effect} (measured on a virtual machine with two cores)"),
        Cost::Cited { effect, by } => format!("{effect} ({by})"),
        Cost::Unmeasured { effect, measure } => format!("{effect}; to measure it: {measure}"),
    }
}

/// The first of many commands stands for all: a setting of each core differs only in its number.
fn mend(out: &mut Out, host: &Host, fix: &Fix) -> anyhow::Result<()> {
    let more = |count: usize| match count {
        0 | 1 => String::new(),
        count => format!("  (and {} like it)", count - 1),
    };
    if let Some(first) = fix.now.first() {
        out.line(format_args!("  now    {}{}", script_line(host, first), more(fix.now.len())))?;
    }
    if let Some(command) = &fix.by_hand {
        out.line(format_args!("  now    {command}"))?;
    }
    if let Some(first) = fix.for_good.first() {
        let more = more(fix.for_good.len());
        out.line(format_args!("  keep   {}: {}{more}", first.path.display(), first.text))?;
    }
    if let Some(advice) = &fix.advice {
        out.line(format_args!("  note   {advice}"))?;
    }
    Ok(())
}
