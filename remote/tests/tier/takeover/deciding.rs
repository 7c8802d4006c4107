//! In a takeover, the store decides partitions, settings and starts.

use thalweg::detail::EraseOptions;

use super::*;

fn is_tiered(log: &Log, name: &str) -> bool {
    log.partition(name).unwrap().describe().wait().unwrap().config.tiered
}

impl Site {
    fn restore(&self, data: &str) -> Engine {
        thalweg::restore(self.path("backup"), self.path(data)).unwrap();
        self.open(data)
    }

    fn open_offline(&self, data: &str) -> Engine {
        self.flaky(data, &Arc::default()).open(|| Engine::open(Config::small(self.path(data)))).unwrap()
    }

    fn stored(&self, name: &str) -> Option<usize> {
        let archive = thalweg_remote::Archive::open(&self.url("store")).unwrap();
        Some(archive.partition(name).ok()?.read(ReadFrom::Earliest).to_end().records().count())
    }
}

#[test]
fn a_backup_takes_the_settings_starts_and_erasures_that_followed_it() {
    let site = Site::new();
    let short = PartitionConfig::default().with_store_retention_bytes_max(Some(1 << 30));
    let engine = site.open("data");
    let p = engine.create("p", short).unwrap();
    let keys = engine.create("keys", PartitionConfig::default().with_compact(true)).unwrap();
    keys.append_blocking(Record::new("secret").with_key("customer")).unwrap();
    keys.append_blocking(Record::tombstone("customer")).unwrap();
    append(&engine, "p", "a", 0..4);
    append(&engine, "erased", "a", 0..2);
    upload(&engine).unwrap();
    engine.backup(site.path("backup")).wait().unwrap();
    p.configure(PartitionConfig::default().with_store_retention_bytes_max(None)).wait().unwrap();
    p.trim(Offset(1)).wait().unwrap();
    engine.delete("erased").unwrap();
    engine.erase(EraseOptions { compact: true, keep_tombstones: false }).unwrap();
    engine.close().unwrap();

    let engine = site.restore("restored");
    let p = engine.partition("p").unwrap();
    assert_eq!(take_over(&engine).unwrap(), []);
    // The program still states its old retention, and an earlier version of it may have stated another.
    engine.open_or_create("p", short.with_store_retention_bytes_max(Some(1))).unwrap();
    assert_eq!(p.describe().wait().unwrap().config.store_retention.bytes_max, None);
    assert_eq!(read(&engine, "p"), (1, "aaa".to_owned()));
    let keys = engine.partition("keys").unwrap().read(ReadFrom::Earliest).to_end().records();
    assert!(keys.map(Result::unwrap).all(|(_, record)| record.value.is_none()));

    append(&engine, "p", "b", 4..5);
    assert!(upload(&engine).unwrap_err().to_string().contains("erased"));
    assert!(engine.close().unwrap_err().to_string().contains("erased"));
    assert_eq!([site.stored("p"), site.stored("erased")], [Some(4), None]);
    let engine = site.open("restored");
    assert_eq!(read(&engine, "erased"), (0, "aa".to_owned()));
    engine.open_or_create("erased", PartitionConfig::default()).unwrap();
    assert!(!is_tiered(&engine, "erased") && upload(&engine).is_err());
    engine.open_or_create("erased", PartitionConfig::default().with_tiered(true)).unwrap();
    engine.close().unwrap();
    assert_eq!(site.stored("erased"), Some(2));
}

#[test]
fn a_partition_that_was_created_again_does_not_get_the_erased_records() {
    for (records, is_recovered) in [(0, false), (1, false), (3, false), (0, true)] {
        let site = Site::new();
        let engine = site.open("data");
        append(&engine, "p", "a", 0..2);
        engine.backup(site.path("backup")).wait().unwrap();
        engine.delete("p").unwrap();
        append(&engine, "p", "b", 0..records);
        engine.close().unwrap();
        if is_recovered {
            // That gives the partition its first id again.
            site.recover("deployed", 1).close().unwrap();
        }

        let before = site.objects();
        let engine = site.restore("restored");
        assert_eq!(would_drop(&engine), [held("p", 0..2)]);
        assert_eq!((site.objects(), read(&engine, "p")), (before, (0, "aa".to_owned())));
        assert_eq!(take_over_accepting_loss(&engine).unwrap(), [held("p", 0..2)]);
        append(&engine, "p", "c", records..records + 1);
        assert_eq!(read(&engine, "p").1, "b".repeat(records as usize) + "c");
    }
}

#[test]
fn what_a_replaced_owner_changes_before_it_knows_does_not_reach_the_store() {
    let site = Site::new();
    let engine = site.open("data");
    for name in ["p", "deleted", "configured"] {
        append(&engine, name, "a", 0..3);
    }
    engine.close().unwrap();
    site.recover("rival", 2).close().unwrap();
    let engine = site.open_offline("data");
    engine.partition("p").unwrap().trim(Offset(2)).wait().unwrap();
    engine.delete("deleted").unwrap();
    let short = PartitionConfig::default().with_store_retention_bytes_max(Some(1));
    engine.partition("configured").unwrap().configure(short).wait().unwrap();
    append(&engine, "created", "a", 0..1);
    engine.close().unwrap_err();

    let engine = site.open("data");
    assert_eq!(take_over(&engine).unwrap(), []);
    assert!(!is_tiered(&engine, "created"));
    engine.delete("created").unwrap();
    thalweg_remote::maintain(&engine).unwrap();
    engine.close().unwrap();
    assert_eq!(["p", "deleted", "configured"].map(|name| site.stored(name)), [Some(3); 3]);
}

