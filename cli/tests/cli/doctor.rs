//! What doctor says of this host and of a made one, and what it sets there and takes back.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use rustix::process::geteuid;
use rustix::thread::{CapabilitySet, capability_is_in_bounding_set, remove_capability_from_bounding_set};
use seccompiler::{BpfProgram, SeccompAction, SeccompFilter};
use serde_json::Value;

use crate::home::{Home, wait_for, wait_until};

const RECLAIM: &str = "host/proc/sys/vm/zone_reclaim_mode";
const HUGE: &str = "host/sys/kernel/mm/transparent_hugepage/enabled";
const SYSCTL: &str = "host/etc/sysctl.d/90-thalweg.conf";

/// A home with a copy of another host in it, of which two settings are wrong.
fn neglected() -> Home {
    let home = Home::new();
    for (path, text) in [
        (RECLAIM, "1\n"),
        (HUGE, "always madvise [never]\n"),
        (SYSCTL, "# no end"),
        ("host/etc/tmpfiles.d/README", ""),
    ] {
        fs::create_dir_all(home.path(path).parent().unwrap()).unwrap();
        home.write(path, text);
    }
    home
}

/// Every file of that host with its content.
fn files(home: &Home) -> BTreeMap<PathBuf, Vec<u8>> {
    fn walk(dir: &Path, files: &mut BTreeMap<PathBuf, Vec<u8>>) {
        for entry in fs::read_dir(dir).unwrap().map(Result::unwrap) {
            if entry.path().is_dir() {
                walk(&entry.path(), files);
            } else {
                files.insert(entry.path(), fs::read(entry.path()).unwrap());
            }
        }
    }
    let mut all = BTreeMap::new();
    walk(&home.path("host"), &mut all);
    all
}

#[test]
fn this_host_is_looked_at_within_seconds_of_cpu_time() {
    let home = Home::new();
    home.run("log create a").quiet();
    let ran = home.run_within("ulimit -t 5", "doctor --json");
    let report: Value = serde_json::from_slice(&ran.stdout).unwrap();
    assert_eq!(ran.code, Some(i32::from(report["worst"] == "fail")), "{ran:?}");
    let checks = report["checks"].as_array().unwrap();
    assert!(checks.len() > 30 && checks.iter().all(|check| check["reason"].is_string()), "{report}");
    let of = |id: &str| checks.iter().find(|check| check["id"] == id).unwrap();
    // The engine chose a backend by the same trial.
    let chosen = home.run("probe --seconds 1 --json").json().remove(0);
    assert_eq!(of("io-uring")["verdict"] == "pass", chosen["backend"] == "uring");
    assert_eq!(of("pre-written")["verdict"], "pass", "{report}");

    let people = home.run("doctor --all");
    assert!(people.text().contains(" warn, ") && people.text().contains("VERDICT"), "{people:?}");
}

#[test]
fn the_worst_comes_first_and_a_failure_is_the_exit_code() {
    let home = neglected();
    let mounts = "28 1 8:1 / / rw,nobarrier - ext4 /dev/sda1 rw";
    fs::create_dir_all(home.path("host/proc/self")).unwrap();
    home.write("host/proc/self/mountinfo", mounts);
    let ran = home.run("doctor --root host --only zone-reclaim,mount-options,free-space");
    assert_eq!((ran.code, ran.stderr.as_str()), (Some(1), ""));
    let lines: Vec<_> = ran.text().lines().collect();
    assert!(lines[0].starts_with("1 fail, 1 warn, 1 unknown, 0 pass"), "{lines:?}");
    let verdicts: Vec<_> = lines[3..6].iter().map(|line| line.split(' ').next().unwrap()).collect();
    assert_eq!(verdicts, ["FAIL", "WARN", "unknown"]);
    assert!(ran.text().contains("mount -o remount,barrier=1 /"), "{}", ran.text());
}

#[test]
fn what_is_set_is_what_was_printed_and_is_taken_back_to_the_byte() {
    let (home, by_hand) = (neglected(), neglected());
    let before = files(&home);
    let script = home.run("doctor --root host --fix --dry-run");
    assert_eq!(files(&home), before);
    let done = home.run("doctor --root host --fix");
    assert_eq!(done.quiet().matches("\nset ").count(), 4, "{done:?}");
    assert_eq!(home.read(RECLAIM), b"0\n");
    assert_eq!(home.read(HUGE), b"always [madvise] never\n");
    assert_eq!(home.read(SYSCTL), b"# no end\nvm.zone_reclaim_mode = 0\n");
    assert_eq!(home.run("doctor --root host --fix").quiet().lines().next(), Some("no settings to change"));

    let shell = Command::new("sh").args(["-ec", script.quiet()]).current_dir(by_hand.path("")).status();
    assert!(shell.unwrap().success());
    assert_eq!(by_hand.read(SYSCTL), home.read(SYSCTL));
    assert_eq!(by_hand.read(RECLAIM), home.read(RECLAIM));

    assert_eq!(home.run("doctor undo --root host").quiet().matches("\nrestored ").count(), 4);
    assert_eq!(files(&home), before);
    assert_eq!(home.run("doctor undo --root host").quiet(), "nothing to revert\n");
    assert_eq!(home.run("doctor --json undo --root host").quiet(), "[]\n");
}

#[test]
fn a_doctor_that_is_killed_leaves_what_can_be_taken_back() {
    let mut cut = 0;
    for pause_us in (0..40).map(|step| step * 500) {
        let home = neglected();
        let before = files(&home);
        let mut doctor = home.spawn("doctor --root host --fix", Stdio::null());
        std::thread::sleep(Duration::from_micros(pause_us));
        doctor.kill().unwrap();
        doctor.wait().unwrap();
        let changed =
            [RECLAIM, HUGE, SYSCTL].iter().filter(|path| home.read(path) != before[&home.path(path)]);
        cut += usize::from((1..3).contains(&changed.count()));
        home.run("doctor undo --root host").quiet();
        assert_eq!(files(&home), before, "killed after {pause_us} µs");
    }
    println!("{cut} of 40 were killed between two changes");
}

