//! What latency-critical programs use: readers in other processes, deadlines, the C API and tokio-uring.

use std::collections::VecDeque;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use thalweg::{Config, DeadlineError, OwnedShard, Partition, ReadFrom, SharedReader};
use thalweg_io::tokio_uring::runtime;
use thalweg_io::{CommitStrategy, TokioUringBackend, boot, monotonic};

use crate::Result;
use crate::append::{kept, us, warm_up};
use crate::bench::{Bench, Place, run_at};
use crate::load::{self, RECORD_BYTES, Waiting};
use crate::meter::Syscalls;
use crate::result::{Target, Unit};

const NAME: &str = "embed";
const DEADLINE: Duration = Duration::from_millis(50);
const OVERLOAD: f64 = 3.0;
/// Large enough that one thread can offer several times what the log takes.
const OVERLOAD_RECORD_BYTES: usize = 16 << 10;

pub(crate) fn run(bench: &Bench<'_>) -> Result<()> {
    ways_to_embed(bench)?;
    shared_reader(bench)?;
    deadlines(bench)
}

/// One append at a time, with the same kind of durable write in each way.
fn ways_to_embed(bench: &Bench<'_>) -> Result<()> {
    let dsync = |config: &mut Config| config.commit.strategy = thalweg::config::CommitSetting::Dsync;
    let mut config = Config { shards: None, ..bench.config("turned") };
    dsync(&mut config);
    let mut shard = OwnedShard::open(config)?;
    let creating = shard.log().start_create(NAME, kept());
    let (turned, engine) = (shard.block_on(creating)?, bench.engine(NAME, dsync)?);
    let (waited, value) = (engine.create(NAME, kept())?, [b'x'; RECORD_BYTES]);
    let has_ring = boot::try_ring().is_ok();
    let mut p50: [Vec<f64>; 4] = Default::default();
    for _ in bench.rounds("the ways to embed") {
        run_at(Place::Shard);
        p50[0].push(us(&load::turned(&mut shard, &turned, 1, bench.time())?.latency, 0.5));
        p50[1].extend(has_ring.then(|| in_tokio_uring(bench)).transpose()?.map(|it| us(&it, 0.5)));
        run_at(Place::Caller);
        p50[2].push(us(&load::one_by_one(&waited, Waiting::Park, bench.time())?.latency, 0.5));
        let (mut latency, begin) = (load::histogram(), Instant::now());
        while begin.elapsed() < bench.time() {
            let start = Instant::now();
            thalweg_c::round_trip::append(&waited, &value)?;
            load::note(&mut latency, start.elapsed());
        }
        p50[3].push(us(&latency, 0.5));
    }
    let ways =
        [("turn", "turn()"), ("tokio_uring", "tokio-uring"), ("wait", "Engine, wait()"), ("c", "C API")];
    for ((id, way), p50) in ways.iter().zip(&p50).filter(|(_, p50)| !p50.is_empty()) {
        let what = format!("{way}, 1 in flight, RWF_DSYNC: p50");
        bench.report.borrow_mut().figure(&format!("embed.{id}"), &what, Unit::Us, p50);
    }
    shard.close()?;
    engine.close()?;
    bench.clear("turned")?;
    bench.clear(NAME)
}

fn in_tokio_uring(bench: &Bench<'_>) -> Result<Histogram<u64>> {
    let config = bench.config("tokio-uring");
    boot::create_data_dir(&config.data_dir)?;
    let latency = runtime::Runtime::new(&runtime::builder())?.block_on(async {
        let backend = TokioUringBackend::open(&config.data_dir, CommitStrategy::Dsync)?;
        let mut shard = OwnedShard::open_within(backend, config).await?;
        let creating = shard.log().start_create(NAME, kept());
        let partition = shard.drive(creating).await?;
        let (mut latency, begin) = (load::histogram(), Instant::now());
        while begin.elapsed() < bench.time() {
            let start = Instant::now();
            shard.drive(partition.append(load::record())).await?;
            load::note(&mut latency, start.elapsed());
        }
        shard.close_within().await?;
        Result::Ok(latency)
    })?;
    bench.clear("tokio-uring").map(|()| latency)
}

