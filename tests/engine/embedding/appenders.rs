//! An appender beside other threads, and the readers outside its engine.

use thalweg::{AppendError, BatchView, Config, Engine, LogView, Offset, ReadFrom, SharedReader};
use thalweg_tests::Directory;

/// They fill more than a WAL file.
const RECORDS: u64 = 15_000;

fn value(offset: u64) -> Vec<u8> {
    offset.to_le_bytes().repeat(10)
}

#[track_caller]
fn check<E: std::fmt::Debug>(batches: impl Iterator<Item = Result<BatchView, E>>) {
    let mut next = 0;
    for batch in batches.map(Result::unwrap) {
        for record in batch.records().map(Result::unwrap) {
            assert_eq!((record.offset.0, record.value()), (next, Some(&*value(next))));
            next += 1;
        }
    }
    assert_eq!(next, RECORDS);
}

#[test]
fn a_view_the_shared_tail_and_a_backup_have_an_appenders_records() {
    let (directory, backup) = (Directory::new(), Directory::new());
    let engine = Engine::open(Config::small(directory.path())).unwrap();
    engine.share_tail(4 << 20).unwrap();
    let mut appender = engine.create("p", Default::default()).unwrap().appender().unwrap();
    let mut tail = SharedReader::attach(directory.path(), "p", ReadFrom::Latest).unwrap();
    let view = LogView::open(directory.path()).unwrap();
    (0..RECORDS).for_each(|offset| assert_eq!(appender.append(&value(offset)), Ok(Offset(offset))));
    assert_eq!(appender.flush(), Ok(Offset(RECORDS)));
    check(std::iter::from_fn(|| (tail.position() < Offset(RECORDS)).then(|| tail.next())?));
    view.refresh().unwrap();
    check(view.partition("p").unwrap().read(ReadFrom::Earliest).to_end());
    engine.backup(backup.path()).wait().unwrap();
    let copy = Engine::open_read_only(Config::small(backup.path())).unwrap();
    check(copy.partition("p").unwrap().read(ReadFrom::Earliest).to_end());
}

#[test]
fn closing_the_log_stores_exactly_the_records_that_got_an_offset() {
    let (directory, mut end) = (Directory::new(), Offset(0));
    for round in 0..20 {
        let engine = Engine::open(Config::small(directory.path())).unwrap();
        let mut appender = engine.open_or_create("p", Default::default()).unwrap().appender().unwrap();
        assert_eq!(appender.end(), end, "round {round}");
        let durability = appender.durability();
        let writer = std::thread::spawn(move || {
            let error = std::iter::repeat_with(|| appender.append("")).find_map(Result::err);
            assert_eq!(error, Some(AppendError::Closed));
            appender.close().unwrap()
        });
        durability.wait(end).unwrap();
        engine.close().unwrap();
        end = writer.join().unwrap();
    }
}
