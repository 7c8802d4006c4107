//! Values as people type them, in flags, files and the environment.

use std::fs;

use serde_json::json;

use crate::home::{Home, Ran};
use crate::served::Served;

/// Runs the binary with more variables, and with the test's directory as the home directory.
fn run_with(home: &Home, args: &[&str], variables: &[(&str, &str)]) -> Ran {
    let mut command = home.command(args);
    Ran::from(command.env("HOME", home.path("home")).envs(variables.iter().copied()).output().unwrap())
}

#[test]
fn flags_take_units_separators_and_any_letter_case() {
    let home = Home::new();
    home.run("log append p a b c --create").quiet();
    let config = |args: &str| home.run(&format!("log configure p --json {args}")).json()[0]["config"].clone();
    let set = config("--retention-age 7D --retention-bytes 1_024mib --compact Yes");
    assert_eq!(set["retention"], json!({ "bytes_max": 1 << 30, "age_max_ms": 604_800_000 }));
    assert_eq!(set["compact"], true);
    assert_eq!(config("--retention-age -1 --compact off")["retention"]["age_max_ms"], json!(null));
    assert_eq!(home.run("log read p --from Earliest --max 1_000 --format RAW").quiet(), "abc");
}

#[test]
fn an_ambiguous_value_gets_a_message_that_names_the_cause() {
    let home = Home::new();
    home.run("log create p --retention-age 30M").fails(2, &["30min for minutes or 30months for months"]);
    let ran = home.run("log create p --retention-bytes 30M --json");
    assert_eq!(ran.json()[0]["config"]["retention"]["bytes_max"], 30_000_000);
    assert!(ran.stderr.contains("30M is ambiguous") && ran.stderr.contains("30MiB"), "{}", ran.stderr);
    home.run("log append p x --timestamp 1747470600").fails(2, &["looks like seconds", "@1747470600"]);
    assert_eq!(home.run("log read p").quiet(), "");
}

#[test]
fn a_time_is_read_as_date_prints_it_in_the_local_zone() {
    let home = Home::new();
    let india = [("TZ", "IST-5:30"), ("LC_ALL", "C")];
    for format in ["+%a %b %e %H:%M:%S %Z %Y", "-R", "-Ins", "--rfc-3339=seconds", "+@%s", "+%s.%N"] {
        let date =
            std::process::Command::new("date").args(["-d", "@1747470600", format]).envs(india).output();
        let printed = String::from_utf8(date.unwrap().stdout).unwrap();
        run_with(&home, &["log", "append", "p", "x", "--create", "--timestamp", &printed], &india).quiet();
    }
    let stored = home.run("log read p --json").json();
    assert_eq!(stored.iter().filter(|record| record["timestamp_ms"] == 1_747_470_600_000i64).count(), 6);
    let no_zone = run_with(&home, &["log", "read", "p", "--from-timestamp", "2025-05-17 08:30"], &india);
    assert_eq!(no_zone.succeeds().lines().count(), 6);
    assert!(no_zone.stderr.contains("is read as UTC"), "{}", no_zone.stderr);
}

#[test]
fn a_tilde_is_the_home_directory_unless_a_directory_has_that_name() {
    let home = Home::new();
    fs::create_dir(home.path("home")).unwrap();
    run_with(&home, &["log", "append", "p", "x", "--create"], &[("THALWEG_DATA_DIR", "~/log")]).quiet();
    run_with(&home, &["log", "export", "p", "~/out", "--data-dir=~/log"], &[]).quiet();
    assert_eq!(home.read("home/out"), b"x\n");
    // Earlier releases created `./~/log` for the same words.
    fs::rename(home.path("home"), home.path("~")).unwrap();
    let ran = run_with(&home, &["log", "read", "p", "--data-dir=~/log"], &[]);
    assert_eq!(ran.succeeds(), "x\n");
    assert!(ran.stderr.contains("without expanding"), "{}", ran.stderr);
}

#[test]
fn a_file_from_a_windows_editor_gives_the_same_settings() {
    let home = Home::new();
    let text = "\u{feff}# größer\r\n[limits]\r\nidle_ms = \"5min\"\r\n";
    let utf16: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for saved in [text.as_bytes(), &utf16, b"# gr\xf6\xdfer\r\n[limits]\r\nidle_ms = 300_000\r\n"] {
        home.write("config.toml", saved);
        assert_eq!(home.run("config show --json").json()[0]["config"]["limits"]["idle_ms"], 300_000);
        home.run("log list").fails(1, &["does not exist"]);
    }
    home.write("config.toml", b"data_dir = \"gr\xf6\xdfer\"\r\n");
    home.run("log list").fails(1, &["config.toml:1:1", "save the file as UTF-8"]);
}

