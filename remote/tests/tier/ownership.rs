//! Which data directory owns a program's store, and what any other may do.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

use thalweg::internal::{StoreRecord, StoreRole, store_url};
use thalweg::{AppendError, Config, Engine, Offset, PartitionConfig, Retention};
use thalweg_remote::internal::tier::delete_unused;
use thalweg_remote::internal::tiered::Attachment;
use thalweg_remote::store::{Failure, Folder};
use thalweg_remote::tier::{Acceptance, TierError, recover};
use thalweg_remote::{OpenError, attach_recorded, give_up, maintain, open_with, status, take_over, upload};

use crate::tier::embedded::{config, fill, hooked, offsets, opened, store, tiered, url};
use crate::tier::trouble::Trouble;
use crate::tier::world::{asked, block_on, new_folder};

fn open_at(data_dir: &Path, url: &str) -> Engine {
    open_with(Config::small(data_dir).with_shards(2), url, asked()).unwrap()
}

fn cp(flags: &str, from: &Path, to: &Path) {
    assert!(Command::new("cp").arg(flags).args([from, to]).status().unwrap().success());
}

fn record_owner(data_dir: &Path, url: &str) {
    StoreRecord { url: url.to_owned(), role: StoreRole::Owner }.write(data_dir).unwrap();
}

/// Everything below a folder, with the files' contents.
pub(super) fn contents(folder: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let paths = fs::read_dir(folder).into_iter().flatten().map(|entry| entry.unwrap().path());
    paths
        .flat_map(|it| contents(&it).into_iter().chain([(it.clone(), fs::read(it).unwrap_or_default())]))
        .collect()
}

/// A log whose partition `p` has offsets 0..10 in the store only, and 10..20 in both places.
fn used(root: &Path) -> Engine {
    let engine = opened(root);
    let p = engine.create("p", tiered()).unwrap();
    engine.create("local", PartitionConfig::default().with_tiered(false)).unwrap();
    fill(&p, 0..10);
    fill(&p, 10..20);
    upload(&engine).unwrap();
    p.trim_local(Offset(10)).wait().unwrap();
    engine
}

#[track_caller]
fn assert_owner(engine: Engine) {
    let p = engine.partition("p").unwrap();
    let end = p.flush().wait().unwrap().0;
    fill(&p, end..end + 1);
    assert!(status(&engine).unwrap().is_owner);
    assert_eq!(offsets(&p), Vec::from_iter(0..=end));
    engine.close().unwrap();
}

#[track_caller]
fn assert_refuses_changes(engine: &Engine) {
    let [p, local] = ["p", "local"].map(|name| engine.partition(name).unwrap());
    let error = p.append_blocking("no").unwrap_err();
    assert!(
        matches!(&error, AppendError::NotOwner(it) if it.contains("take_over") && it.contains("give_up"))
    );
    assert_eq!(p.appender_with_buffer(4096).unwrap_err(), error);
    assert_ne!(p.shard(), local.shard());
    let end = local.append_blocking("yes").unwrap().base_offset.plus(1);
    let both = engine.append_atomic(vec![(local.clone(), "a".into()), (p, "b".into())]);
    assert_eq!(both.wait().unwrap_err(), error);
    assert_eq!(local.append_blocking("yes").unwrap().base_offset, end);

    let p = engine.partition("p").unwrap();
    let changes = [
        p.trim(Offset(1)).wait().map(drop),
        p.begin_at(Offset(1)).wait().map(drop),
        p.configure(PartitionConfig::default().with_store_retention_bytes_max(Some(1))).wait().map(drop),
        p.configure(PartitionConfig::default().with_tiered(false)).wait().map(drop),
        local.configure(PartitionConfig::default().with_tiered(true)).wait().map(drop),
        engine.create("new", PartitionConfig::default()).map(drop),
        engine.delete("p").map(drop),
    ];
    for (index, change) in changes.into_iter().enumerate() {
        assert_eq!(change, Err(error.clone().into()), "change {index}");
    }
    engine.open_or_create("p", tiered()).unwrap();
    local.trim(end).wait().unwrap();
}

