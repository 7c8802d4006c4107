//! Requests that hang: answered very late, or not at all until the file system is taken away. Nothing
//! that they cover is acknowledged, and after a restart all is right.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use thalweg::config::{BackendSetting, CommitSetting};
use thalweg::{AppendError, Config, Engine, OwnedShard, Partition, PartitionConfig, ReadFrom};
use thalweg_io::DirLock;
use thalweg_io::sim::{SimDisk, SimOptions};
use thalweg_tests::scoreboard;

use crate::real_kernel::power_cuts::fault::{Fault, Kind, Plan};
use crate::real_kernel::power_cuts::fuse::Mount;
use crate::real_kernel::power_cuts::history::{History, Moment};
use crate::real_kernel::power_cuts::journal::Entry;
use crate::real_kernel::power_cuts::opened::Opened;
use crate::real_kernel::power_cuts::replay::Replay;
use crate::real_kernel::power_cuts::states::keep;
use crate::real_kernel::power_cuts::sweep::short;
use crate::real_kernel::power_cuts::verdict::{acquit, verify_disk};
use crate::real_kernel::power_cuts::watch::Watch;
use crate::real_kernel::power_cuts::work::{Stopped, config};
use crate::real_kernel::power_cuts::{BACKENDS, not_run, setting};

/// Threads, each with file systems of its own.
const THREADS: u64 = 2;

/// How long a stuck request hangs before the file system is taken away.
const STUCK: Duration = Duration::from_millis(60);

/// Cuts after a hang began: what is acknowledged by then must be on the disk by then.
const CUTS: u64 = 12;

/// A life in which a request hangs.
struct Hung {
    history: History,
    kinds: Vec<Kind>,
    /// Changes there were when it began to hang, if it has.
    since: Option<Moment>,
    stopped: Option<Stopped>,
    journal: Vec<Entry>,
}

fn settings(mount: &Mount, backend: BackendSetting, nth: u64) -> Config {
    let mut config = config();
    config.data_dir = mount.path().join("data");
    config.threads.backend = backend;
    config.commit.strategy = [CommitSetting::Dsync, CommitSetting::WriteThenSync][nth as usize % 2];
    config
}

/// Lives, and takes the file system away if a request is stuck.
fn live(what: &str, backend: BackendSetting, nth: u64, plan: Option<Plan>) -> std::io::Result<Hung> {
    let (mount, mut history, ended) = (Mount::new(true)?, History::default(), AtomicBool::new(false));
    let _watch = Watch::new(what.to_owned(), &mount.path());
    mount.store().begin(plan);
    let config = settings(&mount, backend, nth);
    let stopped = std::thread::scope(|scope| {
        let stuck = plan.is_some_and(|plan| plan.fault == Fault::Stuck);
        let (mount, ended) = (&mount, &ended);
        scope.spawn(move || {
            while stuck && !ended.load(Ordering::Relaxed) {
                if mount.store().hit().is_some() {
                    std::thread::sleep(STUCK);
                    return mount.tear_down();
                }
                std::thread::sleep(Duration::from_millis(1));
            }
        });
        let stopped = short(mount, &config, &mut history).err();
        ended.store(true, Ordering::Relaxed);
        stopped
    });
    let store = mount.store();
    let since = store.hit().map(|(_, since)| since);
    Ok(Hung { history, kinds: store.kinds().to_vec(), since, stopped, journal: store.journal().to_vec() })
}

/// What is wrong with the disk after a power cut at `cut`.
fn after(disk: &SimDisk, options: SimOptions, history: &History, cut: Moment) -> Result<(), String> {
    let disk = disk.snapshot();
    disk.set_options(options);
    disk.crash();
    let verified = verify_disk(&disk)?;
    acquit(&verified, Opened::on(&disk, &config()), history, cut).map(drop)
}

/// What is wrong with a life in which `fault` came.
fn judge(hung: &Hung, fault: Fault) -> Result<(), String> {
    match &hung.stopped {
        Some(Stopped::Hangs(why)) => return Err(format!("hangs: {why}")),
        Some(Stopped::Halted(why)) if hung.since.is_none() => return Err(format!("halts: {why}")),
        Some(Stopped::Halted(why)) if fault == Fault::Late => return Err(format!("is not patient: {why}")),
        _ => {}
    }
    let (mut replay, mut wrong) = (Replay::new(), Ok(()));
    for (cut, entry) in (0..).zip(&hung.journal) {
        let due = hung.since.is_some_and(|since| (since..since + CUTS).contains(&cut));
        replay.step(entry, |disk| {
            if due && wrong.is_ok() {
                let found = after(disk, SimOptions::strict(), &hung.history, cut);
                wrong = found.map_err(|why| format!("cut {cut}: {why}"));
            }
        });
    }
    wrong?;
    for (name, options) in [("lost", SimOptions::strict()), ("kept", SimOptions::kind())] {
        let found = after(replay.disk(), options, &hung.history, Moment::MAX);
        found.map_err(|why| format!("everything unsynced {name}: {why}"))?;
    }
    Ok(())
}

