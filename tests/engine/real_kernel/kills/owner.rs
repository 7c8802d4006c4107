//! The process that is killed: `kills-owner ROLE DIR BACKEND LIFE`. Opens the data directory
//! and says what it does, one line each, so that what it said before it died is known:
//!
//! | line                       | means                                                             |
//! |----------------------------|-------------------------------------------------------------------|
//! | `pid N`                    | it has started                                                    |
//! | `opened WAL_BYTES MICROS`  | the log is open; how much of WAL was read, how long it took       |
//! | `bound BYTES`              | most bytes of WAL that opening may ever read, all shards together |
//! | `dropped WORDS`            | what opening dropped                                              |
//! | `start P OFFSET`           | where partition P starts                                          |
//! | `run P LIFE FROM TO`       | records of one life; found by `look`, each checked                |
//! | `end P OFFSET`             | where it ends                                                     |
//! | `will P OFFSET`            | from here on it may send records below OFFSET                     |
//! | `acked P OFFSET`           | all below OFFSET are acknowledged                                 |
//! | `trim P OFFSET`            | it is going to ask for this trim                                  |
//! | `trimmed P OFFSET`         | that is acknowledged                                              |
//! | `closing BYTES`            | it is going to close the log, whose longest file has BYTES        |
//! | `closed BYTES`             | it has done so, and will open the log again                       |
//! | `wrong WORDS`              | the log is not as it should be                                    |
//! | `done`                     | a `look` is over; it waits to be killed                           |

#![forbid(unsafe_code)]

mod record;

use std::collections::{BTreeMap, VecDeque};
use std::error::Error;
use std::io::{Read, Write};
use std::process::ExitCode;
use std::time::Instant;

use record::{Place, Stamp};
use thalweg::appender::{Appender, Durability};
use thalweg::config::BackendSetting;
use thalweg::detail::AtomicAppendResult;
use thalweg::internal::superblock::{SUPERBLOCK_NAME, Superblock};
use thalweg::{
    AppendOptions, AppendResult, Batch, Config, Engine, Log, Offset, Partition, PartitionConfig, ReadFrom,
    Record, Ticket,
};
use thalweg_io::sim::SimRandom;

type Done<T> = Result<T, Box<dyn Error>>;

const SHARDS: u16 = 2;
const PARTITIONS: u32 = 12;
/// Appends in flight.
const IN_FLIGHT_MAX: usize = 96;
/// The role `restart` sends so many bursts before each close, which is enough for its WAL to grow.
const BURSTS_PER_RUN: u32 = 4;
/// One partition in so many has an appender. Each life chooses others.
const APPENDER_ONE_IN: u32 = 4;
/// Small enough that an appender sometimes waits for room.
const BUFFER_BYTES: usize = 16 << 10;
/// Records that are announced at once.
const ANNOUNCED: u64 = 256;
/// A partition with more records than this is trimmed to so many.
const KEPT_MAX: u64 = 3000;
/// Files that a shard's WAL may have in any case.
const WAL_FILES_LEAST: u64 = 3;

fn main() -> ExitCode {
    match run() {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}

fn run() -> Done<()> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let [role, dir, backend, life] = &args[..] else {
        return Err("usage: kills-owner append|starve|restart|look DIR BACKEND LIFE".into());
    };
    say(&format!("pid {}\n", std::process::id()))?;
    let mut config = thalweg_tests::small();
    config.data_dir = dir.into();
    config.shards = Some(SHARDS);
    config.wal.recovery_target_ms = 100;
    if let Ok(bytes) = std::env::var("WAL_FILE_BYTES") {
        config.wal.file_bytes = bytes.parse()?;
    }
    config.threads.backend = match &backend[..] {
        "auto" => BackendSetting::Auto,
        "uring" => BackendSetting::Uring,
        "blocking" => BackendSetting::Blocking,
        other => return Err(format!("{other}: no backend").into()),
    };
    let began = Instant::now();
    let engine = Engine::open(config.clone())?;
    let micros = began.elapsed().as_micros();
    let wal_bytes: u64 = engine.recovery().iter().map(|report| report.wal_bytes).sum();
    let mut said = format!("opened {wal_bytes} {micros}\nbound {}\n", bound(&config)?);
    for dropped in engine.recovery().iter().filter_map(|report| report.dropped.as_ref()) {
        said += &format!("dropped {dropped}\n");
    }
    say(&said)?;
    if role == "look" {
        look(&engine)?;
        say("done\n")?;
        // Killed here, or the one who would kill is gone.
        std::io::stdin().read_to_end(&mut Vec::new())?;
        return Ok(());
    }
    if role == "restart" {
        return restart(engine, &config, life.parse()?);
    }
    Appending::start(&engine, life.parse()?, role == "starve")?.go_on()
}

