//! What a crash leaves in quarantine is purged. What a repair or another log has put there stays.

use std::path::PathBuf;

use thalweg::internal::segment::{TRAILER_BYTES, Trailer};
use thalweg_io::{BLOCK, Op, Reactor};
use thalweg_tests::files::logs;
use thalweg_tests::{Host, HostExt, Sim, block_on, simulated, small};

use crate::simulated::scenarios::{check, fill};

const PURGE_MS: u64 = 4000;
const RECORDS: u64 = 400;

/// A closed log, and one of its segments.
async fn closed_log(seed: u64) -> (Sim, PathBuf) {
    let mut config = small();
    config.segment.seal_age_max_ms = 50;
    let mut host = Sim::new(config, seed);
    host.maintenance.purge_within_ms = PURGE_MS;
    host.open().await;
    let p = host.create("p").await;
    fill(&mut host, &p, 0, RECORDS / 4).await;
    host.pause(500).await;
    host.close().await;
    let reactor = Reactor::new(host.disk.backend());
    reactor.block_on(reactor.run(Op::CreateDir { path: "shard-0/quarantine".into() })).unwrap();
    drop(reactor);
    let is_segment = |path: &PathBuf| {
        let bytes = host.disk.contents(path).unwrap();
        Trailer::read(&bytes[bytes.len() - TRAILER_BYTES..]).is_ok()
    };
    let segment = logs(&host.disk).into_iter().find(is_segment).unwrap();
    (host, segment)
}

/// The names in quarantine, without their times.
fn quarantined(host: &Sim) -> Vec<String> {
    let name = |(path, _): (String, u64)| Some(path.strip_prefix("shard-0/quarantine/")?[14..].to_owned());
    let mut names: Vec<_> = host.files().into_iter().filter_map(name).collect();
    names.sort();
    names
}

async fn run_briefly_after(host: &mut Sim, ms: u64) {
    host.disk.advance_us(ms * 1000);
    host.open().await;
    host.close().await;
}

#[test]
fn leftovers_are_purged_even_if_the_log_is_only_open_briefly() {
    block_on(async {
        let ((mut host, segment), (other, foreign)) = (closed_log(1).await, closed_log(2).await);
        let blank_wal_file = vec![0; host.config().wal.file_bytes as usize];
        host.disk.put("shard-0/00000000000000a1.log", &host.disk.contents(&segment).unwrap());
        host.disk.put("shard-0/00000000000000a2.log", &blank_wal_file);
        host.disk.put("shard-0/00000000000000a3.log", &other.disk.contents(foreign).unwrap());
        host.disk.put("shard-0/00000000000000a4.log", b"notes");
        run_briefly_after(&mut host, 0).await;
        assert_eq!(quarantined(&host).len(), 4);
        run_briefly_after(&mut host, PURGE_MS / 4).await;
        assert_eq!(quarantined(&host), ["foreign-00000000000000a3.log", "unknown-00000000000000a4.log"]);
        host.open().await;
        check(&mut host, 0, RECORDS).await;
    });
}

#[test]
fn of_an_earlier_releases_files_only_those_that_cannot_be_a_repairs_are_purged() {
    for evidence in [None, Some("REPAIRED"), Some("shard-0/quarantine/0000000000001-repair-0.log.bin")] {
        block_on(async {
            let (mut host, segment) = closed_log(1).await;
            let put =
                |name, bytes: &[u8]| host.disk.put(format!("shard-0/quarantine/0000000000002-{name}"), bytes);
            let mut bytes = host.disk.contents(&segment).unwrap();
            put("00000000000000a1.log", &bytes);
            bytes[BLOCK..4 * BLOCK].fill(1);
            put("00000000000000a2.log", &bytes);
            put("wal-0-0-0.bin", b"torn");
            evidence.iter().for_each(|path| host.disk.put(path, b"1\n"));
            run_briefly_after(&mut host, 0).await;
            let kept = quarantined(&host);
            let has = |part| kept.iter().any(|name| name.contains(part));
            assert_eq!(["a1.log", "a2.log", "wal-"].map(has), [evidence.is_some(), true, false], "{kept:?}");
        });
    }
}

#[test]
fn what_a_repair_sets_aside_stays_wherever_the_repair_is_interrupted() {
    for operations in (0..).step_by(3) {
        let is_complete = block_on(async {
            let (mut host, segment) = closed_log(1).await;
            host.disk.patch(&segment, 2 * BLOCK as u64, &[1; BLOCK]);
            let corrupt = host.disk.contents(&segment).unwrap();
            host.disk.crash_after(operations);
            let is_complete = simulated::repair(&host.disk, true).is_ok() && !host.disk.is_off();
            host.disk.crash();
            host.disk.advance_us(1_000_000);
            simulated::repair(&host.disk, true).unwrap();
            run_briefly_after(&mut host, 0).await;
            run_briefly_after(&mut host, PURGE_MS).await;
            let is_kept = |(path, _): &(PathBuf, u64)| host.disk.contents(path).unwrap() == corrupt;
            assert!(host.disk.files().iter().any(is_kept), "after {operations}: {:?}", host.files());
            is_complete
        });
        if is_complete {
            break;
        }
    }
}

#[test]
fn the_bound_on_the_quarantine_spares_a_repairs_files() {
    block_on(async {
        let (mut host, _) = closed_log(1).await;
        for nth in 0..7 {
            let path = format!("shard-0/quarantine/000000000000{nth}-repair-000000000000000{nth}.log");
            host.disk.put(path, &vec![7; 12 << 20]);
        }
        run_briefly_after(&mut host, PURGE_MS).await;
        assert_eq!(quarantined(&host).len(), 7);
    });
}
