//! One reader follows many partitions, and skips nothing silently.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use thalweg_io::sim::{SimDisk, SimOptions, SimRandom};

use super::atomics::Threadless;
use super::resuming::copy_tree;
use super::viewing::{new_contents, resume};
use crate::api::shared::changes::ChangeFeed;
use crate::prefix::{Event, PrefixError, PrefixReader};
use crate::recovery::host::{Host, Published};
use crate::{Config, Engine, Offset, PartitionConfig, PositionError, ReadFrom, Record, restore};

struct Site(tempfile::TempDir);

impl Site {
    fn new() -> (Site, Engine) {
        let site = Site(tempfile::tempdir().unwrap());
        let engine = site.engine();
        (site, engine)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn engine(&self) -> Engine {
        Engine::open(Config { shards: Some(2), ..Config::small(self.path("data")) }).unwrap()
    }

    fn open(&self, prefix: &str) -> Result<PrefixReader, PrefixError> {
        PrefixReader::open_named(self.path("data"), prefix, self.path("own"), "all", ReadFrom::Earliest)
    }

    /// The events up to the end, sorted. It stores each, and starts a partition that fails again.
    fn consume(&self) -> Vec<String> {
        let (mut reader, mut lines) = (self.open("a/").unwrap().to_end(), Vec::new());
        while let Some(next) = reader.next() {
            if let Err(error) = &next {
                reader.seek(error.partition().unwrap(), ReadFrom::Earliest).unwrap();
            }
            lines.push(line(next));
            reader.store().unwrap();
        }
        lines.sort_by_key(|line| line[..3].to_owned());
        lines
    }

    /// Ends the reader, and leaves its file as `kill -9` would.
    fn kill(&self, reader: PrefixReader) {
        let bytes = fs::read(self.path("own/all.position")).unwrap();
        drop(reader);
        fs::write(self.path("own/all.position"), bytes).unwrap();
    }
}

fn append(engine: &Engine, name: &str, value: &str) {
    let partition = engine.open_or_create(name, PartitionConfig::default()).unwrap();
    partition.append_blocking(value.to_owned()).unwrap();
}

fn trim(engine: &Engine, name: &str, offset: u64) {
    engine.partition(name).unwrap().trim(Offset(offset)).wait().unwrap();
}

fn line(next: Result<Event, PrefixError>) -> String {
    match next {
        Ok(Event::Batch { partition, batch }) => format!("{partition} {}", batch.shown().start),
        Ok(Event::Deleted { partition }) => format!("{partition} deleted"),
        Err(PrefixError::Overtaken { partition, .. }) => format!("{partition} overtaken"),
        Err(PrefixError::RolledBack { partition, .. }) => format!("{partition} rolled back"),
        Err(PrefixError::MissedTombstones { partition, .. }) => format!("{partition} missed tombstones"),
        Err(error) => panic!("{error}"),
    }
}

#[test]
fn a_reader_waits_for_new_deleted_and_recreated_partitions() {
    let (site, engine) = Site::new();
    append(&engine, "a/1", "old");
    let mut reader = PrefixReader::open(site.path("data"), "a/", ReadFrom::Latest).unwrap();
    append(&engine, "b/1", "other");
    assert!(reader.next_timeout(Duration::from_millis(20)).unwrap().is_none());
    append(&engine, "a/2", "first");
    assert_eq!(line(reader.next().unwrap()), "a/2 0");
    append(&engine, "a/1", "new");
    assert_eq!(line(reader.next().unwrap()), "a/1 1");
    engine.delete("a/1").unwrap();
    append(&engine, "a/1", "again");
    assert_eq!(Vec::from_iter(reader.by_ref().take(2).map(line)), ["a/1 deleted", "a/1 0"]);
    assert!(matches!(reader.store(), Err(PrefixError::Unnamed)));
    reader.seek("b/1", ReadFrom::Earliest).unwrap_err();
    reader.seek("a/1", ReadFrom::Offset(Offset(2))).unwrap_err();
    reader.seek("a/2", ReadFrom::Timestamp(0)).unwrap();
    assert_eq!(line(reader.next().unwrap()), "a/2 0");
}

#[test]
fn a_seek_in_a_partition_that_was_just_deleted_does_not_move_its_successor() {
    let (site, engine) = Site::new();
    append(&engine, "a/1", "old");
    let mut reader = site.open("a/").unwrap();
    assert_eq!(line(reader.next().unwrap()), "a/1 0");
    engine.delete("a/1").unwrap();
    reader.seek("a/1", ReadFrom::Latest).unwrap();
    append(&engine, "a/1", "new");
    reader.seek("a/1", ReadFrom::Latest).unwrap();
    assert_eq!(Vec::from_iter(reader.to_end().map(line)), ["a/1 deleted", "a/1 0"]);
}

#[test]
fn a_busy_partition_starves_no_other() {
    let (site, engine) = Site::new();
    (0..40).for_each(|_| append(&engine, "a/busy", &"x".repeat(200_000)));
    append(&engine, "a/quiet", "x");
    let lines = Vec::from_iter(site.open("a/").unwrap().to_end().map(line));
    // A turn takes five batches, and one fetch may be slower than a few others.
    assert!(lines.len() == 41 && lines[..=20].contains(&"a/quiet 0".to_owned()), "{lines:?}");
}

#[test]
fn a_name_belongs_to_one_reader_prefix_and_log() {
    let (site, engine) = Site::new();
    append(&engine, "a/1", "x");
    let reader = site.open("a/").unwrap();
    assert!(matches!(site.open("a/"), Err(PrefixError::Position(PositionError::InUse(_)))));
    drop(reader);
    assert!(site.open("b/").unwrap_err().to_string().contains("belongs to the prefix \"a/\""));
    engine.close().unwrap();
    fs::remove_dir_all(site.path("data")).unwrap();
    append(&site.engine(), "a/1", "x");
    assert!(site.open("a/").unwrap_err().to_string().contains("belongs to another log"));
    fs::write(site.path("own/all.position"), [7; 9000]).unwrap();
    assert!(matches!(site.open("a/"), Err(PrefixError::Position(PositionError::Corrupt { .. }))));
    PrefixReader::reset(site.path("data"), "a/", site.path("own"), "all", ReadFrom::Earliest).unwrap();
    assert_eq!(site.consume(), ["a/1 0"]);
}

#[test]
fn a_deletion_is_reported_after_a_batch_that_was_not_stored_and_its_name_is_forgotten() {
    let (site, engine) = Site::new();
    let mut reader = site.open("a/").unwrap();
    append(&engine, "a/secret", "x");
    assert_eq!(line(reader.next().unwrap()), "a/secret 0");
    site.kill(reader);
    engine.delete("a/secret").unwrap();
    assert_eq!(site.consume(), ["a/secret deleted"]);
    assert!(!fs::read(site.path("own/all.position")).unwrap().windows(6).any(|it| it == b"secret"));
    assert!(site.consume().is_empty());
}

#[test]
fn a_trim_stops_only_the_partitions_that_it_has_overtaken() {
    let (site, engine) = Site::new();
    for name in ["a/1", "a/2", "a/3", "a/3"] {
        append(&engine, name, "x");
    }
    trim(&engine, "a/3", 1);
    assert_eq!(site.consume(), ["a/1 0", "a/2 0", "a/3 1"]);
    for name in ["a/1", "a/1", "a/2", "a/4", "a/4"] {
        append(&engine, name, "x");
    }
    for (name, offset) in [("a/1", 2), ("a/2", 1), ("a/4", 1)] {
        trim(&engine, name, offset);
    }
    // Without a seek, the errors repeat, and the other partition goes on.
    let (mut reader, mut lines) = (site.open("a/").unwrap().to_end(), Vec::new());
    while !lines.contains(&"a/2 1".to_owned()) || lines.iter().filter(|it| *it == "a/1 overtaken").count() < 2
    {
        lines.push(line(reader.next_timeout(Duration::MAX).map(Option::unwrap)));
    }
    drop(reader);
    assert_eq!(site.consume(), ["a/1 overtaken", "a/1 2", "a/2 1", "a/4 overtaken", "a/4 1"]);
}

#[test]
fn a_restore_or_rollback_stops_only_the_partitions_that_have_lost_what_was_read() {
    for (is_restore, grows) in [(true, false), (true, true), (false, true)] {
        let (site, engine) = Site::new();
        append(&engine, "a/1", "kept");
        append(&engine, "a/2", "kept");
        assert_eq!(site.consume(), ["a/1 0", "a/2 0"]);
        engine.backup(site.path("backup")).wait().unwrap();
        append(&engine, "a/2", "lost");
        append(&engine, "a/3", "lost");
        assert_eq!(site.consume(), ["a/2 1", "a/3 0"]);
        engine.close().unwrap();
        fs::remove_dir_all(site.path("data")).unwrap();
        if is_restore {
            restore(site.path("backup"), site.path("data")).unwrap();
        } else {
            fs::remove_file(site.path("backup/BACKUP")).unwrap();
            copy_tree(&site.path("backup"), &site.path("data"));
        }
        if grows {
            // The new partition gets the id of the lost one.
            let engine = site.engine();
            for name in ["a/1", "a/2", "a/4"] {
                append(&engine, name, "lost");
            }
            let expected = ["a/1 1", "a/2 rolled back", "a/2 0", "a/2 1", "a/3 deleted", "a/4 0"];
            assert_eq!(site.consume(), expected);
        } else {
            assert_eq!(site.consume(), ["a/2 rolled back", "a/2 0", "a/3 deleted"]);
        }
        assert!(site.consume().is_empty());
    }
}

#[test]
fn a_reader_is_told_of_a_dropped_tombstone() {
    let (site, engine) = Site::new();
    let config = PartitionConfig::default().with_compact(true).with_tombstone_age_ms(0);
    let table = engine.create("a/1", config).unwrap();
    table.append_blocking(Record::new("1").with_key("a")).unwrap();
    assert_eq!(site.consume(), ["a/1 0"]);
    let mut running = PrefixReader::open(site.path("data"), "a/", ReadFrom::Latest).unwrap();
    table.append_blocking(Record { value: None, ..Record::new("").with_key("a") }).unwrap();
    while table.get(Offset(1)).wait().unwrap().is_some() {
        table.append_blocking(Record::new(vec![0; 100_000]).with_key("busy")).unwrap();
    }
    engine.close().unwrap();
    site.engine().close().unwrap();
    let lines = site.consume();
    assert!(lines[0] == "a/1 missed tombstones" && lines.len() > 1, "{lines:?}");
    assert_eq!(line(running.next().unwrap()), "a/1 missed tombstones");
    assert!(site.consume().is_empty());
}

/// A writer that shares nothing with its readers.
struct Files;

impl Host for Files {
    fn published(&self) -> Option<Published> {
        None
    }

