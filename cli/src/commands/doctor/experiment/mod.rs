//! `thalweg doctor experiment`: what a setting is worth here, by having it one way and the other.
//!
//! The sides take turns, and another one begins each round, so that what drifts meanwhile is in both. What
//! was set comes back however it ends: by this command, after Ctrl-C too, or by its guard after a SIGKILL.

mod knobs;
mod pausing;
mod report;

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, anyhow};
use serde::Serialize;
use thalweg::internal::probe::{Sample, Sampler};
use thalweg_bench::result::median;
use thalweg_tuning::undo::{Done, Trial};
use thalweg_tuning::{Host, Sides};

use self::knobs::Knob;
use self::pausing::Pausing;
use self::report::{Conditions, Found, NotTried};
use super::guard::Guard;
use super::{RootArgs, fix, host};
use crate::commands::probe::explain;
use crate::global::Global;
use crate::open;
use crate::ratio::ROUNDS_MIN;
use crate::terminal::errors::WithHint;
use crate::terminal::interrupt::Interrupt;
use crate::terminal::output::{Out, table};
use crate::terminal::progress::{Progress, ProgressKind, Unit};
use crate::values::{duration, number};

/// Commits before the first round: the device may have slept.
const WARM_UP: Duration = Duration::from_millis(100);
/// The longest that Ctrl-C is not heard: longer measurements are made in pieces.
const PIECE: Duration = Duration::from_millis(500);

/// Arguments of `thalweg doctor experiment`.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "Every changed setting is restored when the experiment ends, even after Ctrl-C or SIGKILL."
)]
pub(super) struct ExperimentArgs {
    /// The settings to test; --list shows them all
    #[arg(value_name = "SETTING", value_parser = known, required_unless_present_any = ["all", "list"])]
    knobs: Vec<Knob>,
    /// Test every setting that this host supports
    #[arg(long, conflicts_with = "knobs")]
    all: bool,
    /// List the settings, and whether each can be tested on this host
    #[arg(long, conflicts_with_all = ["knobs", "all"])]
    list: bool,
    /// Commit in this directory instead of the data directory
    #[arg(long, value_name = "DIR")]
    on: Option<PathBuf>,
    /// Number of trials; each measures both values
    #[arg(long, value_name = "N", default_value_t = 12,
          value_parser = number::count_in(ROUNDS_MIN..=1000))]
    rounds: u16,
    /// How long to measure each value in a trial, in seconds
    #[arg(long, value_name = "S", default_value_t = 0.5, value_parser = seconds)]
    seconds: f64,
    /// Print the results as a Markdown table
    #[arg(long)]
    markdown: bool,
    /// How to show progress
    #[arg(long, value_enum, default_value_t)]
    progress: ProgressKind,
    /// Change the copy of a host's /proc and /sys in this directory instead of the real settings
    #[arg(long, value_name = "DIR")]
    root: Option<PathBuf>,
}

fn known(id: &str) -> Result<Knob, String> {
    Knob::all().find(|knob| knob.id.eq_ignore_ascii_case(id.trim())).ok_or_else(|| {
        let all: Vec<_> = Knob::all().map(|knob| knob.id).collect();
        format!("no such setting; the settings are {}", all.join(", "))
    })
}

fn seconds(text: &str) -> Result<f64, String> {
    let seconds = duration::real_of(duration::SECOND, text)?;
    if (0.001..=600.0).contains(&seconds) {
        Ok(seconds)
    } else {
        Err("must be 0.001 to 600 seconds".to_owned())
    }
}

