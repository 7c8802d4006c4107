//! Maintenance beside a backup that has hard links to the log's segments.

use std::path::PathBuf;

use thalweg::internal::segment::{TRAILER_BYTES, Trailer};
use thalweg::{Partition, Record};
use thalweg_io::staging::StagingBackend;
use thalweg_tests::files::logs;
use thalweg_tests::{Host, HostExt, Sim, block_on, small};

use crate::simulated::scenarios::{append_until_refused, check, fill, value};

const PURGE_MS: u64 = 4000;
const DOOMED: &[u8] = b"to be deleted";
/// Of `p`, which takes about 8 MB.
const RECORDS: u64 = 8000;

/// A log in which each segment has records of `p`, and `bytes` of `doomed` for each 40 of those.
async fn mixed(bytes: usize) -> (Sim, Partition) {
    let mut config = small();
    (config.segment.seal_age_max_ms, config.segment.promote_partitions_max) = (200, 0);
    (config.segment.dedicated_bytes_min, config.segment.run_bytes_min) = (1 << 20, 0);
    let mut host = Sim::new(config, 1);
    host.maintenance.purge_within_ms = PURGE_MS;
    host.open().await;
    let (p, doomed) = (host.create("p").await, host.create("doomed").await);
    for from in (0..RECORDS).step_by(40) {
        fill(&mut host, &p, from, 10).await;
        host.append(&doomed, Record::new(DOOMED.repeat(bytes / DOOMED.len()))).await;
    }
    host.pause(500).await;
    (host, p)
}

/// Links all segments, and then deletes the `previous` links, as replacing a backup does.
fn back_up(host: &Sim, name: usize, previous: Vec<PathBuf>) -> Vec<PathBuf> {
    let is_segment = |path: &PathBuf| {
        let bytes = host.disk.contents(path).unwrap();
        Trailer::read(&bytes[bytes.len() - TRAILER_BYTES..]).is_ok()
    };
    let link = |(index, segment): (usize, PathBuf)| {
        let link = PathBuf::from(format!("backup-{name}-{index}"));
        host.disk.backend().link(None, &segment, &link).unwrap();
        link
    };
    let links = logs(&host.disk).into_iter().filter(is_segment).enumerate().map(link).collect();
    previous.into_iter().for_each(|link| assert!(host.disk.remove(link)));
    links
}

fn leave_room(host: &Sim, bytes: u64) {
    host.disk.set_capacity((1 << 40) - host.disk.free_bytes() + bytes);
}

#[test]
fn a_purge_spares_the_disk_and_goes_on_after_each_backup() {
    block_on(async {
        const ROOM: u64 = 12 << 20;
        let (mut host, _) = mixed(100).await;
        let mut links = back_up(&host, 0, Vec::new());
        leave_room(&host, ROOM);
        host.delete("doomed").await.unwrap();
        let mut left = u64::MAX;
        for backup in 1.. {
            // A restart does not renew what the purge may copy.
            for _ in 0..2 {
                host.pause(PURGE_MS).await;
                assert!(host.disk.free_bytes() >= ROOM * 3 / 4 - small().wal.file_bytes, "backup {backup}");
                host.reopen().await;
            }
            let before = std::mem::replace(&mut left, host.stats().await.unpurged_segments);
            assert!(left < before && (backup > 1 || left > 0), "{left} after {before}");
            if left == 0 {
                break;
            }
            links = back_up(&host, backup, links);
        }
        check(&mut host, 0, RECORDS).await;
    });
}

#[test]
fn with_enough_space_a_purge_keeps_its_time_beside_a_backup() {
    block_on(async {
        let (mut host, _) = mixed(100).await;
        back_up(&host, 0, Vec::new());
        host.delete("doomed").await.unwrap();
        host.pause(PURGE_MS).await;
        assert_eq!(host.stats().await.unpurged_segments, 0);
    });
}

#[test]
fn deleting_the_backup_frees_a_full_disk() {
    block_on(async {
        let (mut host, p) = mixed(30_000).await;
        let links = back_up(&host, 0, Vec::new());
        leave_room(&host, 0);
        let (end, _) = append_until_refused(&mut host, &p, RECORDS).await;
        host.delete("doomed").await.unwrap();
        host.pause(PURGE_MS).await;
        assert!(host.try_append(&p, value(end)).await.is_err());
        assert!(host.stats().await.linked_waste_bytes > 5 << 20);

        links.into_iter().for_each(|link| assert!(host.disk.remove(link)));
        host.pause(PURGE_MS).await;
        let end = fill(&mut host, &p, end, 200).await;
        assert_eq!(host.stats().await.linked_waste_bytes, 0);
        check(&mut host, 0, end).await;
    });
}
