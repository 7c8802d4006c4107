//! Measures what each lever of the library does to the p99 of durable appends.
//!
//! `cargo run --release --example levers -p thalweg -- DIR blocking wait wait,poll=2500`
//!
//! Each argument after DIR is a variant: words of [`Variant::parse`], joined by commas. The variants take
//! turns in five trials, each of which appends for three seconds to a new log.
//!
//! The figures of "The lowest p99" in `tuning/README.md` come from this program. All its steps but the ninth
//! use `prepare`, and steps 1 to 5 compare separate runs. Its terms are:
//!
//! - Local: `blocking` or `wait`: a closed loop of at most 2,000 appends a second.
//! - Cloud: `stream`, on the emulated disk `cloud` with `SPREAD=0.35`.
//! - A cold reader: `reader`.
//! - A bulk writer: `dd`, with direct writes of 4 MiB.
//! - Busy cores: Shell loops.

#![forbid(unsafe_code)]

use std::error::Error;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use thalweg::config::BackendSetting;
use thalweg::{Config, Engine, IoPolicy, MaintenanceConfig, Partition, PartitionConfig, ReadFrom, Ticket};

type Outcome<T> = Result<T, Box<dyn Error + Send + Sync>>;

const TRIALS: usize = 5;
const TRIAL: Duration = Duration::from_secs(3);
const RECORD: &[u8] = &[7; 1024];
const SINGLE_PER_S: u32 = 2000;
const STREAM_PER_S: u32 = 20_000;
/// Far more than the smallest tail cache, so that the reader goes to the disk.
const BACKLOG_MIB: usize = 64;

#[derive(Clone, Copy)]
enum Call {
    /// One append at a time, at most [`SINGLE_PER_S`]. Each latency counts from the call.
    Blocking,
    Wait,
    Spin,
    /// [`STREAM_PER_S`] appends that do not wait for each other. Each counts from when it was due.
    Stream,
}

struct Variant {
    config: Config,
    maintenance: MaintenanceConfig,
    policy: IoPolicy,
    call: Call,
    core: Option<usize>,
    prepares: bool,
    prefaults: bool,
    has_reader: bool,
}

impl Variant {
    fn parse(directory: &Path, words: &str) -> Outcome<Variant> {
        let mut it = Variant {
            config: Config::new(directory),
            maintenance: MaintenanceConfig::default(),
            policy: IoPolicy::Balanced,
            call: Call::Blocking,
            core: None,
            prepares: false,
            prefaults: false,
            has_reader: false,
        };
        for word in words.split(',') {
            match word.split_once('=').unwrap_or((word, "")) {
                ("blocking", "") => it.call = Call::Blocking,
                ("wait", "") => it.call = Call::Wait,
                ("spin", "") => it.call = Call::Spin,
                ("stream", "") => it.call = Call::Stream,
                ("reader", "") => {
                    (it.has_reader, it.config.cache.bytes) = (true, it.config.cache_bytes_min())
                }
                ("prepare", "") => it.prepares = true,
                ("prefault", "") => it.prefaults = true,
                ("policy", "latency") => it.policy = IoPolicy::Latency,
                ("iops", limit) => it.maintenance.disk_iops = limit.parse()?,
                ("bytes-per-s", limit) => it.maintenance.disk_bytes_per_s = limit.parse()?,
                ("core", core) => it.core = Some(core.parse()?),
                ("unpinned", "") => it.config.threads.pin = false,
                ("poll", us) => it.config.threads.poll_us = us.parse()?,
                ("workers", "") => it.config.threads.backend = BackendSetting::Blocking,
                _ => return Err(format!("unknown word {word:?}: see `Variant::parse`").into()),
            }
        }
        Ok(it)
    }

