//! The writer's progress page: it proves commits durable, and wakes the readers that wait.

use std::pin::pin;
use std::sync::{Arc, mpsc};
use std::task::{Context, Poll, Wake, Waker};

use thalweg::{Config, Engine, LogView, NamedReader, Offset, ReadFrom, SharedReader};
use thalweg_io::isolation::ran_in_child;
use thalweg_tests::Directory;

struct Report(mpsc::Sender<()>);

impl Wake for Report {
    fn wake(self: Arc<Self>) {
        let _ = self.0.send(());
    }
}

/// Checks that `poll` waits, runs `append`, and from then on polls only after a wake.
fn woken_by<T>(append: impl FnOnce(), mut poll: impl FnMut(&mut Context<'_>) -> Poll<T>) -> T {
    let (report, woken) = mpsc::channel();
    let waker = Waker::from(Arc::new(Report(report)));
    let context = &mut Context::from_waker(&waker);
    assert!(poll(context).is_pending());
    append();
    loop {
        woken.recv().unwrap();
        if let Poll::Ready(value) = poll(context) {
            return value;
        }
    }
}

fn open(directory: &Directory) -> Engine {
    let engine = Engine::open(Config::small(directory.path()).with_shards(2)).unwrap();
    ["p", "q"].into_iter().for_each(|name| _ = engine.open_or_create(name, Default::default()).unwrap());
    engine
}

#[test]
fn every_kind_of_reader_is_woken_through_restarts_with_and_without_a_ring() {
    let directory = Directory::new();
    let (path, from) = (directory.path(), ReadFrom::Earliest);
    drop(open(&directory));
    let mut shared = SharedReader::open(&path, "p", from).unwrap();
    let mut named = NamedReader::open(&path, "p", path.with_file_name("positions"), "n", from).unwrap();
    for (round, shares_tail) in [false, true, false].into_iter().enumerate() {
        let engine = open(&directory);
        if shares_tail {
            engine.share_tail(0).unwrap();
        }
        let [p, q] = ["p", "q"].map(|name| engine.partition(name).unwrap());
        let parts = || vec![(p.clone(), "left".into()), (q.clone(), "right".into())];
        let append = || _ = engine.append_atomic(parts()).wait().unwrap();
        let first = Offset(3 * round as u64);
        let batch = woken_by(append, |context| shared.poll_next(context)).unwrap().unwrap();
        assert_eq!((batch.base_offset(), named.next().unwrap().unwrap().base_offset()), (first, first));

        named.store(first + 1).unwrap();
        let batch = woken_by(append, |context| named.poll_next(context)).unwrap().unwrap();
        assert_eq!(batch.base_offset(), shared.next().unwrap().unwrap().base_offset());

        let mut reader = shared.view().partition("q").unwrap().read(ReadFrom::Offset(first + 2));
        shared.view().refresh().unwrap();
        let mut next = pin!(reader.next_batch());
        let batch = woken_by(append, |context| next.as_mut().poll(context)).unwrap().unwrap();
        assert_eq!(batch.base_offset(), first + 2);
        assert!(shared.next().unwrap().is_ok() && named.next().unwrap().is_ok());
    }
}

#[test]
fn a_view_beside_a_writer_does_not_search_the_unused_wal_and_the_page_is_no_file() {
    if ran_in_child() {
        return;
    }
    let bytes_read = || {
        let counters = std::fs::read_to_string("/proc/self/io").unwrap();
        counters.lines().find_map(|line| line.strip_prefix("rchar: ")).unwrap().parse::<u64>().unwrap()
    };
    let directory = Directory::new();
    let mut config = Config::small(directory.path());
    config.wal.file_bytes = 8 << 20;
    let engine = Engine::open(config).unwrap();
    engine.create("p", Default::default()).unwrap().append_blocking("record").unwrap();
    let before = bytes_read();
    assert_eq!(LogView::open(directory.path()).unwrap().describe("p").unwrap().flushed, Offset(1));
    let read = bytes_read() - before;
    assert!(read < 2 << 20, "{read} B were read");
    let names = std::fs::read_dir(directory.path()).unwrap().map(|entry| entry.unwrap().file_name());
    let mut names = Vec::from_iter(names);
    names.sort();
    assert_eq!(names, ["LOCK", "SUPERBLOCK", "shard-0"]);
}