    fn has_news(&self) -> bool {
        false
    }

    fn followers(&self) -> Option<u64> {
        None
    }

    fn is_replaced(&self) -> bool {
        false
    }

    fn change_time(&self, _: &std::path::Path) -> Option<i64> {
        None
    }
}

#[test]
fn a_wake_up_reports_only_the_partitions_that_have_changed_also_after_a_seal() {
    let disk = SimDisk::with_options(1, SimOptions::kind());
    let mut writer = Threadless::open(&disk);
    for n in 0..200 {
        let creating = writer.log.start_create(&format!("a/{n}"), PartitionConfig::default());
        writer.block_on(&disk, creating).unwrap();
    }
    let (mut view, feed) = (resume(&disk, Files, new_contents(&disk)), ChangeFeed::new("a/"));
    view.refresh().unwrap();
    view.subscribe(&feed).unwrap();
    assert_eq!(feed.take().partitions.len(), 200);
    let (busy, first) = (writer.log.partition("a/7").unwrap(), view.revision());
    let mut wake_ups = 0;
    while view.revision() < first + 3 {
        let end = writer.block_on(&disk, busy.append(vec![0; 10_000])).unwrap().end_offset();
        while view.find("a/7", None).unwrap().info.flushed < end {
            disk.advance_us(100_000);
            view.poll().unwrap();
        }
        assert_eq!(Vec::from_iter(feed.take().partitions.into_keys()), [busy.id()]);
        wake_ups += 1;
    }
    assert!(wake_ups > 10, "the view has rebuilt its state 3 times in {wake_ups} wake-ups");
}

/// Each record holds the number of its partition's creation. A place is that number, and an offset.
#[derive(Default)]
struct Projection {
    /// It outlives the reader, and never goes back.
    applied: BTreeMap<String, (u64, u64)>,
    /// Where the reader is, and where the next one must resume, as far as that is certain.
    returned: BTreeMap<String, (u64, u64)>,
    stored: BTreeMap<String, (u64, u64)>,
    /// The partitions that were reported as trimmed.
    excused: BTreeSet<String>,
}

impl Projection {
    fn apply(&mut self, reader: &mut PrefixReader, next: Result<Event, PrefixError>) {
        match next {
            Ok(Event::Batch { partition, batch }) => {
                let (name, offsets) = (partition.to_string(), batch.shown());
                let record = batch.records().next().unwrap().unwrap();
                let creation = str::from_utf8(record.value().unwrap()).unwrap().trim().parse().unwrap();
                let applied = self.applied.entry(name.clone()).or_insert((creation, 0));
                assert_eq!(applied.0, creation, "{name}: a deletion was not reported");
                let returned = self.returned.insert(name.clone(), (creation, offsets.end.0));
                assert!(returned.is_none_or(|it| it <= (creation, offsets.start.0)), "{name}: it repeats");
                assert!(self.excused.remove(&name) || offsets.start.0 <= applied.1, "{name}: it skips");
                applied.1 = applied.1.max(offsets.end.0);
            }
            Ok(Event::Deleted { partition }) => {
                self.applied.remove(&*partition);
                self.returned.remove(&*partition);
            }
            Err(PrefixError::Overtaken { partition, offset, log_start }) => {
                assert!(offset < log_start);
                // It may have been deleted since.
                let _ = reader.seek(&partition, ReadFrom::Earliest);
                self.excused.insert(partition.to_string());
                self.store(reader);
            }
            Err(error) => panic!("{error}"),
        }
    }

