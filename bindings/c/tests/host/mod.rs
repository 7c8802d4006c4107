//! The engine leaves its host alone: signals, cores, `mlockall` and `fork`. These tests of the Rust API are
//! here because a host needs `unsafe` for all of that.
//!
//! Each runs in a process of its own, because a fork would copy the locks that other tests hold.

use std::io::{Read, Write, pipe};
use std::os::unix::process::ExitStatusExt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::process::ExitStatus;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use thalweg_io::isolation::ran_in_child;

use thalweg::config::{BackendSetting, CommitSetting};
use thalweg::internal::{LogExt, block_on};
use thalweg::{
    AppendError, AttachError, Config, ControlError, Engine, FetchError, Offset, OwnedShard, Partition,
    ReadFrom, SharedReader,
};
use thalweg_io::pin::Claim;
use thalweg_remote::internal::leases::{Embedded, Metadata, Put};
use thalweg_remote::internal::tier::TierExt;
use thalweg_remote::modes::{ObjectLog, PartitionOptions, StorageMode};
use thalweg_remote::store::Memory;
use thalweg_remote::subscriptions::DurableLog;
use thalweg_remote::tier::{Tier, TierError};

const FORKED: AppendError = AppendError::Forked;

#[must_use]
struct Child(libc::pid_t);

fn fork(work: impl FnOnce()) -> Child {
    // SAFETY: the child runs only `work`, and glibc's allocator works there.
    unsafe {
        let pid = libc::fork();
        assert!(pid >= 0);
        if pid == 0 {
            libc::alarm(300);
            libc::_exit(catch_unwind(AssertUnwindSafe(work)).is_err().into());
        }
        Child(pid)
    }
}

impl Child {
    fn wait(self) -> ExitStatus {
        let mut status = 0;
        // SAFETY: the pointer is valid.
        assert_eq!(unsafe { libc::waitpid(self.0, &raw mut status, 0) }, self.0);
        ExitStatus::from_raw(status)
    }

    #[track_caller]
    fn succeeds(self) {
        let status = self.wait();
        assert!(status.success(), "{status}");
    }
}

/// With a ring, which holds the directory's lock too.
fn config(dir: &Path) -> Config {
    let mut config = Config::small(dir);
    config.threads.backend = BackendSetting::Auto;
    config
}

fn open(config: Config) -> (Engine, Partition) {
    let engine = Engine::open(config).unwrap();
    let events = engine.open_or_create("events", Default::default()).unwrap();
    events.append_blocking("opened").unwrap();
    (engine, events)
}

fn attach(dir: &Path) -> SharedReader {
    SharedReader::attach(dir, "events", ReadFrom::Earliest).unwrap()
}

#[test]
fn the_host_receives_a_signal_that_it_blocks_after_opening() {
    if ran_in_child() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let host = fork(|| {
        let (engine, _) = open(config(dir.path()));
        engine.share_tail(0).unwrap();
        let small = tempfile::tempdir().unwrap();
        let _with_workers = open(Config::small(small.path()));
        let _others = (attach(dir.path()), Engine::open_in_memory(Config::small("memory")).unwrap());
        // SAFETY: the pointers are valid, and the empty set is all zeros.
        unsafe {
            let (mut set, mut received) = (std::mem::zeroed(), 0);
            libc::sigaddset(&raw mut set, libc::SIGTERM);
            libc::pthread_sigmask(libc::SIG_BLOCK, &raw const set, std::ptr::null_mut());
            libc::kill(libc::getpid(), libc::SIGTERM);
            libc::sigwait(&raw const set, &raw mut received);
            assert_eq!(received, libc::SIGTERM);
        }
    });
    host.succeeds();
}

#[test]
fn processes_take_different_cores_and_a_dead_one_frees_its_own() {
    if ran_in_child() {
        return;
    }
    // No engine and no other test claims these.
    let cores = [0, 1, 2].map(|core| ((std::process::id() as usize) << 16) + core);
    let _first = Claim::least_used(&cores, 1);
    for _ in 0..2 {
        let other = fork(|| {
            let claim = std::mem::ManuallyDrop::new(Claim::least_used(&cores, 3));
            assert_eq!(claim.cores(), [cores[1], cores[2], cores[0]]);
        });
        other.succeeds();
    }
}

fn status(name: &str, radix: u32) -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix(name)).unwrap();
    u64::from_str_radix(line.split_whitespace().next().unwrap(), radix).unwrap()
}