/// Appends a little, closes the log and opens it again, until it is killed.
fn restart(mut engine: Engine, config: &Config, life: u32) -> Done<()> {
    let longest_file = || -> Done<u64> {
        let entries = std::fs::read_dir(config.data_dir.join("shard-0"))?;
        Ok(entries.filter_map(|entry| Some(entry.ok()?.metadata().ok()?.len())).max().unwrap_or(0))
    };
    loop {
        let mut appending = Appending::start(&engine, life, false)?;
        for _ in 0..BURSTS_PER_RUN {
            (0..IN_FLIGHT_MAX).try_for_each(|_| appending.send())?;
            let mut acked = BTreeMap::new();
            appending.flying.drain(..).try_for_each(|flying| flying.land(&mut acked))?;
            say_acked(&acked)?;
        }
        drop(appending);
        say(&format!("closing {}\n", longest_file()?))?;
        engine.close()?;
        say(&format!("closed {}\n", longest_file()?))?;
        engine = Engine::open(config.clone())?;
    }
}

fn say_acked(acked: &BTreeMap<u32, u64>) -> std::io::Result<()> {
    say(&acked.iter().map(|(id, end)| format!("acked {id} {end}\n")).collect::<String>())
}

/// In one write, which a pipe takes whole.
fn say(lines: &str) -> std::io::Result<()> {
    std::io::stdout().write_all(lines.as_bytes())
}

/// Most bytes of WAL, of all shards, that the superblock and the recovery target allow.
fn bound(config: &Config) -> Done<u64> {
    let superblock = Superblock::decode(&std::fs::read(config.data_dir.join(SUPERBLOCK_NAME))?)?;
    let target = superblock.replay_speed / 1000 * u64::from(config.wal.recovery_target_ms);
    let files = (target / superblock.wal_file_bytes).max(WAL_FILES_LEAST);
    Ok(u64::from(superblock.shards) * files * superblock.wal_file_bytes)
}

fn name(partition: u32) -> String {
    format!("p{partition}")
}

/// Reads everything, checks each record, and says what there is.
fn look(log: &Log) -> Done<()> {
    let mut twins: Vec<Place> = Vec::new();
    let mut there: BTreeMap<u32, (u64, u64)> = BTreeMap::new();
    for partition in log.partitions() {
        let id: u32 = partition.name()[1..].parse()?;
        let info = partition.describe().wait().ok_or("a listed partition is not there")?;
        let (start, end) = (info.log_start.0, info.flushed.0);
        let mut said = format!("start {id} {start}\n");
        let (mut next, mut run) = (start, (0, start));
        let mut reader = partition.read(ReadFrom::Earliest).skip_trimmed().to_end();
        for batch in reader.by_ref() {
            let batch = batch?;
            for found in batch.records() {
                let found = found?;
                if found.offset.0 < start {
                    continue;
                }
                let (read, at) = (found.value().and_then(Stamp::read), found.offset.0);
                let Some(stamp) = read.filter(|stamp| stamp.place == (id, next) && at == next) else {
                    say(&format!("wrong {} has not its own record at {next}: {read:?} at {at}\n", name(id)))?;
                    return Ok(());
                };
                twins.extend(stamp.twin);
                if stamp.life != run.0 {
                    if next > run.1 {
                        said += &format!("run {id} {} {} {next}\n", run.0, run.1);
                    }
                    run = (stamp.life, next);
                }
                next += 1;
            }
        }
        if next > run.1 {
            said += &format!("run {id} {} {} {next}\n", run.0, run.1);
        }
        if next != end {
            said += &format!("wrong {} is read up to {next} and ends at {end}\n", name(id));
        }
        there.insert(id, (start, next));
        say(&(said + &format!("end {id} {end}\n")))?;
    }
    for (id, offset) in twins {
        if there.get(&id).is_none_or(|(_, end)| offset >= *end) {
            say(&format!("wrong half of an atomic append is missing: {} {offset}\n", name(id)))?;
        }
    }
    Ok(())
}

