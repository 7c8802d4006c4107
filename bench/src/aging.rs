//! What a large log costs: its memory, opening it, idling with a retention set, and a scrape of its metrics.
//!
//! These costs follow the number of runs and segments, not their bytes. So the log has the index of a large
//! one: 1,000 partitions with one small record in each segment, where the real one would have 100 kB. It is
//! written through the engine, and each measurement opens it in a new process.

use std::io::{self, BufRead, Write};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use thalweg::{Config, Engine, Partition, PartitionConfig, Retention};

use crate::Result;
use crate::bench::Bench;
use crate::meter::{Cpu, resident_bytes, shard_cpu_ns};
use crate::result::{Target, Unit};

const PARTITIONS: usize = 1000;
/// The segments of the larger log, which stand for 4 TB. The smaller one has a tenth.
const SEGMENTS: u64 = 40_000;
const SEGMENTS_QUICK: u64 = 20;
const YEAR_MS: u64 = 365 * 86_400_000;

/// The child's input: one line of JSON.
#[derive(Serialize, Deserialize)]
struct Orders {
    config: Config,
    idle: Duration,
}

/// The child's output.
#[derive(Serialize, Deserialize)]
struct Cost {
    runs: u64,
    memory_bytes: u64,
    open_cpu_s: f64,
    idle_cores: f64,
    scrape_cpu_us: f64,
}

pub(crate) fn run(bench: &Bench<'_>) -> Result<()> {
    let mut config = bench.config_with_little_cache("aged", 0);
    // One record of each partition fills a WAL file, which becomes one segment. Real runs are too long to
    // merge.
    (config.wal.file_bytes, config.group.bytes_max) = (160 << 10, 80 << 10);
    (config.segment.seal_files_max, config.segment.run_bytes_min) = (1, 0);
    config.cache.bytes = 8 << 20;
    let largest = bench.if_quick(SEGMENTS_QUICK, SEGMENTS);
    for (size, segments) in [("small", largest / 10), ("large", largest)] {
        grow(bench, &config, segments)?;
        // A shard that polls would charge that time to each query.
        let mut orders = Orders { config: config.clone(), idle: 5 * bench.time() };
        orders.config.threads.poll_us = 0;
        let rounds = bench.rounds("opening, idling and scraping").map(|_| measure_in_child(&orders));
        report(bench, size, &rounds.collect::<Result<Vec<_>>>()?);
    }
    bench.clear("aged")
}

/// Appends to the log until it has `segments`.
fn grow(bench: &Bench<'_>, config: &Config, segments: u64) -> Result<()> {
    let engine = Engine::open(config.clone())?;
    let retention = Retention { age_max_ms: Some(YEAR_MS), bytes_max: None };
    let settings = PartitionConfig::default().with_retention(retention);
    let open = |number| engine.open_or_create(&format!("events-{number}"), settings);
    let partitions = (0..PARTITIONS).map(open).collect::<std::result::Result<Vec<_>, _>>()?;
    let mut told = Instant::now();
    while let count = engine.stats(0).wait().ok_or("the engine has stopped")?.segments
        && count < segments
    {
        if told.elapsed() >= Duration::from_secs(5) {
            (bench.progress)(&format!("writing segment {count} of {segments}"));
            told = Instant::now();
        }
        let tickets = thalweg::internal::burst(|| Vec::from_iter(partitions.iter().map(|it| it.append("x"))));
        tickets.into_iter().try_for_each(|ticket| ticket.wait().map(drop))?;
    }
    bench.settle(&engine)?;
    Ok(engine.close()?)
}

fn measure_in_child(orders: &Orders) -> Result<Cost> {
    let mut command = Command::new(std::env::current_exe()?);
    command.args(["bench", "reopen-aged"]).arg(&orders.config.data_dir);
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
    let config = orders.config.clone().with_data_dir("");
    let line = serde_json::to_string(&Orders { config, ..*orders })?;
    writeln!(child.stdin.take().ok_or("the child process has no standard input")?, "{line}")?;
    let output = child.wait_with_output()?;
    if !output.status.success() {
        return Err(format!("the child process ended with {}", output.status).into());
    }
    Ok(serde_json::from_slice(&output.stdout)?)
}

/// Opens the log in `dir` as the first line of `orders` says, and prints what it costs: the child's part of
/// `thalweg bench aging`.
///
/// # Errors
/// If the engine or the operating system fails.
pub fn reopen_aged(dir: &Path, orders: impl BufRead) -> Result<()> {
    let line = orders.lines().next().ok_or("expected a line of JSON on standard input")??;
    let Orders { config, idle } = serde_json::from_str(&line)?;
    let (memory_before, cpu) = (resident_bytes(), Cpu::start());
    let engine = Engine::open(config.with_data_dir(dir))?;
    let open_cpu_s = cpu.own_ns() as f64 / 1e9;
    let (cpu, start) = (Cpu::start(), Instant::now());
    std::thread::sleep(idle);
    let idle_cores = cpu.own_ns() as f64 / start.elapsed().as_nanos() as f64;
    let memory_bytes = resident_bytes().saturating_sub(memory_before);
    // What a broker asks its shard for a scrape.
    let (partitions, before_ns) = (engine.partitions(), shard_cpu_ns());
    engine.stats(0).wait();
    let tickets = Vec::from_iter(partitions.iter().map(Partition::describe));
    let runs = tickets.into_iter().filter_map(|ticket| ticket.wait()).map(|info| info.segments).sum();
    // The kernel updates a thread's CPU time when the thread sleeps.
    std::thread::sleep(Duration::from_millis(20));
    let scrape_cpu_us = shard_cpu_ns().saturating_sub(before_ns) as f64 / 1e3;
    engine.close()?;
    let cost = Cost { runs, memory_bytes, open_cpu_s, idle_cores, scrape_cpu_us };
    Ok(writeln!(io::stdout(), "{}", serde_json::to_string(&cost)?)?)
}

fn report(bench: &Bench<'_>, size: &str, costs: &[Cost]) {
    let (mut report, runs) = (bench.report.borrow_mut(), costs.first().map_or(0, |cost| cost.runs));
    let mut row = |name: &str, what: &str, unit, most, of: fn(&Cost) -> f64| {
        let (id, what) = (format!("aging.{size}.{name}"), format!("{runs} runs: {what}"));
        report.row(&id, &what, unit, Target::AtMost(most), &Vec::from_iter(costs.iter().map(of)));
    };
    row("memory", "memory after opening, MiB", Unit::Count, 512.0, |it| (it.memory_bytes >> 20) as f64);
    row("open", "CPU to open", Unit::S, 5.0, |it| it.open_cpu_s);
    row("idle", "idle, with a retention set", Unit::CorePercent, 1.0, |it| 100.0 * it.idle_cores);
    row("scrape", "the shard's CPU for a scrape", Unit::Us, 10_000.0, |it| it.scrape_cpu_us);
}