    fn store(&mut self, reader: &mut PrefixReader) {
        reader.store().unwrap();
        self.stored.clone_from(&self.returned);
    }
}

fn run(seed: u64) {
    let (site, mut engine) = Site::new();
    let (mut dice, mut reader) = (SimRandom::new(seed, "prefix"), site.open("a/").unwrap());
    let (mut projection, mut log) = (Projection::default(), BTreeMap::<String, (u64, u64)>::new());
    let write = |engine: &Engine, name: &str, (creation, end): &mut (u64, u64), padding: u64| {
        append(engine, name, &format!("{creation}{}", " ".repeat(padding as usize)));
        *end += 1;
    };
    for step in 0..200 {
        let name = format!("{}/{}", if dice.below(8) == 0 { "b" } else { "a" }, dice.below(5));
        match dice.below(100) {
            0..45 => write(&engine, &name, log.entry(name.clone()).or_insert((step, 0)), dice.below(60_000)),
            45..52 if log.remove(&name).is_some() => engine.delete(&name).unwrap(),
            52..59 if log.contains_key(&name) => trim(&engine, &name, log[&name].1 - dice.below(2)),
            59..85 => {
                for _ in 0..dice.below(4) {
                    if let Some(next) = reader.next_timeout(Duration::from_millis(1)).transpose() {
                        projection.apply(&mut reader, next);
                    }
                }
            }
            85..94 => projection.store(&mut reader),
            94..98 => {
                site.kill(reader);
                reader = site.open("a/").unwrap();
                projection.returned.clone_from(&projection.stored);
            }
            98..100 => {
                engine.close().unwrap();
                engine = site.engine();
            }
            _ => {}
        }
    }
    log.retain(|name, _| name.starts_with("a/"));
    log.iter_mut().for_each(|(name, place)| write(&engine, name, place, 0));
    while projection.applied != log {
        let next = reader.next_timeout(Duration::from_secs(60)).transpose().expect("an event is missing");
        projection.apply(&mut reader, next);
    }
}

#[test]
fn a_projection_is_complete_through_deletions_trims_and_kills() {
    for seed in 0..std::env::var("THALWEG_VIEW_SEEDS").map_or(2, |it| it.parse().unwrap()) {
        println!("seed {seed}");
        run(seed);
    }
}
