//! Atomic appends across shards on a full disk.

use std::path::PathBuf;

use thalweg::detail::AtomicAppendResult;
use thalweg::{AppendError, Offset, Partition, PartitionConfig, Ticket};
use thalweg_io::BLOCK;
use thalweg_io::sim::{Effect, FaultRule, OpKind, SimDisk, SimOptions};
use thalweg_tests::files::groups;
use thalweg_tests::{Host, HostExt, Sim, block_on, small};

use crate::sampling::sample;
use crate::simulated::random_faults::copy::copy;
use crate::simulated::scenarios::regressions::{STALL, newest_file};
use crate::simulated::scenarios::space::{FULL, leave_room};
use crate::simulated::scenarios::{append_until_refused, check, keeps_working, value};

const ROOMY: u64 = 1 << 40;
const NO_SPACE: Effect = Effect::Error(28);

/// Opens a log with the partitions `p`, `q` and `r`, each on a shard of its own.
async fn open() -> (Sim, [Partition; 3]) {
    let mut config = small().with_shards(3);
    config.segment.promote_partitions_max = 0;
    let mut host = Sim::new(config, 1);
    host.open().await;
    for (name, shard) in [("p", 0), ("q", 1), ("r", 2)] {
        host.create_with(name, PartitionConfig::default().with_shard(shard)).await.unwrap();
    }
    host.pause(100).await;
    let partitions = ["p", "q", "r"].map(|name| host.partition(name));
    (host, partitions)
}

fn append_both(host: &Sim, both: [&Partition; 2], value: &str) -> Ticket<AtomicAppendResult> {
    host.log().append_atomic(both.map(|partition| (partition.clone(), value.to_owned().into())).into())
}

/// Takes all free space, as another program would.
fn fill_disk(host: &Sim) {
    host.disk.set_capacity(ROOMY);
    leave_room(host, 0);
}

/// A log on a full disk that has refused nothing yet, and has space for `left` more records in `p`. Also
/// returns the end of `p`.
async fn nearly_full(left: u64) -> (Sim, [Partition; 3], u64) {
    let (mut twin, [p, ..]) = open().await;
    fill_disk(&twin);
    let end = append_until_refused(&mut twin, &p, 0).await.0 - left;
    let (mut host, partitions) = open().await;
    fill_disk(&host);
    for offset in 0..end {
        host.append(&partitions[0], value(offset)).await;
    }
    (host, partitions, end)
}

#[test]
fn a_cancelled_append_on_a_full_disk_refuses_the_atomic_append_after_it_and_stops_no_shard() {
    block_on(async {
        let (mut host, [p, q, _], end) = nearly_full(0).await;
        drop(p.append(value(end)));
        assert_eq!(host.drive(append_both(&host, [&p, &q], "both")).await, Err(FULL));
        let refused = host.drive(append_both(&host, [&p, &q], "both")).await;
        assert_eq!(refused, Err(AppendError::EarlierAppendLost { partition: p.id(), cause: FULL.into() }));
        assert_eq!(host.append(&q, "alone").await, 0);
        host.drive(p.trim(Offset(1))).await.unwrap();
        host.disk.set_capacity(ROOMY);
        host.pause(2000).await;
        let places = host.drive(append_both(&host, [&p, &q], "both")).await.unwrap();
        assert_eq!(places[0].base_offset, Offset(end));
        assert_eq!(host.log().ended(), None);
        let _ = host.drive(p.resume()).await.unwrap();
        keeps_working(&mut host);
    });
}

#[test]
fn queued_atomic_appends_are_refused_on_a_full_disk_and_leave_the_space_for_trims() {
    block_on(async {
        let (mut host, [p, q, _]) = open().await;
        fill_disk(&host);
        let tickets = Vec::from_iter((0..300).map(|offset| append_both(&host, [&p, &q], &value(offset))));
        host.pause(2000).await;
        assert!(tickets.iter().all(Ticket::is_ready), "an atomic append waits for space");
        let stored = tickets.into_iter().filter_map(|ticket| ticket.wait().ok()).count() as u64;
        assert!((24..300).contains(&stored), "{stored} were stored");
        for to in 1..=24 {
            host.drive(p.trim(Offset(to))).await.unwrap();
        }
        assert_eq!(host.take().unwrap().close(), Ok(()));
        host.open().await;
        check(&mut host, 24, stored).await;
        assert_eq!(host.values(&host.partition("q")).await.1.len() as u64, stored);
    });
}