#[test]
fn mlockall_before_or_after_opening_locks_only_what_is_used() {
    const CAP_IPC_LOCK: u64 = 1 << 14;
    if ran_in_child() {
        return;
    }
    if status("CapEff:", 16) & CAP_IPC_LOCK == 0 {
        return writeln!(std::io::stderr(), "!! NOT RUN: mlockall (it needs CAP_IPC_LOCK)").unwrap();
    }
    let lock = |flags| {
        // SAFETY: it takes no pointer.
        assert_eq!(unsafe { libc::mlockall(flags) }, 0);
        status("RssAnon:", 10) >> 10
    };
    let dir = tempfile::tempdir().unwrap();
    for future in [libc::MCL_FUTURE, 0] {
        let host = fork(|| {
            let mut config = Config::new(dir.path());
            (config.commit.strategy, config.wal.file_bytes) = (CommitSetting::Dsync, 4 << 20);
            let before = lock(libc::MCL_CURRENT | future);
            let _log = open(config);
            let grown = lock(libc::MCL_CURRENT) - before;
            assert!(grown <= 32, "{grown} MiB");
        });
        host.succeeds();
    }
}

fn every_call_fails(engine: Engine, events: &Partition) {
    assert_eq!(events.append_blocking("child"), Err(FORKED));
    assert_eq!(events.append("child").spin(), Err(FORKED));
    assert_eq!(engine.append_atomic(vec![(events.clone(), "child".into())]).wait(), Err(FORKED));
    assert_eq!(events.trim(Offset(1)).wait(), Err(ControlError::Append(FORKED)));
    assert_eq!(engine.start_create("new", Default::default()).wait().unwrap_err(), FORKED.into());
    assert_eq!(engine.delete("events"), Err(FORKED.into()));
    assert_eq!(events.get(Offset(0)).wait().unwrap_err().source, FetchError::Ended(FORKED));
    assert!(events.to_replica().wait().is_err() && engine.share_tail(0).is_err());
    assert!(events.describe().wait().is_none() && engine.partitions().is_empty());
    assert_eq!(engine.close(), Err(FORKED));
}

#[test]
fn a_child_of_a_busy_parent_gets_errors_and_writes_nothing() {
    if ran_in_child() {
        return;
    }
    let (dir, is_done) = (tempfile::tempdir().unwrap(), AtomicBool::new(false));
    let (engine, events) = open(config(dir.path()));
    let idle = engine.create("idle", Default::default()).unwrap();
    let (mut feed, mut waiting) = (engine.feed(0, 1 << 20).unwrap(), idle.read(ReadFrom::Latest));
    let mut engine = Some(engine);
    let (statuses, appended) = std::thread::scope(|scope| {
        let append = || (!is_done.load(Ordering::Relaxed)).then(|| events.append_blocking("parent").unwrap());
        let load = scope.spawn(move || std::iter::from_fn(append).count());
        let statuses = [(); 30].map(|()| {
            let ticket = events.append("parent");
            let child = fork(|| {
                assert_eq!(ticket.wait(), Err(FORKED));
                assert_eq!(waiting.spin_next().unwrap().unwrap_err(), FetchError::Ended(FORKED));
                assert!(feed.wait().is_none());
                every_call_fails(engine.take().unwrap(), &events);
            });
            child.wait()
        });
        is_done.store(true, Ordering::Relaxed);
        (statuses, load.join().unwrap())
    });
    assert!(statuses.iter().all(ExitStatus::success), "{statuses:?}");
    engine.unwrap().close().unwrap();
    let (_engine, events) = open(config(dir.path()));
    let stored = events.read(ReadFrom::Earliest).to_end().records().flatten().count();
    assert_eq!(stored, 2 + statuses.len() + appended);
}

#[test]
fn a_child_spares_its_parents_shard_and_can_read_it_and_open_another_log() {
    if ran_in_child() {
        return;
    }
    let [dir, other] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let mut shard = OwnedShard::open(config(dir.path())).unwrap();
    let events = shard.block_on(shard.log().start_create("events", Default::default())).unwrap();
    shard.log().share_tail(0).unwrap();
    shard.block_on(events.append("before")).unwrap();
    let (queued, inherited, mut shard) = (events.append("queued"), attach(dir.path()), Some(shard));
    let child = fork(|| {
        let mut shard = shard.take().unwrap();
        assert!(!shard.turn());
        shard.park();
        assert_eq!(shard.block_on(events.append("child")), Err(FORKED));
        assert_eq!(shard.close(), Err(FORKED));
        assert_eq!([inherited, attach(dir.path())].map(|it| it.to_end().flatten().count()), [1, 1]);
        open(config(other.path())).0.close().unwrap();
    });
    child.succeeds();
    assert_eq!(shard.as_mut().unwrap().block_on(queued).unwrap().base_offset, Offset(1));
    assert_eq!(attach(dir.path()).to_end().flatten().count(), 2);
}

