//! A WAL that grows with its load and shrinks at a close, on disks that fill up or fail.

use thalweg::config::CommitSetting;
use thalweg::internal::with_full_wal;
use thalweg::{AppendError, Config, Offset, Partition};
use thalweg_io::sim::{Effect, FaultRule, OpKind, SimOptions};
use thalweg_tests::files::Resizes;
use thalweg_tests::{Host, HostExt, Sim, block_on, small};

use crate::sampling::sample;
use crate::simulated::random_faults::copy::copy;
use crate::simulated::scenarios::space::{FULL, goes_on, leave_room};
use crate::simulated::scenarios::{EIO, append_until_refused, check, fill, keeps_working, value};

const MIB: u64 = 1 << 20;
const ENOSPC: i32 = 28;

/// Opens a new log with the partitions `p` and `doomed`, and returns the first.
async fn open_new(seed: u64, file_bytes: u64) -> (Sim, Partition) {
    let mut config = small();
    (config.wal.file_bytes, config.segment.check_interval_ms) = (file_bytes, 200);
    let mut host = Sim::new(config, seed);
    host.open().await;
    let p = host.create("p").await;
    host.create("doomed").await;
    (host, p)
}

/// Trims the first records of `p` one at a time, and deletes `doomed`. Returns where `p` then starts.
async fn trim_and_delete(host: &mut Sim, end: u64, what: &str) -> u64 {
    let (p, start) = (host.partition("p"), end.min(24));
    for to in 1..=start {
        host.drive(p.trim(Offset(to))).await.unwrap_or_else(|error| panic!("{what}, trim {to}: {error}"));
    }
    host.delete("doomed").await.unwrap_or_else(|error| panic!("{what}, deletion: {error}"));
    start
}

/// Opens a copy of the disk that has no free byte. Trims, a deletion, a close and an opening must succeed.
async fn opens_when_full(original: &mut Sim, end_min: u64, what: &str) {
    let mut host = Sim::new(original.config().clone(), 0);
    host.disk = copy(&original.disk);
    leave_room(&host, 0);
    host.try_open().await.unwrap_or_else(|error| panic!("{what}: {error}"));
    let end = host.describe(&host.partition("p")).await.log_end.0;
    assert!(end >= end_min, "{what}: the log ends at {end}, before {end_min}");
    let start = trim_and_delete(&mut host, end, what).await;
    assert_eq!(host.take().unwrap().close(), Ok(()), "{what}");
    host.open().await;
    assert_eq!(host.log().partitions().len(), 1, "{what}");
    assert_eq!(host.describe(&host.partition("p")).await.log_start.0, start, "{what}");
    host.crash().await;
}

#[test]
fn a_disk_that_fills_at_any_length_of_the_wal_refuses_appends_and_the_shard_goes_on() {
    block_on(async {
        let mut grown = 0;
        for nth in sample(48, 0) {
            let (mut host, p) = open_new(nth, 2 * MIB).await;
            let mut resizes = Resizes::default();
            resizes.observe(&host.disk);
            leave_room(&host, nth * nth * 2048);
            let (end, error) = append_until_refused(&mut host, &p, 0).await;
            assert_eq!(error, FULL, "disk {nth}");
            resizes.observe(&host.disk);
            grown += resizes.grown;
            let start = trim_and_delete(&mut host, end, &format!("disk {nth}")).await;
            check(&mut host, start, end).await;
            host.disk.set_capacity(1 << 40);
            goes_on(&mut host, end).await;
            host.end_and_open(nth % 2 == 0).await;
            check(&mut host, start, end + 1).await;
        }
        assert!(grown > 0);
    });
}

/// The free space said that the growth would fit, and another program has taken it since.
#[test]
fn a_growth_step_that_finds_the_disk_full_does_not_stop_the_shard() {
    let steps = [(OpKind::Open, ".log"), (OpKind::Allocate, ".log"), (OpKind::Allocate, "")];
    block_on(async {
        let mut fired = 0;
        for ((op, file), skipped) in steps.into_iter().flat_map(|step| (0..2).map(move |nth| (step, nth))) {
            let (mut host, p) = open_new(skipped, 2 * MIB).await;
            host.disk.plan(FaultRule::new(op, Effect::Error(ENOSPC)).on(file).skip(skipped).always());
            let mut end = 0;
            while end < 200 {
                if let Err(error) = host.try_append(&p, value(end)).await {
                    assert_eq!(error, FULL, "{op:?} on {file:?}");
                    break;
                }
                end += 1;
            }
            fired += host.disk.faults_fired();
            host.disk.clear_faults();
            goes_on(&mut host, end).await;
            host.end_and_open(false).await;
            check(&mut host, 0, end + 1).await;
        }
        assert!(fired > 0);
    });
}

