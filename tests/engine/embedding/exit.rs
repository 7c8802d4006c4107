//! A thread uses the log while it exits, and a program ends without closing it.

use thalweg::internal::{block_on, burst};
use thalweg::{AppendError, Config, Engine, Offset, OwnedShard, ReadFrom, SharedReader};
use thalweg_io::exiting::run_then_at_exit;
use thalweg_tests::Directory;

#[test]
fn an_exiting_thread_appends_reads_trims_and_closes() {
    let directory = Directory::new();
    let path = directory.path();
    run_then_at_exit(move || {
        let engine = Engine::open(Config::small(&path)).unwrap();
        let p = engine.create("p", Default::default()).unwrap();
        let work = move || {
            p.append_blocking("blocking").unwrap();
            block_on(p.append("awaited")).unwrap();
            burst(|| p.append("burst")).wait().unwrap();
            p.trim(Offset(1)).wait().unwrap();
            p.read(ReadFrom::Earliest).next().unwrap().unwrap();
            SharedReader::open(&path, "p", ReadFrom::Earliest).unwrap().next().unwrap().unwrap();
            drop(p.append("left to the close"));
        };
        work();
        move || {
            work();
            engine.close().unwrap();
        }
    });
    assert_eq!(
        thalweg::LogView::open(directory.path()).and_then(|view| view.partitions()).unwrap()[0].flushed,
        Offset(8)
    );
}

#[test]
fn an_exiting_thread_drives_its_own_shard_and_does_not_wait_for_itself() {
    let directory = Directory::new();
    let config = Config::small(directory.path());
    run_then_at_exit(move || {
        let mut shard = OwnedShard::open(config).unwrap();
        let p = shard.block_on(shard.log().start_create("p", Default::default())).unwrap();
        let append = move || assert_eq!(block_on(p.append("x")), Err(AppendError::WouldWaitForItself));
        append();
        move || {
            append();
            shard.close().unwrap();
        }
    });
    assert_eq!(
        thalweg::LogView::open(directory.path()).and_then(|view| view.partitions()).unwrap()[0].flushed,
        Offset(2)
    );
}

fn stored(path: &std::path::Path) -> usize {
    let engine = Engine::open(Config::small(path)).unwrap();
    engine.partition("p").unwrap().read(ReadFrom::Earliest).to_end().records().count()
}

#[test]
fn a_process_that_exits_stores_its_appends() {
    const DIRECTORY: &str = "THALWEG_EXITING_IN";
    if let Some(path) = std::env::var_os(DIRECTORY) {
        let engine = Engine::open(Config::small(path)).unwrap();
        let p = engine.create("p", Default::default()).unwrap();
        (0..500).for_each(|_| drop(p.append("queued")));
        let mut appender = p.appender().unwrap();
        (0..10_000).for_each(|_| _ = appender.append("buffered").unwrap());
        std::process::exit(0);
    }
    let directory = Directory::new();
    let mut child = std::process::Command::new(std::env::current_exe().unwrap());
    child.args(["--exact", std::thread::current().name().unwrap()]).env(DIRECTORY, directory.path());
    assert!(child.output().unwrap().status.success());
    assert_eq!(stored(&directory.path()), 10_500);
}

#[test]
fn dropping_an_owned_shard_stores_its_appends() {
    let directory = Directory::new();
    let mut shard = OwnedShard::open(Config::small(directory.path())).unwrap();
    let p = shard.block_on(shard.log().start_create("p", Default::default())).unwrap();
    let mut appender = shard.block_on(p.start_appender(None)).unwrap();
    (0..1000).for_each(|_| _ = appender.append("buffered").unwrap());
    drop(shard);
    assert_eq!(stored(&directory.path()), 1000);
}
