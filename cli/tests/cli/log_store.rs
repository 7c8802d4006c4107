//! The commands that write a log use its object store.

use serde_json::json;

use crate::home::{Home, Ran};
use crate::unpacked::unpacked;

fn without_settings(home: &Home, args: &str) -> Ran {
    let mut command = home.command(args.split(' '));
    command.env_remove("THALWEG_DATA_DIR").env_remove("THALWEG_CONFIG").output().unwrap().into()
}

fn tiered() -> Home {
    let home = Home::new();
    home.run("log create p --tiered --store bucket --store-retention-age 30d").quiet();
    home.run("log append p a b c").quiet();
    home
}

#[test]
fn the_recorded_store_is_used_without_a_flag() {
    let home = tiered();
    home.run("log trim p --before 3 --local").quiet();
    let info = home.run("log trim p --before 1 --json").json().remove(0);
    assert_eq!([&info["log_start"], &info["local_start"], &info["store_end"]], [1, 3, 3]);
    let info = home.run("log configure p --store-retention-bytes 1KiB --json").json().remove(0);
    assert_eq!(
        info["config"]["store_retention"],
        json!({ "bytes_max": 1024, "age_max_ms": 2_592_000_000u64 })
    );
    assert!(home.run("log delete p --yes").quiet().contains("in the store"));
}

#[test]
fn a_new_partition_is_tiered_unless_it_opts_out_and_survives_a_recovery_with_its_subscriptions() {
    let home = tiered();
    home.run("log create clicks --retention-age 1h").fails(1, &["--tiered or --tiered=false"]);
    home.run("log create --tiered=false clicks --retention-age 1h").quiet();
    home.run("log create empty").quiet();
    home.run("log append appended x --create").succeeds();
    home.run(&format!("log import imported {}", home.write("lines", "y\n"))).succeeds();
    home.run("log read p --subscription billing --max 2").succeeds();
    std::fs::remove_dir_all(home.path("data")).unwrap();
    home.run(&format!("recover --yes --from file://{}", home.path("bucket").display())).succeeds();
    for (name, records) in [("empty", ""), ("appended", "x\n"), ("imported", "y\n")] {
        assert_eq!(home.run(&format!("log read {name}")).quiet(), records);
    }
    home.run("log describe clicks").fails(1, &["clicks"]);
    assert_eq!(home.run("log read p --subscription billing").quiet(), "c\n");
}

#[test]
fn tiering_needs_a_store() {
    let home = Home::new();
    home.run("log create p --tiered").fails(1, &["needs an object store", "--store"]);
    home.run("log create p").quiet();
    home.run("log configure p --tiered true").fails(1, &["needs an object store"]);
    home.run("log configure p --store-retention-age 1d").fails(1, &["needs `tiered`"]);
}

#[test]
fn the_commands_that_change_the_store_record_it() {
    let home = tiered();
    let url = format!("file://{}", home.path("second").display());
    std::fs::create_dir(home.path("second")).unwrap();
    home.run(&format!("tier begin --to {url}")).succeeds();
    assert_eq!(home.run("log append p d").quiet(), "3\n");
    std::fs::remove_dir_all(home.path("data")).unwrap();
    home.run(&format!("recover --from {url} --yes")).succeeds();
    home.run(&format!("tier accept --from {url} --yes")).succeeds();
    let info = home.run("log trim p --before 2 --json").json().remove(0);
    assert_eq!([&info["log_start"], &info["flushed"]], [2, 4]);
}

#[test]
fn erase_clears_the_files_and_the_store() {
    fn holds(path: &std::path::Path, text: &str) -> bool {
        match std::fs::read_dir(path) {
            Ok(entries) => entries.flatten().any(|entry| holds(&entry.path(), text)),
            Err(_) => String::from_utf8_lossy(&unpacked(&std::fs::read(path).unwrap())).contains(text),
        }
    }
    let home = tiered();
    home.run("log create alice --tiered --compress").quiet();
    home.run(&format!("log append alice {}", "by-alice".repeat(1000))).quiet();
    let info = home.run("log describe alice --json").json().remove(0);
    for (stored, unpacked) in [("bytes", "unpacked_bytes"), ("store_bytes", "store_unpacked_bytes")] {
        assert!(info[stored].as_u64() < Some(1000) && info[unpacked].as_u64() > Some(8000), "{info}");
    }
    assert!(home.run("log describe alice").text().contains("unpacked bytes   7.9 KiB\n"));
    assert!(home.run("verify").text().contains("KiB unpacked\n"));
    assert!(["data", "bucket"].iter().all(|folder| holds(&home.path(folder), "by-aliceby-aliceby-alice")));
    home.run("log read alice --subscription billing").succeeds();
    home.run("log delete alice --yes").quiet();
    let has_alice = || ["data", "bucket"].map(|folder| holds(&home.path(folder), "alice"));
    assert_eq!(has_alice(), [true, true]);
    let report = home.run("log erase --json").json().remove(0);
    assert_eq!(report["remains"], json!(["backups", "readers", "freed_blocks", "store_versions"]));
    assert_eq!(has_alice(), [false, false]);
    assert_eq!(home.run("log append p d").quiet(), "3\n");
}