#[track_caller]
fn assert_not_owner(engine: &Engine) {
    assert_refuses_changes(engine);
    let status = status(engine).unwrap();
    assert!(!status.is_owner && status.last_failure.unwrap().contains("does not own"));
    assert!(matches!(
        [upload(engine), maintain(engine)],
        [Err(TierError::NotOwner(_)), Err(TierError::NotOwner(_))]
    ));
}

/// Takes the store for a new log, as `thalweg recover` does.
fn recover_elsewhere(root: &Path) {
    let heir = Engine::open(Config::small(root.join("heir"))).unwrap();
    let copy = Arc::new(Folder::open(&root.join("heirs-copy")).unwrap());
    block_on(recover(&heir, store(root), copy, |_, _| ())).unwrap();
}

#[test]
fn a_copy_or_a_backup_reads_and_changes_nothing_in_the_store() {
    let dir = new_folder();
    let (root, at) = (dir.path(), |name| dir.path().join(name));
    let engine = used(root);
    for _ in 0..2 {
        engine.backup(at("backup")).wait().unwrap();
    }
    engine.close().unwrap();
    cp("-a", &at("data"), &at("copy"));
    thalweg::restore(at("backup"), at("restored")).unwrap();
    thalweg::restore(at("backup"), at("of-0.2.0")).unwrap();
    fs::remove_file(at("of-0.2.0/STORE")).unwrap();
    // The original is out of sight, as on another machine, and a copy has its path.
    fs::rename(at("data"), at("renamed")).unwrap();
    fs::rename(at("copy"), at("data")).unwrap();
    assert_owner(open_at(&at("renamed"), &url(root)));
    let before = contents(&at("store"));
    for name in ["data", "restored", "of-0.2.0", "backup"] {
        let engine = open_at(&at(name), &url(root));
        assert_not_owner(&engine);
        let p = engine.partition("p").unwrap();
        assert_eq!(offsets(&p), Vec::from_iter(0..20), "{name}");
        engine.close().unwrap();

        let mut engine = Engine::open(Config::small(at(name)).with_shards(2)).unwrap();
        assert_refuses_changes(&engine);
        let copy = Arc::new(Folder::open_journaled(&at(name).join("history")).unwrap());
        let error = block_on(delete_unused(&engine, store(root), copy, &[], |_| ())).unwrap_err();
        assert!(error.to_string().contains("does not own"), "{error}");
        assert!(attach_recorded(&mut engine, asked()).unwrap());
        assert_not_owner(&engine);
        engine.close().unwrap();
    }
    assert_eq!(contents(&at("store")), before);
    assert_owner(open_at(&at("renamed"), &url(root)));
}

#[test]
fn a_copy_of_hard_links_is_not_the_owner() {
    let dir = new_folder();
    used(dir.path()).close().unwrap();
    cp("-al", &dir.path().join("data"), &dir.path().join("linked"));
    let role = |name| StoreRecord::read(&dir.path().join(name)).unwrap().unwrap().role;
    assert_eq!([role("data"), role("linked")], [StoreRole::Owner, StoreRole::Copy]);
}

#[test]
fn a_moved_store_stays_with_its_owner_and_a_wrong_url_costs_nothing() {
    let dir = new_folder();
    let (root, at) = (dir.path(), |name| dir.path().join(name));
    used(root).close().unwrap();
    let (moved, foreign) = (format!("{}-moved", url(root)), format!("{}-foreign", url(root)));
    open_at(&at("other"), &foreign).close().unwrap();
    assert_not_owner(&open_at(&at("data"), &foreign));
    assert!(
        status(&open_at(&at("data"), &moved)).unwrap().last_failure.unwrap().contains("missing or empty")
    );
    assert_eq!((store_url(at("data")).unwrap(), at("store-moved").exists()), (Some(url(root)), false));

    cp("-a", &at("data"), &at("copy"));
    cp("-a", &at("store"), &at("store-moved"));
    assert_not_owner(&open_at(&at("copy"), &moved));
    assert_owner(open_at(&at("data"), &moved));
    assert_eq!(store_url(at("data")).unwrap(), Some(moved));
}