/// Appends until one of the `faults` stops the shard, and cuts the power.
async fn survives(strategy: CommitSetting, seed: u64, faults: Vec<FaultRule>) {
    let what = format!("{strategy:?}, {faults:?}");
    let (mut host, _) = open_new(seed, 2 * MIB).await;
    host.config().commit.strategy = strategy;
    host.reopen().await;
    host.disk.set_options(SimOptions::strict());
    faults.into_iter().for_each(|fault| host.disk.plan(fault.on(".log")));
    let (p, mut end) = (host.partition("p"), 0);
    while end < 100 && host.try_append(&p, value(end)).await.is_ok() {
        end += 1;
    }
    // A task that is still running may yet edit the manifest.
    for _ in 0..100 {
        host.shard().turn();
        host.disk.advance_us(200);
    }
    host.disk.clear_faults();
    host.crash().await;
    host.try_open().await.unwrap_or_else(|error| panic!("{what}: {error}"));
    let found = host.describe(&host.partition("p")).await.log_end.0;
    assert!(found >= end, "{what}: {found} of {end} records");
    check(&mut host, 0, found).await;
}

/// A failed sync loses all that it covered, such as a new length.
#[test]
fn a_failed_sync_beside_a_growth_loses_nothing_acknowledged() {
    let sync = |effect, skipped| FaultRule::new(OpKind::Sync, effect).skip(skipped);
    block_on(async {
        for nth in 0..3 {
            survives(CommitSetting::Dsync, nth, vec![sync(Effect::Error(EIO), nth)]).await;
        }
        for nth in 0..24 {
            let slow_writes = FaultRule::new(OpKind::Write, Effect::Delay(1_000_000)).always();
            let failure = sync(Effect::Error(EIO), nth);
            survives(CommitSetting::WriteThenSync, nth, vec![failure.clone()]).await;
            // The sync after the late one fails.
            let overtaken = vec![slow_writes, sync(Effect::Delay(5_000_000), nth), failure];
            survives(CommitSetting::WriteThenSync, nth, overtaken).await;
        }
    });
}

/// Whichever step is late, no commit may go to a file whose length is about to change.
#[test]
pub(crate) fn commits_wait_for_a_spare_file_that_is_growing() {
    block_on(async {
        for op in [OpKind::Allocate, OpKind::Sync] {
            let (mut host, p) = open_new(1, 4 * MIB).await;
            let late = FaultRule::new(op, Effect::Delay(300_000_000));
            host.disk.plan(late.on("0000000000000001.log"));
            for offset in 0..100 {
                host.append(&p, value(offset)).await;
            }
            host.pause(400).await;
            assert!(host.stats().await.append_stall_ns_max > 200_000_000, "{op:?}: no commit has waited");
            host.end_and_open(false).await;
            check(&mut host, 0, 100).await;
        }
    });
}

/// The files that a close keeps are empty or nearly so, and the batch fits neither of them.
#[test]
fn a_batch_that_is_larger_than_the_short_files_is_stored() {
    block_on(async {
        for (nth, appends_before) in [0, 1, 300].into_iter().enumerate() {
            let mut host = Sim::new(Config::new("data"), nth as u64);
            host.open().await;
            let p = host.create("p").await;
            let end = fill(&mut host, &p, 0, appends_before).await;
            for (run, len) in (0..).zip([290_000, 310_000, 400_000, 5_000_000]) {
                host.reopen().await;
                let p = host.partition("p");
                assert_eq!(host.append(&p, vec![b'v'; len]).await, end + run);
                host.end_and_open(run % 2 == 0).await;
                let values = host.values(&host.partition("p")).await.1;
                assert_eq!((values.len() as u64, values[values.len() - 1].len()), (end + run + 1, len));
            }
        }
    });
}

