//! Replicas under power cuts at every operation, and under repair.

use thalweg::internal::{LogExt, with_format_version};
use thalweg::{FetchOptions, LeaderEpoch, Offset, OwnedShard, PartitionConfig, Replica};
use thalweg_io::sim::{OpKind, SimDisk};
use thalweg_tests::simulated;

use crate::afterwards::keeps_working_with;
use crate::simulated::power_cuts::world::{SURVIVALS, config, value};

/// Records in the first epoch: they fill more than one WAL file.
const OLD: u64 = 80;

fn version(disk: &SimDisk) -> u8 {
    disk.contents("SUPERBLOCK").unwrap()[7]
}

/// Opens a new directory of version 1 as a node of a cluster does, which raises it only for a replica.
fn open_as_node(disk: &SimDisk) -> OwnedShard {
    simulated::open(disk, &with_format_version(config(), 1)).unwrap().close().unwrap();
    simulated::open(disk, &with_format_version(config(), 2)).unwrap()
}

fn find(shard: &mut OwnedShard) -> Replica {
    let opening = shard.log().partition("r").unwrap().to_replica();
    shard.block_on(opening).unwrap()
}

fn replica_keeps_working(shard: OwnedShard, disk: &SimDisk) {
    keeps_working_with(shard, &["r"], || simulated::open(disk, &config()).unwrap(), || disk.kill());
}

/// The offset and id of every record.
fn read(disk: &SimDisk) -> Vec<(u64, u64)> {
    let mut shard = simulated::open(disk, &config()).unwrap();
    let replica = find(&mut shard);
    let (mut found, mut next) = (Vec::new(), Offset(0));
    loop {
        let fetched = shard.block_on(replica.fetch(next, FetchOptions::default())).unwrap();
        for record in fetched.batches.iter().flat_map(|batch| batch.records()) {
            let record = record.unwrap();
            found.push((
                record.offset.0,
                u64::from_le_bytes(record.value().unwrap()[..8].try_into().unwrap()),
            ));
        }
        next = fetched.next;
        if next >= fetched.end {
            shard.close().unwrap();
            return found;
        }
    }
}

fn append(shard: &mut OwnedShard, replica: &Replica, epoch: u32, ids: std::ops::Range<u64>) {
    for id in ids {
        shard.block_on(replica.write(LeaderEpoch(epoch)).append(value(id, 3900)).submit()).unwrap();
    }
}

/// A replica with `OLD` records, of which the first are sealed.
fn sealed() -> (SimDisk, OwnedShard, Replica) {
    let disk = SimDisk::new(7);
    let mut shard = simulated::open(&disk, &config()).unwrap();
    let creating = shard.log().create_replica("r", PartitionConfig::default(), None);
    let replica = shard.block_on(creating).unwrap();
    append(&mut shard, &replica, 1, 0..OLD);
    while shard.block_on(replica.partition().describe()).unwrap().segments == 0 {
        shard.park();
    }
    (disk, shard, replica)
}

#[test]
fn the_superblock_is_raised_before_anything_of_version_2_is_stored() {
    for (ops, survival) in (0..16).flat_map(|ops| SURVIVALS.map(|survival| (ops, survival))) {
        let disk = SimDisk::with_options(ops, survival());
        let mut shard = open_as_node(&disk);
        let creating = shard.log().start_create("r", PartitionConfig::default());
        let plain = shard.block_on(creating).unwrap();
        shard.block_on(plain.append("plain")).unwrap();
        assert_eq!(version(&disk), 1, "a directory without replicas stays readable by older programs");
        disk.crash_after(ops);
        let converted = shard.block_on(plain.to_replica());
        disk.crash();
        let raised = version(&disk) == 2;
        let mut shard = simulated::open(&disk, &config()).unwrap();
        let watermarks = shard.log().partition("r").unwrap().watermarks();
        // After opening, only a replica hides its records.
        let is_replica = shard.block_on(watermarks).unwrap().high_watermark() == Offset(0);
        assert!(raised || !is_replica, "after {ops} operations");
        assert!(is_replica || converted.is_err(), "after {ops} operations");
        replica_keeps_working(shard, &disk);
    }
}

