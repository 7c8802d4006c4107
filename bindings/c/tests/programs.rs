//! Builds C programs against the installed libraries, and runs them under sanitizers.

mod host;

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;

use thalweg::{Config, Engine, ReadFrom};
use thalweg_c::handles::OpenLog;
use thalweg_io::isolation::profile_folder;

fn source(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(name)
}

/// Cargo keeps a folder for each selection of features. The newest libraries have the current code.
fn built_libraries() -> PathBuf {
    let builds = std::fs::read_dir(profile_folder().join("build/thalweg-c")).unwrap();
    let built_at = |folder: &PathBuf| folder.join("libthalweg_c.so").metadata().ok()?.modified().ok();
    builds.map(|build| build.unwrap().path().join("out")).max_by_key(built_at).unwrap()
}

fn output(command: &mut Command) -> String {
    let output = command.output().unwrap_or_else(|error| panic!("{command:?}: {error}"));
    assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

#[track_caller]
fn check(program: &str, is_static: bool, expected: &str) {
    check_under("address,undefined", program, is_static, expected);
}

#[track_caller]
fn check_under(sanitizers: &str, program: &str, is_static: bool, expected: &str) {
    if Command::new("pkg-config").arg("--version").output().is_err() {
        let _ = writeln!(std::io::stderr(), "!! NOT RUN: the C programs (pkg-config is missing)");
        return;
    }
    let prefix = tempfile::tempdir().unwrap();
    let prefix = prefix.path();
    output(Command::new(source("install")).arg(prefix).arg(built_libraries()));
    if is_static {
        std::fs::remove_file(prefix.join("lib/libthalweg_c.so")).unwrap();
    }
    let mut config = Command::new("pkg-config");
    config.env("PKG_CONFIG_PATH", prefix.join("lib/pkgconfig")).args(is_static.then_some("--static"));
    let this_version = concat!("thalweg = ", env!("CARGO_PKG_VERSION"));
    let flags = output(config.args(["--cflags", "--libs", this_version]));
    let strict =
        format!("-std=c11 -Wall -Wextra -Werror -g -fsanitize={sanitizers} -fno-sanitize-recover=all");
    let binary = prefix.join("program");
    let mut compiler = Command::new("cc");
    compiler.args(strict.split(' ')).arg(source(program)).args(flags.split_whitespace());
    output(compiler.arg("-o").arg(&binary));
    let mut program = Command::new(binary);
    program.current_dir(prefix).arg(prefix.join("data")).env("LD_LIBRARY_PATH", prefix.join("lib"));
    assert_eq!(output(&mut program), expected);
}

#[test]
fn the_example_runs_with_either_library() {
    for is_static in [false, true] {
        check("examples/orders.c", is_static, "read 1000 records\n1000: paid\n");
    }
}

#[test]
fn bad_input_gets_a_status_and_a_message() {
    check("tests/errors.c", false, "");
}

#[test]
fn the_guide_opens_with_a_program_that_runs() {
    let read = |name| std::fs::read_to_string(source(name)).unwrap();
    let (guide, program) = (read("../../docs/embed/c.md"), read("examples/hello.c"));
    assert_eq!(guide.split("```").nth(1), Some(&*format!("c\n{program}")));
    check("examples/hello.c", false, "0: hello\n");
}

#[test]
fn the_guides_program_restores_a_backup() {
    let read = |name| std::fs::read_to_string(source(name)).unwrap();
    assert!(read("../../docs/embed/c.md").contains("(../../bindings/c/examples/backup.c)"));
    check("examples/backup.c", false, "the restored log continues at offset 1\n");
}

#[test]
fn a_service_gets_warnings_readers_and_backups_and_appends_while_it_exits() {
    check("tests/service.c", false, "thread\ndestructor\nmain\natexit\n");
}

#[test]
fn an_exit_stores_the_buffers_of_appenders_with_either_library() {
    for is_static in [false, true] {
        check_under("undefined", "tests/exit.c", is_static, "");
    }
}

#[test]
fn a_program_looks_after_its_log() {
    // It forks only without the address sanitizer.
    for sanitizers in ["address", "undefined"] {
        check_under(sanitizers, "tests/upkeep.c", false, "");
    }
}

#[test]
fn lookups_and_bounded_reads_work_in_writable_and_read_only_logs() {
    check("tests/lookups.c", false, "");
}

#[test]
fn a_tiered_log_is_read_from_its_disk_and_its_store() {
    check("tests/tiering.c", false, "");
}

#[test]
fn a_program_recovers_takes_over_and_gives_up_a_store() {
    check("tests/ownership.c", false, "");
}

#[test]
fn the_guides_tiered_program_runs_with_the_static_library() {
    check("examples/tiered.c", true, "");
}

#[test]
fn a_named_reader_resumes_after_it_is_killed() {
    // The address sanitizer does not support its forks.
    check_under("undefined", "tests/positions.c", false, "");
}

#[test]
fn all_readers_keep_one_contract() {
    check_under("address", "tests/readers.c", false, "");
}

#[test]
fn one_reader_follows_many_partitions() {
    // It forks only without the address sanitizer.
    for sanitizers in ["address", "undefined"] {
        check_under(sanitizers, "tests/prefix.c", false, "");
    }
}

#[test]
fn an_appender_stores_its_records_without_allocating() {
    // It counts allocations with the address sanitizer, and forks without it.
    for sanitizers in ["address", "undefined"] {
        check_under(sanitizers, "tests/appender.c", false, "");
    }
}

#[test]
fn a_full_disk_stops_an_appender_at_a_known_offset() {
    if Command::new("unshare").args(["--mount", "true"]).output().is_ok_and(|it| it.status.success()) {
        check("tests/full_disk.c", false, "");
    } else {
        let _ = writeln!(std::io::stderr(), "!! NOT RUN: a full disk in C (it needs a mount namespace)");
    }
}

/// In Rust, because C cannot make a replica.
#[test]
fn reading_a_replica_is_refused() {
    const SMALL: u32 = 1;
    const READ_ONLY: u32 = 2;
    let dir = tempfile::tempdir().unwrap();
    let engine = Engine::open(Config::small(dir.path())).unwrap();
    let events = engine.create("events", Default::default()).unwrap();
    events.append_blocking("a").unwrap();
    events.to_replica().wait().unwrap();
    engine.close().unwrap();
    for flags in [READ_ONLY, SMALL] {
        let log = OpenLog::open(dir.path(), flags, "").unwrap();
        let read = log.handle.partition("events", false).unwrap().read(ReadFrom::Earliest, false);
        assert!(read.is_err_and(|failure| failure.message.contains("is a replica")));
        log.close().unwrap();
    }
}

#[test]
fn the_header_is_what_the_source_generates() {
    let config = cbindgen::Config::from_file(source("cbindgen.toml")).unwrap();
    let header = cbindgen::Builder::new().with_config(config).with_src(source("src/lib.rs")).generate();
    let (mut generated, path) = (Vec::new(), source("include/thalweg.h"));
    header.unwrap().write(&mut generated);
    if std::env::var_os("THALWEG_WRITE_HEADER").is_some() {
        std::fs::write(&path, &generated).unwrap();
    }
    assert!(std::fs::read(path).unwrap() == generated, "run this test with THALWEG_WRITE_HEADER=1");
}

#[test]
fn a_guest_takes_over_from_its_killed_owner() {
    check("tests/shared.c", false, "");
}