/// The runs take the WAL through every length, to the end of its file and into the next one.
#[test]
pub(crate) fn a_close_keeps_space_for_trims_and_deletions_on_a_disk_that_fills() {
    block_on(async {
        let ((mut host, _), mut end, mut resizes) = (open_new(1, MIB).await, 0, Resizes::default());
        for run in 0..50 {
            let p = host.partition("p");
            end = fill(&mut host, &p, end, [14, 1, 50][run % 3]).await;
            resizes.observe(&host.disk);
            if run % 4 == 3 {
                leave_room(&host, 0);
            }
            assert_eq!(host.take().unwrap().close(), Ok(()), "run {run}");
            resizes.observe(&host.disk);
            opens_when_full(&mut host, end, &format!("run {run}")).await;
            host.disk.set_capacity(1 << 40);
            host.open().await;
        }
        assert!(resizes.grown > 0 && resizes.shrunk > 0, "{resizes:?}");
        assert!(host.stats().await.segments > 0, "no file was filled");
        check(&mut host, 0, end).await;
        keeps_working(&mut host);
    });
}

/// If intact groups follow a torn one, the log must go on in another file.
#[test]
fn a_short_wal_takes_trims_after_a_power_cut_on_a_full_disk() {
    block_on(async {
        for ops in 0..40 {
            let (mut host, _) = open_new(ops, 2 * MIB).await;
            (host.config().group.in_flight_max, host.config().group.bytes_max) = (4, 32 << 10);
            host.reopen().await;
            let p = host.partition("p");
            let end = fill(&mut host, &p, 0, 2).await;
            host.disk.crash_after(ops / 4);
            let tickets = Vec::from_iter((end..end + 200).map(|offset| p.append(value(offset))));
            while !host.disk.is_off() {
                if !host.shard().turn() {
                    host.shard().park();
                }
            }
            host.crash().await;
            drop(tickets);
            opens_when_full(&mut host, end, &format!("seed {ops}")).await;
        }
    });
}

/// The shard that has stored its part must go on in another file.
#[test]
fn a_short_wal_takes_trims_after_a_crash_has_cut_an_atomic_append_on_a_full_disk() {
    block_on(async {
        let mut host = Sim::new(Config::new("data").with_shards(2), 1);
        host.open().await;
        let (p, doomed) = (host.create("p").await, host.create("doomed").await);
        let end = fill(&mut host, &p, 0, 2).await;
        let stall = FaultRule::new(OpKind::Write, Effect::Delay(20_000_000_000));
        host.disk.plan(stall.on(format!("shard-{}/0", doomed.shard())).always());
        let _both = host.log().append_atomic(vec![(p, "lost".into()), (doomed, "lost".into())]);
        host.pause(10).await;
        host.disk.clear_faults();
        host.crash().await;
        opens_when_full(&mut host, end, "after the cut").await;
        host.open().await;
        check(&mut host, 0, end).await;
    });
}

/// A disk may refuse space although it reports some, as under a quota.
#[test]
fn a_large_atomic_append_that_finds_no_space_is_refused_and_holds_nothing_up() {
    block_on(async {
        for is_quota in [false, true] {
            let mut host = Sim::new(Config::new("data").with_shards(2), 1);
            host.open().await;
            let (a, b) = (host.create("a").await, host.create("b").await);
            let both = || vec![(a.clone(), "small".into()), (b.clone(), vec![b'v'; 500_000].into())];
            match is_quota {
                true => host.disk.plan(FaultRule::new(OpKind::Allocate, Effect::Error(ENOSPC)).always()),
                false => leave_room(&host, 100_000),
            }
            let refused = host.drive(host.log().append_atomic(both())).await;
            assert!(matches!(refused, Err(AppendError::OutOfSpace { .. })), "{refused:?}");
            assert_eq!((host.append(&a, "alone").await, host.append(&b, "alone").await), (0, 0));
            host.disk.clear_faults();
            host.disk.set_capacity(1 << 40);
            host.drive(host.log().append_atomic(both())).await.unwrap();
            host.end_and_open(false).await;
            assert_eq!(host.values(&host.partition("a")).await.1, ["alone", "small"]);
        }
    });
}