/// Lists, or tries one knob after the other.
pub(super) fn run(global: &Global, args: &ExperimentArgs) -> anyhow::Result<ExitCode> {
    let mut global = global.clone();
    if let Some(dir) = &args.on {
        global.data_dir = Some(std::path::absolute(dir)?);
    }
    let host = host(&global, &RootArgs { root: args.root.clone() })?;
    if args.list {
        return list(&global, &host);
    }
    let config = open::config(&global)?;
    let interrupt = Interrupt::install_patient()?;
    let sampler = Sampler::open(&config).map_err(explain)?;
    let knobs = if args.all { Knob::all().collect() } else { args.knobs.clone() };
    let conditions = Conditions {
        dir: &config.data_dir,
        usual: sampler.usual(),
        rounds: args.rounds,
        seconds: args.seconds,
    };
    let turns = knobs.len() as u64 * u64::from(args.rounds) * 2;
    let progress = Progress::start(args.progress, Unit::Percent, Some(100));
    let dir = conditions.dir;
    let mut bench = Bench { host: &host, dir, sampler, interrupt, args, progress, turns, turn: 0 };
    bench.sampler.measure(&conditions.usual, WARM_UP).map_err(explain)?;
    let (mut found, mut left) = (Vec::new(), Vec::new());
    for knob in &knobs {
        match bench.attempt(knob)? {
            Attempt::Found(one) => found.push(one),
            Attempt::Stopped => break,
            Attempt::Refused(why) if args.all => {
                left.push(NotTried { knob: knob.id, why: format!("{why:#}") })
            }
            Attempt::Refused(why) => return Err(why.context(format!("{} cannot be tested", knob.id))),
        }
    }
    let Bench { interrupt, progress, .. } = bench;
    progress.finish(|| "measured".to_owned());
    let mut out = Out::new()?;
    if global.json {
        found.iter().try_for_each(|found| out.json(found))?;
        left.iter().try_for_each(|left| out.json(left))?;
    } else if args.markdown {
        report::markdown(&mut out, &conditions, &found, &left)?;
    } else {
        report::print(&mut out, &conditions, &found, &left)?;
    }
    out.flush()?;
    Ok(interrupt.exit_code())
}

/// What became of a knob. What was set is set back in any case.
enum Attempt {
    Found(Found),
    /// Somebody asked to stop.
    Stopped,
    Refused(anyhow::Error),
}

struct Bench<'a> {
    host: &'a Host,
    /// Where it commits.
    dir: &'a Path,
    sampler: Sampler<'a>,
    interrupt: Interrupt,
    args: &'a ExperimentArgs,
    progress: Progress,
    /// Measurements in all, and how many are done.
    turns: u64,
    turn: u64,
}