/// Kills a log whose first shard is in its last WAL file, and has stored its part of an incomplete atomic
/// append and several later groups. Returns the end of the acknowledged records of `p`, and that file.
async fn killed_in_the_last_file() -> (Sim, u64, PathBuf) {
    let (mut host, [p, q, _], end) = nearly_full(20).await;
    host.pause(100).await;
    let file = newest_file(&host, 0);
    let before = groups(&host.disk.contents(&file).unwrap()).len();
    host.disk.plan(FaultRule::new(OpKind::Write, STALL).on("shard-1/0").always());
    let _both = append_both(&host, [&p, &q], "incomplete");
    let mut later = Vec::new();
    for _ in 0..4 {
        host.pause(1).await;
        later.push(p.append(vec![7; 5000]));
    }
    host.pause(1).await;
    assert_eq!(groups(&host.disk.contents(&file).unwrap()).len(), before + 5);
    host.disk.clear_faults();
    host.disk.set_options(SimOptions::strict());
    host.crash().await;
    (host, end, file)
}

/// A copy of `disk` without a free byte.
fn full_copy(original: &mut Sim, disk: &SimDisk, seed: u64) -> Sim {
    let mut host = Sim::new(original.config().clone(), seed);
    host.disk = copy(disk);
    host.disk.reseed(seed);
    host.disk.set_options(SimOptions::random());
    fill_disk(&host);
    host
}

/// The log must open without the dropped groups, take a trim, and keep both after a power cut.
async fn opens_and_trims(host: &mut Sim, end: u64) {
    host.open().await;
    check(host, 0, end).await;
    host.drive(host.partition("p").trim(Offset(1))).await.unwrap();
    host.end_and_open(false).await;
    check(host, 1, end).await;
    assert_eq!(host.values(&host.partition("q")).await.1, [""; 0]);
}

#[test]
fn a_log_opens_and_trims_on_a_full_disk_after_a_kill_during_an_atomic_append() {
    block_on(async {
        let (mut killed, end, file) = killed_in_the_last_file().await;
        let disk = killed.disk.clone();
        let mut host = full_copy(&mut killed, &disk, 1);
        opens_and_trims(&mut host, end).await;
        assert_eq!(newest_file(&host, 0), file, "the shard has found another file");
        keeps_working(&mut host);

        // Here the groups after a torn one are intact too.
        let all = groups(&disk.contents(&file).unwrap());
        let mut host = full_copy(&mut killed, &disk, 1);
        host.disk.patch(&file, (all[all.len() - 1].start + BLOCK) as u64, &[0; BLOCK]);
        opens_and_trims(&mut host, end).await;
    });
}

/// A shard counts every atomic append as complete whose number is below one that it has sealed.
#[test]
fn a_part_that_was_dropped_on_a_full_disk_does_not_return_after_later_atomic_appends() {
    block_on(async {
        let (mut killed, end, _) = killed_in_the_last_file().await;
        let disk = killed.disk.clone();
        let mut host = full_copy(&mut killed, &disk, 1);
        host.config().segment.seal_age_max_ms = 50;
        host.open().await;
        // Only the first shard stays without space.
        host.disk.plan(FaultRule::new(OpKind::Allocate, NO_SPACE).on("shard-0").always());
        host.disk.set_capacity(ROOMY);
        let [q, r] = ["q", "r"].map(|name| host.partition(name));
        host.drive(append_both(&host, [&q, &r], "later")).await.unwrap();
        host.pause(3000).await;
        assert!(host.drive(host.log().stats(1)).await.unwrap().files_sealed > 0);
        host.end_and_open(false).await;
        check(&mut host, 0, end).await;
    });
}

#[test]
fn a_power_cut_while_recovery_drops_a_part_on_a_full_disk_loses_nothing() {
    block_on(async {
        let (mut killed, end, _) = killed_in_the_last_file().await;
        let disk = killed.disk.clone();
        let mut host = full_copy(&mut killed, &disk, 0);
        let before = host.disk.op_count();
        host.open().await;
        for ops in sample(host.disk.op_count() - before, 0) {
            println!("after {ops} operations");
            let mut host = full_copy(&mut killed, &disk, ops);
            host.disk.crash_after(ops);
            let _ = host.try_open().await;
            host.crash().await;
            fill_disk(&host);
            host.open().await;
            assert_eq!(host.describe(&host.partition("p")).await.log_end, Offset(end));
            host.drive(host.partition("p").trim(Offset(1))).await.unwrap();
        }
    });
}