#[test]
fn a_directory_of_release_0_2_0_keeps_its_store() {
    let dir = new_folder();
    let (root, data) = (dir.path(), dir.path().join("data"));
    used(root).close().unwrap();
    let old = format!("{}\ninode={}\n{}", url(root), data.metadata().unwrap().ino(), data.display());
    fs::write(data.join("STORE"), &old).unwrap();
    assert_owner(opened(root));
    fs::write(data.join("STORE"), old).unwrap();
    cp("-a", &data, &root.join("copy"));
    assert_not_owner(&open_at(&root.join("copy"), &url(root)));
    // It is unpacked at its path again, beside its store.
    fs::remove_dir_all(&data).unwrap();
    cp("-a", &root.join("copy"), &data);
    assert_owner(opened(root));
    assert!(fs::read_to_string(data.join("STORE")).unwrap().contains("\nowner="));
    // Before that release, a program started its own tier, and nothing recorded the store.
    fs::remove_file(data.join("STORE")).unwrap();
    assert_owner(opened(root));
    assert_eq!(store_url(&data).unwrap(), Some(url(root)));
}

#[test]
fn a_directory_whose_store_was_taken_keeps_its_records_and_remembers_in_an_outage() {
    for is_running in [false, true] {
        let dir = new_folder();
        let (root, trouble) = (dir.path(), Trouble::default());
        used(root).close().unwrap();
        trouble.set(Some(Failure::Refused));
        let mut engine = hooked(root, trouble.clone(), asked());
        let retention = Retention { bytes_max: Some(1), age_max_ms: None };
        let p = engine.open_or_create("p", tiered().with_retention(retention)).unwrap();
        fill(&p, 20..30);
        recover_elsewhere(root);
        let before = contents(&root.join("store"));
        if is_running {
            trouble.set(None);
            assert!(matches!(upload(&engine), Err(TierError::NotOwner(_))));
        } else {
            engine.close().unwrap_err();
            engine = opened(root);
        }
        assert_not_owner(&engine);
        assert!(engine.close().unwrap_err().to_string().contains("does not own"));

        trouble.set(Some(Failure::Refused));
        let engine = hooked(root, trouble, asked());
        assert_refuses_changes(&engine);
        let info = engine.partition("p").unwrap().info().wait().unwrap();
        assert!(info.local_start <= Offset(20) && info.log_end == Offset(30), "{info:?}");
        assert!(!status(&engine).unwrap().is_owner);
        assert_eq!(contents(&root.join("store")), before);
    }
}

#[test]
fn of_a_volume_and_its_snapshot_only_the_first_to_open_is_the_owner() {
    let dir = new_folder();
    let (root, snapshot) = (dir.path(), dir.path().join("snapshot"));
    used(root).close().unwrap();
    cp("-a", &root.join("data"), &snapshot);
    // A snapshot of blocks has the inodes and birth times of its original.
    record_owner(&snapshot, &url(root));
    opened(root).close().unwrap();
    assert_not_owner(&open_at(&snapshot, &url(root)));
    assert_owner(opened(root));
}

#[test]
fn a_copy_that_takes_the_store_keeps_it_from_an_idle_original() {
    let dir = new_folder();
    let (root, copy) = (dir.path(), dir.path().join("copy"));
    used(root).close().unwrap();
    cp("-a", &root.join("data"), &copy);
    let (original, engine) = (opened(root), open_at(&copy, &url(root)));
    let attachment = Attachment::of(&engine).unwrap();
    let planning = Acceptance::plan(&engine, store(root), attachment.copy().unwrap());
    block_on(async { planning.await.unwrap().apply().await }).unwrap();
    record_owner(&copy, &url(root));
    // The store is now one version ahead of the original, as it may be after a crash.
    original.partition("p").unwrap().append_blocking("late").unwrap();
    assert!(matches!(upload(&original), Err(TierError::NotOwner(_))));
    attachment.start(&engine).unwrap();
    assert_owner(engine);
}

