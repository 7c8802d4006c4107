//! A named reader resumes at its stored position, unless that has come to mean other records.

use std::fs;
use std::path::{Path, PathBuf};

use crate::{Config, Engine, NamedReader, Offset, PartitionConfig, PositionError, ReadFrom, Record, restore};

struct Site(tempfile::TempDir);

impl Site {
    /// A closed log with the records `old 0` to `old 2`.
    fn new() -> Site {
        let site = Site(tempfile::tempdir().unwrap());
        site.append("old", 3);
        site
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn write(&self, change: impl FnOnce(&Engine)) {
        let engine = Engine::open(Config::small(self.path("data"))).unwrap();
        change(&engine);
        engine.close().unwrap();
    }

    fn append(&self, word: &str, count: u64) {
        self.write(|engine| {
            let events = engine.open_or_create("events", PartitionConfig::default()).unwrap();
            for n in 0..count {
                events.append_blocking(Record::new(format!("{word} {n}"))).unwrap();
            }
        });
    }

    fn open(&self, name: &str) -> Result<NamedReader, PositionError> {
        NamedReader::open(self.path("data"), "events", self.path("own/positions"), name, ReadFrom::Earliest)
    }

    fn reset(&self, from: ReadFrom) -> Result<NamedReader, PositionError> {
        NamedReader::reset(self.path("data"), "events", self.path("own/positions"), "billing", from)
    }

    /// The offsets that a reader finds. It stores its position after each batch.
    fn consume(&self, name: &str) -> Vec<u64> {
        let (mut reader, mut offsets) = (self.open(name).unwrap().to_end(), Vec::new());
        while let Some(batch) = reader.next() {
            let batch = batch.unwrap();
            offsets.extend(batch.records().map(|record| record.unwrap().offset.0));
            reader.store(batch.end_offset()).unwrap();
        }
        offsets
    }

    #[track_caller]
    fn refuses(&self, words: &str) {
        let message = self.open("billing").unwrap_err().to_string();
        assert!(message.contains(words) && message.contains("reset the reader"), "{message}");
    }

    /// A reset lets the reader go on at offset 2, also after the writer's next run.
    #[track_caller]
    fn goes_on_until(&self, end: u64) {
        assert_eq!(self.reset(ReadFrom::Offset(Offset(2))).unwrap().stored(), Offset(2));
        assert_eq!(self.consume("billing"), (2..end).collect::<Vec<_>>());
        self.append("later", 1);
        assert_eq!(self.consume("billing"), [end]);
    }
}

pub(super) fn copy_tree(from: &Path, to: &Path) {
    fs::create_dir(to).unwrap();
    for entry in fs::read_dir(from).unwrap().map(Result::unwrap) {
        if entry.path().is_dir() {
            copy_tree(&entry.path(), &to.join(entry.file_name()));
        } else {
            fs::copy(entry.path(), to.join(entry.file_name())).unwrap();
        }
    }
}

#[test]
fn each_name_has_its_own_position_and_one_reader() {
    let site = Site::new();
    let names = ["billing", "a/b", "a%2Fb", "..", "../up", "заказы 📦", "two\nlines\0"];
    for name in names {
        assert_eq!(site.consume(name), [0, 1, 2], "{name:?}");
    }
    assert_eq!(fs::read_dir(site.path("own/positions")).unwrap().count(), names.len());
    for name in [String::new(), "/".repeat(83)] {
        assert!(matches!(site.open(&name), Err(PositionError::InvalidName(_))));
    }
    site.append("new", 2);
    let mut reader = site.open("billing").unwrap();
    assert!(matches!(site.open("billing"), Err(PositionError::InUse(_))));
    assert!(matches!(reader.store(Offset(4)), Err(PositionError::Unread { .. })));
    assert_eq!(reader.next().unwrap().unwrap().base_offset(), Offset(3));
    drop(reader);
    assert_eq!(site.consume("billing"), [3, 4]);
}

#[test]
fn a_position_in_a_replaced_log_or_partition_is_refused() {
    let site = Site::new();
    site.consume("billing");
    site.write(|engine| engine.delete("events").unwrap());
    site.append("old", 5);
    site.refuses("another partition");
    site.goes_on_until(5);
    fs::remove_dir_all(site.path("data")).unwrap();
    site.append("old", 8);
    site.refuses("another log");
    site.goes_on_until(8);
}

#[test]
fn a_position_from_before_a_restore_is_refused_also_once_the_log_has_grown_past_it() {
    let site = Site::new();
    site.write(|engine| _ = engine.backup(site.path("backup")).wait().unwrap());
    site.append("lost", 2);
    site.consume("billing");
    for word in ["first", "second"] {
        fs::remove_dir_all(site.path("data")).unwrap();
        restore(site.path("backup"), site.path("data")).unwrap();
        site.refuses("since lost");
        site.append(word, 6);
        site.refuses("since lost");
        site.goes_on_until(9);
    }
}

#[test]
fn a_position_follows_a_copy_of_its_log_unless_the_copy_is_older() {
    let site = Site::new();
    copy_tree(&site.path("data"), &site.path("older"));
    site.append("lost", 2);
    site.consume("billing");
    fs::rename(site.path("data"), site.path("moved")).unwrap();
    copy_tree(&site.path("moved"), &site.path("data"));
    assert!(site.consume("billing").is_empty());
    fs::remove_dir_all(site.path("data")).unwrap();
    fs::rename(site.path("older"), site.path("data")).unwrap();
    site.refuses("since lost");
    site.append("other", 4);
    site.refuses("since lost");
    site.goes_on_until(7);
}

#[test]
fn a_rollback_is_noticed_without_the_last_record_that_was_read() {
    let same = || Record::new("same").at_ms(1);
    for (shares_tail, is_trimmed) in [(false, false), (false, true), (true, false), (true, true)] {
        let site = Site::new();
        site.write(|engine| {
            // The copy is of the same opening as the records that it lacks.
            let events = engine.partition("events").unwrap();
            events.append_blocking("kept").unwrap();
            engine.backup(site.path("snapshot")).wait().unwrap();
            if shares_tail {
                engine.share_tail(1 << 20).unwrap();
            }
            let mut reader = site.open("billing").unwrap();
            while reader.try_next().unwrap().is_some() {}
            reader.store(Offset(4)).unwrap();
            events.append_blocking(vec![Record::new("lost"), same()]).unwrap();
            assert_eq!(reader.next().unwrap().unwrap().end_offset(), Offset(6));
            reader.store(Offset(6)).unwrap();
        });
        site.append("later", 1);
        assert_eq!(site.open("billing").unwrap().stored(), Offset(6));
        // Without its marker, the backup is like a file system's snapshot.
        fs::remove_file(site.path("snapshot/BACKUP")).unwrap();
        fs::remove_dir_all(site.path("data")).unwrap();
        fs::rename(site.path("snapshot"), site.path("data")).unwrap();
        site.write(|engine| {
            let events = engine.partition("events").unwrap();
            events.append_blocking(vec![Record::new("other"), same(), Record::new("next")]).unwrap();
            events.trim(Offset(if is_trimmed { 6 } else { 0 })).wait().unwrap();
        });
        site.refuses("since lost");
    }
}

#[test]
fn a_position_outlasts_restarts_and_the_loss_of_later_records() {
    let site = Site::new();
    site.consume("billing");
    for round in 0..3 {
        site.write(|_| {});
        // Enough to seal the records that were read.
        site.append(&"x".repeat(100_000), 30);
        assert_eq!(site.consume("billing").first(), Some(&(3 + 30 * round)));
    }
    site.append("kept", 1);
    copy_tree(&site.path("data"), &site.path("older"));
    site.write(|engine| _ = engine.create("other", PartitionConfig::default()).unwrap());
    assert_eq!(site.consume("billing"), [93]);
    fs::remove_dir_all(site.path("data")).unwrap();
    fs::rename(site.path("older"), site.path("data")).unwrap();
    site.append("new", 1);
    assert_eq!(site.consume("billing"), [94]);
}

#[test]
fn a_reader_is_told_of_a_dropped_tombstone_but_not_of_replaced_values() {
    for is_deleted in [false, true] {
        let site = Site(tempfile::tempdir().unwrap());
        let config = PartitionConfig::default().with_compact(true).with_tombstone_age_ms(0);
        let engine = Engine::open(Config::small(site.path("data"))).unwrap();
        let events = engine.create("events", config).unwrap();
        events.append_blocking(Record::new("1").with_key("a")).unwrap();
        assert_eq!(site.consume("billing"), [0]);
        let (mut running, value) = (site.open("running").unwrap(), (!is_deleted).then(|| "2".into()));
        running.next().unwrap().unwrap();
        events.append_blocking(Record { value, ..Record::new("").with_key("a") }).unwrap();
        events.append_blocking(Record::new("1").with_key("b")).unwrap();
        let busy = || Record::new(vec![0; 100_000]).with_key("busy");
        while events.get(Offset(is_deleted.into())).wait().unwrap().is_some() {
            events.append_blocking(busy()).unwrap();
        }
        engine.close().unwrap();
        site.write(|_| {});
        assert_eq!(running.next().unwrap().is_err(), is_deleted);
        if is_deleted {
            site.refuses("has dropped tombstones up to 2");
            site.reset(ReadFrom::Offset(Offset(1))).unwrap();
        }
        assert!(site.consume("billing").contains(&2));
        // A new reader has no value to delete, also if it restarts on its way.
        let mut new = site.open("new").unwrap();
        new.next().unwrap().unwrap();
        new.store(Offset(1)).unwrap();
        drop(new);
        assert!(site.consume("new").contains(&2));
    }
}

#[test]
fn a_trim_is_reported_only_if_it_has_passed_the_position() {
    let site = Site::new();
    let trim = |offset| {
        site.write(|engine| _ = engine.partition("events").unwrap().trim(Offset(offset)).wait().unwrap());
    };
    site.consume("billing");
    site.append("new", 3);
    trim(3);
    assert_eq!(site.open("billing").unwrap().stored(), Offset(3));
    trim(4);
    site.refuses("the records before 4 were trimmed");
    site.reset(ReadFrom::Earliest).unwrap();
    assert_eq!(site.consume("billing"), [4, 5]);
}

#[test]
fn a_corrupt_record_before_the_position_stops_neither_a_restart_nor_a_reset() {
    let site = Site::new();
    site.consume("billing");
    // Recovery no longer reads the first records once the WAL has moved on.
    site.append(&"x".repeat(100_000), 60);
    let mut flipped = 0;
    for entry in fs::read_dir(site.path("data/shard-0")).unwrap() {
        let path = entry.unwrap().path();
        let mut bytes = fs::read(&path).unwrap_or_default();
        if let Some(at) = bytes.windows(5).position(|window| window == b"old 2") {
            bytes[at] ^= 1;
            fs::write(&path, bytes).unwrap();
            flipped += 1;
        }
    }
    assert!(flipped > 0);
    assert_eq!(site.open("billing").unwrap().stored(), Offset(3));
    assert_eq!(site.reset(ReadFrom::Offset(Offset(3))).unwrap().stored(), Offset(3));
}

#[test]
fn a_corrupt_position_is_not_taken_for_a_new_one() {
    let site = Site::new();
    site.consume("billing");
    for junk in [vec![0; 4164], b"TLWPOS".to_vec(), vec![7; 9000]] {
        fs::write(site.path("own/positions/billing.position"), junk).unwrap();
        site.refuses("cannot read the position");
    }
    site.goes_on_until(3);
}
