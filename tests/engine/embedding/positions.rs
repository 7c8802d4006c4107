//! Listing named positions, and early readers of the shared tail.

use thalweg::prefix::PrefixReader;
use thalweg::{
    Config, Engine, LogView, NamedReader, Offset, PositionError, ReadFrom, ReadLevel, SharedReader,
};
use thalweg_tests::Directory;

#[test]
fn positions_are_listed_with_their_lag_while_their_readers_run() {
    let (directory, other, kept) = (Directory::new(), Directory::new(), tempfile::tempdir().unwrap());
    let engines = [&directory, &other].map(|it| Engine::open(Config::small(it.path())).unwrap());
    for (engine, name) in engines.iter().flat_map(|engine| ["a/1", "a/2", "gone"].map(|name| (engine, name)))
    {
        engine
            .create(name, Default::default())
            .unwrap()
            .append_blocking(vec![thalweg::Record::new("x"); 5])
            .unwrap();
    }
    let open = |log: &Directory, partition, name| {
        NamedReader::open(log.path(), partition, kept.path(), name, ReadFrom::Earliest).unwrap()
    };
    let mut billing = open(&directory, "a/1", "team/100%");
    billing.next();
    billing.store(Offset(2)).unwrap();
    let _others = (open(&directory, "gone", "late"), open(&other, "a/1", "foreign"));
    let _all =
        PrefixReader::open_named(directory.path(), "a/", kept.path(), "all", ReadFrom::Latest).unwrap();
    engines[0].delete("gone").unwrap();
    engines[0].partition("a/2").unwrap().append_blocking("more").unwrap();
    std::fs::write(kept.path().join("notes.txt"), "not a position").unwrap();
    let view = LogView::open(directory.path()).unwrap();
    let listed = view.positions(kept.path()).unwrap();
    let rows = listed.iter().map(|it| (it.reader.as_str(), it.partition.as_deref(), it.offset.0, it.lag));
    let expected = [
        ("all", Some("a/1"), 5, 0),
        ("all", Some("a/2"), 5, 1),
        ("foreign", None, 0, 0),
        ("late", None, 0, 0),
        ("team/100%", Some("a/1"), 2, 3),
    ];
    assert_eq!(Vec::from_iter(rows), expected);
    std::fs::write(kept.path().join("bad.position"), "garbage").unwrap();
    assert!(matches!(view.positions(kept.path()), Err(PositionError::Corrupt { .. })));
    assert!(matches!(view.positions(kept.path().join("missing")), Err(PositionError::Io { .. })));
}

#[test]
fn readers_share_one_map_of_the_tail_and_know_how_far_it_is_durable() {
    let directory = Directory::new();
    let engine = Engine::open(Config::small(directory.path())).unwrap();
    engine.share_tail(0).unwrap();
    let events = engine.create("events", Default::default()).unwrap();
    let open = |_| SharedReader::open(directory.path(), "events", ReadFrom::Latest).unwrap();
    let mut readers = Vec::from_iter((0..5).map(open).map(|reader| reader.with_level(ReadLevel::Accepted)));
    let name = std::fs::read_to_string(directory.path().join("SHARED-0")).unwrap();
    let maps = std::fs::read_to_string("/proc/self/maps").unwrap();
    assert_eq!(maps.lines().filter(|line| line.contains(name.trim())).count(), 2, "with the writer's");
    let mut appender = events.appender().unwrap();
    for end in (1..=300).map(Offset) {
        appender.append("tick").unwrap();
        assert_eq!(readers[0].spin_next().unwrap().unwrap().end_offset(), end);
        assert!(readers[0].durable_end().unwrap() <= events.info().wait().unwrap().flushed);
    }
    events.flush().wait().unwrap();
    assert_eq!(readers[0].durable_end().unwrap(), Offset(300));
}