#[test]
fn a_child_cannot_use_its_parents_appender() {
    if ran_in_child() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let (engine, events) = open(config(dir.path()));
    let mut inherited = Some(events.appender().unwrap());
    inherited.as_mut().unwrap().claim(Default::default(), 6).unwrap().copy_from_slice(b"parent");
    let child = fork(|| {
        let mut appender = inherited.take().unwrap();
        let (published, waited) = (appender.publish(6), appender.durability().wait(Offset(1)));
        let appended = [appender.append("child"), appender.try_append("child"), appender.close()];
        assert!([published, waited].iter().chain(&appended).all(|result| *result == Err(FORKED)));
        assert_eq!(events.appender().unwrap_err(), FORKED);
    });
    child.succeeds();
    let mut appender = inherited.unwrap();
    assert_eq!((appender.publish(6), appender.close()), (Ok(Offset(1)), Ok(Offset(2))));
    assert_eq!(events.get(Offset(1)).wait().unwrap().unwrap().value.unwrap(), "parent");
    engine.close().unwrap();
}

#[track_caller]
fn assert_forked<T>(result: Result<T, impl ToString>) {
    let Err(error) = result else { panic!("it succeeded") };
    let message = error.to_string();
    assert!(message.contains(&FORKED.to_string()), "{message}");
}

#[test]
fn a_child_gets_errors_from_an_object_log() {
    if ran_in_child() {
        return;
    }
    let diskless = PartitionOptions::new(StorageMode::Diskless);
    let log = ObjectLog::open(Arc::new(Memory::default()), Default::default()).unwrap();
    let events = log.partition("events", diskless).wait().unwrap();
    let mut inherited = Some((log, events.append("before")));
    let child = fork(|| {
        let (log, pending) = inherited.take().unwrap();
        assert_forked(pending.wait());
        assert_forked(events.append("child").wait());
        assert_forked(events.flush().wait());
        assert_forked(log.partition("new", diskless).wait());
        assert!(events.subscription("child").position().wait().is_err());
        assert!(log.partitions().is_empty() && log.stats().is_empty());
        assert_forked(log.close());
    });
    child.succeeds();
    let (log, pending) = inherited.unwrap();
    assert_eq!(pending.wait().unwrap(), Offset(0)..Offset(1));
    assert_eq!(events.append("after").wait().unwrap(), Offset(1)..Offset(2));
    log.close().unwrap();
}

#[test]
fn a_child_gets_errors_from_tiered_storage_and_the_metadata_store() {
    if ran_in_child() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let (engine, _) = open(config(dir.path()));
    let [store, copy] = [(); 2].map(|()| Arc::new(Memory::default()));
    let tier = Tier::start(&engine, store, copy, Default::default(), false).unwrap();
    let mut inherited = Some((tier, Embedded::open(&engine).unwrap()));
    let child = fork(|| {
        let (tier, metadata) = inherited.take().unwrap();
        assert!(matches!(block_on(tier.flush()), Err(TierError::Stopped)));
        assert!(matches!(block_on(tier.check_owner()), Err(TierError::Stopped)));
        assert_forked(block_on(metadata.put_if(Put::new("/key", "child"), &[])));
        assert_forked(block_on(metadata.get("/key")));
    });
    child.succeeds();
    let (tier, metadata) = inherited.unwrap();
    block_on(tier.flush()).unwrap();
    assert!(block_on(metadata.get("/key")).unwrap().is_none());
    block_on(metadata.put_if(Put::new("/key", "parent"), &[])).unwrap();
}

#[test]
fn a_child_keeps_no_lock_after_its_parent_has_closed_the_log_or_was_killed() {
    if ran_in_child() {
        return;
    }
    child_keeps_no_lock(config);
    child_keeps_no_lock(|dir| Config::small(dir));
}

fn child_keeps_no_lock(config: fn(&Path) -> Config) {
    let dir = tempfile::tempdir().unwrap();
    let [(mut started, mut start), (mut stopped, mut stop)] = [(); 2].map(|()| pipe().unwrap());
    let parent = fork(|| {
        let mut open_and_fork = || {
            let (engine, _) = open(config(dir.path()));
            engine.share_tail(0).unwrap();
            let _worker = fork(|| start.write_all(&[0]).and_then(|()| stopped.read_exact(&mut [0])).unwrap());
            started.read_exact(&mut [0]).unwrap();
            engine
        };
        open_and_fork().close().unwrap();
        let _engine = open_and_fork();
        // SAFETY: it takes no pointer.
        unsafe { libc::raise(libc::SIGKILL) };
    });
    let status = parent.wait();
    let attached = SharedReader::attach(dir.path(), "events", ReadFrom::Earliest);
    // The kernel ends the killed parent's ring in the background.
    let locked = thalweg_io::DirLock::acquire(dir.path(), std::time::Duration::from_secs(120)).map(drop);
    stop.write_all(&[0; 2]).unwrap();
    assert_eq!(status.signal(), Some(libc::SIGKILL));
    assert!(matches!(attached, Err(AttachError::NotShared(_))), "{attached:?}");
    locked.unwrap();
    let (_engine, events) = open(config(dir.path()));
    assert_eq!(events.flush().wait().unwrap(), Offset(3));
}
