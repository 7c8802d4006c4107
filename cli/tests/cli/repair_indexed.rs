//! A repair of a log with index files. Those lack the runs that were trimmed, so a repair that loses the trim
//! must find the partition's end elsewhere.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use thalweg::{Config, Engine, MaintenanceConfig, Offset, ShardStats};
use thalweg_io::BLOCK;

use crate::home::{Home, wait_until};

/// Each has a record of `kept`.
const SEGMENTS: u64 = 48;
/// The oldest segments also have a record of `trimmed`.
const TRIMMED: u64 = 8;

type Files = BTreeMap<PathBuf, Vec<u8>>;

fn open(data: &Path, seal_age_max_ms: u64) -> Engine {
    let mut config = Config::small(data);
    (config.segment.seal_age_max_ms, config.segment.check_interval_ms) = (seal_age_max_ms, 10);
    // Segments are neither merged nor rewritten, so they keep the trimmed records.
    (config.segment.run_bytes_min, config.segment.live_percent_min) = (0, 0);
    config.segment.promote_partitions_max = 0;
    Engine::open(config).unwrap()
}

fn stats(engine: &Engine) -> ShardStats {
    engine.stats(0).wait().unwrap()
}

/// The files of the shard, once they no longer change.
fn shard_files(data: &Path) -> Files {
    let read = || {
        let paths = fs::read_dir(data.join("shard-0")).unwrap().map(|entry| entry.unwrap().path());
        Files::from_iter(paths.filter_map(|path| Some((path.clone(), fs::read(path).ok()?))))
    };
    std::iter::repeat_with(|| (read(), read())).find(|(first, second)| first == second).unwrap().0
}

fn has_prefix(path: &Path, prefix: &str) -> bool {
    path.file_name().unwrap().to_string_lossy().starts_with(prefix)
}

/// The shard's files before a trim of all of `trimmed`, after it, and after the next index files and append.
fn trim_and_index(data: &Path) -> [Files; 3] {
    let engine = open(data, 20);
    let [kept, trimmed] = ["kept", "trimmed"].map(|name| engine.create(name, Default::default()).unwrap());
    for offset in 0..SEGMENTS {
        let short = (offset < TRIMMED).then(|| trimmed.append("trimmed"));
        kept.append_blocking(format!("kept {offset}")).unwrap();
        short.map(|ticket| ticket.wait().unwrap());
        wait_until("the records are sealed", || kept.describe().wait().unwrap().segments > offset);
    }
    engine.close().unwrap();

    // From here on, nothing is sealed.
    let engine = open(data, 3_600_000);
    let [kept, trimmed] = ["kept", "trimmed"].map(|name| engine.partition(name).unwrap());
    kept.append_blocking(format!("kept {SEGMENTS}")).unwrap();
    let before = shard_files(data);
    trimmed.trim(Offset(TRIMMED)).wait().unwrap();
    let after = shard_files(data);
    let mut maintenance = MaintenanceConfig::default();
    maintenance.index_bytes_max = 0;
    engine.configure_maintenance(maintenance).unwrap();
    // All but the newest two move to an index file each.
    wait_until("the runs are in index files", || stats(&engine).index_files >= SEGMENTS - 2);
    kept.append_blocking(format!("kept {}", SEGMENTS + 1)).unwrap();
    [before, after, shard_files(data)]
}

#[test]
fn a_repair_that_loses_a_trim_reuses_no_offset() {
    for loses_manifest_edits in [false, true] {
        let home = Home::new();
        home.write("config.toml", "");
        let data = home.path("data");
        let [before, after, mut image] = trim_and_index(&data);
        // The disk loses the blocks that the trim has written to the WAL, and perhaps the manifest's edits.
        for (path, bytes) in &mut image {
            let (Some(old), Some(new)) = (before.get(path), after.get(path)) else { continue };
            if !has_prefix(path, "MANIFEST") {
                let blocks = bytes.chunks_mut(BLOCK).zip(old.chunks(BLOCK).zip(new.chunks(BLOCK)));
                blocks.filter(|(_, (old, new))| old != new).for_each(|(block, _)| block.fill(0));
            } else if loses_manifest_edits {
                bytes.clone_from(old);
            }
        }
        fs::remove_dir_all(data.join("shard-0")).unwrap();
        fs::create_dir(data.join("shard-0")).unwrap();
        image.iter().for_each(|(path, bytes)| fs::write(path, bytes).unwrap());

        let report = &home.run("repair --yes --json").json()[0];
        assert_eq!((&report["needed"], &report["applied"]), (&true.into(), &true.into()), "{report}");
        assert!(
            !shard_files(&data).keys().any(|path| has_prefix(path, "INDEX-")),
            "an outdated index is left"
        );
        let engine = open(&data, 3_600_000);
        let trimmed = engine.partition("trimmed").unwrap();
        // The manifest gets a trim before an index file leaves its runs out.
        let start = trimmed.describe().wait().unwrap().log_start;
        assert_eq!(start, Offset(if loses_manifest_edits { 0 } else { TRIMMED }));
        let next = trimmed.append_blocking("new").unwrap().base_offset;
        assert!(next >= Offset(TRIMMED), "offset {next} is used again; {report}");
        engine.close().unwrap();
        home.run("verify").quiet();
        let kept = String::from_iter((0..SEGMENTS + 2).map(|offset| format!("kept {offset}\n")));
        assert_eq!(home.run("log read kept").quiet(), kept);
    }
}
