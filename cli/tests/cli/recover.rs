//! A broker that `thalweg recover` has restored keeps what is made afterwards.

use std::fs;
use std::process::{Command, Stdio};

use thalweg::{Config, Engine};

use crate::home::{Home, Ran, signal, wait_for};
use crate::served::Served;

/// Relative to the broker's directory, so that the URL that the archive has stored holds in any place.
const BUCKET: &str = "file:///proc/self/cwd/bucket";

fn home() -> Home {
    let home = Home::new();
    let settings = format!(
        "admin.enabled = false\nstore.url = \"{BUCKET}\"\ngroups.offsets_retention_ms = 3153600000000\n\
         security = {{ authorization = true, super_users = [\"User:ANONYMOUS\"] }}\n\
         [engine]\nwal.file_bytes = 4194304\ncache.bytes = 33554432\ncommit.strategy = \"dsync\"\n"
    );
    home.write("config.toml", settings);
    home
}

fn kcat(broker: &Served, arguments: &[&str]) -> String {
    let mut command = Command::new("kcat");
    command.args(["-b", &broker.address]).args(arguments).stdin(Stdio::null());
    Ran::from(command.output().expect("kcat is installed")).succeeds().to_owned()
}

/// Makes a topic with a record, a group's offset and an ACL, all of this name.
fn write(broker: &Served, name: &str) {
    broker.run(&format!("topic create {name} --set remote.storage.enable=true")).quiet();
    kcat(broker, &["-P", "-t", name, &broker.home.write("record", name)]);
    broker.run(&format!("group reset-offsets {name} --topic {name} --to 1 --yes")).quiet();
    broker.run(&format!("acl add {name} --allow read --topic {name}")).quiet();
}

fn check(broker: &Served, name: &str) {
    assert_eq!(kcat(broker, &["-C", "-e", "-t", name]), format!("{name}\n"));
    assert_eq!(broker.run(&format!("group describe {name} --json")).json()[0]["offsets"][0]["committed"], 1);
    let acls = broker.run(&format!("acl list --topic {name} --json")).json();
    assert_eq!(acls[0]["principal"], format!("User:{name}"));
}

/// Kills the broker once the bucket has everything, and recovers a new directory from that.
fn lose_the_disk(mut broker: Served, marker: &str) -> Home {
    // A broker uploads all that waits before it confirms a diskless topic.
    broker.run(&format!("topic create {marker} --storage-mode diskless")).quiet();
    signal(&broker.process, "KILL");
    wait_for(&mut broker.process);
    let home = home();
    fs::rename(broker.home.path("bucket"), home.path("bucket")).unwrap();
    home.run(&format!("recover --from {BUCKET}")).succeeds();
    home
}

/// Write, restart, write, kill, read; and then the bucket has all of it for the next recovery.
fn goes_on(home: Home) -> Served {
    let mut broker = Served::in_home(home);
    write(&broker, "stopped");
    signal(&broker.process, "TERM");
    assert_eq!(wait_for(&mut broker.process), Some(0));
    broker.restart();
    write(&broker, "killed");
    broker.restart();
    ["stopped", "killed"].into_iter().for_each(|name| check(&broker, name));
    let broker = Served::in_home(lose_the_disk(broker, "second-loss"));
    ["stopped", "killed"].into_iter().for_each(|name| check(&broker, name));
    broker
}

#[test]
fn a_recovered_broker_keeps_new_topics_offsets_and_acls() {
    let home = home();
    fs::create_dir(home.path("bucket")).unwrap();
    let broker = Served::in_home(home);
    write(&broker, "before");
    let home = lose_the_disk(broker, "first-loss");
    let engine = Engine::open_read_only(Config::new(home.path("data"))).unwrap();
    assert!(engine.partitions().iter().all(|partition| partition.as_replica().is_none()));
    drop(engine);
    check(&goes_on(home), "before");
}

/// The archive has a directory with its bucket, as that release's `thalweg recover` left them.
#[test]
fn a_directory_that_release_e0d8571_recovered_is_healed() {
    let home = home();
    let archive = home.write("archive", include_bytes!("recovered-by-e0d8571.tar.xz"));
    let mut tar = Command::new("tar");
    assert!(
        tar.args(["--no-same-owner", "-xJf", &archive, "-C"]).arg(home.path("")).status().unwrap().success()
    );
    fs::rename(home.path("recovered"), home.path("data")).unwrap();
    let broker = goes_on(home);
    assert_eq!(kcat(&broker, &["-C", "-e", "-t", "before"]).lines().count(), 10);
    assert_eq!(broker.run("group describe readers --json").json()[0]["offsets"][0]["committed"], 3);
}