    fn open(&self) -> Outcome<Engine> {
        let engine = match self.core {
            Some(core) => Engine::open_on_cores(self.config.clone(), &[core])?,
            None => Engine::open(self.config.clone())?,
        };
        engine.set_io_policy(self.policy);
        engine.configure_maintenance(self.maintenance)?;
        if self.has_reader {
            let backlog = engine.create("backlog", PartitionConfig::default())?;
            (0..BACKLOG_MIB * 2).try_for_each(|_| backlog.append_blocking(vec![7; 512 << 10]).map(drop))?;
        }
        if self.prefaults {
            engine.prefault_cache().into_iter().try_for_each(Ticket::wait).ok_or("a shard has ended")?;
        }
        if self.prepares {
            engine.prepare().wait()?;
        }
        Ok(engine)
    }

    /// The latencies of one trial, in ascending order.
    fn trial(&self) -> Outcome<Vec<Duration>> {
        let (engine, is_done) = (self.open()?, AtomicBool::new(false));
        let log = engine.create("log", PartitionConfig::default())?;
        let backlog = engine.open_or_create("backlog", PartitionConfig::default())?;
        let mut latencies = thread::scope(|scope| {
            let reader = scope.spawn(|| -> Outcome<()> {
                while self.has_reader && !is_done.load(Ordering::Relaxed) {
                    backlog.read(ReadFrom::Earliest).to_end().try_for_each(|batch| batch.map(drop))?;
                }
                Ok(())
            });
            let latencies = match self.call {
                Call::Blocking => singly(|| Ok(log.append_blocking(RECORD).map(drop)?)),
                Call::Wait => singly(|| Ok(log.append(RECORD).wait().map(drop)?)),
                Call::Spin => singly(|| Ok(log.append(RECORD).spin().map(drop)?)),
                Call::Stream => stream(&log),
            };
            is_done.store(true, Ordering::Relaxed);
            reader.join().expect("the reader does not panic").and(latencies)
        })?;
        engine.close()?;
        latencies.sort_unstable();
        Ok(latencies)
    }
}

/// Sleeps until each of the trial's evenly spaced times, and yields it.
fn schedule(per_s: u32) -> impl Iterator<Item = Instant> {
    let start = Instant::now();
    let times = (0..).map(move |number| start + Duration::from_secs(number) / per_s);
    let times = times.take_while(move |due| Instant::now().max(*due) < start + TRIAL);
    times.inspect(|due| thread::sleep(due.saturating_duration_since(Instant::now())))
}

fn singly(append: impl Fn() -> Outcome<()>) -> Outcome<Vec<Duration>> {
    schedule(SINGLE_PER_S).map(|_| Instant::now()).map(|start| append().map(|()| start.elapsed())).collect()
}

fn stream(log: &Partition) -> Outcome<Vec<Duration>> {
    let (sender, tickets) = mpsc::channel();
    thread::scope(|scope| {
        scope.spawn(move || schedule(STREAM_PER_S).all(|due| sender.send((due, log.append(RECORD))).is_ok()));
        tickets.into_iter().map(|(due, ticket)| Ok(ticket.wait().map(|_| due.elapsed())?)).collect()
    })
}

/// The median of a percentile over the trials, with its range.
fn summary(trials: &[Vec<Duration>], percent: usize) -> String {
    let mut us: Vec<u128> = trials.iter().map(|all| all[all.len() * percent / 100].as_micros()).collect();
    us.sort_unstable();
    format!("p{percent} {} µs ({}–{})", us[TRIALS / 2], us[0], us[TRIALS - 1])
}

fn main() -> Outcome<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let (parent, names) = arguments.split_first().ok_or("usage: levers DIR VARIANT...")?;
    let directory = tempfile::tempdir_in(parent)?;
    let log = directory.path().join("log");
    let variants = names.iter().map(|words| Variant::parse(&log, words)).collect::<Outcome<Vec<_>>>()?;
    let mut results = vec![Vec::new(); variants.len()];
    for _ in 0..TRIALS {
        for (variant, trials) in variants.iter().zip(&mut results) {
            trials.push(variant.trial()?);
            std::fs::remove_dir_all(&log)?;
        }
    }
    for (name, trials) in names.iter().zip(&results) {
        println!("{name}: {}, {}", summary(trials, 50), summary(trials, 99));
    }
    Ok(())
}
