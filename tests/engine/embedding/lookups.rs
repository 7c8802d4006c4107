//! Lookups that callers serve on their own threads, and bounded reads in another process.

use thalweg::{Config, Engine, LogView, Offset, Partition, ReadFrom, Record, SharedReader};
use thalweg_tests::Directory;

fn written(directory: &Directory) -> Engine {
    let engine = Engine::open(Config::small(directory.path())).unwrap();
    let records = (0..10).map(|at| Record::new(at.to_string()).at_ms(1000 + at));
    engine.create("p", Default::default()).unwrap().append_blocking(Vec::from_iter(records)).unwrap();
    engine
}

/// Most of these find the state lent. Some go to the shard, which takes the state back for them.
fn check_lookups(p: &Partition) {
    for offset in (0..10).cycle().take(600) {
        assert_eq!(p.get(Offset(offset)).wait().unwrap().unwrap().value.unwrap(), offset.to_string());
        let mut reader = p.read(ReadFrom::Timestamp(1000 + offset as i64)).records();
        assert_eq!(reader.next().unwrap().unwrap().0, Offset(offset));
    }
}

#[test]
fn lookups_find_their_records_in_a_writer_a_view_and_a_reopened_or_read_only_log() {
    let directory = Directory::new();
    let engine = written(&directory);
    check_lookups(&engine.partition("p").unwrap());
    let view = LogView::open(directory.path()).unwrap();
    check_lookups(&view.partition("p").unwrap());
    engine.close().unwrap();
    for open in [Engine::open, Engine::open_read_only] {
        let engine = open(Config::small(directory.path())).unwrap();
        check_lookups(&engine.partition("p").unwrap());
    }
}

#[test]
fn a_shared_reader_ends_inside_a_batch() {
    let directory = Directory::new();
    let _engine = written(&directory);
    let from = ReadFrom::Offset(Offset(2));
    // A range of times may have records up to the partition's end.
    for (end, count, position) in
        [(ReadFrom::Offset(Offset(5)), 3, 5), (ReadFrom::Timestamp(1004), 2, 10), (ReadFrom::Latest, 8, 10)]
    {
        let mut reader = SharedReader::open(directory.path(), "p", from).unwrap().until(end);
        for _ in 0..2 {
            assert_eq!(reader.by_ref().map(|batch| batch.unwrap().records().count()).sum::<usize>(), count);
            assert_eq!(reader.position(), Offset(position));
            reader.seek(from).unwrap();
        }
    }
}