fn shared_reader(bench: &Bench<'_>) -> Result<()> {
    let config = Config { shards: None, ..bench.config(NAME) };
    let (dir, appends) = (config.data_dir.clone(), bench.if_quick(500, 2000));
    let mut shard = OwnedShard::open(config)?;
    shard.log().share_tail(0)?;
    let creating = shard.log().start_create(NAME, kept());
    let partition = shard.block_on(creating)?;
    let (mut p50, mut p99, mut calls) = (Vec::new(), Vec::new(), Vec::new());
    for _ in bench.rounds("a reader in another process") {
        run_at(Place::Anywhere);
        let mut command = Command::new(std::env::current_exe()?);
        command.args(["bench", "follow"]).arg(&dir).arg(appends.to_string());
        let mut child = command.stdin(Stdio::null()).stdout(Stdio::piped()).spawn()?;
        let mut lines = BufReader::new(child.stdout.take().ok_or("the reader has no output")?).lines();
        let mut line = || Result::Ok(lines.next().ok_or("the reader ended early")??);
        line()?;
        run_at(Place::Shard);
        let mut acked = Vec::with_capacity(appends);
        for _ in 0..appends {
            shard.block_on(partition.append(load::record()))?;
            acked.push(monotonic().0);
        }
        let (held, syscalls): (Vec<u64>, Option<u64>) = serde_json::from_str(&line()?)?;
        child.wait()?;
        // A reader that gets the record before the acknowledgement counts as 0.
        let mut after = load::histogram();
        held.iter().zip(acked).try_for_each(|(held, acked)| after.record(held.saturating_sub(acked)))?;
        p50.push(us(&after, 0.5));
        p99.push(us(&after, 0.99));
        calls.extend(syscalls.map(|count| count as f64 / appends as f64));
    }
    shard.close()?;
    let (mut report, what) = (bench.report.borrow_mut(), "from ack to a spinning reader in another process");
    report.row("embed.shared.p50", &format!("{what}: p50"), Unit::Us, Target::AtMost(2.0), &p50);
    report.figure("embed.shared.p99", &format!("{what}: p99"), Unit::Us, &p99);
    report.figure("embed.shared.syscalls", "that reader's system calls per record", Unit::Count, &calls);
    bench.clear(NAME)
}

/// Runs in the reader's process. Prints a line when it has reached the end, and then the arrival time of
/// each of `count` records.
///
/// # Errors
/// If the engine fails.
pub fn follow(dir: &Path, count: usize) -> Result<()> {
    let mut reader = SharedReader::attach(dir, NAME, ReadFrom::Latest)?;
    reader.try_next()?;
    run_at(Place::Caller);
    let (mut held, mut syscalls) = (Vec::with_capacity(count), Syscalls::start());
    println!("ready");
    for _ in 0..count {
        let _batch = reader.spin_next().ok_or("the reader ended")??;
        held.push(monotonic().0);
    }
    let syscalls = syscalls.as_mut().ok().and_then(|it| it.count().ok());
    println!("{}", serde_json::to_string(&(held, syscalls))?);
    Ok(())
}

/// The results of one load with deadlines.
struct Offered {
    accepted: Histogram<u64>,
    refused: Histogram<u64>,
}

/// Offers appends at a fixed rate. Without a rate, it keeps 16 MiB in flight.
fn offer(partition: &Partition, per_s: Option<f64>, time: Duration) -> Result<Offered> {
    let value = bytes::Bytes::from(vec![b'x'; OVERLOAD_RECORD_BYTES]);
    let mut offered = Offered { accepted: load::histogram(), refused: load::histogram() };
    let (begin, mut sent, mut in_flight) = (Instant::now(), 0.0, VecDeque::new());
    while begin.elapsed() < time || !in_flight.is_empty() {
        while let Some((start, ticket)) = in_flight.pop_front_if(|(_, it)| thalweg::Ticket::is_ready(it)) {
            let result: thalweg::AppendResult = ticket.wait();
            result?;
            load::note(&mut offered.accepted, Instant::elapsed(&start));
        }
        let (start, elapsed) = (Instant::now(), begin.elapsed());
        let is_due = per_s.map_or(in_flight.len() < 1024, |per_s| sent < elapsed.as_secs_f64() * per_s);
        if !is_due || elapsed >= time {
            std::thread::yield_now();
            continue;
        }
        sent += 1.0;
        match partition.append_within(per_s.map_or(Duration::MAX, |_| DEADLINE), value.clone()) {
            Ok(ticket) => in_flight.push_back((start, ticket)),
            Err(DeadlineError::TooSlow { .. }) => load::note(&mut offered.refused, start.elapsed()),
            Err(error) => return Err(error.into()),
        }
    }
    Ok(offered)
}

fn deadlines(bench: &Bench<'_>) -> Result<()> {
    let engine = bench.engine(NAME, |_| {})?;
    let partition = engine.create(NAME, kept())?;
    warm_up(bench, &partition)?;
    run_at(Place::Caller);
    let (mut all, mut refusal, mut kept_up) = (load::histogram(), Vec::new(), Vec::new());
    for _ in bench.rounds("deadlines under overload") {
        let capacity = offer(&partition, None, bench.time())?.accepted.len() as f64;
        let per_s = OVERLOAD * capacity / bench.effort.seconds;
        let Offered { accepted, refused } = offer(&partition, Some(per_s), bench.time())?;
        refusal.push(us(&refused, 0.99));
        kept_up.push(accepted.len() as f64 / capacity);
        all.add(accepted)?;
    }
    engine.close()?;
    // Over all rounds, because late appends come in bursts that a median would hide.
    let in_time = [all.quantile_below(DEADLINE.as_nanos() as u64)];
    let (mut report, what) = (bench.report.borrow_mut(), "threefold overload, deadline 50 ms");
    let [met, refuse, rate] = ["share of accepted appends in time", "a refusal, p99", "accepted / capacity"]
        .map(|it| format!("{what}: {it}"));
    report.row("embed.deadline.met", &met, Unit::RateRatio, Target::AtLeast(0.99), &in_time);
    report.row("embed.deadline.refusal", &refuse, Unit::Us, Target::AtMost(50.0), &refusal);
    report.figure("embed.deadline.accepted", &rate, Unit::RateRatio, &kept_up);
    bench.clear(NAME)
}
