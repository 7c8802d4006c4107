//! Several processes on one shared log, and a reader that does not wait for the disk.

use std::collections::VecDeque;
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use thalweg::{Config, Engine, Partition, PartitionConfig, ReadFrom, ReadLevel, SharedReader};
use thalweg_io::monotonic;

use crate::Result;
use crate::bench::{Bench, Place, run_at};
use crate::load::histogram;
use crate::result::{Target, Unit};

const RECORD: &[u8] = &[7; 200];
const IN_FLIGHT: usize = 1024;
const PROCESSES: usize = 8;
/// The time between the records for an early reader.
const TICK_NS: u64 = 10_000;

/// What a child process measures, in appends per second.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Load {
    Waiting,
    InFlight,
    Sqlite,
}

const LOADS: [Load; 3] = [Load::Waiting, Load::InFlight, Load::Sqlite];

/// Calls `step` for `time`, and returns the calls per second.
fn rate(time: Duration, mut step: impl FnMut() -> Result<()>) -> Result<f64> {
    let (start, mut count) = (Instant::now(), 0_u64);
    while !count.is_multiple_of(16) || start.elapsed() < time {
        step()?;
        count += 1;
    }
    Ok(count as f64 / start.elapsed().as_secs_f64())
}

fn append(partition: &Partition, load: Load, time: Duration) -> Result<f64> {
    let mut tickets = VecDeque::new();
    let rate = rate(time, || {
        if load == Load::Waiting {
            return Ok(partition.append_blocking(RECORD).map(drop)?);
        }
        tickets.push_back(partition.append(RECORD));
        if tickets.len() == IN_FLIGHT {
            tickets.pop_front().map(|ticket| ticket.wait()).transpose()?;
        }
        Ok(())
    });
    partition.flush().wait()?;
    rate
}

#[cfg(feature = "peers")]
fn insert(dir: &Path, time: Duration) -> Result<f64> {
    let connection = crate::peers::sqlite::connect(&dir.join("sqlite"))?;
    connection.busy_timeout(Duration::from_secs(60))?;
    connection
        .execute_batch("CREATE TABLE IF NOT EXISTS log (place INTEGER PRIMARY KEY, record BLOB NOT NULL)")?;
    // A writer that starves would otherwise go on alone after the others have ended.
    let (start, mut count) = (Instant::now(), 0_u32);
    while start.elapsed() < time {
        connection.prepare_cached("INSERT INTO log (record) VALUES (?1)")?.execute([RECORD])?;
        count += u32::from(start.elapsed() < time);
    }
    Ok(f64::from(count) / time.as_secs_f64())
}

#[cfg(not(feature = "peers"))]
fn insert(_: &Path, _: Duration) -> Result<f64> {
    Err("this build has no SQLite".into())
}

/// The child process `index`: joins the shared log in `dir`, and runs each load that its input names.
///
/// # Errors
/// If the log fails, or the input is not that of the benchmark.
pub fn serve_member(dir: &Path, index: usize) -> Result<()> {
    let engine = Engine::open(Config::new(dir).shared())?;
    let config = PartitionConfig::default().with_retention_bytes_max(Some(256 << 20));
    let partition = engine.open_or_create(&index.to_string(), config)?;
    writeln!(std::io::stdout(), "0")?;
    for line in std::io::stdin().lines() {
        let (load, ms): (usize, _) = serde_json::from_str(&line?)?;
        let rate = match LOADS.get(load).ok_or("there is no such load")? {
            Load::Sqlite => insert(dir, Duration::from_millis(ms)),
            load => append(&partition, *load, Duration::from_millis(ms)),
        };
        writeln!(std::io::stdout(), "{}", rate?)?;
    }
    Ok(engine.close()?)
}

/// Kills its process when it is dropped.
struct Member(Child);

impl Member {
    fn start(dir: &Path, index: usize) -> Result<Member> {
        let mut command = Command::new(std::env::current_exe()?);
        command.args(["bench", "member"]).arg(dir).arg(index.to_string());
        let mut member = Member(command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?);
        member.result().map(|_| member)
    }

    fn result(&mut self) -> Result<f64> {
        let line = self.0.stdout.as_mut().and_then(|out| BufReader::new(out).lines().next());
        Ok(line.ok_or("a process has failed")??.parse()?)
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        drop(self.0.kill().and_then(|()| self.0.wait()));
    }
}

/// The sum of the members' rates.
fn together(members: &mut [Member], load: Load, time: Duration) -> Result<f64> {
    for input in members.iter_mut().filter_map(|member| member.0.stdin.as_mut()) {
        writeln!(input, "[{},{}]", load as usize, time.as_millis().max(1))?;
    }
    members.iter_mut().map(Member::result).sum()
}

/// Makes a log, and starts its owner and its guests.
fn start(bench: &Bench<'_>, name: &str, shards: u16) -> Result<Vec<Member>> {
    bench.engine(name, |config| config.shards = Some(shards))?.close()?;
    (0..PROCESSES).map(|index| Member::start(&bench.dir.join(name), index)).collect()
}

