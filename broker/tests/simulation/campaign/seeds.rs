//! The campaign's tests. Libraries keep counters in statics, so a seed repeats only in a new process.

use std::io::Write;
use std::process::Command;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use thalweg_broker::planted as broker;
use thalweg_cluster::planted as cluster;

use super::faults::Fault;
use super::history::now;
use super::plan::Plan;
use super::space::Pressure;
use super::{VIOLATION, phases};
use crate::world::{self, Kind, network, number_from_env};

const ONE_SEED: &str = "campaign::seeds::one_seed";
const KINDS: [Kind; 3] = [Kind::Single, Kind::Stateless, Kind::Cluster];
/// Of the seeds whose plans could show a planted bug.
const SEEDS_PER_BUG_MAX: usize = 40;

/// A planted bug.
struct Bug {
    name: &'static str,
    plant: fn(),
    /// Whether a plan has the deployment and the faults that it needs.
    can_show: fn(&Plan) -> bool,
    /// The search starts at this seed, which shows the bug. If it no longer does, a search prints another.
    seed: u64,
}

const BUGS: &[Bug] = &[
    Bug {
        name: "DecidedFromOwnCopy",
        seed: 1062,
        plant: || broker::plant(Some(broker::Planted::DecidedFromOwnCopy)),
        can_show: |plan| plan.faults.len() == 4 && plan.count(Fault::Isolate) > 1,
    },
    Bug {
        name: "AnyStoreAdmitted",
        seed: 4916,
        plant: || broker::plant(Some(broker::Planted::AnyStoreAdmitted)),
        can_show: |plan| {
            plan.faults.len() == 4
                && plan.count(Fault::OtherStore) > 1
                && !plan.has_topic(|topic| !topic.commits_to_store())
        },
    },
    Bug {
        name: "TailNotReplayed",
        seed: 5,
        plant: || broker::plant(Some(broker::Planted::TailNotReplayed)),
        can_show: |plan| plan.kind == Kind::Single && plan.count(Fault::Kill) > 1,
    },
    Bug {
        name: "RestoredReplicaTrusted",
        seed: 28828,
        plant: || cluster::plant(Some(cluster::Planted::RestoredReplicaTrusted)),
        can_show: |plan| plan.faults.len() == 4 && plan.count(Fault::RestoreDisk) > 2,
    },
    Bug {
        name: "OwnClockTrusted",
        seed: 9004,
        plant: || cluster::plant(Some(cluster::Planted::OwnClockTrusted)),
        can_show: |plan| {
            plan.kind == Kind::Cluster && plan.faults.len() == 4 && plan.count(Fault::WrongClock) > 2
        },
    },
    Bug {
        name: "RecoveryTrustsEarlierCommit",
        seed: 103,
        plant: || broker::plant(Some(broker::Planted::RecoveryTrustsEarlierCommit)),
        can_show: |plan| {
            plan.kind == Kind::Single
                && plan.recovers_after == Some(0)
                && !plan.changes_modes
                && !plan.has_topic(|topic| !topic.commits_to_store())
        },
    },
    Bug {
        name: "MarkersLackReserve",
        seed: 46,
        plant: || broker::plant(Some(broker::Planted::MarkersLackReserve)),
        can_show: |plan| {
            plan.kind == Kind::Single
                && plan.pressure.as_ref().is_some_and(Pressure::fills_behind_transaction)
        },
    },
];

/// The other tests start this one as a process.
#[test]
fn one_seed() {
    let seed = number_from_env("THALWEG_SEED").unwrap_or(0);
    let (plan, bug) = (Plan::new(seed), std::env::var("THALWEG_BUG").ok().map(|name| bug(&name)));
    println!("{plan:?}");
    world::run(seed, async move || {
        bug.inspect(|bug| (bug.plant)());
        let summary = phases::run(plan).await;
        println!("seed {seed}: {} virtual ms, {summary}, traffic {:08x}", now() / 1000, network::digest());
    });
}

fn bug(name: &str) -> &'static Bug {
    BUGS.iter().find(|bug| bug.name == name).expect("the bug is listed")
}

/// Returns the seed's summary, or its failure with the command that replays it.
fn run_seed(seed: u64, variable: Option<(&str, &str)>) -> Result<String, String> {
    let binary = std::env::current_exe().unwrap();
    let mut command = Command::new(&binary);
    command.args(["--exact", ONE_SEED, "--nocapture"]).env("THALWEG_SEED", seed.to_string()).envs(variable);
    let output = command.output().unwrap();
    let (out, errors) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    let summary = out.lines().find(|line| line.starts_with("seed ")).filter(|_| output.status.success());
    summary.map(str::to_owned).ok_or_else(|| {
        let variable = variable.map(|(name, value)| format!(" {name}={value}")).unwrap_or_default();
        let test = format!("{} --exact {ONE_SEED}", binary.display());
        let replay = format!("THALWEG_SEED={seed}{variable} THALWEG_LOG=debug {test}");
        format!(
            "seed {seed} fails: {:?}\n{errors}\nTo replay it with its log:\n    {replay}\n",
            Plan::new(seed)
        )
    })
}

