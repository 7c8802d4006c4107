//! A view serves the intact shards of a log whose other shard is corrupt.

use std::fs;
use std::path::{Path, PathBuf};

use thalweg::{AttachError, Config, Engine, FetchError, LogView, Offset, Partition, ReadFrom, SharedReader};
use thalweg_tests::Directory;

const MARK: &str = "the record that is damaged";

/// A log with the partitions `a` and `plain` on one shard, and `b` on the other.
fn open(directory: &Directory) -> (Engine, [Partition; 3]) {
    let mut config = Config::small(directory.path());
    config.shards = Some(2);
    let engine = Engine::open(config).unwrap();
    let all = ["a", "b", "plain"].map(|name| engine.open_or_create(name, Default::default()).unwrap());
    assert!(all[0].shard() == all[2].shard() && all[0].shard() != all[1].shard());
    (engine, all)
}

fn shard_of(directory: &Directory, partition: &Partition) -> PathBuf {
    directory.path().join(format!("shard-{}", partition.shard()))
}

fn files(shard: &Path) -> impl Iterator<Item = PathBuf> {
    fs::read_dir(shard).unwrap().map(|entry| entry.unwrap().path())
}

/// Flips a bit of the marked record, or flips it back.
fn flip(shard: &Path) {
    let find = |path: PathBuf| {
        let bytes = fs::read(&path).ok()?;
        let at = bytes.windows(MARK.len() - 1).position(|it| it == &MARK.as_bytes()[1..])? - 1;
        Some((path, at, bytes[at]))
    };
    let (path, at, byte) = files(shard).find_map(find).unwrap();
    let file = fs::OpenOptions::new().write(true).open(path).unwrap();
    std::os::unix::fs::FileExt::write_all_at(&file, &[byte ^ 1], at as u64).unwrap();
}

fn remove(shard: &Path, part: &str) {
    files(shard).filter(|it| it.to_string_lossy().contains(part)).for_each(|it| fs::remove_file(it).unwrap());
}

fn append_pair(engine: &Engine, a: &Partition, b: &Partition) {
    engine.append_atomic(vec![(a.clone(), "left".into()), (b.clone(), "right".into())]).wait().unwrap();
}

/// How many records both kinds of reader get, and whether they then fail.
fn read(directory: &Directory, name: &str) -> (usize, bool) {
    let reader = SharedReader::open(directory.path(), name, ReadFrom::Earliest).unwrap().to_end();
    let partition = reader.view().clone().partition(name).unwrap();
    let of_view = Vec::from_iter(partition.read(ReadFrom::Earliest).to_end().map(|it| it.is_ok()));
    assert_eq!(Vec::from_iter(reader.map(|it| it.is_ok())), of_view);
    (of_view.iter().filter(|is_ok| **is_ok).count(), of_view.contains(&false))
}

#[test]
fn an_intact_shard_is_read_and_nothing_of_the_corrupt_one_is_called_missing() {
    let damages: [fn(&Path); 4] = [
        flip,
        |shard| remove(shard, "MANIFEST"),
        |shard| remove(shard, ".log"),
        |shard| fs::remove_dir_all(shard).unwrap(),
    ];
    for (damage, corrupt) in damages.into_iter().flat_map(|damage| [(damage, 0), (damage, 1)]) {
        let directory = Directory::new();
        let (engine, all) = open(&directory);
        let (bad, good) = (&all[corrupt], &all[1 - corrupt]);
        for _ in 0..10 {
            good.append_blocking("intact").unwrap();
            bad.append_blocking(MARK).unwrap();
        }
        engine.close().unwrap();
        damage(&shard_of(&directory, bad));
        assert_eq!(read(&directory, good.name()), (10, false));

        let view = LogView::open(directory.path()).unwrap();
        assert_eq!(view.describe(good.name()).unwrap().flushed, Offset(10));
        let errors = [
            view.partition(bad.name()).err(),
            view.describe(bad.name()).err(),
            view.partition("unknown").err(),
            view.partitions().err(),
            view.stats(bad.shard()).err(),
            thalweg::LogView::open(directory.path()).and_then(|view| view.partitions()).err(),
            SharedReader::open(directory.path(), bad.name(), ReadFrom::Earliest).err(),
        ];
        for error in errors {
            let is_named = |it: &dyn ToString| it.to_string().starts_with(&format!("shard {}", bad.shard()));
            assert!(matches!(&error, Some(AttachError::Open(it)) if is_named(it)), "{error:?}");
        }
        let (listed, failure) = view.readable_partitions().unwrap();
        assert!(failure.is_some() && listed.iter().any(|it| it.name == good.name()));
        assert!(listed.iter().all(|it| it.name != bad.name()));
    }
}

