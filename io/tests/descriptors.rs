//! A process that has closed its standard streams gets none of the log's descriptors in their place.

use std::time::Duration;

use thalweg_io::isolation::ran_in_child;
use thalweg_io::shared::{RingReader, RingWriter};
use thalweg_io::{Backend, BlockingBackend, CommitStrategy, DirLock, OpenMode, Reactor, UringBackend, Wake};

/// Runs `open` with the streams closed, and checks what has their numbers afterwards.
#[track_caller]
fn check<T>(open: impl FnOnce() -> T) -> T {
    // SAFETY: this process runs one test, and nothing in it owns the standard streams.
    let saved = [0, 1, 2].map(|fd| unsafe { (fd, libc::fcntl(fd, libc::F_DUPFD, 3), libc::close(fd)) });
    let opened = open();
    let found = saved.map(|(fd, copy, _)| {
        let target = std::fs::read_link(format!("/proc/self/fd/{fd}")).unwrap_or_default();
        // SAFETY: as above, and the buffer has that one byte.
        let (written, _) = unsafe { (libc::write(fd, b"x".as_ptr().cast(), 1), libc::dup2(copy, fd)) };
        (target, written)
    });
    assert_eq!(found, [(); 3].map(|()| ("/dev/null".into(), -1)));
    opened
}

fn check_files<B: Backend>(backend: B) {
    let reactor = Reactor::new(backend);
    for mode in [OpenMode::CreateNew, OpenMode::ReadWrite, OpenMode::Read] {
        check(|| reactor.block_on(reactor.open(B::NAME, mode))).unwrap();
    }
}

#[test]
fn closed_streams_are_not_reused() {
    if ran_in_child() {
        return;
    }
    let directory = tempfile::tempdir().unwrap();
    let root = directory.path();
    check(|| DirLock::acquire(root, Duration::ZERO)).unwrap();
    check(Wake::new).unwrap();
    let _ring = check(|| RingWriter::create(root, "RING", 4096)).unwrap();
    check(|| RingReader::open(root, "RING")).unwrap().unwrap();
    check_files(check(|| BlockingBackend::open(root, CommitStrategy::Dsync)).unwrap());
    check_files(check(|| UringBackend::open(root, CommitStrategy::Dsync)).unwrap());
}
