//! What a short WAL costs with the default settings, and how it keeps ahead of a load. Times are simulated.

use std::collections::VecDeque;

use thalweg::{Config, Offset, Partition};
use thalweg_io::sim::SimOptions;
use thalweg_tests::{Host, HostExt, Sim, block_on};

use crate::simulated::scenarios::space::{FULL, leave_room};
use crate::simulated::scenarios::{append_until_refused, check, fill};

const MIB: u64 = 1 << 20;
const FILE_BYTES: u64 = 32 * MIB;

/// Opens a new log with the partition `p`, on a volume with a latency of 1 ms and 125 MB/s.
async fn open(config: Config) -> (Sim, Partition) {
    let mut host = Sim::new(config, 1);
    let options = SimOptions { latency_ns_min: 950_000, latency_ns_max: 1_050_000, ..SimOptions::random() };
    host.disk.set_options(options);
    host.disk.set_limits(3000, 125_000_000, 20_000);
    host.open().await;
    let p = host.create("p").await;
    (host, p)
}

fn directory_bytes(host: &Sim) -> u64 {
    host.files().iter().map(|(_, len)| len).sum()
}

fn full_files(host: &Sim) -> usize {
    host.files().iter().filter(|(_, len)| *len == FILE_BYTES).count()
}

#[test]
fn a_lone_caller_commits_into_prewritten_blocks_and_a_close_leaves_little_more_than_the_records() {
    for (appends, bytes_max) in [(1, MIB), (1000, 3 * MIB / 2), (4000, 2 * MIB)] {
        block_on(async {
            let (mut host, p) = open(Config::new("data")).await;
            for _ in 0..appends {
                host.append(&p, vec![b'v'; 200]).await;
            }
            let stats = host.stats().await;
            // A commit that moves to the spare file may wait for one write of zeros.
            let stall_ns = stats.append_stall_ns_max;
            assert!(stats.groups_unwritten <= 2 && stall_ns < 1_500_000, "{appends}: {stats:?}");
            assert_eq!(host.take().unwrap().close(), Ok(()));
            assert!(directory_bytes(&host) <= bytes_max, "{appends}: {:?}", host.files());
            host.open().await;
            assert_eq!(host.values(&host.partition("p")).await.1.len(), appends);
        });
    }
}

#[test]
fn a_fast_load_soon_gets_full_size_files_also_after_a_reopening() {
    let (mut host, _) = block_on(open(Config::new("data")));
    for run in 0..2 {
        let (p, disk, mut waiting) = (host.partition("p"), host.disk.clone(), VecDeque::new());
        assert_eq!(full_files(&host), 0, "run {run}");
        // 50 MB/s for 100 ms.
        let start = disk.now();
        for nth in 0..1000 {
            while disk.now() < start.plus_us(100 * nth) {
                if !host.shard().turn() {
                    disk.advance_us(25);
                }
            }
            waiting.push_back(p.append(vec![b'v'; 5000]));
        }
        assert!(full_files(&host) > 0, "run {run}: {:?}", host.files());
        waiting.into_iter().for_each(|ticket| _ = host.shard().block_on(ticket).unwrap());
        let stats = block_on(host.stats());
        // The first file lasts for 6 ms, so the load may wait for the last step of its successor's growth.
        assert!(stats.append_stall_ns_max < 4_000_000, "run {run}: {stats:?}");
        assert_eq!(host.take().unwrap().close(), Ok(()));
        block_on(host.open());
    }
}

#[test]
fn a_prepared_log_keeps_its_full_size_wal() {
    block_on(async {
        let mut config = Config::new("data");
        (config.wal.file_bytes, config.cache.bytes) = (4 * MIB, 16 * MIB);
        let (mut host, p) = open(config).await;
        let end = fill(&mut host, &p, 0, 2).await;
        let prepared = host.log().prepare();
        host.drive(prepared).await.unwrap();
        let files = host.stats().await.wal_files;
        assert_eq!(host.take().unwrap().close(), Ok(()));
        assert!(files > 2 && directory_bytes(&host) >= files * 4 * MIB, "{:?}", host.files());
        host.open().await;
        check(&mut host, 0, end).await;
        assert_eq!(host.take().unwrap().close(), Ok(()));
        assert!(directory_bytes(&host) <= MIB, "a log that is not prepared shrinks: {:?}", host.files());
    });
}

#[test]
fn a_disk_that_is_smaller_than_a_wal_file_is_filled_and_freed_repeatedly() {
    block_on(async {
        let (mut host, p) = open(Config::new("data")).await;
        leave_room(&host, 2 * MIB);
        let mut start = 0;
        for round in 0..3 {
            let (end, error) = append_until_refused(&mut host, &p, start).await;
            assert!(error == FULL && end > start + 500, "round {round}: {start}..{end}, {error}");
            check(&mut host, start, end).await;
            host.drive(p.trim(Offset(end))).await.unwrap();
            host.pause(5000).await;
            start = end;
        }
    });
}
