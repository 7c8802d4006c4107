//! The contract on the backends that use a real file system.

use std::time::Duration;

use thalweg_io::{Backend, BlockingBackend, CommitStrategy, DirLock, MemoryBackend, UringBackend};

use crate::contract;
use crate::contract::{Case, parking, polling};

fn uring_dsync(case: Case<UringBackend>) {
    parking(case, |root| UringBackend::open(root, CommitStrategy::Dsync));
}

fn uring_write_then_sync(case: Case<UringBackend>) {
    parking(case, |root| UringBackend::open(root, CommitStrategy::WriteThenSync));
}

fn uring_polling(case: Case<UringBackend>) {
    polling(case, |root| UringBackend::open(root, CommitStrategy::WriteThenSync));
}

fn blocking_dsync(case: Case<BlockingBackend>) {
    parking(case, |root| BlockingBackend::open(root, CommitStrategy::Dsync));
}

fn blocking_write_then_sync(case: Case<BlockingBackend>) {
    parking(case, |root| BlockingBackend::open(root, CommitStrategy::WriteThenSync));
}

fn blocking_polling(case: Case<BlockingBackend>) {
    polling(case, |root| BlockingBackend::open(root, CommitStrategy::Dsync));
}

fn blocking_without_threads(case: Case<BlockingBackend>) {
    parking(case, BlockingBackend::without_threads);
}

fn in_memory(case: Case<MemoryBackend>) {
    parking(case, |_| MemoryBackend::new());
}

contract!(in_memory);
contract!(uring_dsync);
contract!(uring_write_then_sync);
contract!(uring_polling);
contract!(blocking_dsync);
contract!(blocking_write_then_sync);
contract!(blocking_polling);
contract!(blocking_without_threads);

mod real_time {
    use super::*;

    contract!(@real_time in_memory);
    contract!(@real_time uring_dsync);
    contract!(@real_time uring_write_then_sync);
    contract!(@real_time uring_polling);
    contract!(@real_time blocking_dsync);
    contract!(@real_time blocking_write_then_sync);
    contract!(@real_time blocking_polling);
    contract!(@real_time blocking_without_threads);
}

#[test]
fn a_dropped_backend_waits_for_its_writes() {
    for strategy in [CommitStrategy::Dsync, CommitStrategy::WriteThenSync] {
        let dir = tempfile::tempdir().unwrap();
        contract::dropped_with_writes_in_flight(UringBackend::open(dir.path(), strategy).unwrap());
        let dir = tempfile::tempdir().unwrap();
        contract::dropped_with_writes_in_flight(BlockingBackend::open(dir.path(), strategy).unwrap());
    }
}

#[test]
fn a_ring_keeps_the_lock_that_it_holds() {
    use std::os::fd::AsFd;
    let dir = tempfile::tempdir().unwrap();
    let lock = DirLock::acquire(dir.path(), Duration::ZERO).unwrap();
    let mut backend = UringBackend::open(dir.path(), CommitStrategy::Dsync).unwrap();
    backend.hold(lock.as_fd()).unwrap();
    drop(lock);
    assert!(DirLock::acquire(dir.path(), Duration::ZERO).is_err());
    drop(backend);
    DirLock::acquire(dir.path(), Duration::ZERO).unwrap();
}

#[test]
fn a_ring_keeps_its_workers_where_they_are_put() {
    let dir = tempfile::tempdir().unwrap();
    let mut backend = UringBackend::open(dir.path(), CommitStrategy::Dsync).unwrap();
    backend.set_worker_cores(&thalweg_io::pin::allowed_cores().unwrap()).unwrap();
    assert!(backend.set_worker_cores(&[usize::MAX]).is_err());
    assert!(backend.free_bytes().is_none_or(|bytes| bytes > 0));
}
