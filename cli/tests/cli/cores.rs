//! Where a broker's threads run, at which priority, and what `doctor` makes of it.

use std::fs;
use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};

use thalweg_io::pin::{allowed_cores, core_list};

use crate::home::{Home, not_run};
use crate::served::Served;

const PIN: &str = "THALWEG_ENGINE__THREADS__PIN";

/// Its name, its allowed cores and its nice value.
type Thread = (String, Vec<usize>, String);

fn threads(process: u32) -> Vec<Thread> {
    let thread = |task: fs::DirEntry| {
        let [status, stat] = ["status", "stat"].map(|name| fs::read_to_string(task.path().join(name)).ok());
        let (status, stat) = status.zip(stat)?;
        let field = |name| status.lines().find_map(|line| line.strip_prefix(name)).map(str::trim);
        let nice = stat.rsplit_once(") ")?.1.split(' ').nth(16)?.to_owned();
        Some((field("Name:")?.to_owned(), core_list(field("Cpus_allowed_list:")?), nice))
    };
    fs::read_dir(format!("/proc/{process}/task")).unwrap().flatten().filter_map(thread).collect()
}

fn shard_cores(threads: &[Thread]) -> Vec<usize> {
    threads.iter().find(|(name, ..)| name == "thalweg-0").unwrap().1.clone()
}

#[test]
fn doctor_judges_the_core_that_a_running_shard_has() {
    let pinned = || {
        let home = Home::new();
        home.write("config.toml", "admin.enabled = false\nengine.wal.file_bytes = 4194304\n");
        Served::spawned_by(home, |home, args| home.command(args.split(' ')).env(PIN, "true").spawn().unwrap())
    };
    let judged = |broker: &Served, args: &str| {
        let report = broker.run(&format!("doctor --json --only siblings {args}")).json().remove(0);
        report["shard_cores"].as_str().unwrap().to_owned()
    };
    // The second one usually takes another core than the first.
    for broker in &[pinned(), pinned()] {
        let (id, cores) = (broker.process.id(), shard_cores(&threads(broker.process.id())));
        assert_eq!(judged(broker, &format!("--pid {id}")), format!("{}, pinned in process {id}", cores[0]));
        assert_eq!(judged(broker, "--cores 0"), "0, as given");
        assert!(judged(broker, "--all").contains("assuming"));
        broker.run("doctor --cores 99999").fails(2, &["no core 99999"]);
    }
}

/// The threads of a broker with namespaces of its own, in which the command `before` has run.
fn threads_in_container(before: &str, setting: &str) -> Option<Vec<Thread>> {
    const UNSHARE: &str = "unshare --user --map-root-user --net --mount";
    let probe = Command::new("sh").args(["-c", &format!("{UNSHARE} true")]).status();
    if !probe.is_ok_and(|it| it.success()) {
        not_run("pinning in a container", "this host forbids user namespaces");
        return None;
    }
    let home = Home::new();
    let listener = "listeners = [{ address = '0.0.0.0:9092', advertised = 'localhost:9092' }]";
    let small = "admin.enabled = false\nengine.wal.file_bytes = 4194304";
    home.write("config.toml", format!("{listener}\n{small}\n{setting}\n"));
    let enter = format!(r#"exec {UNSHARE} sh -c '{before} && exec "$@"' sh "$0" "$@""#);
    let mut command = home.command_within(&enter, "serve --json");
    let mut broker = command.env_remove(PIN).stdout(Stdio::piped()).spawn().unwrap();
    BufReader::new(broker.stdout.take().unwrap()).read_line(&mut String::new()).unwrap();
    let threads = threads(broker.id());
    broker.kill().and_then(|()| broker.wait()).unwrap();
    Some(threads)
}

#[test]
fn a_container_pins_its_shards_only_on_request() {
    for (setting, count) in [("", allowed_cores().unwrap().len()), ("engine.threads.pin = true", 1)] {
        let Some(threads) = threads_in_container("true", setting) else { return };
        assert_eq!(shard_cores(&threads).len(), count, "{setting}: {threads:?}");
    }
}

/// The cores only seem to be isolated, which is enough to see where the threads may run.
#[test]
fn on_isolated_cores_no_client_thread_may_use_the_core_of_the_shard() {
    let isolate = "echo 0-1023 > isolated && mount --bind isolated /sys/devices/system/cpu/isolated";
    for setting in ["client_threads = 1", "client_threads = 3"] {
        let Some(threads) = threads_in_container(isolate, setting) else { return };
        let [core] = shard_cores(&threads)[..] else { panic!("{threads:?}") };
        let mut clients = threads.iter().filter(|(name, ..)| name == "thalweg" || name == "clients");
        let has_other = allowed_cores().unwrap().len() > 1;
        assert!(clients.all(|(_, cores, _)| cores.contains(&core) != has_other), "{threads:?}");
    }
}

/// Clients wait for the tiering threads when they create such a topic, or read from the store.
#[test]
fn no_thread_of_a_broker_has_a_lower_priority() {
    let bucket = tempfile::tempdir().unwrap();
    let broker = Served::new(&format!("store.url = 'file://{}'", bucket.path().display()));
    broker.run("topic create events --set storage.mode=diskless").succeeds();
    let threads = threads(broker.process.id());
    assert!(threads.iter().any(|(name, ..)| name == "thalweg-tier"), "{threads:?}");
    assert!(threads.iter().all(|(.., nice)| *nice == threads[0].2), "{threads:?}");
}