/// As many as start within `THALWEG_BROKER_SECONDS`, or `THALWEG_BROKER_SEEDS` of them, or else one for each
/// kind of deployment.
fn campaign_seeds() -> Box<dyn Iterator<Item = u64> + Send> {
    let (first, start) = (number_from_env("THALWEG_BROKER_SEED").unwrap_or(7), Instant::now());
    if let Some(seconds) = number_from_env("THALWEG_BROKER_SECONDS") {
        Box::new((first..).take_while(move |_| start.elapsed() < Duration::from_secs(seconds)))
    } else if let Some(count) = number_from_env("THALWEG_BROKER_SEEDS") {
        Box::new(first..first + count)
    } else {
        Box::new(
            KINDS.into_iter().filter_map(move |kind| (first..).find(|seed| Plan::new(*seed).kind == kind)),
        )
    }
}

#[test]
fn clients_lose_nothing_under_faults() {
    let seeds = Mutex::new(campaign_seeds());
    let work = || {
        let seeds = std::iter::from_fn(|| seeds.lock().unwrap().next());
        Vec::from_iter(seeds.map(|seed| {
            let result = run_seed(seed, None);
            println!("{}", result.as_ref().unwrap_or_else(|failure| failure));
            (seed, result.is_ok())
        }))
    };
    let results = std::thread::scope(|scope| {
        let jobs = (0..number_from_env("THALWEG_BROKER_JOBS").unwrap_or(1)).map(|_| scope.spawn(work));
        Vec::from_iter(Vec::from_iter(jobs).into_iter().flat_map(|job| job.join().unwrap()))
    });
    let failed = Vec::from_iter(results.iter().filter(|(_, has_passed)| !has_passed).map(|(seed, _)| seed));
    assert!(!results.is_empty() && failed.is_empty(), "of {} seeds, these fail: {failed:?}", results.len());
    add_to_scoreboard(&Vec::from_iter(results.iter().map(|(seed, _)| Plan::new(*seed))));
}

fn add_to_scoreboard(plans: &[Plan]) {
    let clusters = plans.iter().filter(|plan| plan.kind == Kind::Cluster).count();
    let (seeds, faults) = (plans.len(), plans.iter().map(|plan| plan.faults.len()).sum::<usize>());
    let counted = format!(r#"{{"seeds": {seeds}, "cluster_seeds": {clusters}, "faults": {faults}}}"#);
    println!("{counted}");
    if let Some(path) = std::env::var_os("THALWEG_SCOREBOARD") {
        let line = format!(r#"{{"method": "whole brokers", "counted": {counted}}}"#);
        let mut file = std::fs::File::options().append(true).create(true).open(path).unwrap();
        file.write_all((line + "\n").as_bytes()).unwrap();
    }
}

/// The summary has a checksum of every byte on the network, and of its time.
#[test]
fn a_seed_replays_identically_with_or_without_its_log() {
    for kind in KINDS {
        let seed =
            seeds_with(|plan| plan.kind == kind && plan.faults.len() == 4 && plan.recovers_after.is_some())
                .next()
                .unwrap();
        let first = run_seed(seed, None).unwrap_or_else(|failure| panic!("{failure}"));
        assert_eq!(run_seed(seed, Some(("THALWEG_LOG", "debug"))), Ok(first));
    }
}

fn seeds_with(is_wanted: impl Fn(&Plan) -> bool) -> impl Iterator<Item = u64> {
    (0..).filter(move |seed| is_wanted(&Plan::new(*seed)))
}

/// The checker must find each, not one of the product's assertions, and the same seed must pass without the
/// bug. A search takes minutes, so only a full run, with `THALWEG_PLANTED=all`, tries more than the known
/// seed. `THALWEG_BUG_ONLY` names one bug, and searches too.
#[test]
fn planted_bugs_are_found() {
    let only = std::env::var("THALWEG_BUG_ONLY").ok().map(|name| bug(&name));
    let searches = only.is_some() || std::env::var("THALWEG_PLANTED").is_ok_and(|which| which == "all");
    let mut missed = Vec::new();
    for Bug { name, can_show, seed, .. } in only.map_or(BUGS, std::slice::from_ref) {
        let seeds = std::iter::once(*seed).chain(seeds_with(can_show).filter(|other| other != seed));
        let found = seeds.take(if searches { SEEDS_PER_BUG_MAX } else { 1 }).find_map(|seed| {
            let failure = run_seed(seed, Some(("THALWEG_BUG", name))).err()?;
            Some((seed, failure.lines().find(|line| line.starts_with(VIOLATION))?.to_owned()))
        });
        if let Some((seed, violation)) = found {
            run_seed(seed, None).unwrap_or_else(|failure| panic!("even without {name}, {failure}"));
            println!("{name}: seed {seed}: {violation}");
        } else if searches {
            missed.push(name);
        } else {
            let why = format!("its seed is outdated; THALWEG_BUG_ONLY={name} searches for another");
            writeln!(std::io::stderr(), "!! NOT RUN: the planted bug {name} ({why})").unwrap();
        }
    }
    assert!(missed.is_empty(), "no seed finds {missed:?}");
}
