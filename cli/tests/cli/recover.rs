//! A broker that `thalweg recover` has restored keeps what is made afterwards.

use std::fs;
use std::process::{Command, Stdio};

use thalweg::{Config, Engine};

use crate::home::{Home, PATIENCE, Ran, not_run, signal, wait_for, wait_until};
use crate::served::Served;

/// Relative to the broker's directory, so that the URL that the archive has stored holds in any place.
const BUCKET: &str = "file:///proc/self/cwd/bucket";

fn home() -> Home {
    let home = Home::new();
    let settings = format!(
        "admin.enabled = false\nstore.url = \"{BUCKET}\"\ngroups.offsets_retention_ms = 3153600000000\n\
         security = {{ authorization = true, super_users = [\"User:ANONYMOUS\"] }}\n\
         tier.upload_age_max_ms = 100\n\
         [engine]\nwal.file_bytes = 4194304\ncache.bytes = 33554432\ncommit.strategy = \"dsync\"\n"
    );
    home.write("config.toml", settings);
    home
}

fn lacks_kcat() -> bool {
    let version = Command::new("kcat").arg("-V").output();
    version.inspect_err(|_| not_run("a recovered broker", "kcat is missing")).is_err()
}

fn kcat(broker: &Served, arguments: &[&str]) -> String {
    let mut command = Command::new("kcat");
    command
        .args(["-b", &broker.address, "-m", &PATIENCE.as_secs().to_string()])
        .args(arguments)
        .stdin(Stdio::null());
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

/// Waits until the bucket has all that was written so far.
fn await_upload(broker: &Served, marker: &str) {
    // An upload takes all that waits on the shard, so this record arrives last.
    write(broker, marker);
    wait_until("the upload", || {
        let status = broker.run(&format!("tier status --from {BUCKET} --json")).json().remove(0);
        let mut partitions = status["partitions"].as_array().unwrap().iter();
        partitions.any(|it| it["partition"].as_str().unwrap().contains(marker) && it["end"] == 1)
    });
}

/// Kills the broker, and recovers a new directory from its bucket, after a last step on the old one.
fn lose_the_disk(mut broker: Served, last_step: impl FnOnce(&Home)) -> Home {
    signal(&broker.process, "KILL");
    wait_for(&mut broker.process);
    last_step(&broker.home);
    let home = home();
    fs::rename(broker.home.path("bucket"), home.path("bucket")).unwrap();
    home.run(&format!("recover --from {BUCKET} --yes")).succeeds();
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
    await_upload(&broker, "last");
    let broker = Served::in_home(lose_the_disk(broker, |_| ()));
    ["stopped", "killed"].into_iter().for_each(|name| check(&broker, name));
    broker
}

#[test]
fn a_recovered_broker_keeps_new_topics_offsets_and_acls() {
    if lacks_kcat() {
        return;
    }
    let home = home();
    fs::create_dir(home.path("bucket")).unwrap();
    let broker = Served::in_home(home);
    write(&broker, "before");
    await_upload(&broker, "first");
    let home = lose_the_disk(broker, |_| ());
    let engine = Engine::open_read_only(Config::new(home.path("data"))).unwrap();
    assert!(engine.partitions().iter().all(|partition| partition.as_replica().is_none()));
    drop(engine);
    check(&goes_on(home), "before");
}

/// The archive has a directory with its bucket, as that release's `thalweg recover` left them.
fn recovered_by_e0d8571() -> Home {
    let home = home();
    let archive = home.write("archive", include_bytes!("recovered-by-e0d8571.tar.xz"));
    let mut tar = Command::new("tar");
    assert!(
        tar.args(["--no-same-owner", "-xJf", &archive, "-C"]).arg(home.path("")).status().unwrap().success()
    );
    fs::rename(home.path("recovered"), home.path("data")).unwrap();
    home
}

#[test]
fn a_directory_that_release_e0d8571_recovered_is_healed() {
    if lacks_kcat() {
        return;
    }
    let broker = goes_on(recovered_by_e0d8571());
    assert_eq!(kcat(&broker, &["-C", "-e", "-t", "before"]).lines().count(), 10);
    assert_eq!(broker.run("group describe readers --json").json()[0]["offsets"][0]["committed"], 3);
}

#[test]
fn the_commands_that_upload_see_all_of_a_healed_directory() {
    if lacks_kcat() {
        return;
    }
    for command in ["tier compact --from", "tier begin --to"] {
        let home = recovered_by_e0d8571();
        let settings = String::from_utf8(home.read("config.toml")).unwrap();
        home.write("config.toml", settings.replace("upload_age_max_ms = 100", "upload_age_max_ms = 3600000"));
        let broker = Served::in_home(home);
        write(&broker, "after");
        let upload = |home: &Home| {
            if command.contains("begin") {
                fs::remove_dir_all(home.path("bucket"))
                    .and_then(|()| fs::create_dir(home.path("bucket")))
                    .unwrap();
            }
            home.run(&format!("{command} {BUCKET}")).succeeds();
        };
        check(&goes_on(lose_the_disk(broker, upload)), "after");
    }
}
