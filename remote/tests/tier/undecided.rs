//! Nothing is uploaded or left out by a guess: a partition that is older than its log's store is undecided.

use std::assert_matches;
use std::path::Path;

use thalweg::internal::PartitionExt;
use thalweg::{
    AppendError, Config, ControlError, Engine, Partition, PartitionConfig, ReadFrom, Record, Retention,
};
use thalweg_remote::subscriptions::Cursors;
use thalweg_remote::tier::TierError;
use thalweg_remote::{give_up, open_or_recover, open_with, upload};

use crate::tier::world::{asked, new_folder};

fn config(root: &Path) -> Config {
    Config::small(root.join("data")).with_shards(2)
}

fn url(root: &Path) -> String {
    format!("file://{}/store", root.display())
}

fn opened(root: &Path) -> Engine {
    open_with(config(root), &url(root), asked()).unwrap()
}

fn plain() -> PartitionConfig {
    PartitionConfig::default()
}

fn hour() -> PartitionConfig {
    plain().with_retention_age_max_ms(Some(3_600_000))
}

fn fill(partition: &Partition, count: u64) {
    let records = (0..count).map(|at| Record::new("event").with_key(at.to_string()));
    partition.append_blocking(Vec::from_iter(records)).unwrap();
}

/// Runs a log that has no store yet, and gives each partition 100 records.
fn begin_without_store(root: &Path, partitions: &[(&str, PartitionConfig)]) {
    let engine = Engine::open(config(root)).unwrap();
    for (name, settings) in partitions {
        fill(&engine.create(name, *settings).unwrap(), 100);
    }
    engine.close().unwrap();
}

/// The partitions that a new disk gets from the store, each with its number of records.
fn recovered(root: &Path) -> Vec<(String, usize)> {
    std::fs::remove_dir_all(root.join("data")).unwrap();
    let engine = open_or_recover(config(root), &url(root), asked()).unwrap();
    let count = |it: &Partition| it.read(ReadFrom::Earliest).to_end().records().map(Result::unwrap).count();
    let found = engine.partitions().iter().map(|it| (it.name().to_owned(), count(it))).collect();
    engine.close().unwrap();
    found
}

#[track_caller]
fn assert_undecided(engine: &Engine, want: &[&str]) {
    match upload(engine) {
        Ok(()) => assert!(want.is_empty(), "the upload has left out {want:?}"),
        Err(TierError::Undecided { names, .. }) => {
            assert_eq!(Vec::from_iter(names.iter().map(|it| &**it)), want)
        }
        Err(other) => panic!("{other}"),
    }
}

#[test]
fn upload_and_close_upload_the_rest_and_name_an_undecided_partition() {
    let dir = new_folder();
    begin_without_store(dir.path(), &[("orders", plain()), ("local", plain().with_tiered(false))]);
    let engine = opened(dir.path());
    fill(&engine.open_or_create("orders", plain()).unwrap(), 100);
    let new = engine.create("new", plain()).unwrap();
    fill(&new, 3);
    assert_undecided(&engine, &["orders"]);
    assert_eq!(new.info().wait().unwrap().store_end, Some(thalweg::Offset(3)));
    fill(&new, 2);
    let Err(AppendError::NotUploaded(reason)) = engine.close() else { panic!("the close has succeeded") };
    assert!(["\"orders\"", "tiered=true", "tiered=false"].iter().all(|it| reason.contains(it)), "{reason}");
    assert_eq!(recovered(dir.path()), [("new".to_owned(), 5)]);
}

#[test]
fn an_opening_or_configure_decides_for_good_and_tiering_uploads_the_earlier_records() {
    let dir = new_folder();
    let names = ["configured", "configured local", "opened", "opened local"];
    begin_without_store(dir.path(), &names.map(|name| (name, plain())));
    let engine = opened(dir.path());
    assert_undecided(&engine, &names);
    for (name, tiered) in [("configured", true), ("configured local", false)] {
        engine.partition(name).unwrap().configure(plain().with_tiered(tiered)).wait().unwrap();
    }
    assert_undecided(&engine, &names[2..]);
    fill(&engine.open_or_create("opened", plain().with_tiered(true)).unwrap(), 100);
    engine.open_or_create("opened local", plain().with_tiered(false)).unwrap();
    assert_undecided(&engine, &[]);
    engine.close().unwrap();
    opened(dir.path()).close().unwrap();
    assert_eq!(recovered(dir.path()), [("configured".to_owned(), 100), ("opened".to_owned(), 200)]);
}