#[test]
fn a_log_that_gives_its_store_up_takes_appends_and_may_get_another() {
    let dir = new_folder();
    let (root, copy) = (dir.path(), dir.path().join("copy"));
    used(root).close().unwrap();
    cp("-a", &root.join("data"), &copy);
    let engine = open_at(&copy, &url(root));
    give_up(&engine).unwrap();
    assert_eq!((status(&engine), store_url(&copy).unwrap()), (None, None));
    fill(&engine.partition("p").unwrap(), 20..21);
    engine.close().unwrap();
    let engine = open_at(&copy, &format!("{}-new", url(root)));
    upload(&engine).unwrap();
    assert_eq!(offsets(&engine.partition("p").unwrap()), Vec::from_iter(10..21));
}

#[test]
fn a_new_directory_on_a_used_store_is_refused_and_leaves_nothing() {
    let dir = new_folder();
    let (root, new) = (dir.path(), dir.path().join("new"));
    opened(root).close().unwrap();
    let before = contents(root);
    let error = open_with(Config::small(&new), &url(root), asked()).unwrap_err();
    assert!(matches!(error, OpenError::HasLog { .. }) && error.to_string().contains("`recover`"), "{error}");
    assert_eq!(contents(root), before);
    let error = thalweg_remote::attach(&mut Engine::open(Config::small(&new)).unwrap(), &url(root), asked());
    assert!(matches!(error, Err(OpenError::HasLog { .. })) && store_url(&new).unwrap().is_none());
}

#[test]
fn a_first_boot_without_a_network_keeps_its_records_if_the_store_has_another_log() {
    let dir = new_folder();
    let (root, trouble) = (dir.path(), Trouble::default());
    open_at(&root.join("other"), &url(root)).close().unwrap();
    let before = contents(&root.join("store"));
    trouble.set(Some(Failure::Unreachable));
    let engine = hooked(root, trouble.clone(), asked());
    fill(&engine.create("p", tiered()).unwrap(), 0..10);
    engine.create("local", PartitionConfig::default().with_tiered(false)).unwrap();
    trouble.set(None);
    assert!(matches!(upload(&engine), Err(TierError::NotOwner(_))));
    assert_not_owner(&engine);
    engine.close().unwrap_err();

    let engine = opened(root);
    assert_not_owner(&engine);
    assert_eq!(offsets(&engine.partition("p").unwrap()), Vec::from_iter(0..10));
    engine.close().unwrap_err();
    assert_eq!(contents(&root.join("store")), before);
    assert_owner(open_at(&root.join("data"), &format!("{}-own", url(root))));
}

#[test]
fn an_opening_without_the_store_fails_its_close_only_for_new_tiered_records() {
    let dir = new_folder();
    used(dir.path()).close().unwrap();
    let append_to = |name| {
        let engine = Engine::open(config(dir.path())).unwrap();
        fill(&engine.partition(name).unwrap(), 20..21);
        engine.close()
    };
    assert_eq!(append_to("local"), Ok(()));
    assert!(matches!(append_to("p"), Err(AppendError::NotUploaded(it)) if it.contains("without its store")));
    assert_owner(opened(dir.path()));
}

#[test]
fn a_backup_of_release_0_2_0_refuses_changes_if_it_is_opened_without_its_url() {
    let dir = new_folder();
    let restored = dir.path().join("restored");
    used(dir.path()).backup(dir.path().join("backup")).wait().unwrap();
    thalweg::restore(dir.path().join("backup"), &restored).unwrap();
    fs::remove_file(restored.join("STORE")).unwrap();
    let mut engine = Engine::open(Config::small(&restored).with_shards(2)).unwrap();
    assert!(!attach_recorded(&mut engine, asked()).unwrap());
    let error = engine.partition("p").unwrap().append_blocking("no").unwrap_err();
    assert!(matches!(&error, AppendError::NotOwner(it) if it.contains("the store's URL")), "{error}");
    engine.partition("local").unwrap().append_blocking("yes").unwrap();
    engine.close().unwrap();

    let engine = open_at(&restored, &url(dir.path()));
    take_over(&engine).unwrap();
    assert_owner(engine);
}
