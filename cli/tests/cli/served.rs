//! The commands that talk to a running broker, and one to talk to.

use std::io::{BufRead, BufReader};
use std::process::{Child, Stdio};

use crate::home::{Home, Ran, signal, wait_for};
use crate::port::Port;

/// A broker, until it is dropped.
pub(crate) struct Served {
    pub(crate) home: Home,
    pub(crate) process: Child,
    pub(crate) address: String,
    /// Keeps the address free during a restart.
    _port: Port,
}

impl Served {
    /// Starts a broker with these settings beside those that every test has.
    pub(crate) fn new(settings: &str) -> Served {
        let home = Home::new();
        let engine =
            "[engine]\nwal.file_bytes = 4194304\ncache.bytes = 33554432\ncommit.strategy = \"dsync\"\n";
        home.write("config.toml", format!("admin.enabled = false\n{settings}\n{engine}"));
        Served::in_home(home)
    }

    /// Starts a broker on a directory and a configuration that are already there.
    pub(crate) fn in_home(home: Home) -> Served {
        Served::spawned_by(home, |home, args| home.spawn(args, Stdio::null()))
    }

    pub(crate) fn spawned_by(home: Home, spawn: impl FnOnce(&Home, &str) -> Child) -> Served {
        let port = Port::reserve();
        let mut process = spawn(&home, &format!("serve --json --listen {}", port.address()));
        let mut ready = String::new();
        BufReader::new(process.stdout.take().unwrap()).read_line(&mut ready).unwrap();
        let ready: serde_json::Value = serde_json::from_str(&ready).expect("it says that it is ready");
        let address = ready["listeners"][0].as_str().unwrap().to_owned();
        Served { home, process, address, _port: port }
    }

    /// Runs a command; `secrets` are variables of its environment.
    pub(crate) fn run_with(&self, args: &str, secrets: &[(&str, &str)]) -> Ran {
        let mut command = self.home.command(args.split(' '));
        command.env("THALWEG_BROKER", &self.address).envs(secrets.iter().copied());
        Ran::from(command.output().unwrap())
    }

    /// Kills the broker, and starts it again on the same address.
    pub(crate) fn restart(&mut self) {
        self.process.kill().and_then(|()| self.process.wait()).unwrap();
        self.process = self.home.spawn(&format!("serve --json --listen {}", self.address), Stdio::null());
        BufReader::new(self.process.stdout.take().unwrap()).read_line(&mut String::new()).unwrap();
    }

    pub(crate) fn run(&self, args: &str) -> Ran {
        self.run_with(args, &[])
    }
}

impl Drop for Served {
    fn drop(&mut self) {
        if matches!(self.process.try_wait(), Ok(None)) {
            signal(&self.process, "TERM");
            wait_for(&mut self.process);
        }
    }
}

#[test]
fn a_topic_is_made_changed_and_deleted() {
    let broker = Served::new("");
    let created = broker.run("topic create orders --partitions 2 --set retention.ms=86400000");
    assert_eq!(created.quiet(), "created \"orders\", 2 partitions\n");
    broker.run("topic create orders").fails(1, &["was not created", "--if-not-exists"]);
    assert_eq!(
        broker.run("topic create orders --if-not-exists").quiet(),
        "\"orders\" exists, 2 partitions\n"
    );
    let topic = broker.run("topic describe orders --json").json().remove(0);
    assert_eq!(topic["partitions"][1]["log_end"], 0);
    assert_eq!(topic["settings"][0]["key"], "retention.ms");
    assert_eq!(topic["settings"][0]["source"], "topic");
    let topic = broker.run("topic alter orders --partitions 3 --unset retention.ms --json").json().remove(0);
    assert_eq!(
        (topic["partitions"].as_array().unwrap().len(), &topic["settings"]),
        (3, &serde_json::json!([]))
    );
    assert_eq!(topic["retention"]["ms"], 604_800_000, "the default shows too");
    assert!(broker.run("topic describe orders").quiet().contains("\nretention   7days\n"));
    assert!(broker.run("topic describe orders --all").quiet().contains("retention.bytes"));
    let single = broker.run("cluster status");
    single.fails(1, &["single broker"]);
    assert!(!single.stderr.contains("cluster init"), "that cannot be undone: {}", single.stderr);
    broker.run("topic alter orders --partitions 1 --set retention.ms=1").fails(1, &["was not changed"]);
    assert_eq!(broker.run("topic describe orders --json").json()[0]["settings"], serde_json::json!([]));
    // The broker would ignore these settings.
    broker.run("topic create tiered --set remote.storage.enable=yes").fails(1, &["no object store"]);
    broker.run("topic alter orders --set remote.storage.enable=true").fails(1, &["no object store"]);
    broker.run("topic alter orders --unset retention_ms").fails(1, &["did you mean retention.ms"]);
    broker.run("topic delete orders").fails(1, &["\"orders\" with 3 partitions and 0 offsets", "--yes"]);
    broker.run("topic delete orders --yes").quiet();
    broker.run("topic describe orders").fails(1, &["\"orders\"", "thalweg topic list"]);
    assert!(broker.run("topic list").succeeds().is_empty());
}

