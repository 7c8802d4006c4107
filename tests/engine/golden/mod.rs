//! Checks that the storage format has not changed. The engine must write and decode the reference files in
//! `tests/golden/` exactly as before, and an independent reader in Python must agree with it.
//!
//! `THALWEG_BLESS=1` writes the golden files anew, and fails, so that it can't pass unseen. Version 1
//! is never blessed again once it is released: a change of the format is a version beside it.

mod replicas;
mod show;
mod units;

use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use thalweg::config::BackendSetting;
use thalweg::detail::{FileNumber, ShardId};
use thalweg::internal::inspect::{Dumped, dump, verify};
use thalweg::internal::manifest::{Change, Edit, encode_edit};
use thalweg::internal::record::BatchKind;
use thalweg::{Config, OwnedShard, ReadFrom};
use thalweg_tests::{not_run, specimen};

use crate::afterwards::directory_keeps_working;

fn place(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("golden").join(name)
}

fn golden(name: &str) -> Vec<u8> {
    let path = place(name);
    std::fs::read(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// A manifest with a short WAL file, and one that has grown to the full size.
fn manifest_of_lengths() -> Vec<u8> {
    let length = |file, bytes| Change::WalFileLength { file: FileNumber(file), bytes };
    let edit = Edit { revision: 1, snapshot: true, changes: vec![length(3, 512 << 10), length(4, 0)] };
    let (mut bytes, _) = encode_edit(&edit, ShardId(0), 0x0011_2233_4455_6677_8899_aabb_ccdd_eeff, 0);
    bytes.resize(thalweg_io::BLOCK, 0);
    bytes
}

/// Every golden file with the bytes it should have.
fn files() -> impl Iterator<Item = (String, Vec<u8>)> {
    let first = specimen::all().into_iter().map(|(name, bytes)| (format!("{name}_v1.bin"), bytes));
    let first = first.chain([("segment_v4.bin".to_owned(), specimen::segment_with_spreads())]);
    // A new release of a codec may compress differently, so these files are made only if they are missing.
    let kept = |name: &str, make: fn() -> Vec<u8>| {
        (name.to_owned(), std::fs::read(place(name)).unwrap_or_else(|_| make()))
    };
    let first = first.chain([
        kept("segment_units_v4.bin", specimen::units::segment),
        kept("segment_blocks_v4.bin", specimen::units::segment_of_blocks),
    ]);
    let third = specimen::version_3().into_iter().map(|(name, bytes)| (format!("{name}_v3.bin"), bytes));
    let first = first.chain(specimen::tiered_trim().map(|(name, bytes)| (format!("{name}_v4.bin"), bytes)));
    first.chain(third).chain([
        ("manifest_statement_v4.bin".to_owned(), specimen::manifest_of_statements()),
        ("manifest_lengths_v4.bin".to_owned(), manifest_of_lengths()),
    ])
}

/// The lines of `expected.txt` about one file.
fn expected(name: &str) -> String {
    let all = String::from_utf8(golden("expected.txt")).expect("text");
    let (_, from) = all.split_once(&format!("# {name}\n")).unwrap_or_else(|| panic!("nothing about {name}"));
    from.split("\n# ").next().map(|lines| format!("{}\n", lines.trim_end())).expect("a first part")
}

/// The first line that differs says more than two whole texts.
#[track_caller]
fn check_lines(name: &str, got: &str, want: &str) {
    for (number, (got, want)) in got.lines().zip(want.lines()).enumerate() {
        assert_eq!(got, want, "{name}, line {} of what it holds", number + 1);
    }
    assert_eq!(got.lines().count(), want.lines().count(), "{name}: lines");
}

#[test]
fn made_again_the_files_have_the_same_bytes() {
    if std::env::var_os("THALWEG_BLESS").is_some_and(|value| value == "1") {
        let mut text = String::new();
        for (name, bytes) in files() {
            std::fs::write(place(&name), &bytes).expect("a place for the golden file");
            let lines = show::show(&name, &bytes).expect("what was just made can be read");
            text.push_str(&format!("# {name}\n{lines}"));
        }
        std::fs::write(place("expected.txt"), text).expect("a place for the expected values");
        panic!("the golden files are written anew: look at the difference, then run without THALWEG_BLESS");
    }
    for (name, bytes) in files() {
        let kept = golden(&name);
        let differs = kept.iter().zip(&bytes).position(|(kept, made)| kept != made);
        assert_eq!(differs, None, "{name}: the first byte that differs");
        assert_eq!(kept.len(), bytes.len(), "{name}: length");
    }
}

#[test]
fn the_files_hold_what_they_held() {
    for (name, _) in files() {
        let got = show::show(&name, &golden(&name)).expect("a golden file is whole");
        check_lines(&name, &got, &expected(&name));
    }
}

/// Lays the golden files out as a data directory.
fn lay_out(root: &Path) {
    std::fs::create_dir_all(root.join("shard-0")).expect("a directory");
    let mut wal = golden("wal_v1.bin");
    wal.resize(specimen::WAL_FILE_BYTES as usize, 0);
    let files = [
        ("SUPERBLOCK", golden("superblock_v1.bin")),
        ("DEVICE", golden("device_v1.bin")),
        ("shard-0/MANIFEST-0000000000000001", golden("manifest_v1.bin")),
        ("shard-0/0000000000000000.log", golden("promoted_v1.bin")),
        ("shard-0/0000000000000001.log", wal),
        ("shard-0/0000000000000002.log", golden("segment_v1.bin")),
    ];
    for (name, bytes) in files {
        std::fs::write(root.join(name), bytes).expect("a file");
    }
}

#[test]
fn verify_and_dump_find_no_damage_in_them() {
    let directory = tempfile::tempdir().expect("a directory");
    lay_out(directory.path());
    let report = verify(directory.path(), &mut |_| {}).expect("a data directory");
    assert_eq!((&report.damage, &report.unfinished), (&vec![], &vec![]));
    assert_eq!((report.segments, report.groups, report.partitions), (2, 4, 3));
    dump(directory.path(), true, &mut |path, piece| {
        assert!(!matches!(piece, Dumped::Damage { .. }), "{}: {piece:?}", path.display());
    })
    .expect("a data directory");
}

/// Every record of a shard, as `specimen::WANT` writes them.
fn records(shard: &mut OwnedShard) -> Vec<String> {
    let mut found = Vec::new();
    for partition in shard.log().partitions() {
        let name = partition.name().to_owned();
        let start = shard.block_on(partition.describe()).map_or(0, |info| info.log_start.0);
        let mut reader = partition.read(ReadFrom::Earliest).to_end();
        while let Some(batch) = shard.block_on(reader.next_batch()) {
            let batch = batch.expect("a batch");
            if batch.header().kind == BatchKind::Opaque {
                let (base, end) = (batch.base_offset(), batch.end_offset());
                found.push(format!("{name} {base}..{end} {}", String::from_utf8_lossy(batch.body())));
                continue;
            }
            for record in batch.records().map(|record| record.expect("a record")) {
                let value = record.value().map(String::from_utf8_lossy);
                if record.offset.0 >= start {
                    found.push(format!("{name} {} {value:?}", record.offset));
                }
            }
        }
    }
    found
}

/// Settings that fit the small WAL files of the golden directory.
fn config(root: &Path) -> Config {
    let mut config = Config::new(root);
    config.threads.backend = BackendSetting::Blocking;
    config.group.bytes_max = 4096;
    config.limits.batch_bytes_max = 8192;
    config.cache.bytes = 256 << 10;
    config
}

#[test]
fn the_engine_opens_them_and_goes_on() {
    let directory = tempfile::tempdir().expect("a directory");
    lay_out(directory.path());
    let config = config(directory.path());
    let mut shard = OwnedShard::open(config.clone()).expect("the golden directory opens");
    assert_eq!(records(&mut shard), specimen::WANT);
    let events = shard.log().partition("events").expect("a known partition");
    let ticket = events.append("seven");
    assert_eq!(shard.block_on(ticket).expect("an append").base_offset.0, 7);
    directory_keeps_working(shard, &[], &config);
}

/// Releases up to 0.1.4 stored a commit strategy in `DEVICE`. In the golden one, that is `hybrid`.
#[test]
fn a_directory_with_an_old_device_file_opens_verifies_and_is_backed_up_and_restored() {
    for device in [golden("device_v1.bin"), b"corrupt".to_vec(), Vec::new()] {
        let directory = tempfile::tempdir().expect("a directory");
        let [data, backup, restored] = ["data", "backup", "restored"].map(|name| directory.path().join(name));
        lay_out(&data);
        std::fs::write(data.join("DEVICE"), &device).expect("a file");
        let engine = thalweg::Engine::open(config(&data)).expect("the golden directory opens");
        engine.backup(&backup).wait().expect("a backup");
        engine.close().expect("a clean close");
        thalweg::restore(&backup, &restored).expect("a restore");
        for root in [data, restored] {
            assert_eq!(verify(&root, &mut |_| {}).expect("a data directory").damage, []);
            let mut shard = OwnedShard::open(config(&root)).expect("the directory opens again");
            assert_eq!(records(&mut shard), specimen::WANT);
        }
    }
}

/// Runs the Python reader; none, and loudly, where there is no Python.
fn python(file: &Path) -> Option<Output> {
    match Command::new("python3").arg(place("reader.py")).arg(file).output() {
        Ok(output) => Some(output),
        Err(error) => {
            not_run("the independent Python reader", &format_args!("python3: {error}"));
            None
        }
    }
}

#[test]
fn an_independent_reader_finds_the_same() {
    for (name, _) in files() {
        let Some(output) = python(&place(&name)) else { return };
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{name}: {errors}");
        let got = String::from_utf8(output.stdout).expect("UTF-8");
        check_lines(&name, &got, &expected(&name));
    }
}

#[test]
fn an_independent_reader_notices_damage() {
    let directory = tempfile::tempdir().expect("a directory");
    let places = [
        ("superblock_v1.bin", 20),
        ("manifest_v1.bin", 4096 + 60),
        ("wal_v1.bin", 30),
        ("wal_v1.bin", 4096 + 96 + 70),
        ("segment_v1.bin", 70),
        ("segment_units_v4.bin", 70),
        ("promoted_v1.bin", 4096 + 20),
    ];
    for (name, at) in places {
        let mut bytes = golden(name);
        bytes[at] ^= 0x10;
        let path = directory.path().join(name);
        std::fs::write(&path, bytes).expect("a file");
        let Some(output) = python(&path) else { return };
        let errors = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(1), "{name}, byte {at}: {errors}");
        assert!(!errors.contains("Traceback"), "{name}, byte {at}: {errors}");
    }
}