/// An append that is under way, and how far each partition is acknowledged with it.
enum Flying {
    One(Ticket<AppendResult>, Place),
    Both(Ticket<AtomicAppendResult>, [Place; 2]),
    Buffered(Durability, Place),
}

impl Flying {
    fn is_ready(&self) -> bool {
        match self {
            Flying::One(ticket, _) => ticket.is_ready(),
            Flying::Both(ticket, _) => ticket.is_ready(),
            Flying::Buffered(durability, (_, end)) => durability.end().0 >= *end,
        }
    }

    fn goes_to(&self, partition: u32) -> bool {
        match self {
            Flying::One(_, place) | Flying::Buffered(_, place) => place.0 == partition,
            Flying::Both(_, places) => places.iter().any(|place| place.0 == partition),
        }
    }

    /// Waits for it; notes what it acknowledges.
    fn land(self, acked: &mut BTreeMap<u32, u64>) -> Done<()> {
        match self {
            Flying::One(ticket, (partition, end)) => {
                let at = ticket.wait()?;
                check_place(at.base_offset.0 + u64::from(at.count), (partition, end))?;
                acked.insert(partition, end);
            }
            Flying::Both(ticket, ends) => {
                for (at, (partition, end)) in ticket.wait()?.into_iter().zip(ends) {
                    check_place(at.base_offset.0 + u64::from(at.count), (partition, end))?;
                    acked.insert(partition, end);
                }
            }
            Flying::Buffered(durability, (partition, end)) => {
                acked.insert(partition, durability.wait(Offset(end - 1))?.0);
            }
        }
        Ok(())
    }
}

fn check_place(answered: u64, (partition, end): Place) -> Done<()> {
    if answered != end {
        say(&format!("wrong {} ends at {end} and the answer says {answered}\n", name(partition)))?;
    }
    Ok(())
}

/// A partition that is appended to.
struct Growing {
    handle: Partition,
    appender: Option<Appender>,
    /// Offset of the next record.
    next: u64,
    /// Records below it are announced.
    announced: u64,
}

struct Appending<'a> {
    log: &'a Log,
    life: u32,
    /// Whether appends may be refused. One behind a refused one would then be stored in its place, which is
    /// not the place that its records name: so it is conditional, or not sent before the answer is known.
    starved: bool,
    partitions: Vec<Growing>,
    dice: SimRandom,
    flying: VecDeque<Flying>,
}

