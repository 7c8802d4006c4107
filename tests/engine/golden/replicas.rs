//! Format version 2: a data directory with a replica, as the first release that had replicas wrote it.
//!
//! It holds every new kind of data: both controls, both changes of the manifest, a gap and leader epochs.
//! `THALWEG_BLESS=2` writes it again, which is never done after that release.

use std::path::Path;

use thalweg::config::{BackendSetting, CommitSetting};
use thalweg::internal::inspect::{DumpedPiece, dump_pieces, verify};
use thalweg::{Config, FetchOptions, LeaderEpoch, Offset, OwnedShard, PartitionConfig, Replica};
use thalweg_io::sim::SimDisk;
use thalweg_tests::simulated;

use crate::afterwards::directory_keeps_working;
use crate::golden::{place, python};

fn config(dir: &Path) -> Config {
    let mut config = Config::new(dir);
    config.threads.backend = BackendSetting::Blocking;
    config.commit.strategy = CommitSetting::Dsync;
    config.wal.file_bytes = 112 << 10;
    config.group.bytes_max = 4096;
    config.limits.batch_bytes_max = 8192;
    config.cache.bytes = 256 << 10;
    config
}

fn find(shard: &mut OwnedShard, name: &str) -> Replica {
    let opening = shard.log().partition(name).expect("a known partition").to_replica();
    shard.block_on(opening).expect("a replica")
}

fn write_directory() {
    let disk = SimDisk::new(2);
    let mut shard = simulated::open(&disk, &config(Path::new("sim"))).unwrap();
    let log = shard.log().clone();
    let create = |name| log.create_replica(name, PartitionConfig::default(), None);
    let replica = shard.block_on(create("replica")).unwrap();
    for n in 0..30 {
        shard.block_on(replica.write(LeaderEpoch(1)).append(format!("old {n}")).submit()).unwrap();
    }
    while shard.block_on(replica.partition().describe()).unwrap().segments == 0 {
        shard.park();
    }
    let write = replica.write(LeaderEpoch(3)).truncate(Offset(2)).append_gap(Offset(2), LeaderEpoch(2), 5);
    shard.block_on(write.append("new").submit()).unwrap();
    shard.block_on(create("empty")).unwrap();
    shard.close().unwrap();
    std::fs::create_dir_all(place("replicas_v2/shard-0")).unwrap();
    for (path, _) in disk.files() {
        std::fs::write(place("replicas_v2").join(&path), disk.contents(&path).unwrap()).unwrap();
    }
}

/// A copy of the golden directory, and its files.
fn copy() -> (tempfile::TempDir, Vec<std::path::PathBuf>) {
    if std::env::var_os("THALWEG_BLESS").is_some_and(|value| value == "2") {
        write_directory();
        panic!("the directory is written again: look at it, then run without THALWEG_BLESS");
    }
    let (root, copy) = (place("replicas_v2"), tempfile::tempdir().expect("a directory"));
    std::fs::create_dir(copy.path().join("shard-0")).expect("a directory");
    let in_shard = std::fs::read_dir(root.join("shard-0")).expect("the golden directory");
    let in_shard = in_shard.map(|entry| Path::new("shard-0").join(entry.expect("a file").file_name()));
    let names: Vec<_> = in_shard.chain(["SUPERBLOCK".into()]).collect();
    for name in &names {
        std::fs::copy(root.join(name), copy.path().join(name)).expect("a file");
    }
    (copy, names)
}

#[test]
fn the_engine_opens_version_2_and_continues() {
    let (directory, _) = copy();
    let report = verify(directory.path(), &mut |_| {}).expect("a data directory");
    assert_eq!((&report.damage, report.partitions), (&vec![], 2));
    let mut shard = OwnedShard::open(config(directory.path())).expect("the golden directory opens");
    let replica = find(&mut shard, "replica");
    let info = shard.block_on(replica.describe()).expect("a replica");
    assert_eq!(
        info.epochs,
        [(1, 0), (2, 2), (3, 7)].map(|(epoch, start)| (LeaderEpoch(epoch), Offset(start)))
    );
    let (mut found, mut next) = (Vec::new(), Offset(0));
    while next < info.log_end {
        let fetched = shard.block_on(replica.fetch(next, FetchOptions::default())).expect("batches");
        for record in fetched.batches.iter().flat_map(|batch| batch.records()) {
            let record = record.expect("a record");
            found.push(format!("{} {}", record.offset, String::from_utf8_lossy(record.value().unwrap())));
        }
        next = fetched.next;
    }
    assert_eq!(found, ["0 old 0", "1 old 1", "7 new"]);
    let written = shard.block_on(replica.write(LeaderEpoch(3)).append("more").submit());
    assert_eq!(written.expect("a write")[0].start, Offset(8));
    directory_keeps_working(shard, &["replica", "empty"], &config(directory.path()));
}

#[test]
fn dump_and_the_independent_reader_find_what_version_2_adds() {
    let (directory, names) = copy();
    let mut dumped = String::new();
    dump_pieces(directory.path(), None, false, &mut |_, piece| {
        if let DumpedPiece::Replica(piece) = piece {
            dumped += &format!("{piece:?}\n");
        }
    })
    .expect("a data directory");
    let mut read = String::new();
    for path in names.iter().map(|name| directory.path().join(name)) {
        if std::fs::read(&path).expect("a file").iter().any(|byte| *byte != 0) {
            let Some(output) = python(&path) else { return };
            assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
            read += &String::from_utf8_lossy(&output.stdout).replace([' ', '"'], "");
        }
    }
    let wanted = [
        ("Format { version: 2 }", "superblock"),
        ("partition: 1 }", "change:replicate,partition:1"),
        ("partition: 0, end: 2 }", "change:truncate,partition:0,end:2"),
        ("Epoch { leader_epoch: 2 }", "leader_epoch:2,base_offset:2,offset_span:5,record_count:0"),
        ("epochs: [(1, 0), (2, 2), (3, 7)] }", "change:replica,partition:0,epochs:[[1,0],[2,2],[3,7]]"),
        ("Clipped { partition: 0, segment: 3, end: 2 }", "change:clipped,partition:0,file:3,end:2"),
    ];
    for (in_dump, in_reader) in wanted {
        assert!(dumped.contains(in_dump), "{in_dump} is not in\n{dumped}");
        assert!(read.contains(in_reader), "{in_reader} is not in\n{read}");
    }
}