#[test]
fn a_refused_takeover_leaves_the_owner_and_the_records() {
    let site = Site::new();
    site.run("first", "a", 0..3);
    site.run_offline("first", "a", 3..8);
    let second = site.recover("second", 1);
    append(&second, "p", "b", 3..5);
    upload(&second).unwrap();
    let first = site.open("first");
    assert_eq!(would_drop(&first), [held("p", 3..8)]);
    assert!(is_refused(&first));
    assert_eq!(read(&first, "p"), (0, "a".repeat(8)));
    append(&second, "p", "b", 5..6);

    // The store's start would remove offsets that only the first directory has written in this way.
    second.partition("p").unwrap().trim(Offset(6)).wait().unwrap();
    second.close().unwrap();
    assert_eq!(would_drop(&first), [held("p", 3..6)]);
    assert_eq!(take_over_accepting_loss(&first).unwrap(), [held("p", 3..6)]);
    append(&first, "p", "c", 8..9);
    assert_eq!(read(&first, "p"), (6, "aac".to_owned()));
    first.close().unwrap();
}

#[test]
fn a_trim_stands_with_later_records_unless_it_covers_those_of_another_directory() {
    for others_end in [3, 5] {
        let site = Site::new();
        site.run("first", "a", 0..3);
        let engine = site.open_offline("first");
        append(&engine, "p", "a", 3..8);
        engine.partition("p").unwrap().trim(Offset(6)).wait().unwrap();
        engine.close().unwrap_err();
        let second = site.recover("second", 1);
        append(&second, "p", "b", 3..others_end);
        second.close().unwrap();

        let first = site.open("first");
        if others_end == 3 {
            assert_eq!(take_over(&first).unwrap(), []);
            assert_eq!(read(&first, "p"), (6, "aa".to_owned()));
        } else {
            assert_eq!(would_drop(&first), [held("p", 6..8)]);
            take_over_accepting_loss(&first).unwrap();
            assert_eq!(read(&first, "p"), (0, "aaabb".to_owned()));
        }
        first.close().unwrap();
        assert_eq!(site.stored("p"), Some(if others_end == 3 { 2 } else { 5 }));
    }
}

#[test]
fn an_older_store_does_not_bring_a_retention_back() {
    let site = Site::new();
    let engine = site.open("data");
    engine.create("p", PartitionConfig::default().with_store_retention_bytes_max(Some(1 << 30))).unwrap();
    engine.close().unwrap();
    site.copy("store", "older");
    let engine = site.open("data");
    let lifted = PartitionConfig::default().with_store_retention_bytes_max(None);
    engine.partition("p").unwrap().configure(lifted).wait().unwrap();
    append(&engine, "later", "a", 0..1);
    engine.close().unwrap();
    site.copy("older", "store");

    let engine = site.open("data");
    assert_eq!(take_over(&engine).unwrap(), []);
    let settings = engine.partition("p").unwrap().describe().wait().unwrap().config;
    assert_eq!((settings.store_retention.bytes_max, is_tiered(&engine, "later")), (None, false));
}

#[test]
fn a_compacted_partition_that_cannot_be_compared_is_not_joined_to_the_stores() {
    let site = Site::new();
    let keyed = |count| Vec::from_iter((0..count).map(|it| Record::new("v").with_key(format!("{it}"))));
    let engine = site.open("first");
    engine
        .create("p", PartitionConfig::default().with_compact(true))
        .unwrap()
        .append_blocking(keyed(3))
        .unwrap();
    engine.close().unwrap();
    let engine = site.open_offline("first");
    engine.partition("p").unwrap().append_blocking(keyed(5)).unwrap();
    engine.backup(site.path("backup")).wait().unwrap();
    engine.close().unwrap_err();
    let second = site.recover("second", 1);
    second.partition("p").unwrap().append_blocking(keyed(2)).unwrap();
    second.close().unwrap();
    assert_eq!(would_drop(&site.open("first")), [held("p", 3..8)]);
    assert_eq!(would_drop(&site.restore("restored")), [held("p", 0..8)]);
}

#[test]
fn a_new_store_gets_what_was_given_up_unless_the_program_has_opted_out_also_after_a_restore() {
    let site = Site::new();
    let tiered = |is_tiered| PartitionConfig::default().with_tiered(is_tiered);
    let engine = site.open("data");
    engine.create("stated", tiered(true)).unwrap();
    for name in ["stated", "default", "opted out", "configured"] {
        append(&engine, name, "a", 0..1);
    }
    give_up(&engine).unwrap();
    engine.open_or_create("opted out", tiered(false)).unwrap();
    engine.partition("configured").unwrap().configure(tiered(false)).wait().unwrap();
    engine.backup(site.path("backup")).wait().unwrap();
    engine.close().unwrap();
    let states = |log: &Log| ["stated", "default", "opted out", "configured"].map(|it| is_tiered(log, it));

    let engine = site.open_on("data", "second");
    assert_eq!(states(&engine), [true, true, false, false]);
    engine.close().unwrap();

    thalweg::restore(site.path("backup"), site.path("restored")).unwrap();
    let engine = site.open_on("restored", "third");
    engine.open_or_create("stated", tiered(true)).unwrap();
    assert_eq!(states(&engine), [true, false, false, false]);
    assert!(engine.close().unwrap_err().to_string().contains("default"));
}
