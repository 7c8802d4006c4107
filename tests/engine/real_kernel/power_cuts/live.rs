//! Live power cuts: an engine in a process of its own, under load on ext4 and XFS, whose file system
//! is shut down below it at any time. Every acknowledgement that left the process counts.

use std::io::{self, BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc;
use std::time::Duration;

use tempfile::NamedTempFile;
use thalweg::config::BackendSetting;
use thalweg::{Batch, Engine, PartitionConfig, Ticket};
use thalweg_io::power;
use thalweg_io::sim::SimRandom;
use thalweg_tests::scoreboard;

use crate::real_kernel::power_cuts::device::{EXT4, Kind, Loop, XFS};
use crate::real_kernel::power_cuts::history::{History, Known, Moment};
use crate::real_kernel::power_cuts::verdict::{acquit, open_dir, verify_dir};
use crate::real_kernel::power_cuts::work::config;
use crate::real_kernel::power_cuts::{not_run, setting};

/// Length of the device.
const DEVICE_BYTES: u64 = 64 << 20;

/// Tells this program that it is the process whose power goes off: its data directory.
const CHILD: &str = "THALWEG_CRASH_CHILD";

/// If it is set too, that process uses the blocking backend.
const CHILD_BLOCKS: &str = "THALWEG_CRASH_CHILD_BLOCKS";

const NAMES: [&str; 3] = ["a", "b", "c"];

/// Appends `rounds` times to each partition, or until the power goes off, and says so: `sent NAME COUNT LEN`
/// before, `acked NTH OFFSET` after.
fn load(dir: &Path, rounds: u64, say: &mut dyn FnMut(String)) {
    let mut config = config();
    config.data_dir = dir.to_owned();
    let blocks = std::env::var_os(CHILD_BLOCKS).is_some();
    config.threads.backend = if blocks { BackendSetting::Blocking } else { BackendSetting::Auto };
    let engine = Engine::open(config).unwrap();
    let partitions = NAMES.map(|name| {
        let partition = engine.create(name, PartitionConfig::default()).unwrap();
        say(format!("created {name}\n"));
        partition
    });
    let (mut history, mut random) = (nothing(), SimRandom::new(1, "live"));
    for round in 0..rounds {
        let (mut numbers, mut batches) = (Vec::new(), Vec::new());
        for partition in &partitions {
            let (count, len) = (1 + random.below(3), 20 + random.below(3000) as usize);
            say(format!("sent {} {count} {len}\n", partition.name()));
            let sent = history.send(&[partition.name()], count, len, 0);
            numbers.push(sent);
            batches.push((partition, Batch::Many(history.sent[sent].parts[0].records.clone())));
        }
        // This thread and the shard's take turns in writing.
        let tickets = match round % 2 {
            0 => thalweg::internal::burst_blocking(|| engine.append_many(batches)),
            _ => engine.append_many(batches),
        };
        let results = Vec::from_iter(tickets.into_iter().map(Ticket::wait));
        for (sent, result) in numbers.into_iter().zip(results) {
            // The power is off: nothing more is acknowledged.
            let Ok(at) = result else { return };
            say(format!("acked {sent} {}\n", at.base_offset));
        }
    }
    engine.close().unwrap();
}

/// On a disk that nothing happens to every append is acknowledged, and there. Started anew with
/// [`CHILD`] this is the process that a live power cut happens to, and goes on until then.
#[test]
fn a_process_says_what_its_log_holds() {
    if let Some(dir) = std::env::var_os(CHILD) {
        let say = |line: String| io::stdout().write_all(line.as_bytes()).unwrap();
        // The test harness may have left its line open.
        say("\n".to_owned());
        return load(Path::new(&dir), u64::MAX, &mut { say });
    }
    let (dir, mut said) = (tempfile::tempdir().unwrap(), String::new());
    load(dir.path(), 40, &mut |line| said.push_str(&line));
    let history = heard(said.lines().map(str::to_owned));
    assert_eq!(history.acked(Moment::MAX).count(), 40 * NAMES.len());
    check(dir.path(), &history).unwrap();
}

/// Ends a process when it is dropped.
struct Killed(Child);

impl Drop for Killed {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// The history of a process that has done nothing yet.
fn nothing() -> History {
    let mut history = History::default();
    for name in NAMES {
        history.partitions.insert(name.to_owned(), Known::new(Default::default(), 0));
    }
    history
}

/// What a process said, as a history.
fn heard(lines: impl Iterator<Item = String>) -> History {
    let mut history = nothing();
    for line in lines {
        let words: Vec<&str> = line.split(' ').collect();
        match words[..] {
            ["created", name] => {
                let known = history.partitions.get_mut(name).expect("one of ours");
                known.created.acked = Some(0);
            }
            ["sent", name, count, len] => {
                let (count, len) = (count.parse().expect("a count"), len.parse().expect("a length"));
                history.send(&[name], count, len, 0);
            }
            ["acked", sent, offset] => {
                let sent: usize = sent.parse().expect("which append");
                history.sent[sent].acked = Some((0, vec![offset.parse().expect("an offset")]));
            }
            // What the test harness says.
            _ => {}
        }
    }
    history
}

/// The event from which the delay of a power cut counts.
#[derive(Clone, Copy, Debug)]
enum Since {
    Start,
    /// On a slow machine, a process needs longer than any delay to get this far.
    FirstAck,
}

/// One power cut after `ms`. Returns how many appends had been acknowledged.
///
/// Before and after it the image has another device: a file system that another mount namespace of the host
/// has copied lives on when it is unmounted here, and mounting its device again would show it without power.
fn cut(kind: Kind, since: Since, ms: u64, blocks: bool) -> io::Result<Result<u64, String>> {
    let (image, at) = (NamedTempFile::new()?, tempfile::tempdir()?);
    let at = at.path();
    image.as_file().set_len(DEVICE_BYTES)?;
    kind.make(image.path())?;
    let device = Loop::new(image.path(), true).or_else(|_| Loop::new(image.path(), false))?;
    let mounted = device.mount(kind, at)?;
    let dir = at.join("data");
    std::fs::create_dir(&dir)?;
    rustix::fs::syncfs(std::fs::File::open(at)?)?;
    let mut command = Command::new(std::env::current_exe()?);
    let test = "real_kernel::power_cuts::live::a_process_says_what_its_log_holds";
    command.args(["--exact", "--nocapture", test]);
    command.envs(blocks.then_some((CHILD_BLOCKS, "1")));
    let child = command.env(CHILD, &dir).stdout(Stdio::piped()).stderr(Stdio::null()).spawn()?;
    let mut child = Killed(child);
    let said = child.0.stdout.take().ok_or_else(|| io::Error::other("no pipe"))?;
    let (acked, acks) = mpsc::channel();
    let listening = std::thread::spawn(move || {
        let lines = BufReader::new(said).lines().map_while(Result::ok);
        heard(lines.inspect(|line| {
            if line.starts_with("acked ") {
                let _ = acked.send(());
            }
        }))
    });
    if matches!(since, Since::FirstAck) && acks.recv_timeout(Duration::from_secs(60)).is_err() {
        return Ok(Err("nothing was acknowledged before the cut".to_owned()));
    }
    std::thread::sleep(Duration::from_millis(ms));
    power::cut(std::fs::File::open(at)?)?;
    // What is acknowledged from here on must be on the disk too.
    std::thread::sleep(Duration::from_millis(2));
    drop(child);
    let history = listening.join().map_err(|_| io::Error::other("the process said nonsense"))?;
    mounted.end()?;
    drop(device);
    let device = Loop::new(image.path(), false)?;
    let mounted = device.mount(kind, at)?;
    let checked = check(&dir, &history);
    mounted.end()?;
    Ok(checked.map(|()| history.acked(Moment::MAX).count() as u64))
}

fn check(dir: &Path, history: &History) -> Result<(), String> {
    let verified = verify_dir(dir)?;
    acquit(&verified, open_dir(dir, 1), history, Moment::MAX).map(drop)
}

/// What some cuts came to.
#[derive(Default)]
struct Cuts {
    cuts: u64,
    acked: u64,
    wrong: Vec<String>,
}

fn cuts_of(kind: Kind, cuts: u64) -> io::Result<Cuts> {
    let mut random = SimRandom::new(setting("THALWEG_LIVE_SEED", 0), kind.name);
    let mut all = Cuts::default();
    for round in 0..cuts {
        let ms = 10 + random.below(240);
        let since = if round % 3 == 2 { Since::Start } else { Since::FirstAck };
        all.cuts += 1;
        match cut(kind, since, ms, round % 2 == 1)? {
            Ok(acked) => all.acked += acked,
            Err(why) => all.wrong.push(format!("{}, cut {round}, {ms} ms after {since:?}: {why}", kind.name)),
        }
    }
    Ok(all)
}

#[test]
fn a_live_power_cut_below_a_running_engine_loses_nothing_acknowledged() {
    let wanted = setting("THALWEG_LIVE_CUTS", 6);
    let mut all = Cuts::default();
    for kind in [EXT4, XFS] {
        match cuts_of(kind, wanted.div_ceil(2)) {
            Ok(cuts) => {
                all.cuts += cuts.cuts;
                all.acked += cuts.acked;
                all.wrong.extend(cuts.wrong);
            }
            Err(error) => not_run(&format!("live power cuts on {}", kind.name), &error),
        }
    }
    let counts = [("cuts", all.cuts), ("appends", all.acked)];
    scoreboard::count("live cuts", &counts);
    assert!(all.cuts == 0 || all.acked > 0, "{} cuts, and nothing was ever acknowledged", all.cuts);
    assert!(all.wrong.is_empty(), "{} cuts lost something\n{}", all.wrong.len(), all.wrong.join("\n"));
}
