//! The processes of a shared log are closed, stopped and killed at random. Each writes what it was told to a
//! ledger (`member.rs`), and the log must agree with all of them in the end.

mod exchange;

use std::collections::BTreeMap;
use std::io::Write;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use thalweg::{Config, Engine, ReadFrom};
use thalweg_io::sim::SimRandom;
use thalweg_tests::Directory;

const MEMBERS: usize = 4;
const IDS_PER_MEMBER: u64 = 1 << 24;

/// Kills its process when it is dropped.
struct Running(Child);

impl Running {
    fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.0), signal).unwrap();
    }

    fn end(mut self, how: &str) {
        // It may have ended by itself.
        let _ = writeln!(self.0.stdin.take().unwrap(), "{how}");
        assert!(self.0.wait().unwrap().success(), "a member has failed");
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let status = self.0.wait().unwrap();
        assert!(std::thread::panicking() || status.code().is_none_or(|code| code == 0), "{status}");
    }
}

/// The index of the process that has locked the log last.
fn owner(log: &Path, members: &[Running]) -> Option<usize> {
    let lock = std::fs::read_to_string(log.join("LOCK")).ok()?;
    members.iter().position(|member| lock.starts_with(&format!("pid={}\n", member.0.id())))
}

/// Returns how many lines of each kind the ledgers have.
fn run(seed: u64, steps: usize, is_rough: bool) -> BTreeMap<String, usize> {
    let (directory, ledgers) = (Directory::new(), tempfile::tempdir().unwrap());
    let (log, mut dice, mut started) = (directory.path(), SimRandom::new(seed, "guests"), 0);
    let mut start = || {
        started += 1;
        let mut command = Command::new(env!("CARGO_BIN_EXE_shared-member"));
        command.arg(&log).arg(ledgers.path().join(started.to_string()));
        command.arg(((seed % 1000 * 1000 + started) * IDS_PER_MEMBER).to_string());
        Running(command.arg(if is_rough { "1000" } else { "120000" }).stdin(Stdio::piped()).spawn().unwrap())
    };
    let mut members = Vec::from_iter((0..MEMBERS).map(|_| start()));
    for step in 0..steps {
        std::thread::sleep(Duration::from_millis(dice.below(150)));
        let any = dice.below(MEMBERS as u64) as usize;
        let index = owner(&log, &members).filter(|_| dice.chance(0.7)).unwrap_or(any);
        match dice.below(if is_rough { 7 } else { 3 }) {
            action @ (0 | 1) => members.swap_remove(index).end(["close", "exit"][action as usize]),
            2 => {
                members[index].signal(Signal::STOP);
                let is_long = is_rough && step % 3 == 0;
                std::thread::sleep(Duration::from_millis(if is_long { 1300 } else { dice.below(100) }));
                members[index].signal(Signal::CONT);
            }
            _ => drop(members.swap_remove(index)),
        }
        members.retain_mut(|member| member.0.try_wait().unwrap().is_none());
        members.resize_with(MEMBERS, &mut start);
    }
    members.into_iter().for_each(|member| member.end("close"));
    check(&log, ledgers.path(), is_rough)
}

fn check(log: &Path, ledgers: &Path, is_rough: bool) -> BTreeMap<String, usize> {
    let engine = Engine::open(Config::small(log)).unwrap();
    let offsets = [0, 1].map(|at: usize| {
        let (mut offsets, mut last_ids) = (BTreeMap::new(), BTreeMap::new());
        for record in engine.partition(&at.to_string()).unwrap().read(ReadFrom::Earliest).to_end().records() {
            let (offset, record) = record.unwrap();
            let id: u64 = std::str::from_utf8(&record.value.unwrap()).unwrap().trim().parse().unwrap();
            let before = last_ids.insert(id / IDS_PER_MEMBER, id);
            assert!(before < Some(id), "{id} is stored twice, or after {before:?}");
            offsets.insert(id, offset.0);
        }
        offsets
    });
    let mut counts = BTreeMap::new();
    for ledger in std::fs::read_dir(ledgers).unwrap() {
        for line in std::fs::read_to_string(ledger.unwrap().path()).unwrap().split_inclusive('\n') {
            // A kill can cut a write at the end of a page.
            let Some(line) = line.strip_suffix('\n') else { continue };
            let [kind, at, id, rest] = Vec::from_iter(line.splitn(4, ' '))[..] else { panic!("{line}") };
            let (stored, id) = (&offsets[at.parse::<usize>().unwrap()], id.parse::<u64>().unwrap());
            let holds = match (kind, rest.parse::<u64>()) {
                ("stored", Ok(offset)) => stored.get(&id) == Some(&offset),
                ("stored", Err(_)) => stored.contains_key(&id),
                ("absent", _) => !stored.contains_key(&id),
                ("atomic", Ok(other)) => stored.contains_key(&id) == offsets[1].contains_key(&other),
                ("gapless", Ok(count)) => (id..id + count).is_sorted_by_key(|id| !stored.contains_key(&id)),
                ("exited", _) => is_rough || stored.contains_key(&id),
                ("unknown", _) => is_rough,
                ("unflushed", _) => true,
                _ => false,
            };
            assert!(holds, "the log has {id} at {:?}, but a ledger says: {line}", stored.get(&id));
            *counts.entry(kind.to_owned()).or_default() += 1;
        }
    }
    counts
}

fn seeds() -> std::ops::Range<u64> {
    let number = |name, default| std::env::var(name).map_or(default, |text: String| text.parse().unwrap());
    let first = number("THALWEG_SEED", 1);
    first..first + number("THALWEG_SEEDS", 1)
}

#[test]
fn no_append_fails_while_owners_close_and_exit() {
    for seed in seeds() {
        let counts = run(seed, 30, false);
        assert!(
            ["stored", "absent", "atomic", "gapless"].iter().all(|kind| counts.contains_key(*kind)),
            "{counts:?}"
        );
    }
}

#[test]
fn every_outcome_holds_through_kills_and_stops() {
    for seed in seeds() {
        let counts = run(seed, 40, true);
        assert!(
            ["stored", "unknown", "unflushed"].iter().all(|kind| counts.contains_key(*kind)),
            "{counts:?}"
        );
    }
}