#[test]
fn an_opening_raises_the_superblock_before_it_stores_a_history() {
    for (ops, survival) in (0..80).flat_map(|ops| SURVIVALS.map(|survival| (ops, survival))) {
        let disk = SimDisk::with_options(ops, survival());
        let mut shard = open_as_node(&disk);
        let creating = shard.log().start_create("r", PartitionConfig::default());
        shard.block_on(creating).unwrap();
        shard.close().unwrap();
        disk.crash_after(ops);
        drop(simulated::open(&disk, &config()));
        disk.crash();
        let manifest = |generation| disk.contents(format!("shard-0/MANIFEST-{generation:016x}"));
        assert!((0..9).filter_map(manifest).all(|it| it[7] <= version(&disk)), "after {ops} operations");
        let mut shard = simulated::open(&disk, &config()).unwrap();
        assert_eq!(version(&disk), 4);
        find(&mut shard);
    }
}

#[test]
fn a_full_disk_postpones_the_upgrade_at_an_opening() {
    let disk = SimDisk::new(1);
    open_as_node(&disk).close().unwrap();
    disk.set_capacity(0);
    simulated::open(&disk, &config()).unwrap().close().unwrap();
    assert_eq!(version(&disk), 1);
    disk.set_capacity(1 << 40);
    simulated::open(&disk, &config()).unwrap().close().unwrap();
    assert_eq!(version(&disk), 4);
}

#[test]
fn a_running_node_is_raised_on_request_and_stays_raised() {
    let disk = SimDisk::new(1);
    let mut shard = open_as_node(&disk);
    let log = shard.log().clone();
    disk.fail_next(OpKind::Sync, "SUPERBLOCK", 5);
    assert!(shard.block_on(log.upgrade_format()).is_err());
    assert_eq!((log.format_version(), version(&disk)), (1, 1));
    shard.block_on(log.upgrade_format()).unwrap();
    assert_eq!((log.format_version(), version(&disk)), (4, 4));
    disk.crash();
    let mut shard = simulated::open(&disk, &with_format_version(config(), 2)).unwrap();
    let creating = shard.log().create_replica("r", PartitionConfig::default(), None);
    shard.block_on(creating).unwrap();
    assert_eq!((shard.log().format_version(), version(&disk)), (4, 4));
}

#[test]
fn a_failed_upgrade_is_reported_and_can_be_retried() {
    let disk = SimDisk::new(1);
    let mut shard = open_as_node(&disk);
    disk.fail_next(OpKind::Sync, "SUPERBLOCK", 5);
    let creating = shard.log().create_replica("r", PartitionConfig::default(), None);
    let error = shard.block_on(creating).unwrap_err().to_string();
    assert!(error.starts_with("could not upgrade the data directory"), "{error}");
    assert_eq!(version(&disk), 1);
    find(&mut shard);
    assert_eq!(version(&disk), 2);
    replica_keeps_working(shard, &disk);
}

#[test]
fn a_repair_restores_no_truncated_record() {
    // With few new records the truncation is still in the WAL; with many, only the manifest knows of it.
    for (end, new) in [(5, 0), (5, 3), (5, 150), (OLD - 5, 0), (OLD - 5, 3), (OLD - 5, 150)] {
        let (disk, mut shard, replica) = sealed();
        shard.block_on(replica.truncate(LeaderEpoch(2), Offset(end))).unwrap();
        append(&mut shard, &replica, 2, 1000..1000 + new);
        shard.close().unwrap();
        let want: Vec<_> = (0..).zip((0..end).chain(1000..1000 + new)).collect();
        let mut repairs = 0;
        for (path, len) in
            disk.files().into_iter().filter(|(path, _)| path.extension() == Some("log".as_ref()))
        {
            // In the first records, and in a segment's trailer.
            for byte in [9000, len - 20] {
                let copy = disk.snapshot();
                copy.flip_bit(&path, byte.min(len - 1) * 8);
                let report = simulated::repair(&copy, true).unwrap();
                repairs += usize::from(!report.repairs.is_empty());
                let what = format!("{end}, {new}, {path:?}, {byte}: {report:?}");
                assert!(simulated::verify(&copy).unwrap().is_clean(), "{what}");
                let is_lost = |offset: u64| {
                    let mut lost = report.lost.iter();
                    lost.any(|lost| lost.from.0 <= offset && lost.end.is_none_or(|end| offset < end.0))
                };
                let kept: Vec<_> = want.iter().copied().filter(|(offset, _)| !is_lost(*offset)).collect();
                assert_eq!(read(&copy), kept, "{what}");
                replica_keeps_working(simulated::open(&copy, &config()).unwrap(), &copy);
            }
        }
        assert!(repairs > 0);
    }
}