/// Lives that were tried, those in which the request hung, and what is wrong.
type Tried = (u64, u64, Vec<String>);

/// Lets requests hang: every `every`th, of those the ones of thread `rest`.
fn hang(backend: BackendSetting, fault: Fault, every: u64, rest: u64) -> std::io::Result<Tried> {
    let kinds = live("a life without faults", backend, rest, None)?.kinds;
    let (mut tried, mut hits, mut wrong) = (0, 0, Vec::new());
    let due = (0..).zip(&kinds).filter(|(_, kind)| fault.fits(**kind));
    let due = due.enumerate().filter(|(nth, _)| *nth as u64 % (every * THREADS) == rest * every);
    for (nth, (after, kind)) in due {
        let what = format!("{backend:?}, request {after} ({kind:?}), {fault:?}");
        let hung = live(&what, backend, nth as u64 / every, Some(Plan { after, fault }))?;
        tried += 1;
        hits += u64::from(hung.since.is_some());
        if let Err(why) = judge(&hung, fault) {
            let mut replay = Replay::new();
            hung.journal.iter().for_each(|entry| replay.step(entry, |_| {}));
            let at = keep(replay.disk(), &hung.journal, &format!("hang-{after}-{fault:?}"));
            wrong.push(format!("{what} ({}): {why}", at.display()));
        }
    }
    Ok((tried, hits, wrong))
}

#[test]
fn a_request_that_hangs_is_never_acknowledged_and_loses_nothing() {
    if let Err(error) = Mount::new(true) {
        return not_run("requests that hang on a FUSE file system", &error);
    }
    let every = setting("THALWEG_HANG_EVERY", 25).max(1);
    let (mut tried, mut hits, mut wrong) = (0, 0, Vec::new());
    for (backend, fault) in BACKENDS.into_iter().flat_map(|it| [(it, Fault::Late), (it, Fault::Stuck)]) {
        std::thread::scope(|scope| {
            let threads: Vec<_> =
                (0..THREADS).map(|rest| scope.spawn(move || hang(backend, fault, every, rest))).collect();
            for thread in threads {
                let found = thread.join().expect("no panic").expect("a second mount");
                tried += found.0;
                hits += found.1;
                wrong.extend(found.2);
            }
        });
    }
    scoreboard::count("requests that hang", &[("attempts", tried), ("hits", hits)]);
    assert!(hits * 10 > tried * 8, "{hits} of {tried} faults came");
    let shown = &wrong[..wrong.len().min(20)];
    assert!(wrong.is_empty(), "{} attempts are wrong\n{}", wrong.len(), shown.join("\n"));
}

#[test]
fn a_device_that_never_answers_ends_the_shard_while_it_is_still_there() {
    BACKENDS.into_iter().for_each(never_answers);
}

fn never_answers(backend: BackendSetting) {
    let mount = match Mount::new(true) {
        Ok(mount) => mount,
        Err(error) => return not_run("a device that never answers, on a FUSE file system", &error),
    };
    let _watch = Watch::new("a device that never answers".to_owned(), &mount.path());
    mount.store().begin(None);
    let mut config = settings(&mount, backend, 0);
    // The short timeout applies only to the writes that are meant to reach it.
    let mut shard = OwnedShard::open(config.clone()).unwrap();
    shard.block_on(shard.log().start_create("p", PartitionConfig::default())).unwrap();
    shard.close().unwrap();
    config.commit.io_timeout_ms = 1000;
    let mut shard = OwnedShard::open(config).unwrap();
    let partition = shard.log().partition("p").unwrap();
    // The background does what it still has to do.
    let mut idle_looks = 0;
    while idle_looks < 50 {
        let stats = shard.block_on(shard.log().stats(0)).unwrap();
        idle_looks += u32::from(stats.background_jobs == 0);
        std::thread::sleep(Duration::from_millis(1));
    }
    mount.store().fail_next(Fault::Stuck);
    // Elsewhere than in an append the fault would be waited for, not answered.
    let error = (0..50).find_map(|_| {
        let ticket = partition.append("record");
        shard.block_on(ticket).err()
    });
    let error = error.expect("the fault hit no append");
    assert!(matches!(error, AppendError::Halted { .. }) && error.needs_reopen(), "{error}");
    assert!(error.to_string().contains("I/O timed out after 1000 ms"), "{error}");
    // Closing waits for the device, which alone knows whether the bytes are on their way.
    mount.tear_down();
    shard.close().unwrap_err();
}

#[test]
fn a_write_that_hangs_on_a_callers_thread_ends_the_shard_and_fails_the_other_callers() {
    BACKENDS.into_iter().for_each(hangs_on_a_callers_thread);
}