#[test]
fn the_error_lists_only_a_few_names() {
    let dir = new_folder();
    let names = Vec::from_iter((10..40).map(|at| format!("p{at}")));
    begin_without_store(dir.path(), &Vec::from_iter(names.iter().map(|name| (name.as_str(), plain()))));
    let error = upload(&opened(dir.path())).unwrap_err().to_string();
    assert!(error.contains("\"p19\" and 20 more") && !error.contains("p20"), "{error}");
}

#[test]
fn replicas_and_the_logs_own_partition_are_never_undecided() {
    let dir = new_folder();
    // Release 0.2.0 did not state `tiered` for its cursors.
    let engine = Engine::open(config(dir.path())).unwrap();
    engine.create("shared/metadata", plain().with_compact(true)).unwrap();
    engine.create_replica("earlier", plain(), None).wait().unwrap();
    engine.close().unwrap();
    let engine = opened(dir.path());
    Cursors::in_log(&engine).unwrap();
    let later = engine.create_replica("later", plain(), None).wait().unwrap();
    later.partition().configure(hour()).wait().unwrap();
    assert_undecided(&engine, &[]);
    drop(later);
    engine.close().unwrap();
}

#[test]
fn a_close_succeeds_in_a_copy_and_after_giving_the_store_up() {
    let dir = new_folder();
    begin_without_store(dir.path(), &[("orders", plain())]);
    assert_matches!(opened(dir.path()).close(), Err(AppendError::NotUploaded(_)));
    let copy = dir.path().join("copy");
    let copied = std::process::Command::new("cp").arg("-a").arg(dir.path().join("data")).arg(&copy).status();
    assert!(copied.unwrap().success());
    open_with(Config::small(copy).with_shards(2), &url(dir.path()), asked()).unwrap().close().unwrap();
    let engine = opened(dir.path());
    give_up(&engine).unwrap();
    engine.close().unwrap();
    opened(dir.path()).close().unwrap();
}

#[test]
fn a_first_retention_must_state_tiered_wherever_that_never_was() {
    let dir = new_folder();
    begin_without_store(dir.path(), &[("earlier", plain())]);
    let engine = opened(dir.path());
    engine.create("by default", plain()).unwrap();
    for (name, tiered) in [("earlier", false), ("by default", true)] {
        let partition = engine.partition(name).unwrap();
        assert_matches!(partition.configure(hour()).wait(), Err(ControlError::UnclearTiering { .. }));
        assert_matches!(engine.open_or_create(name, hour()), Err(ControlError::UnclearTiering { .. }));
        assert_eq!(partition.info().wait().unwrap().config.retention, Retention::default());
        partition.configure(plain().with_tiered(tiered)).wait().unwrap();
    }
    engine.close().unwrap();
    let engine = opened(dir.path());
    for name in ["earlier", "by default"] {
        engine.open_or_create(name, hour()).unwrap();
    }
    engine.close().unwrap();
}

#[test]
fn a_partition_that_is_made_undecided_waits_for_the_programs_next_opening() {
    let dir = new_folder();
    let program = hour().with_tiered(true).with_compact(true).with_store_retention_bytes_max(Some(1 << 30));
    begin_without_store(dir.path(), &[("keys", program)]);
    let engine = Engine::open(config(dir.path())).unwrap();
    engine.partition("keys").unwrap().make_undecided(Retention::default()).wait().unwrap();
    engine.close().unwrap();
    let engine = opened(dir.path());
    assert_undecided(&engine, &["keys"]);
    let keys = engine.open_or_create("keys", program).unwrap();
    assert_eq!(keys.info().wait().unwrap().config, program.into());
    engine.close().unwrap();
    assert_eq!(recovered(dir.path()), [("keys".to_owned(), 100)]);
}
