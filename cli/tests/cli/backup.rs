//! `thalweg backup`, against a running broker, and `thalweg restore`.

use std::fs;
use std::process::{Command, Stdio};

use crate::home::{Home, signal, wait_for, wait_until};
use crate::port::Port;
use crate::served::Served;

fn end(broker: &Served, topic: &str) -> u64 {
    broker.run(&format!("topic describe {topic} --json")).json()[0]["partitions"][0]["log_end"]
        .as_u64()
        .unwrap()
}

fn produce(broker: &Served, topic: &str) -> u64 {
    let before = end(broker, topic);
    while end(broker, topic) == before {
        broker.run(&format!("bench produce --topic {topic} --concurrency 1 --duration 0.1")).succeeds();
    }
    end(broker, topic)
}

/// Restores the backup `b` in another home with the same settings.
fn restore(broker: &Served) -> Home {
    let home = Home::new();
    home.write("config.toml", broker.home.read("config.toml"));
    let restore = format!("restore {}", broker.home.path("backups/b").display());
    assert!(home.run(&restore).succeeds().starts_with("restored "));
    home.run(&restore).fails(1, &["is not empty"]);
    home
}

#[test]
fn an_administrator_names_a_backup_and_a_broker_starts_from_it() {
    let security = "security = { authorization = true, super_users = [\"User:ANONYMOUS\"] }";
    let broker = Served::new(&format!("backup_dir = \"backups\"\n{security}"));
    broker.run_with("user create alice", &[("THALWEG_NEW_PASSWORD", "pencil")]).quiet();
    let alice = |args| broker.run_with(args, &[("THALWEG_USER", "alice"), ("THALWEG_PASSWORD", "pencil")]);
    for args in ["backup b", "backup b --cancel"] {
        alice(args).fails(1, &["ClusterAuthorizationFailed"]);
    }
    for name in ["../b", "..", "a/b", "", broker.home.path("b").to_str().unwrap(), &"b".repeat(101)] {
        broker.run(&format!("backup {name}")).fails(1, &["not a path"]);
    }
    broker.run("backup b --cancel").fails(1, &["has not started"]);
    assert!(!broker.home.path("backups").exists() && !broker.home.path("b").exists());

    broker.run("acl add alice --allow alter --cluster").quiet();
    let first = alice("backup b --progress plain");
    assert!(first.succeeds().starts_with("backed up ") && first.stderr.contains(" of "), "{first:?}");
    broker.home.write("backups/taken", "");
    broker.run("backup taken").fails(1, &["not a directory"]);
    broker.run("topic create t").quiet();
    let acked = produce(&broker, "t");
    assert_eq!(broker.run("backup b --json").json()[0]["complete"], true);
    produce(&broker, "t");

    let mut restored = Served::in_home(restore(&broker));
    assert_eq!(end(&restored, "t"), acked);
    let acked = produce(&restored, "t");
    restored.restart();
    assert_eq!(end(&restored, "t"), acked);
    assert!(restored.run("user list").succeeds().contains("alice"));
}

#[test]
fn backups_are_off_until_the_operator_gives_a_directory() {
    Served::new("").run("backup b").fails(1, &["backup_dir"]);
}

#[test]
fn a_stateless_broker_refuses_and_a_cluster_keeps_its_latest_backup() {
    let home = |settings: &str| {
        let home = Home::new();
        let engine = String::from_utf8(home.read("config.toml")).unwrap();
        home.write(
            "config.toml",
            format!("admin.enabled = false\nbackup_dir = \"b\"\n{settings}\n[engine]\n{engine}"),
        );
        home
    };
    let stateless = Served::spawned_by(home(""), |home, args| {
        let store = home.path("store");
        home.spawn(&format!("{args} --stateless --set store.url=file://{}", store.display()), Stdio::null())
    });
    stateless.run("backup b").fails(1, &["stateless"]);
    let ports = [Port::reserve(), Port::reserve()];
    let [wal, raft] = ports.each_ref().map(Port::address);
    let node = home(&format!("[cluster]\nwal_address = \"{wal}\"\nraft_address = \"{raft}\""));
    node.run(&format!("cluster init --wal {wal} --raft {raft}")).succeeds();
    let node = Served::in_home(node);
    for name in ["odd", "even", "odd"] {
        node.run(&format!("backup {name}")).succeeds();
    }
    node.run("backup odd").fails(1, &["alternate between two names"]);
    let (spare, backup) = (Home::new(), node.home.path("b/odd"));
    spare.run(&format!("restore {}", backup.display())).fails(1, &["cluster restore"]);
    let part = fs::read_dir(backup).unwrap().next().unwrap().unwrap().path();
    spare.run(&format!("restore {}", part.display())).succeeds();
    assert_eq!(spare.read("data/node-backup.json"), fs::read(part.join("node-backup.json")).unwrap());
}

#[test]
fn a_copy_leaves_the_originals_store_alone_and_can_have_its_own() {
    let stores = Home::new();
    let [old, new] = ["old", "new"].map(|name| {
        fs::create_dir(stores.path(name)).unwrap();
        format!("file://{}", stores.path(name).display())
    });
    let mut broker = Served::new(&format!("backup_dir = \"backups\"\nstore.url = \"{old}\""));
    let topics = [
        ("tiered", "remote.storage.enable=true"),
        ("hybrid", "storage.mode=hybrid"),
        ("diskless", "storage.mode=diskless"),
    ];
    let [tiered, hybrid, _] = topics.map(|(topic, setting)| {
        broker.run(&format!("topic create {topic} --set {setting}")).succeeds();
        produce(&broker, topic)
    });
    broker.run("backup b").succeeds();
    signal(&broker.process, "KILL");
    wait_for(&mut broker.process);
    let objects =
        || Command::new("find").arg(stores.path("old")).args(["-type", "f", "-ls"]).output().unwrap();
    let (home, before) = (restore(&broker), objects());
    let is_refused = || {
        for args in ["serve --listen 127.0.0.1:0", &format!("tier compact --from {old}")] {
            home.run(args).fails(1, &["comes from a backup", "tier begin"]);
        }
    };
    is_refused();
    home.run(&format!("tier begin --to {new}")).succeeds();
    is_refused();
    home.write("config.toml", String::from_utf8(home.read("config.toml")).unwrap().replace(&old, &new));
    let restored = Served::in_home(home);
    // A hybrid record is visible only once it is in the new store.
    wait_until("the upload", || end(&restored, "hybrid") >= hybrid);
    assert_eq!(topics.map(|(topic, _)| end(&restored, topic)), [tiered, hybrid, 0]);
    topics.iter().for_each(|(topic, _)| _ = produce(&restored, topic));
    assert_eq!(objects(), before);
}
