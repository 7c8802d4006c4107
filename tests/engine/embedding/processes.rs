//! Reader processes are killed, stopped and lapped while the writer goes on.

use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};
use thalweg::{Config, Engine, Offset, Partition, ReadFrom, Record, SharedReader};
use thalweg_tests::{Directory, not_run, small};

const DIRECTORY: &str = "THALWEG_READER_DIRECTORY";
const FROM: &str = "THALWEG_READER_FROM";

fn mix(number: u64) -> u64 {
    (number + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(29)
}

fn value(offset: u64) -> Vec<u8> {
    mix(offset).to_le_bytes().repeat(1 + (mix(offset) % 500) as usize)
}

/// The reader's process, when a test starts this one again. It prints its position whenever it is at the end.
fn be_reader() -> bool {
    let Some(directory) = std::env::var_os(DIRECTORY) else { return false };
    let mut next = std::env::var(FROM).unwrap().parse().unwrap();
    let mut reader = SharedReader::attach(directory, "p", ReadFrom::Offset(Offset(next))).unwrap();
    let mut told = None;
    loop {
        let Some(batch) = reader.try_next().unwrap() else {
            if told.is_none_or(|told| next >= told + 100) {
                println!("\nat {next}");
                told = Some(next);
            }
            continue;
        };
        for record in batch.records().map(Result::unwrap) {
            assert_eq!(record.offset.0, next);
            assert!(record.value() == Some(&value(next)), "the record at {next} is wrong");
            next += 1;
        }
    }
}

struct Follower {
    child: Child,
    /// One more than the last position that it has printed.
    told: Arc<AtomicU64>,
}

impl Follower {
    fn start(before: &[&str], test: &str, directory: &Directory, from: u64) -> Follower {
        let mut command = Command::new("env");
        command.args(before).arg(std::env::current_exe().unwrap()).args(["--exact", "--nocapture", test]);
        command.env(DIRECTORY, directory.path()).env(FROM, from.to_string()).stdout(Stdio::piped());
        let (mut child, told) = (command.spawn().unwrap(), Arc::new(AtomicU64::new(0)));
        let (lines, telling) = (BufReader::new(child.stdout.take().unwrap()).lines(), told.clone());
        let positions = lines.map_while(Result::ok).filter_map(|it| it.strip_prefix("at ")?.parse().ok());
        std::thread::spawn(move || positions.for_each(|at: u64| telling.store(at + 1, Ordering::Relaxed)));
        Follower { child, told }
    }

    fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.child), signal).unwrap();
    }

    fn reach(&mut self, offset: u64) {
        let timeout = Instant::now() + Duration::from_secs(120);
        while self.told.load(Ordering::Relaxed) <= offset {
            assert_eq!(self.child.try_wait().unwrap(), None, "the reader has failed");
            assert!(Instant::now() < timeout, "the reader does not reach {offset}");
            std::thread::sleep(Duration::from_millis(1));
        }
    }
}

impl Drop for Follower {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Appends `count` records to `p`, and more to `bulk`, whose segments die and are recycled.
fn write(p: &Partition, bulk: &Partition, next: &mut u64, count: u64) {
    let end = *next + count;
    while *next < end {
        let batch = Vec::from_iter((*next..=*next + mix(*next) % 4).map(|at| Record::new(value(at))));
        let (ticket, other) = (p.append(batch), bulk.append(vec![0; (mix(*next) % 30_000) as usize]));
        *next = ticket.wait().unwrap().end_offset().0;
        drop(bulk.trim(other.wait().unwrap().end_offset() - 50));
    }
}

fn open(directory: &Directory) -> (Engine, [Partition; 2]) {
    let engine = Engine::open(small().with_data_dir(directory.path())).unwrap();
    engine.share_tail(0).unwrap();
    let partitions = ["p", "bulk"].map(|name| engine.create(name, Default::default()).unwrap());
    (engine, partitions)
}

#[test]
fn a_reader_that_is_killed_stopped_and_lapped_gets_every_record() {
    const TEST: &str = "embedding::processes::a_reader_that_is_killed_stopped_and_lapped_gets_every_record";
    if be_reader() {
        return;
    }
    let rounds = std::env::var("THALWEG_READER_FAULTS").map_or(10, |it| it.parse().unwrap());
    let (directory, seed) = (Directory::new(), thalweg_io::monotonic().0);
    let (_engine, [p, bulk]) = open(&directory);
    let (mut reader, mut next) = (Follower::start(&[], TEST, &directory, 0), 0);
    for round in 0..rounds {
        let random = |salt: u64, below: u64| mix(mix(seed + round) ^ salt) % below;
        write(&p, &bulk, &mut next, random(1, 100));
        assert_eq!(reader.child.try_wait().unwrap(), None, "the reader has failed");
        if random(2, 4) == 0 {
            reader = Follower::start(&[], TEST, &directory, next.saturating_sub(random(3, 3000)));
            continue;
        }
        // The ring holds about 30 of these records, and a writer that waited would never return.
        reader.signal(Signal::STOP);
        write(&p, &bulk, &mut next, random(4, 400));
        reader.signal(Signal::CONT);
        if random(5, 2) == 0 {
            let before = next;
            write(&p, &bulk, &mut next, 100);
            reader.reach(before);
        }
    }
    let before = next;
    write(&p, &bulk, &mut next, 100);
    reader.reach(before);
}

#[test]
fn a_reader_at_the_end_makes_no_system_call_per_record() {
    const TEST: &str = "embedding::processes::a_reader_at_the_end_makes_no_system_call_per_record";
    if be_reader() {
        return;
    }
    if Command::new("strace").arg("-V").output().is_err() {
        return not_run("the system calls of a shared reader", &"strace is missing");
    }
    let directory = Directory::new();
    let trace = directory.path().with_file_name("trace");
    let engine = Engine::open(Config::small(directory.path())).unwrap();
    engine.share_tail(16 << 20).unwrap();
    let p = engine.create("p", Default::default()).unwrap();
    let mut reader = Follower::start(&["strace", "-f", "-o", trace.to_str().unwrap()], TEST, &directory, 0);
    reader.reach(0);
    (0..2000).for_each(|at| _ = p.append(value(at)).wait().unwrap());
    reader.reach(1900);
    // The reader's process ends with an error when its writer stops.
    engine.close().unwrap();
    reader.child.wait().unwrap();
    let trace = std::fs::read_to_string(trace).unwrap();
    let following = trace.lines().skip_while(|line| !line.contains("at 0")).collect::<Vec<_>>();
    let last = following.iter().rposition(|line| line.contains("write(1, \"at ") || line.contains("\\nat "));
    // It checks ten times a second that the writer is alive.
    let calls =
        following[..last.unwrap()].iter().filter(|it| !it.contains("write(1") && !it.contains("flock("));
    assert!(calls.clone().count() < 20, "{:#?}", Vec::from_iter(calls));
}