/// The time from the owner's kill to a guest's next acknowledgement, µs.
fn takeover(bench: &Bench<'_>) -> Result<f64> {
    let dir = bench.dir.join("takeover");
    let mut owner = Member::start(&dir, 0)?;
    let engine = Engine::open(Config::new(&dir).shared())?;
    let partition = engine.partition("0")?;
    partition.append_blocking(RECORD)?;
    let start = Instant::now();
    owner.0.kill()?;
    while partition.append_blocking(RECORD).is_err() || engine.is_guest() {
        engine.ended().map_or(Ok(()), Err)?;
    }
    let took = start.elapsed();
    engine.close()?;
    bench.clear("takeover").map(|()| took.as_secs_f64() * 1e6)
}

/// The median time from an appender's call to a reader of the shared tail at `Accepted`, µs. One thread does
/// both, so that the shard has a core on any machine.
fn early_reader(bench: &Bench<'_>) -> Result<f64> {
    let engine = bench.engine("early", |_| {})?;
    engine.share_tail(32 << 20)?;
    let mut appender = engine.create("ticks", PartitionConfig::default())?.appender()?;
    let reader = SharedReader::open(bench.dir.join("early"), "ticks", ReadFrom::Latest)?;
    let (mut reader, mut delays) = (reader.with_level(ReadLevel::Accepted), histogram());
    run_at(Place::Caller);
    let (start, mut due_ns, mut value) = (Instant::now(), 0, [0; 40]);
    while start.elapsed() < bench.time() {
        if let now = monotonic().0
            && now >= due_ns
        {
            value[..8].copy_from_slice(&now.to_le_bytes());
            appender.append(&value)?;
            due_ns = now + TICK_NS;
        }
        for record in reader.try_next()?.iter().flat_map(|batch| batch.records()) {
            let sent = record?.value().and_then(<[u8]>::first_chunk).ok_or("a record is short")?;
            delays.record(monotonic().0 - u64::from_le_bytes(*sent))?;
        }
    }
    run_at(Place::Anywhere);
    drop((appender, reader));
    engine.close()?;
    bench.clear("early").map(|()| delays.value_at_quantile(0.5) as f64 / 1e3)
}

pub(crate) fn run(bench: &Bench<'_>) -> Result<()> {
    let (mut one, mut two, time) = (start(bench, "one", 1)?, start(bench, "two", 2)?, bench.time());
    if cfg!(feature = "peers") {
        // SQLite does not wait for the lock when several processes switch a new database to its WAL.
        together(&mut one[..1], Load::Sqlite, Duration::ZERO)?;
    }
    let mut rounds = Vec::new();
    for _ in bench.rounds("processes") {
        let mut alone = |index: usize, load| together(&mut one[index..=index], load, time);
        let [owner, guest] = [alone(0, Load::Waiting)?, alone(1, Load::Waiting)?];
        let [all, sharded] =
            [together(&mut one, Load::Waiting, time)?, together(&mut two, Load::Waiting, time)?];
        let sqlite = if cfg!(feature = "peers") { together(&mut one, Load::Sqlite, time)? } else { f64::NAN };
        rounds.push([owner, guest, all, sharded, sqlite, takeover(bench)?, early_reader(bench)?]);
    }
    // Last, because these loads leave much to seal.
    let mut streams = Vec::new();
    for _ in bench.rounds("processes, many in flight") {
        streams.push([
            together(&mut one[..1], Load::InFlight, time)?,
            together(&mut one[1..2], Load::InFlight, time)?,
        ]);
    }
    drop((one, two));
    let of = |value: fn(&[f64; 7]) -> f64| Vec::from_iter(rounds.iter().map(value));
    let streamed = |value: fn(&[f64; 2]) -> f64| Vec::from_iter(streams.iter().map(value));
    let mut report = bench.report.borrow_mut();
    report.figure("processes.owner", "the owner's waiting append", Unit::Us, &of(|it| 1e6 / it[0]));
    let what = "a guest's waiting append, relative to the owner's";
    report.row("processes.guest", what, Unit::Ratio, Target::AtMost(1.4), &of(|it| it[0] / it[1]));
    report.figure("processes.eight", "eight processes that each wait", Unit::RecordsPerS, &of(|it| it[2]));
    report.figure("processes.two_shards", "the same on two shards", Unit::RecordsPerS, &of(|it| it[3]));
    if cfg!(feature = "peers") {
        let what = "eight processes, relative to eight with SQLite";
        report.row("processes.sqlite", what, Unit::RateRatio, Target::AtLeast(4.0), &of(|it| it[2] / it[4]));
    }
    report.figure(
        "processes.stream",
        "the owner with 1,024 in flight",
        Unit::RecordsPerS,
        &streamed(|it| it[0]),
    );
    let what = "a guest with 1,024 in flight, relative to the owner";
    report.row(
        "processes.in_flight",
        what,
        Unit::RateRatio,
        Target::AtLeast(0.5),
        &streamed(|it| it[1] / it[0]),
    );
    let what = "from the owner's kill to the next acknowledgement";
    report.row("processes.takeover", what, Unit::Us, Target::AtMost(1e5), &of(|it| it[5]));
    let what = "from an appender to a spinning reader at Accepted, p50";
    report.row("processes.early", what, Unit::Us, Target::AtMost(10.0), &of(|it| it[6]));
    bench.clear("one").and(bench.clear("two"))
}