impl Bench<'_> {
    /// Tries one knob.
    ///
    /// # Errors
    /// Something could not be set back.
    fn attempt(&mut self, knob: &Knob) -> anyhow::Result<Attempt> {
        let last = self.turn + u64::from(self.args.rounds) * 2;
        let host = self.host;
        let sides = match knob.sides(host) {
            Ok(sides) => sides,
            Err(why) => {
                self.turn = last;
                return Ok(Attempt::Refused(anyhow!(why)));
            }
        };
        let Sides { names, settings } = sides;
        // Nothing is set before both are there.
        let guarded = match settings[0].is_empty() {
            true => None,
            false => Some((Trial::begin(host, settings).map_err(fix::explain)?, Guard::post(host)?)),
        };
        let measured = self.rounds(knob, guarded.as_ref().map(|(trial, _)| trial));
        self.turn = last;
        if let Some((trial, guard)) = guarded {
            set_back(trial)?;
            guard.dismiss()?;
        }
        Ok(match measured {
            Ok(Some(samples)) => Attempt::Found(Found::of(knob, names, &samples)),
            Ok(None) => Attempt::Stopped,
            Err(error) => Attempt::Refused(error),
        })
    }

    /// Measures both sides by turns; `None` if somebody asked to stop.
    fn rounds(&mut self, knob: &Knob, trial: Option<&Trial<'_>>) -> anyhow::Result<Option<[Vec<Sample>; 2]>> {
        let setups = knob.setups(self.sampler.usual());
        let dir = self.dir;
        let open = || Pausing::open(dir, self.sampler.usual()).with_context(|| dir.display().to_string());
        let mut pausing = knob.pauses().then(open).transpose()?;
        let mut samples = [Vec::new(), Vec::new()];
        for round in 0..self.args.rounds {
            for side in if round % 2 == 0 { [0, 1] } else { [1, 0] } {
                let percent = self.turn * 100 / self.turns.max(1);
                let of = self.args.rounds;
                self.progress.show(percent, || format!("{}: trial {} of {of}", knob.id, round + 1));
                trial.map_or(Ok(()), |trial| trial.set(side)).context("the kernel rejected a setting")?;
                let sample = self.measure(|time| match &mut pausing {
                    Some(pausing) => Ok(pausing.measure(time)?),
                    None => self.sampler.measure(&setups[side], time).map_err(explain),
                })?;
                let Some(sample) = sample else { return Ok(None) };
                samples[side].push(sample);
                self.turn += 1;
            }
        }
        Ok(Some(samples))
    }

    /// Measures one side once, by `commit`, which takes a time; `None` if somebody asks to stop.
    fn measure(
        &self,
        mut commit: impl FnMut(Duration) -> anyhow::Result<Sample>,
    ) -> anyhow::Result<Option<Sample>> {
        let time = Duration::from_secs_f64(self.args.seconds);
        let count = (time.as_secs_f64() / PIECE.as_secs_f64()).ceil().max(1.0) as u32;
        let mut pieces = Vec::new();
        for _ in 0..count {
            if self.interrupt.is_set() {
                return Ok(None);
            }
            pieces.push(commit(time / count)?);
        }
        let over = |figure: fn(&Sample) -> f64| median(&pieces.iter().map(figure).collect::<Vec<_>>());
        Ok(Some(Sample {
            commits: pieces.iter().map(|piece| piece.commits).sum(),
            p50_ns: over(|piece| piece.p50_ns as f64) as u64,
            p99_ns: over(|piece| piece.p99_ns as f64) as u64,
            commits_per_s: over(|piece| piece.commits_per_s),
        }))
    }
}

/// Ends a trial, and says so if a file refused.
fn set_back(trial: Trial<'_>) -> anyhow::Result<()> {
    let again = "run `thalweg doctor undo` to retry";
    for outcome in trial.end().context("cannot restore the original settings").hint(again)? {
        let path = outcome.path.display();
        match outcome.done {
            Done::Failed(why) => return Err(anyhow!("{path} was not restored: {why}")).hint(again),
            Done::ChangedSince => tracing::warn!(
                target: "thalweg::doctor::experiment",
                "{path} was not restored: another process changed it during the experiment"
            ),
            _ => {}
        }
    }
    Ok(())
}

#[derive(Serialize)]
struct Listed {
    knob: &'static str,
    topic: &'static str,
    sides: Option<[String; 2]>,
    why_not: Option<String>,
}

fn list(global: &Global, host: &Host) -> anyhow::Result<ExitCode> {
    let listed = Knob::all().map(|knob| {
        let (sides, why_not) = match knob.sides(host) {
            Ok(sides) => (Some(sides.names), None),
            Err(why) => (None, Some(why)),
        };
        Listed { knob: knob.id, topic: knob.topic, sides, why_not }
    });
    let listed: Vec<Listed> = listed.collect();
    let mut out = Out::new()?;
    if global.json {
        listed.iter().try_for_each(|knob| out.json(knob))?;
    } else {
        let row = |Listed { knob, topic, sides, why_not }: &Listed| {
            let here = match (sides, why_not) {
                (Some([first, second]), _) => format!("{first}, or {second}"),
                (None, why) => format!("not here: {}", why.as_deref().unwrap_or_default()),
            };
            [(*knob).to_owned(), format!("tuning/{topic}.md"), here]
        };
        table(&mut out, ["KNOB", "GUIDE", "SIDES"], &listed.iter().map(row).collect::<Vec<_>>())?;
    }
    out.flush()?;
    Ok(ExitCode::SUCCESS)
}