#[test]
fn a_stated_memory_limit_counts_as_that_of_a_cgroup() {
    let (home, port) = (Home::new(), Port::reserve());
    home.write("config.toml", "admin.enabled = false\nengine.memory_limit_bytes = '128MiB'");
    let found = home.run("doctor --all --only memory-limit");
    assert!(found.succeeds().contains("128 MiB"), "{}", found.text());
    let mut broker = home.spawn(&format!("serve --json --listen {}", port.address()), Stdio::null());
    let mut ready = String::new();
    BufReader::new(broker.stdout.take().unwrap()).read_line(&mut ready).unwrap();
    broker.kill().and_then(|()| broker.wait()).unwrap();
    assert!(ready.contains("under a limit of 128 MiB"), "{ready}");
}

#[test]
fn a_group_goes_on_where_it_is_told() {
    let broker = Served::new("");
    broker.run("topic create orders --partitions 2").quiet();
    broker.run("group describe billing").fails(1, &["there is no group \"billing\"", "thalweg group list"]);
    broker
        .run("group reset-offsets billing --to earliest")
        .fails(1, &["has no committed offsets", "--topic"]);
    let reset = "group reset-offsets billing --to 5 --topic orders";
    assert!(broker.run(&format!("{reset} --dry-run")).quiet().ends_with("nothing was changed\n"));
    broker.run(reset).fails(1, &["--yes"]);
    assert!(broker.run("group list --json").json().is_empty());
    let changed = broker.run(&format!("{reset} --yes --json")).json().remove(0);
    assert_eq!(changed["offsets"][1]["after"], 0, "an offset behind the end is the end");
    let group = broker.run("group describe billing --json").json().remove(0);
    assert_eq!((&group["offsets"][1]["lag"], &group["members"]), (&0.into(), &serde_json::json!([])));
    broker.run("group delete billing --yes").quiet();
    broker.run("group delete billing --yes").fails(1, &["billing"]);
}

#[test]
fn who_may_do_what_is_changed_while_the_broker_runs() {
    let settings = "security.authorization = true\nsecurity.super_users = [\"User:ANONYMOUS\"]\n";
    let broker = Served::new(settings);
    let new = [("THALWEG_NEW_PASSWORD", "pencil")];
    broker.run_with("user create alice", &new).quiet();
    broker.run_with("user create alice", &new).fails(1, &["user \"alice\" already exists"]);
    broker.run_with("user password bob", &new).fails(1, &["there is no user \"bob\""]);
    broker.run("user password alice").fails(1, &["THALWEG_NEW_PASSWORD"]);
    broker.run("topic create orders").quiet();
    let alice =
        |args: &str| broker.run_with(args, &[("THALWEG_USER", "alice"), ("THALWEG_PASSWORD", "pencil")]);
    alice("topic describe orders").fails(1, &["orders"]);
    broker.run("acl add alice --allow describe --topic ord --prefix").quiet();
    for how in ["scram-sha-256", "scram-sha-512"] {
        let topic = alice(&format!("topic describe orders --json --sasl {how}")).json().remove(0);
        assert!(topic["settings"].is_null(), "they need a right of their own: {topic}");
    }
    assert_eq!(broker.run("acl list --topic orders --json").json()[0]["principal"], "User:alice");
    broker.run("acl remove").fails(1, &["every rule"]);
    broker.run("acl remove alice --topic ord --prefix --yes").quiet();
    alice("topic describe orders").fails(1, &["orders"]);
    broker.run("user delete alice --yes").quiet();
    alice("topic list").fails(1, &["refused user \"alice\""]);
}

#[test]
fn log_commands_only_free_space_in_the_partitions_of_a_broker() {
    let mut broker = Served::new("");
    broker.run("topic create orders --partitions 2").quiet();
    signal(&broker.process, "TERM");
    wait_for(&mut broker.process);
    let (home, own) = (&broker.home, Home::new());
    let refused = [
        "log create topics/other/0",
        "log append topics/orders/0 value",
        "log append topics/new/0 --create value",
        "log import topics/orders/0 config.toml",
        "log import broker/metadata config.toml",
        "log configure broker/metadata --retention-bytes 1GiB",
        "log trim broker/metadata --before 1",
        "log delete broker/metadata --yes",
    ];
    own.run("log create topics/orders/0").quiet();
    let before = home.run("log list").quiet().to_owned();
    for command in refused {
        home.run(command).fails(1, &["belongs to the broker"]);
        own.run(command).quiet();
    }
    home.feed("log append topics/orders/0", b"line\n").fails(1, &["Kafka client"]);
    assert_eq!(home.run("log list").quiet(), before);
    for command in [
        "log append topics/orders/0",
        "log trim topics/orders/0 --before 0",
        "log configure topics/orders/0 --retention-bytes 1GiB",
        "log delete topics/orders/1 --yes",
        "log append notes --create value",
    ] {
        home.run(command).quiet();
    }
}
