//! Reads that come back wrong: from another block, with a wrong bit, or short.

use std::ops::Range;

use thalweg::{AppendError, OpenError, Partition, Record};
use thalweg_io::sim::{Effect, FaultRule, OpKind, SimRandom};
use thalweg_tests::{Host, HostExt, Sim, block_on, simulated, small};

use crate::simulated::scenarios::{EIO, check, fill, keeps_working, on_disks, value};

const EFFECTS: [Effect; 3] = [Effect::FlipBit, Effect::Misdirect, Effect::Short];

/// Ends the process when the last group may have been acknowledged and nothing behind it says so.
fn kill(host: &mut Sim) {
    host.disk.kill();
    drop(host.take());
}

#[test]
fn a_misread_while_opening_drops_nothing() {
    for effect in EFFECTS {
        on_disks(async |mut host| {
            host.open().await;
            let p = host.create("p").await;
            let mut end = fill(&mut host, &p, 0, 40).await;
            for nth in 0.. {
                kill(&mut host);
                let before = host.disk.faults_fired();
                host.disk.plan(FaultRule::new(OpKind::Read, effect.clone()).skip(nth));
                host.open().await;
                if host.disk.faults_fired() == before {
                    assert!(nth > 8, "opening reads {nth} times only");
                    break;
                }
                check(&mut host, 0, end).await;
                let p = host.partition("p");
                end = fill(&mut host, &p, end, 1).await;
            }
            keeps_working(&mut host);
        });
    }
}

/// Most blocks of a new file are zeros, so two misdirected reads of it usually agree.
#[test]
fn two_misreads_in_a_row_while_opening_drop_nothing() {
    let mut host = Sim::new(small(), 0);
    block_on(host.open());
    let p = block_on(host.create("p"));
    for end in (4..=80).step_by(4) {
        block_on(fill(&mut host, &p, end - 4, 1));
        for nth in 0.. {
            let disk = host.disk.snapshot();
            let before = disk.faults_fired();
            disk.plan(FaultRule::new(OpKind::Read, Effect::Misdirect).skip(nth).times(2));
            let opened = simulated::open(&disk, &small());
            let mut shard = opened.unwrap_or_else(|error| panic!("end {end}, read {nth}: {error}"));
            let info = shard.log().partition("p").ok().and_then(|p| shard.block_on(p.describe()));
            assert_eq!(info.map(|info| info.log_end.0), Some(end), "read {nth}");
            if disk.faults_fired() == before {
                assert!(nth > 8, "opening reads {nth} times only");
                break;
            }
        }
    }
}

#[test]
fn an_unreadable_header_of_the_last_wal_file_drops_nothing() {
    let mut refused = 0;
    for seed in 0..2 {
        let mut host = Sim::new(small(), seed);
        block_on(async {
            host.open().await;
            host.create("p").await;
        });
        // Sooner or later the last file holds one group, which nothing else proves.
        for end in (4..=240).step_by(4) {
            let p = host.partition("p");
            block_on(fill(&mut host, &p, end - 4, 1));
            for nth in 0..8 {
                let disk = host.disk.snapshot();
                disk.plan(FaultRule::new(OpKind::Read, Effect::Error(EIO)).on(".log").skip(nth));
                match simulated::open(&disk, &small()) {
                    Ok(mut shard) => {
                        let describe = shard.log().partition("p").expect("it was made").describe();
                        let found = shard.block_on(describe).map(|info| info.log_end.0);
                        assert_eq!(found, Some(end), "seed {seed}, read {nth} failed");
                    }
                    Err(_) => refused += 1,
                }
            }
        }
    }
    assert!(refused > 100, "{refused} openings were refused");
}

#[test]
fn a_device_that_misreads_all_the_time_is_named_and_nothing_is_dropped() {
    on_disks(async |mut host| {
        host.open().await;
        let p = host.create("p").await;
        let end = fill(&mut host, &p, 0, 3).await;
        kill(&mut host);
        for file in ["SUPERBLOCK", "MANIFEST", ".log"] {
            host.disk.plan(FaultRule::new(OpKind::Read, Effect::FlipBit).on(file).always());
            let error = host.try_open().await.expect_err("nothing is certain");
            let told = error.to_string();
            assert!(matches!(error, OpenError::Io { .. } | OpenError::Shard { .. }), "{told}");
            // Of a WAL file a sound header behind the place may tell more.
            assert!(told.contains(file) && (file == ".log" || told.contains("different results")), "{told}");
            kill(&mut host);
            host.disk.clear_faults();
        }
        host.open().await;
        check(&mut host, 0, end).await;
        keeps_working(&mut host);
    });
}

/// After several failed seals in a row, a full WAL refuses appends until a seal succeeds.
async fn append_when_accepted(host: &mut Sim, partition: &Partition, values: Range<u64>) {
    for _ in 0..100 {
        let records = Vec::from_iter(values.clone().map(|at| Record::new(value(at))));
        match host.try_append(partition, records).await {
            Err(AppendError::WalFull { .. }) => host.pause(1000).await,
            appended => return assert!(appended.is_ok(), "{appended:?}"),
        }
    }
    panic!("sealing has not recovered");
}

#[test]
fn a_misread_while_sealing_puts_no_batch_in_anothers_place() {
    on_disks(async |mut host| {
        host.config().cache.bytes = host.config().cache_bytes_min();
        host.open().await;
        let (p, q) = (host.create("p").await, host.create("q").await);
        let mut random = SimRandom::new(host.disk.trace_hash(), "misreads");
        for batch in 0..400 {
            // Batches of both begin at the same byte of their blocks, with the same offsets.
            append_when_accepted(&mut host, &q, batch * 4..batch * 4 + 1).await;
            append_when_accepted(&mut host, &p, batch * 4..batch * 4 + 4).await;
            if random.chance(0.2) {
                host.disk.plan(FaultRule::new(OpKind::Read, Effect::Misdirect).on(".log"));
            }
        }
        host.disk.clear_faults();
        host.settled().await;
        check(&mut host, 0, 1600).await;
        let (_, values) = host.values(&q).await;
        assert!(values.into_iter().eq((0..400).map(|batch| value(batch * 4))));
    });
}
