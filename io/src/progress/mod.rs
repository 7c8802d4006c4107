//! The progress page: a writer publishes one number for each shard there, and wakes other processes.
//!
//! Every writer has one, so it must leave nothing behind and must never fault. It is therefore no file:
//!
//! - The memory is a System V segment that is marked for removal at once. It ends with its last user, and
//!   nobody can truncate it.
//! - Readers find it through a lock on the data directory, whose range is the segment's id and a token. The
//!   lock ends with the writer, takes no disk space, and is in no copy of the directory.
//!
//! Readers attach it read-only. `docs/internals/format.md`, "Progress page", has the layout.

mod reader;
mod segment;
mod watcher;
mod writer;

pub use reader::{ProgressFinder, ProgressReader, Seen};
pub use watcher::Watcher;
pub use writer::ProgressWriter;

#[cfg(test)]
mod tests {
    use std::sync::{Arc, mpsc};
    use std::task::{Wake, Waker};
    use std::time::Duration;

    use super::*;
    use crate::DirLock;

    const NEVER: Duration = Duration::from_secs(3600);

    struct Report(mpsc::Sender<()>);

    impl Wake for Report {
        fn wake(self: Arc<Self>) {
            let _ = self.0.send(());
        }
    }

    fn start(root: &std::path::Path) -> (DirLock, ProgressWriter) {
        let (lock, page) = (DirLock::acquire(root, NEVER).unwrap(), ProgressWriter::create(2).unwrap());
        page.announce(&lock).unwrap();
        (lock, page)
    }

    #[test]
    fn a_page_is_found_only_in_its_directory_and_while_its_writer_holds_the_lock() {
        // A program that another test starts holds a copy of the writer's lock until its `exec`.
        if crate::isolation::ran_in_child() {
            return;
        }
        let (dir, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let mut finder = ProgressFinder::open(dir.path(), 2).unwrap();
        assert!(finder.find().is_none());
        let (lock, writer) = start(dir.path());
        writer.set(1, 7);
        let first = finder.find().unwrap();
        assert_eq!((Vec::from_iter(first.values()), first.readers()), (vec![0, 7], 1));
        assert!(ProgressFinder::open(other.path(), 2).unwrap().find().is_none());
        assert!(ProgressFinder::open(dir.path(), 3).unwrap().find().is_none());
        drop((lock, writer));
        assert!(finder.find().is_none());
        let _next = start(dir.path());
        assert_ne!(finder.find().unwrap().token(), first.token());
    }

    #[test]
    fn the_memory_ends_with_its_last_user() {
        if crate::isolation::ran_in_child() {
            return;
        }
        let dir = tempfile::tempdir().unwrap();
        let (_lock, writer) = start(dir.path());
        let find = || ProgressFinder::open(dir.path(), 2).unwrap().find();
        let reader = find().unwrap();
        drop(writer);
        assert!(find().is_some());
        drop(reader);
        assert!(find().is_none());
    }

    #[test]
    fn one_wake_reaches_every_watcher_and_so_does_a_change_before_the_wait() {
        let dir = tempfile::tempdir().unwrap();
        let (_lock, writer) = start(dir.path());
        let page = ProgressFinder::open(dir.path(), 2).unwrap().find().unwrap();
        let watchers = [(); 3].map(|()| Watcher::start().unwrap());
        let (report, woken) = mpsc::channel();
        let waker = Waker::from(Arc::new(Report(report)));
        for is_late in [false, true] {
            let seen = Seen::of(page.clone());
            let watch = || watchers.iter().for_each(|it| it.watch(0, Some(seen.clone()), NEVER, &waker));
            if !is_late {
                watch();
                assert!(woken.try_recv().is_err());
            }
            writer.mark_changed();
            writer.wake();
            if is_late {
                watch();
            }
            assert_eq!(woken.iter().take(3).count(), 3);
        }
        watchers[0].watch(0, None, Duration::ZERO, &waker);
        woken.recv().unwrap();
    }
}