impl<'a> Appending<'a> {
    /// Makes the partitions that are missing, and trims those that are long.
    fn start(log: &'a Log, life: u32, starved: bool) -> Done<Appending<'a>> {
        let mut dice = SimRandom::new(u64::from(life), "what is appended");
        let mut partitions = Vec::new();
        for id in 0..PARTITIONS {
            let handle = match log.partition(&name(id)) {
                Ok(found) => found,
                Err(_) => log.create(&name(id), PartitionConfig::default().with_compress(id % 3 == 1))?,
            };
            let info = handle.describe().wait().ok_or("a partition is not there")?;
            let (start, next) = (info.log_start.0, info.log_end.0);
            if next - start > KEPT_MAX && dice.chance(0.5) {
                let to = next - KEPT_MAX;
                say(&format!("trim {id} {to}\n"))?;
                handle.trim(Offset(to)).wait()?;
                say(&format!("trimmed {id} {to}\n"))?;
            }
            let has_appender = !starved && (id + life).is_multiple_of(APPENDER_ONE_IN);
            let appender = has_appender.then(|| handle.appender_with_buffer(BUFFER_BYTES)).transpose()?;
            partitions.push(Growing { handle, appender, next, announced: next });
        }
        Ok(Appending { log, life, starved, partitions, dice, flying: VecDeque::new() })
    }

    /// Appends for as long as it may.
    fn go_on(mut self) -> Done<()> {
        loop {
            // In every third life this thread makes the writes.
            if self.life % 3 == 2 && !self.starved {
                thalweg::internal::burst_blocking(|| self.send())?;
            } else {
                while self.flying.len() < IN_FLIGHT_MAX {
                    self.send()?;
                }
            }
            let mut acked = BTreeMap::new();
            while let Some(first) = self.flying.pop_front() {
                first.land(&mut acked)?;
                // Starved, it waits for all: its atomic appends need partitions with nothing in flight.
                if !self.starved && !self.flying.front().is_some_and(Flying::is_ready) {
                    break;
                }
            }
            say_acked(&acked)?;
        }
    }

    /// One append more: some records of one partition, or a pair of two.
    fn send(&mut self) -> Done<()> {
        let one = self.dice.below(u64::from(PARTITIONS)) as u32;
        let other = (one + 1 + self.dice.below(u64::from(PARTITIONS - 1)) as u32) % PARTITIONS;
        if self.partitions[one as usize].appender.is_some() {
            return self.send_to_appender(one);
        }
        let atomic = match self.starved {
            // An atomic append has no condition.
            true => !self.flying.iter().any(|flying| flying.goes_to(one) || flying.goes_to(other)),
            false => self.partitions[other as usize].appender.is_none() && self.dice.chance(0.1),
        };
        if !atomic {
            let expected_offset = self.starved.then_some(Offset(self.partitions[one as usize].next));
            let options = AppendOptions { expected_offset, ..AppendOptions::default() };
            let count = 1 + self.dice.below(4);
            let records: Done<Vec<Record>> = (0..count).map(|_| self.record(one, None)).collect();
            let growing = &self.partitions[one as usize];
            let ticket = growing.handle.prepare(records?).with_options(options).submit();
            self.flying.push_back(Flying::One(ticket, (one, growing.next)));
            return Ok(());
        }
        let next = |id: u32| (id, self.partitions[id as usize].next);
        let twins = [next(other), next(one)];
        let mut batches = Vec::new();
        for (id, twin) in [one, other].into_iter().zip(twins) {
            let record = self.record(id, Some(twin))?;
            batches.push((self.partitions[id as usize].handle.clone(), Batch::from(record)));
        }
        let ends = [one, other].map(|id| (id, self.partitions[id as usize].next));
        self.flying.push_back(Flying::Both(self.log.append_atomic(batches), ends));
        Ok(())
    }

    fn send_to_appender(&mut self, id: u32) -> Done<()> {
        let records: Done<Vec<Record>> = (0..1 + self.dice.below(8)).map(|_| self.record(id, None)).collect();
        let Growing { appender, next, .. } = &mut self.partitions[id as usize];
        let appender = appender.as_mut().ok_or("the partition has no appender")?;
        records?.iter().try_for_each(|record| appender.append(record).map(drop))?;
        check_place(appender.end().0, (id, *next))?;
        self.flying.push_back(Flying::Buffered(appender.durability(), (id, *next)));
        Ok(())
    }

    /// The next record of a partition, announced.
    fn record(&mut self, id: u32, twin: Option<Place>) -> Done<Record> {
        let growing = &mut self.partitions[id as usize];
        let place = (id, growing.next);
        growing.next += 1;
        if growing.next > growing.announced {
            growing.announced = growing.next + ANNOUNCED;
            say(&format!("will {id} {}\n", growing.announced))?;
        }
        Ok(Record::new(Stamp { place, life: self.life, twin }.value()))
    }
}
