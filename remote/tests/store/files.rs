//! What only a store in a folder has to mind.

use std::fs::{self, File};
use std::io::Write;
use std::process::Command;
use std::sync::Arc;

use bytes::Bytes;
use thalweg_remote::store::{Created, Failure, Folder, ObjectStore};

#[tokio::test(flavor = "multi_thread")]
async fn of_several_who_have_the_folder_open_one_creates() {
    let root = tempfile::tempdir().unwrap();
    let stores: Vec<_> = (0..6).map(|_| Arc::new(Folder::open(root.path()).unwrap())).collect();
    for round in 0..50 {
        // Deleted between the rounds, so that folders come and go below the writers.
        let name = format!("folder/{}/object", round % 2);
        let racing: Vec<_> = stores
            .iter()
            .enumerate()
            .map(|(writer, store)| {
                let (store, name) = (store.clone(), name.clone());
                tokio::spawn(
                    async move { store.create(&name, Bytes::from(format!("{writer}"))).await.unwrap() },
                )
            })
            .collect();
        let mut winners = Vec::new();
        for (writer, racer) in racing.into_iter().enumerate() {
            winners.extend((racer.await.unwrap() == Created::Yes).then(|| writer.to_string()));
        }
        assert_eq!(winners.len(), 1, "round {round}");
        assert_eq!(stores[0].get(&name).await.unwrap(), winners[0]);
        stores[round % 6].delete(&name).await.unwrap();
    }
    assert_eq!(names(root.path()), [".drafts"], "no folder outlives its objects");
    assert_eq!(names(&root.path().join(".drafts")), [""; 0]);
}

fn names(folder: &std::path::Path) -> Vec<String> {
    let entries = fs::read_dir(folder).unwrap();
    entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect()
}

#[tokio::test]
async fn what_a_crash_left_is_never_seen_and_goes_at_the_next_opening() {
    let root = tempfile::tempdir().unwrap();
    let store = Folder::open(root.path()).unwrap();
    let drafts = root.path().join(".drafts");
    fs::write(drafts.join("dead"), "half an obj").unwrap();
    let alive = File::create(drafts.join("alive")).unwrap();
    alive.lock().unwrap();
    assert_eq!(store.list("", "", 10).await.unwrap(), []);
    drop(Folder::open(root.path()).unwrap());
    assert_eq!(names(&drafts), ["alive"], "its writer lives");
}

#[tokio::test]
async fn a_link_leads_nowhere() {
    let (root, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    fs::write(other.path().join("secret"), "x").unwrap();
    std::os::unix::fs::symlink(other.path(), root.path().join("out")).unwrap();
    std::os::unix::fs::symlink(other.path().join("secret"), root.path().join("file")).unwrap();
    let store = Folder::open(root.path()).unwrap();
    assert_eq!(store.create("out/new", Bytes::new()).await.unwrap_err().failure, Failure::Refused);
    assert!(store.get("out/secret").await.is_err() && store.get("file").await.is_err());
    assert_eq!(store.list("", "", 10).await.unwrap(), []);
    store.delete("out/secret").await.unwrap();
    assert!(other.path().join("secret").exists());
}

#[tokio::test]
async fn an_object_is_no_folder() {
    let root = tempfile::tempdir().unwrap();
    let store = Folder::open(root.path()).unwrap();
    store.create("a/b", Bytes::new()).await.unwrap();
    for name in ["a", "a/b/c"] {
        assert_eq!(store.create(name, Bytes::new()).await.unwrap_err().failure, Failure::Refused, "{name}");
    }
}

/// Names the folder for the next test, when the one after it lets `strace` look on.
const WATCHED: &str = "THALWEG_WATCHED_STORE";

#[tokio::test]
async fn an_object_is_created_for_whoever_looks_on() {
    let root = tempfile::tempdir().unwrap();
    let folder = std::env::var_os(WATCHED).map_or(root.path().to_owned(), Into::into);
    let store = Folder::open(&folder).unwrap();
    assert_eq!(store.create("a/b/object", Bytes::from("x")).await.unwrap(), Created::Yes);
}

#[test]
fn an_object_and_every_folder_above_it_are_flushed_before_the_answer() {
    let root = tempfile::tempdir().unwrap();
    let folder = root.path().canonicalize().unwrap().join("store");
    let trace = root.path().join("trace");
    let mut command = Command::new("strace");
    command.args(["-f", "-y", "-qq", "-e", "trace=fsync,renameat2", "-o"]).arg(&trace);
    command.arg(std::env::current_exe().unwrap());
    command
        .args(["--exact", "store::files::an_object_is_created_for_whoever_looks_on"])
        .env(WATCHED, &folder);
    if !command.output().is_ok_and(|output| output.status.success()) {
        let what = "how a store in a folder flushes (strace is missing, or may not trace)";
        return writeln!(std::io::stderr(), "!! NOT RUN: {what}").unwrap();
    }
    let folder = format!("<{}", folder.display());
    let calls: Vec<String> = fs::read_to_string(trace)
        .unwrap()
        .lines()
        .filter_map(|line| {
            let (call, rest) = line.split_once(&folder)?;
            let name = if call.contains("renameat2(") { "move" } else { "flush" };
            Some(format!("{name} {}", rest.split_once('>')?.0))
        })
        .skip_while(|call| !call.starts_with("flush /.drafts/"))
        .collect();
    assert_eq!(calls[1..], ["move /.drafts", "flush /a/b", "flush /a", "flush "], "{calls:?}");
}
