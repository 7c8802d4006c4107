//! Retention beside appends.

use thalweg_io::sim::{Effect, FaultRule, OpKind, SimDisk, SimOptions};

use super::{config, open};
use crate::api::owned::OwnedShard;
use crate::state::segments::Queue;
use crate::{Offset, Partition, PartitionConfig, Retention};

#[test]
fn retention_of_many_partitions_queues_some_trims_at_a_time() {
    const PARTITIONS: usize = 1000;
    let disk = SimDisk::with_options(5, SimOptions::kind());
    let mut shard = OwnedShard::open_on(disk.backend(), config(), None).unwrap();
    let retention = Retention { bytes_max: None, age_max_ms: Some(60_000) };
    for n in 0..PARTITIONS {
        let settings = PartitionConfig::default().with_retention(retention);
        let creating = shard.log().start_create(&format!("p{n}"), settings);
        let p = shard.block_on(creating).unwrap();
        shard.block_on(p.append("x")).unwrap();
    }
    shard.close().unwrap();
    // The log opens shortly before the records expire.
    disk.advance_us(50_000_000);
    let (mut shard, _log) = open(&disk, |_| None);
    disk.advance_us(11_000_000);
    let mut most = 0;
    let kept = |state: &crate::state::State| {
        state.partitions.iter().filter(|(_, partition)| partition.log_start == Offset(0)).count()
    };
    while kept(&shard.core.state()) > 0 {
        if !shard.turn() {
            shard.park_unless(|| false);
        }
        most = most.max(shard.core.state().arrivals.len());
    }
    assert!((100..PARTITIONS / 2).contains(&most), "{most} at once");
}

#[test]
fn a_segment_that_retention_is_about_to_empty_is_not_rewritten() {
    let disk = SimDisk::with_options(5, SimOptions::kind());
    let mut shard = OwnedShard::open_on(disk.backend(), config(), None).unwrap();
    let retention = Retention { bytes_max: None, age_max_ms: Some(60_000) };
    let settings = PartitionConfig::default().with_retention(retention);
    let creating = Vec::from_iter((0..1000).map(|n| shard.log().start_create(&format!("p{n}"), settings)));
    let partitions = Vec::from_iter(creating.into_iter().map(|it| shard.block_on(it).unwrap()));
    while shard.block_on(shard.log().stats(0)).unwrap().files_sealed == 0 {
        let tickets = Vec::from_iter(partitions.iter().map(|p| p.append(vec![7; 200])));
        tickets.into_iter().for_each(|ticket| _ = shard.block_on(ticket).unwrap());
    }
    shard.close().unwrap();
    // The log opens shortly before the records expire.
    disk.advance_us(50_000_000);
    let ((mut shard, _log), mut was_sparse) = (open(&disk, |_| None), false);
    disk.advance_us(11_000_000);
    while shard.core.state().partitions.iter().any(|(_, partition)| partition.log_start == Offset(0)) {
        if !shard.turn() {
            shard.park_unless(|| false);
        }
        let segments = &shard.core.state().segments;
        for segment in segments.queue(Queue::Wasteful).filter(|it| it.live_runs > 0) {
            was_sparse |= segment.is_sparse(&segments.sizes);
            assert!(!segment.taken);
        }
    }
    assert!(was_sparse);
}

const MIB: u64 = 1 << 20;

/// A shard with a partition that fills ten segments of 4 MiB.
fn with_segments(disk: &SimDisk) -> (OwnedShard, Partition) {
    let mut config = config();
    config.wal.file_bytes = 4 * MIB;
    config.cache.bytes = 16 * MIB;
    let mut shard = OwnedShard::open_on(disk.backend(), config, None).unwrap();
    let p = shard.block_on(shard.log().start_create("p", PartitionConfig::default())).unwrap();
    for _ in 0..40 * MIB / (30 << 10) {
        shard.block_on(p.append(vec![7; 30 << 10])).unwrap();
    }
    (shard, p)
}

fn trim_all(shard: &mut OwnedShard, p: &Partition) {
    let end = shard.block_on(p.describe()).unwrap().flushed;
    shard.block_on(p.trim(end)).unwrap();
}

/// With the mount option `discard`, a commit waits until all space that is freed at once has been discarded.
#[test]
fn a_segment_that_nobody_needs_gives_its_space_back_a_piece_at_a_time() {
    let disk = SimDisk::with_options(5, SimOptions::kind());
    let (mut shard, p) = with_segments(&disk);
    trim_all(&mut shard, &p);
    let (mut free, mut most, mut in_all) = (disk.free_bytes(), 0, 0);
    while in_all < 12 * MIB {
        if !shard.turn() {
            shard.park();
        }
        let more = disk.free_bytes().saturating_sub(std::mem::replace(&mut free, disk.free_bytes()));
        most = most.max(more);
        in_all += more;
    }
    assert!((1..=MIB).contains(&most), "{most} B at once");
}

/// The file keeps its name, so a tool that inspects the disk must still find it intact.
#[test]
fn a_segment_that_can_not_be_removed_stays_whole() {
    let disk = SimDisk::with_options(5, SimOptions::kind());
    let (mut shard, p) = with_segments(&disk);
    disk.plan(FaultRule::new(OpKind::Remove, Effect::Error(5)).on(".log").always());
    trim_all(&mut shard, &p);
    let free = disk.free_bytes();
    while disk.faults_fired() < 4 {
        if !shard.turn() {
            shard.park();
        }
    }
    assert!(disk.free_bytes() <= free, "{} B were given back", disk.free_bytes() - free);
}