#[test]
fn an_atomic_append_that_only_the_corrupt_shard_can_prove_ends_a_reader_with_an_error() {
    // A writer that shares its tail tells the view how far it has to read.
    for is_running in [false, true] {
        let directory = Directory::new();
        let (engine, [a, b, plain]) = open(&directory);
        engine.share_tail(1 << 20).unwrap();
        plain.append_blocking("before").unwrap();
        append_pair(&engine, &a, &b);
        b.append_blocking(MARK).unwrap();
        append_pair(&engine, &a, &b);
        a.append_blocking("after").unwrap();
        a.trim(Offset(0)).wait().unwrap();
        engine.create("later", Default::default()).unwrap();
        let _running = if is_running { Some(engine) } else { engine.close().map(|()| None).unwrap() };
        flip(&shard_of(&directory, &b));

        assert_eq!((read(&directory, "a"), read(&directory, "plain")), ((1, true), (1, false)));
        let view = LogView::open(directory.path()).unwrap();
        let held = view.partition("a").unwrap();
        assert!(held.get(Offset(0)).wait().unwrap().is_some());
        for offset in [1, 2] {
            let error = held.get(Offset(offset)).wait().unwrap_err().source;
            assert!(matches!(error, FetchError::CorruptShard { .. }) && error.is_corrupt(), "{error}");
        }
        assert!(held.last(1).wait().is_err() && view.describe("a").is_err());
        assert!(!matches!(view.partition("later"), Err(AttachError::NoSuchPartition(_))));

        flip(&shard_of(&directory, &b));
        assert_eq!((read(&directory, "a"), read(&directory, "b")), ((3, false), (3, false)));
        assert_eq!(view.partitions().unwrap().len(), 4);
    }
}

#[test]
fn a_shard_that_becomes_corrupt_fails_only_the_followers_that_need_it() {
    let directory = Directory::new();
    let (engine, [a, b, plain]) = open(&directory);
    let view = LogView::open(directory.path()).unwrap();
    let follow = |name| SharedReader::open(directory.path(), name, ReadFrom::Earliest).unwrap();
    let [mut of_a, mut of_b, mut of_plain] = ["a", "b", "plain"].map(follow);
    let mut of_view = view.partition("b").unwrap().read(ReadFrom::Earliest);
    b.append_blocking(MARK).unwrap();
    b.append_blocking("proves that the first was durable").unwrap();
    plain.append_blocking("intact").unwrap();
    flip(&shard_of(&directory, &b));
    view.refresh().unwrap();
    assert!(of_plain.next().unwrap().is_ok());
    assert!(of_view.next().unwrap().unwrap_err().is_corrupt());
    assert!(matches!(of_b.next(), Some(Err(AttachError::Open(_)))));

    a.append_blocking("intact").unwrap();
    assert!(of_a.next().unwrap().is_ok());
    append_pair(&engine, &a, &b);
    assert!(matches!(of_a.next(), Some(Err(AttachError::Fetch(it))) if it.source.is_corrupt()));
}

#[test]
fn a_follower_can_tell_a_passing_fault_from_corruption() {
    let directory = Directory::new();
    let (engine, [_, b, _]) = open(&directory);
    engine.close().unwrap();
    let mut reader = SharedReader::open(directory.path(), "b", ReadFrom::Earliest).unwrap();
    // A link to itself fails each open with ELOOP, which says nothing about the data.
    let (shard, aside) = (shard_of(&directory, &b), directory.path().join("aside"));
    fs::rename(&shard, &aside).unwrap();
    std::os::unix::fs::symlink(&shard, &shard).unwrap();
    let error = reader.seek(ReadFrom::Earliest).unwrap_err();
    assert!(matches!(&error, AttachError::Fetch(it) if it.source.is_retryable()), "{error:?}");
    fs::remove_file(&shard).unwrap();
    fs::rename(&aside, &shard).unwrap();
    assert_eq!(read(&directory, "b"), (0, false));
}