#[test]
fn a_burst_leaves_the_space_for_trims_on_a_disk_that_another_program_has_filled() {
    block_on(async {
        let (mut host, p) = open_new(1, 32 * MIB).await;
        host.config().group.bytes_max = 1 << 20;
        (host.config().cache.bytes, host.config().limits.batch_bytes_max) = (16 * MIB, 1 << 20);
        let end = fill(&mut host, &p, 0, 10).await;
        host.reopen().await;
        leave_room(&host, 0);
        let p = host.partition("p");
        for ticket in Vec::from_iter((end..end + 1000).map(|offset| p.append(value(offset)))) {
            _ = host.drive(ticket).await;
        }
        trim_and_delete(&mut host, end, "after the burst").await;
    });
}

#[test]
fn a_small_log_with_many_partitions_keeps_the_space_to_trim_each() {
    block_on(async {
        let (mut host, _) = open_new(1, 32 * MIB).await;
        // Each run is too short to make the files grow.
        for nth in 0..200 {
            let partition = host.create(&format!("p{nth}")).await;
            host.append(&partition, vec![b'v'; 10_000]).await;
            if nth % 8 == 7 {
                host.reopen().await;
            }
        }
        leave_room(&host, 0);
        for nth in 0..200 {
            host.drive(host.partition(&format!("p{nth}")).trim(Offset(1))).await.unwrap();
            host.pause(30).await;
        }
    });
}

#[test]
fn a_growth_that_keeps_failing_is_retried_after_a_pause() {
    block_on(async {
        let (mut host, _) = open_new(1, 32 * MIB).await;
        host.disk.plan(FaultRule::new(OpKind::Allocate, Effect::Error(ENOSPC)).on(".log").always());
        // These partitions require a longer spare file, even after the load has ended.
        for nth in 0..60 {
            let partition = host.create(&format!("p{nth}")).await;
            host.append(&partition, vec![b'v'; 10_000]).await;
        }
        let before = host.disk.faults_fired();
        host.pause(25_000).await;
        assert!((1..=30).contains(&(host.disk.faults_fired() - before)), "{}", host.disk.faults_fired());
    });
}

#[test]
fn a_wal_that_should_have_its_full_size_goes_on_in_short_files_where_none_fits() {
    block_on(async {
        let (mut host, _) = open_new(1, 32 * MIB).await;
        *host.config() = with_full_wal(host.config().clone());
        leave_room(&host, 8 * MIB);
        host.reopen().await;
        let (p, mut end) = (host.partition("p"), 0);
        for _ in 0..1000 {
            match host.try_append(&p, value(end)).await {
                Ok(_) => end += 1,
                Err(_) => host.pause(1100).await,
            }
        }
        assert!(end > 500, "{end}");
        check(&mut host, 0, end).await;
    });
}

/// As a command or a cron job does. `THALWEG_SHORT_RUNS` sets their number.
#[test]
fn many_runs_that_append_one_record_each_leave_a_small_directory() {
    let runs: u64 = std::env::var("THALWEG_SHORT_RUNS").map_or(300, |it| it.parse().expect("a number"));
    let record = |run: u64| format!("{run:0200}");
    block_on(async {
        let mut host = Sim::new(Config::new("data"), 1);
        let (mut size, mut most) = ((0, 0), (0, 0));
        for run in 0..runs {
            host.open().await;
            let p = if run == 0 { host.create("p").await } else { host.partition("p") };
            assert_eq!(host.append(&p, record(run)).await, run);
            assert_eq!(host.take().unwrap().close(), Ok(()));
            host.disk.advance_us(60_000_000);
            let files = host.files();
            size = (files.iter().map(|(_, len)| len).sum::<u64>(), files.len());
            most = (most.0.max(size.0), most.1.max(size.1));
            assert!(size.0 <= 2 * MIB + 400 * run && size.1 <= 48, "after run {run}: {files:?}");
        }
        println!("{runs} runs leave (bytes, files) {size:?}, and at most {most:?}");
        host.open().await;
        assert_eq!(host.values(&host.partition("p")).await, (0, Vec::from_iter((0..runs).map(record))));
        keeps_working(&mut host);
    });
}