#[test]
fn log_commands_honour_the_engine_s_variables() {
    for name in ["THALWEG_ENGINE__WAL__FILE_BYTES", "THALWEG_WAL__FILE_BYTES"] {
        let home = Home::new();
        let variables = [(name, "2MiB"), ("THALWEG_LIMITS__IDLE_MS", "1s")];
        run_with(&home, &["log", "create", "p"], &variables).quiet();
        assert_eq!(home.run("dump --json").json()[0]["wal_file_bytes"], 2 << 20, "{name}");
        run_with(&home, &["log", "list"], &[(name, "big")]).fails(1, &[name, "expected a size"]);
    }
}

#[test]
fn a_mistyped_variable_is_named_with_the_right_one() {
    let home = Home::new();
    home.write("config.toml", "node_id = 1");
    home.run("log create p").quiet();
    for (args, wrong, right) in [
        (["config", "show"], "THALWEG_SECURITY_AUTHORIZATION", "THALWEG_SECURITY__AUTHORIZATION"),
        (["config", "show"], "KAFKA_NUM_PARTITIONS", "THALWEG_TOPICS__PARTITIONS"),
        (["log", "list"], "THALWEG_ENGINE__CACHE__BYTE", "THALWEG_ENGINE__CACHE__BYTES"),
        (["log", "list"], "THALWEG_DATADIR", "THALWEG_DATA_DIR"),
    ] {
        let ran = run_with(&home, &args, &[(wrong, "1")]);
        ran.succeeds();
        assert_eq!(ran.stderr.lines().count(), 1, "{}", ran.stderr);
        assert!(ran.stderr.contains(wrong) && ran.stderr.contains(right), "{}", ran.stderr);
    }
}

#[test]
fn commands_adopt_what_a_directory_was_created_with() {
    let home = Home::new();
    let small = "shards = 2\nwal.file_bytes = \"512KiB\"\ngroup.bytes_max = \"64KiB\"\n\
                 limits.batch_bytes_max = \"64KiB\"\ncommit.strategy = \"dsync\"\n";
    home.write("config.toml", small);
    home.run("log append p x --create").quiet();
    for config in ["commit.strategy = \"dsync\"", "engine.commit.strategy = \"dsync\""] {
        home.write("config.toml", config);
        assert_eq!(home.run("log read p").quiet(), "x\n");
    }
    let shown = home.run("config show --json").json().remove(0);
    let engine = &shown["config"]["engine"];
    assert_eq!((&engine["shards"], &engine["wal"]["file_bytes"]), (&json!(2), &json!(512 << 10)));
    assert_eq!(shown["sources"]["engine.wal.file_bytes"], "data directory");
}

#[test]
fn a_directory_with_small_wal_files_can_be_served() {
    let home = Home::new();
    home.write("config.toml", "wal.file_bytes = \"2MiB\"\ncommit.strategy = \"dsync\"\n");
    home.run("log append p x --create").quiet();
    home.write("config.toml", "admin.enabled = false\nengine.commit.strategy = \"dsync\"\n");
    let broker = Served::in_home(home);
    broker.run("topic create orders").quiet();
    broker.run("group reset-offsets g --topic orders --to latest --yes").quiet();
    assert_eq!(broker.run("group describe g --json").json()[0]["offsets"][0]["committed"], 0);
}

#[test]
fn broker_commands_take_units_and_host_names() {
    let broker = Served::new("security.authorization = true\nsecurity.super_users = \"User:ANONYMOUS\"");
    let port = broker.address.rsplit(':').next().unwrap();
    let create = "topic create orders --partitions 1_0 --set retention.ms=7d";
    broker.run(&format!("{create} --broker PLAINTEXT://localhost:{port},{port} --timeout 1MIN")).quiet();
    let topic = broker.run("topic alter orders --set retention.bytes=1GiB --json").json().remove(0);
    let values: Vec<_> = topic["settings"].as_array().unwrap().iter().map(|each| &each["value"]).collect();
    assert_eq!(values, ["1073741824", "604800000"]);
    let now = std::time::UNIX_EPOCH.elapsed().unwrap().as_millis();
    let reset = format!("group reset-offsets g --topic orders --dry-run --to {now}");
    broker.run(&reset).fails(1, &["looks like a timestamp", &format!("--to {now}ms")]);
    broker.run(&format!("{reset}ms")).quiet();
    broker.run("acl add alice --allow READ --topic orders --host localhost").quiet();
    assert_eq!(broker.run("acl list --host 127.0.0.1 --json").json().len(), 1);
    assert!(broker.run("acl list --host 127.0.0.2 --json").json().is_empty());
    broker.run("acl remove --host localhost --yes").quiet();
    assert!(broker.run("acl list --json").json().is_empty());
}

#[test]
fn a_command_tries_the_next_broker_if_one_closes_the_connection() {
    let (broker, closing) = (Served::new(""), std::net::TcpListener::bind("127.0.0.1:0").unwrap());
    let command = format!("topic list --broker {},{}", closing.local_addr().unwrap(), broker.address);
    let accepting = std::thread::spawn(move || drop(closing.accept().unwrap()));
    assert_eq!(broker.run(&command).code, Some(0));
    accepting.join().unwrap();
}