fn hangs_on_a_callers_thread(backend: BackendSetting) {
    let mount = match Mount::new(true) {
        Ok(mount) => mount,
        Err(error) => return not_run("a caller's write that hangs, on a FUSE file system", &error),
    };
    let _watch = Watch::new("a caller's write that hangs".to_owned(), &mount.path());
    mount.store().begin(None);
    let mut config = settings(&mount, backend, 0);
    Engine::open(config.clone()).unwrap().create("p", PartitionConfig::default()).unwrap();
    // No idle marker may meet the fault.
    (config.commit.io_timeout_ms, config.wal.idle_marker_delay_us) = (1000, u32::MAX);
    let engine = Engine::open(config).unwrap();
    let partition = engine.partition("p").unwrap();
    while engine.stats(0).wait().unwrap().background_jobs > 0 {
        std::thread::yield_now();
    }
    mount.store().fail_next(Fault::Stuck);
    std::thread::scope(|scope| {
        let caller = scope.spawn(|| partition.append_blocking("hangs"));
        // Nothing else wakes the shard.
        while engine.ended().is_none() {
            std::thread::sleep(Duration::from_millis(10));
        }
        let error = partition.append_blocking("later").unwrap_err();
        assert!(error.to_string().contains("I/O timed out after 1000 ms"), "{error}");
        mount.tear_down();
        assert_eq!(caller.join().unwrap(), Err(error));
    });
    engine.close().unwrap_err();
}

/// Opens a small log with `batches` on its disk, and waits until it makes no requests of its own.
fn quiet_small_log(mount: &Mount, batches: usize) -> (Engine, Partition) {
    mount.store().begin(None);
    let mut config = Config::small(mount.path().join("data"));
    let engine = Engine::open(config.clone()).unwrap();
    let partition = engine.create("p", PartitionConfig::default()).unwrap();
    (0..batches).for_each(|_| _ = partition.append_blocking(vec![7; 100_000]).unwrap());
    engine.close().unwrap();
    (config.commit.io_timeout_ms, config.wal.idle_marker_delay_us) = (5000, u32::MAX);
    let engine = Engine::open(config).unwrap();
    let mut idle_looks = 0;
    while idle_looks < 50 {
        let is_idle = engine.stats(0).wait().unwrap().background_jobs == 0;
        idle_looks = if is_idle { idle_looks + 1 } else { 0 };
        std::thread::sleep(Duration::from_millis(1));
    }
    let partition = engine.partition("p").unwrap();
    (engine, partition)
}

fn wait_for_the_fault(mount: &Mount) {
    while mount.store().hit().is_none() {
        std::thread::sleep(Duration::from_millis(1));
    }
}

#[test]
fn a_small_log_fails_its_callers_when_the_disk_hangs_and_stays_locked_until_the_write_ends() {
    let mount = match Mount::new(true) {
        Ok(mount) => mount,
        Err(error) => return not_run("a small log whose disk hangs, on a FUSE file system", &error),
    };
    let _watch = Watch::new("a small log whose disk hangs".to_owned(), &mount.path());
    let (engine, partition) = quiet_small_log(&mount, 0);
    mount.store().fail_next(Fault::Stuck);
    let first = partition.append("hangs");
    wait_for_the_fault(&mount);
    std::thread::scope(|scope| {
        let callers = [(); 3].map(|()| scope.spawn(|| partition.append("waits").wait()));
        for result in callers.map(|caller| caller.join().unwrap()).into_iter().chain([first.wait()]) {
            let error = result.unwrap_err();
            assert!(error.to_string().contains("I/O timed out after 5000 ms"), "{error}");
        }
        let closing = scope.spawn(|| engine.close());
        let locked = DirLock::acquire(&mount.path().join("data"), Duration::from_millis(200));
        mount.tear_down();
        assert!(matches!(locked, Err(thalweg_io::lock::LockError::Held { .. })), "{locked:?}");
        closing.join().unwrap().unwrap_err();
    });
}

#[test]
fn appends_go_on_without_io_uring_while_a_lagging_reader_waits_for_the_disk() {
    let mount = match Mount::new(true) {
        Ok(mount) => mount,
        Err(error) => return not_run("a read that hangs, on a FUSE file system", &error),
    };
    let _watch = Watch::new("a read that hangs".to_owned(), &mount.path());
    let (_engine, partition) = quiet_small_log(&mount, 40);
    mount.store().fail_next(Fault::Stuck);
    std::thread::scope(|scope| {
        let reader = scope.spawn(|| partition.read(ReadFrom::Earliest).next());
        wait_for_the_fault(&mount);
        let appended = (0..10).try_for_each(|_| partition.append("record").wait().map(drop));
        let was_waiting = !reader.is_finished();
        mount.tear_down();
        assert_eq!((appended, was_waiting), (Ok(()), true));
    });
}
