//! The threads of the blocking backend. A FIFO stands for a hung disk: opening it waits for a writer.

use std::fs;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::fs::{CWD, Mode, OFlags};
use thalweg_io::isolation::ran_in_child;
use thalweg_io::{
    AlignedBuf, BLOCK, Backend, BlockingBackend, CommitStrategy, DirLock, Durability, FileId, Op, OpenMode,
    Pending, Reactor, pin,
};

fn open(root: &Path) -> (Reactor<BlockingBackend>, FileId) {
    let reactor = Reactor::new(BlockingBackend::open(root, CommitStrategy::Dsync).unwrap());
    let (file, _) = reactor.block_on(reactor.open("data", OpenMode::CreateNew)).unwrap();
    rustix::fs::mkfifoat(CWD, root.join("fifo"), Mode::RWXU).unwrap();
    (reactor, file)
}

fn commit_and_read(reactor: &Reactor<BlockingBackend>, file: FileId) {
    let write = reactor.write(file, 0, AlignedBuf::padded(&[7; BLOCK]), Durability::Durable);
    reactor.block_on(write).1.unwrap();
    let (buf, len) = reactor.block_on(reactor.read(file, 0, AlignedBuf::zeroed(BLOCK)));
    assert_eq!(buf[..len.unwrap()], [7; BLOCK]);
}

fn hang(reactor: &Reactor<BlockingBackend>) -> Pending<BlockingBackend> {
    let pending = reactor.start(Op::Open { path: "fifo".into(), mode: OpenMode::Read });
    reactor.poll_io();
    pending
}

/// No call hangs while the result is open.
fn thaw(root: &Path) -> impl AsFd + use<> {
    rustix::fs::open(root.join("fifo"), OFlags::RDWR, Mode::empty()).unwrap()
}

/// The folders in `/proc` of this process's threads whose names start with `prefix`.
fn threads(prefix: &str) -> Vec<PathBuf> {
    let all = fs::read_dir("/proc/self/task").unwrap().map(|entry| entry.unwrap().path());
    all.filter(|it| fs::read_to_string(it.join("comm")).is_ok_and(|name| name.starts_with(prefix))).collect()
}

fn status(thread: &Path, name: &str) -> String {
    let status = fs::read_to_string(thread.join("status")).unwrap();
    status.lines().find_map(|line| line.strip_prefix(name)).unwrap().trim().to_owned()
}

#[test]
fn commits_and_reads_go_on_while_any_number_of_other_operations_hang() {
    let dir = tempfile::tempdir().unwrap();
    let (reactor, file) = open(dir.path());
    let mut hung = Vec::from_iter((0..100).map(|_| hang(&reactor)));
    commit_and_read(&reactor, file);
    assert!(hung.iter_mut().all(|pending| pending.try_take().is_none()));
    let _thawed = thaw(dir.path());
    for pending in hung {
        assert!(reactor.block_on(pending).result.unwrap_err().to_string().contains("not a regular file"));
    }
}

#[test]
fn an_operation_keeps_its_file_although_that_is_closed_and_its_id_reused() {
    let dir = tempfile::tempdir().unwrap();
    let (reactor, file) = open(dir.path());
    let hung = Vec::from_iter((0..100).map(|_| hang(&reactor)));
    let allocate = reactor.start(Op::Allocate { file, len: BLOCK as u64 });
    let _close = reactor.start(Op::Close { file });
    let other = reactor.start(Op::Open { path: "other".into(), mode: OpenMode::CreateNew });
    reactor.poll_io();
    let _thawed = thaw(dir.path());
    [allocate, other]
        .map(|pending| reactor.block_on(pending).result)
        .into_iter()
        .for_each(|it| _ = it.unwrap());
    let lengths = ["data", "other"].map(|name| fs::metadata(dir.path().join(name)).unwrap().len());
    assert_eq!(lengths, [BLOCK as u64, 0]);
    // A worker that reached the FIFO after its writer had closed would hang again.
    hung.into_iter().for_each(|pending| drop(reactor.block_on(pending)));
}

#[test]
fn a_dropped_backend_keeps_the_lock_until_its_last_call_has_ended() {
    // A program that another test starts holds a copy of the lock until its `exec`.
    if ran_in_child() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let (locked, is_locked) = std::sync::mpsc::channel();
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let (reactor, _) = open(dir.path());
            let lock = DirLock::acquire(dir.path(), Duration::ZERO).unwrap();
            reactor.with_backend(|backend| backend.hold(lock.as_fd())).unwrap();
            drop((lock, hang(&reactor)));
            locked.send(()).unwrap();
        });
        is_locked.recv().unwrap();
        let taken = DirLock::acquire(dir.path(), Duration::from_millis(100));
        let _thawed = thaw(dir.path());
        assert!(taken.is_err(), "the lock was free during a call");
        DirLock::acquire(dir.path(), Duration::from_secs(120)).unwrap();
    });
}

#[test]
fn threads_start_on_demand_and_end_when_they_are_idle() {
    if ran_in_child() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let (reactor, file) = open(dir.path());
    assert_eq!(threads("thalweg-commit").len() + threads("thalweg-read").len(), 0);
    for _ in 0..2 {
        (0..50).for_each(|_| commit_and_read(&reactor, file));
        assert!(threads("thalweg-commit").len() <= 1, "one commit at a time needs one thread");
        let have_ended = (0..1200).any(|_| {
            std::thread::sleep(Duration::from_millis(100));
            threads("thalweg-").is_empty()
        });
        assert!(have_ended);
    }
}

#[test]
fn only_commits_stay_on_the_core_of_the_shard_and_no_thread_takes_signals() {
    if ran_in_child() {
        return;
    }
    let (dir, cores) = (tempfile::tempdir().unwrap(), pin::allowed_cores().unwrap());
    let (own, other) = (cores[0], cores[cores.len() - 1]);
    pin::pin_to(own).unwrap();
    let (reactor, file) = open(dir.path());
    reactor.with_backend(|backend| backend.set_worker_cores(&[other]));
    commit_and_read(&reactor, file);
    for (name, core) in [("thalweg-commit", own), ("thalweg-read", other)] {
        let thread = &threads(name)[0];
        assert_eq!(status(thread, "Cpus_allowed_list:"), core.to_string());
        let blocked = u64::from_str_radix(&status(thread, "SigBlk:"), 16).unwrap();
        assert_ne!(blocked & 1 << (libc::SIGTERM - 1), 0);
    }
}

#[test]
fn the_workers_of_a_programs_own_loop_leave_its_core() {
    if ran_in_child() {
        return;
    }
    let (dir, cores) = (tempfile::tempdir().unwrap(), pin::allowed_cores().unwrap());
    pin::pin_to(cores[0]).unwrap();
    let (reactor, file) = open(dir.path());
    reactor.with_backend(|backend| backend.unpin_workers());
    commit_and_read(&reactor, file);
    let allowed = status(&threads("thalweg-commit")[0], "Cpus_allowed_list:");
    assert!(cores.len() == 1 || allowed != cores[0].to_string(), "{allowed}");
}