/// Runs `body`, and whatever it starts, without what most containers take away: io_uring, and root's rights
/// to lock memory and to raise limits.
fn contained(body: impl FnOnce() + Send) {
    // The numbers are the same on all machines.
    let calls = [425, 426, 427].map(|call| (call, Vec::new()));
    let arch = std::env::consts::ARCH.try_into().unwrap();
    let filter = SeccompFilter::new(calls.into(), SeccompAction::Allow, SeccompAction::Errno(1), arch);
    let program: BpfProgram = filter.unwrap().try_into().unwrap();
    let inside = || {
        // Nobody else has these rights.
        if geteuid().is_root() {
            for right in [CapabilitySet::IPC_LOCK, CapabilitySet::SYS_RESOURCE] {
                if capability_is_in_bounding_set(right).unwrap() {
                    remove_capability_from_bounding_set(right).unwrap();
                }
            }
        }
        seccompiler::apply_filter(&program).unwrap();
        body();
    };
    std::thread::scope(|scope| scope.spawn(inside).join().unwrap());
}

/// The control group is the one that the tests were started in: to make another is for whoever manages the
/// host. What doctor says in a small one is tested in `tests/guest/`.
#[test]
fn in_a_container_what_is_missing_is_named_with_its_cure_and_the_log_runs() {
    let home = Home::new();
    contained(|| {
        let run = |args: &str| home.run_within("ulimit -l 64", args);
        let report = run("doctor --json --only io-uring,ring-features,memlock").json().remove(0);
        assert_eq!(report["worst"], "warn");
        for (at, id, found, reason, cure) in [
            (0, "io-uring", "can't be used", "seccomp", "tuning/seccomp.json"),
            (2, "memlock", "64 KiB", "tail cache", "--ulimit memlock=-1:-1"),
        ] {
            let check = &report["checks"][at];
            assert_eq!((&check["id"], &check["verdict"]), (&id.into(), &"warn".into()));
            assert_eq!(check["found"], found);
            assert!(check["reason"].as_str().unwrap().contains(reason), "{check}");
            assert!(check["fix"]["advice"].as_str().unwrap().contains(cure), "{check}");
            // Root may not do it from inside, so no command is said to.
            assert!(check["fix"]["by_hand"].is_null() || !geteuid().is_root(), "{check}");
        }
        run("log append a hello --create").succeeds();
        assert_eq!(run("log read a").succeeds(), "hello\n");
    });
}

#[test]
fn what_is_measured_stands_beside_the_checks_within_a_minute_of_cpu_time() {
    let home = Home::new();
    let ran = home.run_within("ulimit -t 60", "doctor --measure --json");
    assert_eq!(ran.stderr, "");
    let report: Value = serde_json::from_slice(&ran.stdout).unwrap();
    assert!(report["checks"].as_array().unwrap().len() > 30, "{report}");
    let measured = &report["measured"];
    assert!(measured["commit"]["p50_us"].as_f64().is_some_and(|p50_us| p50_us > 0.0), "{measured}");
    let cores = measured["cores"].as_array().unwrap();
    assert_eq!(cores.len(), thalweg_io::pin::allowed_cores().unwrap().len());
    // There is no log yet, and none is made.
    assert_eq!(fs::read_dir(home.path("")).unwrap().count(), 1);
}

#[test]
fn a_log_in_use_is_not_disturbed_by_measuring() {
    let home = Home::new();
    home.run("log create a").quiet();
    let mut owner = home.spawn("log append a", Stdio::piped());
    wait_until("the log is open", || !home.run("verify").stderr.is_empty());
    let ran = home.run("doctor --measure --only swappiness");
    assert!(ran.succeeds().contains("is locked by"), "{ran:?}");
    assert!(ran.text().contains("the cores were not measured"), "{ran:?}");
    drop(owner.stdin.take());
    wait_for(&mut owner);
}

#[test]
fn a_core_is_measured_and_shown() {
    let home = Home::new();
    let noise = home.run("doctor noise --core 0 --seconds 1 --json").json().remove(0);
    let ns = |name: &str| noise[name].as_u64().unwrap();
    assert!(ns("p50_ns") <= ns("p99_ns") && ns("p99_ns") <= ns("p9999_ns"), "{noise}");
    assert!(ns("measured_ns") > 500_000_000, "{noise}");
    assert!(home.run("doctor noise --core 0 --seconds 1").quiet().contains("stalls of core 0"));
}

#[test]
fn what_can_not_be_done_is_said() {
    let home = neglected();
    home.run("doctor --only sheduler").fails(2, &["no such check", "scheduler"]);
    home.run("doctor --dry-run").fails(2, &["--fix"]);
    home.run("doctor --fix undo").fails(2, &["undo"]);
    home.run("doctor --measure --fix").fails(2, &["--fix"]);
    home.run("doctor --root data").fails(2, &["/proc", "hint"]);
    home.run("doctor --pid 999999999").fails(2, &["no process 999999999"]);
    home.run("doctor noise --core 8000 --seconds 1").fails(2, &["8000"]);
    fs::create_dir_all(home.path("host/var/lib/thalweg-doctor")).unwrap();
    home.write("host/var/lib/thalweg-doctor/undo.json", "{");
    home.run("doctor --root host --fix").fails(2, &["nothing was changed", "undo.json is corrupt"]);
}