#[test]
fn a_series_of_commands_gets_its_partition_compacted() {
    let home = Home::new();
    let config = home.write("eager.toml", "[segment]\nseal_age_max_ms = 1\n");
    home.run("log create p --compact").quiet();
    for value in 0..12 {
        home.run(&format!("log append p {value} --key k --config {config}")).quiet();
    }
    let read = home.run("log read p");
    assert!(read.quiet().lines().count() <= 4 && read.quiet().ends_with("11\n"), "{read:?}");
}

#[test]
fn recover_asks_first_and_a_drill_takes_nothing() {
    let home = tiered();
    home.run("recover --from bucket --data-dir new").fails(1, &["--drill", "--yes", "its last upload, at"]);
    assert!(!home.path("new").exists());
    let status = home.run("tier status --from bucket --json").json();
    let report = home.run("recover --from bucket --data-dir drill --drill --json").json().remove(0);
    assert_eq!([&report["partitions"], &report["offsets"]], [1, 3]);
    home.run("log append p x --data-dir drill").fails(1, &["does not own"]);
    assert_eq!(home.run("tier status --from bucket --json").json(), status);
    home.run("log create first").quiet();
    assert_eq!(home.run("log append p d").quiet(), "3\n");
    assert_eq!(home.run("log read p --data-dir drill").quiet(), "a\nb\nc\n");
}

#[test]
fn recover_follows_a_refused_start_and_the_previous_owner_can_undo_it() {
    let home = tiered();
    std::fs::create_dir_all(home.path("volume/lost+found")).unwrap();
    home.run("log create p --store bucket --data-dir refused").fails(1, &["recover"]);
    home.run("recover --from bucket --yes").fails(1, &["is not empty"]);
    for data in ["refused", "volume"] {
        let report = home.run(&format!("recover --from bucket --data-dir {data} --yes --json")).json();
        assert_eq!([&report[0]["partitions"], &report[0]["offsets"]], [1, 3]);
        assert_eq!(home.run(&format!("log read p --data-dir {data}")).quiet(), "a\nb\nc\n");
    }
    without_settings(&home, "recover --from bucket --data-dir small --yes").succeeds();
    let files = std::fs::read_dir(home.path("small/shard-0")).unwrap();
    assert!(files.map(|it| it.unwrap().metadata().unwrap().len()).sum::<u64>() < 8 << 20);
    home.run("log append p d").fails(1, &["does not own"]);
    assert_eq!(home.run("tier accept --from bucket --yes --json").json()[0]["lost"], json!([]));
    assert_eq!(home.run("log append p d").quiet(), "3\n");
}

#[test]
fn a_subscription_reads_the_store_and_an_archive_lists_what_it_holds() {
    let home = tiered();
    home.run("log configure p --retention-age 1h").succeeds();
    home.run("log trim p --before 2 --local").quiet();
    assert_eq!(home.run("log read p --subscription audit").quiet(), "a\nb\nc\n");
    std::fs::remove_dir_all(home.path("data")).unwrap();
    let listed = without_settings(&home, "log list --store bucket");
    assert!(listed.quiet().contains("30days") && !listed.quiet().contains(" 0 B"), "{listed:?}");
}

#[test]
fn a_partition_that_is_older_than_the_store_is_named_until_it_is_decided() {
    let home = Home::new();
    home.run("log append p a b --create").succeeds();
    let ran = home.run("log append p c --store bucket");
    assert!(ran.succeeds().contains('2') && format!("{ran:?}").contains("undecided"), "{ran:?}");
    home.run("log configure p --retention-age 1h").fails(1, &["add --tiered true or --tiered false"]);
    home.run("log configure p --retention-age 1h --tiered true").quiet();
    home.run("recover --from bucket --data-dir new --yes").succeeds();
    assert_eq!(home.run("log read p --data-dir new").quiet(), "a\nb\nc\n");
}
