//! The situations of fixed bugs. `random_faults/planted.rs` plants each again, and requires its test to fail.

use std::path::PathBuf;
use std::pin::pin;

use thalweg::Config;
use thalweg::internal::wal::file_header::FileHeader;
use thalweg_io::BLOCK;
use thalweg_io::sim::{Effect, FaultRule, OpKind, SimOptions};
use thalweg_tests::files::logs;
use thalweg_tests::{Host, HostExt, Sim, block_on, small};

use crate::simulated::random_faults::waiting::poll;
use crate::simulated::scenarios::{EIO, check, fill, keeps_working, value};

/// Longer than any of these tests runs.
pub(super) const STALL: Effect = Effect::Delay(20_000_000_000);

/// WAL files are sealed after 50 ms, by copying, and a power cut loses all that is not synced.
async fn open(change: impl FnOnce(&mut Config)) -> Sim {
    let mut config = small();
    (config.segment.seal_age_max_ms, config.segment.promote_partitions_max) = (50, 0);
    change(&mut config);
    let mut host = Sim::new(config, 1);
    host.disk.set_options(SimOptions::strict());
    host.open().await;
    host
}

#[test]
pub(crate) fn a_close_answers_the_appends_that_wait_for_a_wal_file() {
    block_on(async {
        let mut host = open(|config| config.limits.queue_bytes_max = 4 << 20).await;
        let p = host.create("p").await;
        // More than the active file and the spare one hold.
        let tickets = Vec::from_iter((0..2000).map(|offset| p.append(value(offset))));
        let mut closing = pin!(host.take().expect("the log is open").close_within());
        assert_eq!((0..100_000).find_map(|_| poll(&mut closing)), Some(Ok(())));
        assert!(tickets.into_iter().all(|ticket| ticket.is_ready() && ticket.wait().is_ok()));
        host.open().await;
        check(&mut host, 0, 2000).await;
    });
}

#[test]
pub(crate) fn sealing_keeps_a_partition_until_its_deletion_is_durable() {
    block_on(async {
        let mut host = open(|_| ()).await;
        let (p, other) = (host.create("p").await, host.create("other").await);
        // Sealing fails for now, so the records of `p` wait in a full WAL file.
        host.disk.plan(FaultRule::new(OpKind::Write, Effect::Error(EIO)).on(".tmp").always());
        host.append(&other, "other").await;
        let end = fill(&mut host, &p, 0, 10).await;
        host.until("sealing fails", |stats| stats.background_errors > 0).await;
        host.pause(100).await;
        host.disk.clear_faults();
        host.disk.plan(FaultRule::new(OpKind::Write, STALL).on(".log"));
        let deletion = host.log().start_delete("p").unwrap();
        host.until("sealed", |stats| stats.files_sealed > 0).await;
        assert!(!deletion.is_ready());
        host.end_and_open(false).await;
        check(&mut host, 0, end).await;
        keeps_working(&mut host);
    });
}

#[test]
pub(crate) fn a_shard_sleeps_while_an_old_wal_file_waits_for_a_spare() {
    block_on(async {
        let mut host = open(|config| config.segment.promote_partitions_max = 1).await;
        let p = host.create("p").await;
        host.settled().await;
        // The third file is the only spare once another has been promoted. The sync of its zeros stalls.
        host.disk.plan(FaultRule::new(OpKind::Sync, STALL).on("0000000000000002.log"));
        // The promotion ends before that file exists, so the WAL asks for no second spare.
        host.disk.plan(FaultRule::new(OpKind::Allocate, Effect::Delay(20_000_000)));
        for _ in 0..80 {
            host.append(&p, vec![7; 3800]).await;
        }
        let before = host.until("promoted", |stats| stats.files_promoted == 1 && stats.wal_files == 2).await;
        host.append(&p, "in the active file").await;
        let end = host.disk.now().plus_us(1_000_000);
        while host.disk.now() < end {
            assert!((0..1000).any(|_| !host.shard().turn()), "the shard spins");
            host.shard().park();
        }
        assert_eq!((host.disk.faults_fired(), host.stats().await.files_sealed), (2, before.files_sealed));
        assert_eq!(host.values(&p).await.1.len(), 81);
    });
}

/// The WAL file that a shard has begun last.
pub(super) fn newest_file(host: &Sim, shard: usize) -> PathBuf {
    let sequence = |path: &PathBuf| Some(FileHeader::read(&host.disk.contents(path)?).ok()?.sequence);
    let files = logs(&host.disk).into_iter().filter(|path| path.starts_with(format!("shard-{shard}")));
    files.max_by_key(sequence).expect("a WAL file")
}

#[test]
pub(crate) fn a_wal_file_from_before_a_cut_does_not_continue_the_log() {
    block_on(async {
        let mut host =
            open(|config| (config.shards, config.wal.idle_marker_delay_us) = (Some(2), u32::MAX)).await;
        let (p, other) = (host.create("p").await, host.create("other").await);
        host.append(&p, value(0)).await;
        host.until("sealed", |stats| stats.files_sealed > 0).await;
        // 1. The first unsealed group is part of an atomic append whose other part is never written.
        let wal_of_other = format!("shard-{}/0", other.shard());
        host.disk.plan(FaultRule::new(OpKind::Write, STALL).on(wal_of_other).always());
        let _both = host.log().append_atomic(vec![(p.clone(), "lost".into()), (other, "lost".into())]);
        host.pause(10).await;
        // 2. Later appends begin a second file.
        let first = newest_file(&host, p.shard());
        let mut later = Vec::new();
        while newest_file(&host, p.shard()) == first {
            assert!(later.len() < 1000, "no second file");
            later.push(p.append(vec![7; 20_000]));
            host.pause(1).await;
        }
        host.pause(10).await;
        // 3. Recovery cuts both files off, and starts the first again with a marker.
        host.disk.clear_faults();
        host.end_and_open(false).await;
        host.crash().await;
        assert_eq!(newest_file(&host, p.shard()), first);
        // 4. The marker is torn. The log has no group now, and the second file is the oldest.
        host.disk.flip_bit(&first, (BLOCK as u64 + 16) * 8);
        host.open().await;
        host.append(&host.partition("p"), value(1)).await;
        host.end_and_open(false).await;
        check(&mut host, 0, 2).await;
        keeps_working(&mut host);
    });
}

#[cfg(feature = "planted")]
#[test]
pub(crate) fn a_failed_write_of_a_caller_is_not_acknowledged() {
    block_on(async {
        // The seed decides whether the caller or the shard writes.
        for seed in 0..16 {
            let mut host = Sim::new(small(), seed);
            host.open().await;
            let p = host.create("p").await;
            host.pause(1000).await; // the next write is the append's
            host.disk.fail_next(OpKind::Write, ".log", EIO);
            thalweg::internal::planted::simulate_callers(true);
            let appended = host.try_append(&p, "lost").await;
            thalweg::internal::planted::simulate_callers(false);
            assert!(appended.is_err_and(|error| error.needs_reopen()), "seed {seed}");
        }
    });
}
