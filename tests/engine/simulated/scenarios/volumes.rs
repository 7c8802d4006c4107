//! Commits on slow volumes with noise and limits: overlap, spacing, prewriting, recycling and the device's
//! budget. All times are simulated.

use std::collections::VecDeque;

use thalweg::config::PartitionSettings;
use thalweg::detail::DiskStats;
use thalweg::internal::{creating, with_full_wal};
use thalweg::{Ack, Config, Partition, Record, ShardStats};
use thalweg_io::sim::{SimOptions, SimRandom};
use thalweg_tests::{Host, HostExt, Sim, block_on};

const MB: u64 = 1_000_000;
const RECORD_BYTES: u64 = 4000;
const LATENCY_US: u64 = 1000;
const BANDWIDTH: u64 = 32 * MB;

struct Volume {
    host: Sim,
    partitions: Vec<Partition>,
    random: SimRandom,
}

/// What a load has met. The counters of `stats` are those of that load.
#[derive(Debug)]
struct Outcome {
    p50_us: u64,
    p99_us: u64,
    bytes_per_s: u64,
    stats: ShardStats,
}

fn empty_disk(config: Config, iops: u64, burst_ms: u64) -> Sim {
    let host = Sim::new(config, 1);
    let (latency_ns_min, latency_ns_max) = (LATENCY_US * 950, LATENCY_US * 1050);
    host.disk.set_options(SimOptions { latency_ns_min, latency_ns_max, ..SimOptions::random() });
    host.disk.set_limits(iops, BANDWIDTH, burst_ms * 1000);
    host
}

impl Volume {
    fn open(iops: u64, burst_ms: u64, change: impl FnOnce(&mut Sim, &mut PartitionSettings)) -> Volume {
        let mut config = Config::new("data");
        (config.wal.file_bytes, config.cache.bytes, config.wal.recovery_target_ms) = (8 << 20, 32 << 20, 10);
        let (mut host, mut partition) = (empty_disk(config, iops, burst_ms), PartitionSettings::default());
        change(&mut host, &mut partition);
        let mut partitions = Vec::new();
        block_on(async {
            host.open().await;
            for nth in 0..10 {
                partitions.push(host.create_with(&format!("p{nth}"), creating(partition)).await.unwrap());
            }
        });
        Volume { host, partitions, random: SimRandom::new(1, "arrivals") }
    }

    fn stats(&mut self) -> ShardStats {
        block_on(self.host.stats())
    }

    /// Offers records at random times, but leaves those out that find 1,000 others waiting.
    fn offer(&mut self, bytes_per_s: u64, seconds: u64) -> Outcome {
        let (disk, before) = (self.host.disk.clone(), self.stats());
        let (start, record) = (disk.now(), Record::new(vec![b'v'; RECORD_BYTES as usize]));
        let (mut due, mut waiting, mut latencies) = (start, VecDeque::new(), Vec::new());
        while disk.now() < start.plus_us(seconds * 1_000_000) {
            while due <= disk.now() {
                let partition = &self.partitions[self.random.below(10) as usize];
                waiting.extend((waiting.len() < 1000).then(|| (due, partition.append(record.clone()))));
                let gap = -(1.0 - self.random.unit()).ln() * RECORD_BYTES as f64 / bytes_per_s as f64;
                due.0 += (gap * 1e9) as u64;
            }
            if !self.host.shard().turn() {
                disk.advance_us(25);
            }
            while let Some((since, ticket)) = waiting.pop_front_if(|(_, ticket)| ticket.is_ready()) {
                self.host.shard().block_on(ticket).unwrap();
                latencies.push(disk.now().since(since) / 1000);
            }
        }
        waiting.into_iter().for_each(|(_, ticket)| _ = self.host.shard().block_on(ticket).unwrap());
        latencies.sort_unstable();
        let mut stats = self.stats();
        stats.groups -= before.groups;
        stats.groups_overlapped -= before.groups_overlapped;
        stats.groups_unwritten -= before.groups_unwritten;
        stats.background_bytes -= before.background_bytes;
        let count = latencies.len();
        let bytes_per_s = count as u64 * RECORD_BYTES / seconds;
        Outcome { p50_us: latencies[count / 2], p99_us: latencies[count * 99 / 100], bytes_per_s, stats }
    }
}

#[test]
fn small_commits_overlap_where_the_device_serves_them_side_by_side() {
    let load = |in_flight_max| {
        Volume::open(3000, 20, |host, _| host.config().group.in_flight_max = in_flight_max).offer(2 * MB, 2)
    };
    let (serial, overlapped) = (load(1), load(2));
    assert!(serial.stats.groups_overlapped == 0 && serial.p99_us > 1900, "{serial:?}");
    assert!(overlapped.p50_us < 1150 && overlapped.p99_us < 1650, "{overlapped:?}");
}

#[test]
fn commits_do_not_overlap_without_direct_io() {
    let (latency_ns_min, latency_ns_max) = (LATENCY_US * 950, LATENCY_US * 1050);
    let options = SimOptions { latency_ns_min, latency_ns_max, has_direct_io: false, ..SimOptions::random() };
    let outcome = Volume::open(3000, 20, |host, _| host.disk.set_options(options)).offer(2 * MB, 1);
    assert!(outcome.stats.groups > 300 && outcome.stats.groups_overlapped == 0, "{outcome:?}");
}

#[test]
fn commits_stop_overlapping_where_they_would_only_queue_and_resume_later() {
    let mut volume = Volume::open(1000, 20, |host, _| host.disk.set_limits(1000, 200 * MB, 20_000));
    let queued = volume.offer(10 * MB, 3).stats;
    assert!(queued.groups_overlapped < queued.groups / 10, "{queued:?}");
    volume.host.disk.set_limits(10_000, 200 * MB, 20_000);
    volume.offer(10 * MB, 3);
    let resumed = volume.offer(10 * MB, 1).stats;
    assert!(resumed.groups_overlapped > resumed.groups / 3, "{resumed:?}");
}

#[test]
fn noise_neither_ends_overlap_nor_passes_for_a_limit() {
    let load = |in_flight_max| {
        let mut volume =
            Volume::open(10_000, 20, |host, _| host.config().group.in_flight_max = in_flight_max);
        volume.host.disk.set_limits(10_000, 200 * MB, 20_000);
        volume.host.disk.set_noise(0.35);
        volume.offer(5 * MB, 3)
    };
    let (serial, overlapped) = (load(1), load(2));
    assert!(overlapped.stats.groups_overlapped > overlapped.stats.groups / 2, "{overlapped:?}");
    assert!(overlapped.p50_us * 100 < serial.p50_us * 88, "{overlapped:?} against {serial:?}");
    assert_eq!((serial.stats.disk.iops, overlapped.stats.disk.iops), (0, 0));
}

/// Without spacing, an append waits for half of one queued commit and for all of its own.
#[test]
fn records_wait_in_the_next_group_at_a_stated_or_learned_limit_on_operations() {
    for (stated, noise) in [(250, 0.0), (0, 0.0), (0, 0.35)] {
        let mut volume = Volume::open(250, 40, |host, _| host.maintenance.disk_iops = stated);
        volume.host.disk.set_noise(noise);
        block_on(volume.host.pause(1000));
        volume.offer(4 * MB, 4);
        let limited = volume.offer(4 * MB, 3);
        let DiskStats { iops, iops_limited_ns, .. } = limited.stats.disk;
        assert!((200..300).contains(&iops) && iops_limited_ns > 3_000_000_000, "{limited:?}");
        assert!(limited.p50_us < 4200 && limited.p99_us < 8500, "{stated} IOPS, noise {noise}: {limited:?}");
        assert!(limited.stats.groups_unwritten == 0, "prewriting fits beside the commits: {limited:?}");

        let idle = volume.offer(10 * RECORD_BYTES, 2);
        assert!(idle.p50_us < 1300, "an idle log commits at once: {idle:?}");
    }
}

#[test]
fn a_caller_that_waits_for_each_append_is_not_spaced() {
    let mut volume = Volume::open(10_000, 20, |host, _| host.maintenance.disk_iops = 250);
    volume.offer(4 * MB, 1);
    let start = volume.host.disk.now();
    for _ in 0..200 {
        let ticket = volume.partitions[0].append("alone");
        volume.host.shard().block_on(ticket).unwrap();
    }
    assert!(volume.host.disk.now() < start.plus_us(250 * LATENCY_US));
}

#[test]
fn an_accepted_append_does_not_wait_for_a_spaced_commit() {
    let mut volume = Volume::open(10_000, 20, |host, _| {
        // The load must stay in one file, because a move to the next does wait for a commit.
        *host.config() = with_full_wal(host.config().clone());
        host.maintenance.disk_iops = 100;
    });
    volume.offer(4 * MB, 1);
    let (disk, start, groups) = (volume.host.disk.clone(), volume.host.disk.now(), volume.stats().groups);
    while disk.now() < start.plus_us(500_000) {
        let (sent, ticket) = (disk.now(), volume.partitions[0].prepare("early").ack(Ack::Accepted).submit());
        volume.host.shard().block_on(ticket).unwrap();
        assert!(disk.now() < sent.plus_us(LATENCY_US / 10));
        disk.advance_us(200);
    }
    assert!((30..60).contains(&(volume.stats().groups - groups)));
}

#[test]
fn large_commits_that_start_early_leave_no_debt_for_the_small_ones() {
    let mut volume = Volume::open(10_000, 20, |host, _| host.maintenance.disk_iops = 50);
    volume.host.disk.set_limits(10_000, 500 * MB, 20_000);
    volume.offer(30 * MB, 1);
    let after = volume.offer(MB, 1);
    assert!(after.p99_us < 60_000, "{after:?}");
}

#[test]
fn commits_are_fast_again_soon_after_a_limit_has_gone() {
    let mut volume = Volume::open(250, 40, |_, _| {});
    block_on(volume.host.pause(1000));
    volume.offer(4 * MB, 2);
    volume.host.disk.set_limits(10_000, BANDWIDTH, 20_000);
    volume.offer(4 * MB, 12);
    let free = volume.offer(4 * MB, 1);
    assert!(free.p50_us < 1300, "{free:?}");
}

#[test]
fn a_full_disk_gets_no_zeros_and_prewriting_resumes_when_the_load_eases() {
    // Only a full-size file shows this disk's limit at the creation. A short WAL learns it from the load.
    for (is_full, limited_ns) in [(true, 1_000_000_000), (false, 500_000_000)] {
        let mut volume = Volume::open(3000, 20, |host, _| {
            if is_full {
                *host.config() = with_full_wal(host.config().clone())
            }
        });
        volume.offer(2 * BANDWIDTH, 1);
        let flat_out = volume.offer(2 * BANDWIDTH, 2);
        assert!(flat_out.bytes_per_s > BANDWIDTH * 85 / 100, "{flat_out:?}");
        assert!(flat_out.stats.groups_unwritten > 0, "{flat_out:?}");
        assert!(flat_out.stats.disk.bandwidth_limited_ns > limited_ns, "{flat_out:?}");
        volume.offer(BANDWIDTH / 8, 2);
        let eased = volume.offer(BANDWIDTH / 8, 3);
        assert!(eased.stats.groups_unwritten == 0 && eased.p50_us < 1500, "{eased:?}");
    }
}

#[test]
fn a_wal_of_three_files_recycles_the_segments_that_retention_frees() {
    let mut volume = Volume::open(3000, 20, |_, partition| partition.retention.bytes_max = Some(MB));
    volume.offer(BANDWIDTH * 2 / 5, 4);
    let steady = volume.offer(BANDWIDTH * 2 / 5, 3);
    assert!(steady.stats.wal_files <= 3 && steady.stats.files_recycled >= 4, "{steady:?}");
    assert!(steady.stats.groups_unwritten == 0 && steady.stats.background_bytes < 4 * MB, "{steady:?}");
    // No dead segment waits for a log that has become idle.
    block_on(volume.host.pause(3000));
    let idle = volume.stats();
    assert!(idle.segment_bytes < idle.live_segment_bytes * 3 / 2, "{idle:?}");
}

#[test]
fn the_bandwidth_is_learned_when_burst_credit_has_run_out() {
    let mut volume = Volume::open(3000, 1000, |host, _| host.disk.advance_us(1_000_000));
    assert!(volume.stats().disk.bytes_per_s > 3 * BANDWIDTH, "the credit misleads the first measurement");
    volume.offer(BANDWIDTH * 2 / 5, 8);
    let learned = volume.offer(BANDWIDTH * 2 / 5, 2);
    assert!((BANDWIDTH * 2 / 3..2 * BANDWIDTH).contains(&learned.stats.disk.bytes_per_s), "{learned:?}");
    assert!(learned.p50_us < 1600, "{learned:?}");
}

#[test]
fn commits_stay_within_a_stated_limit_on_operations() {
    let mut volume = Volume::open(10_000, 20, |host, _| host.maintenance.disk_iops = 600);
    volume.offer(5 * MB, 1);
    let stats = volume.offer(5 * MB, 1).stats;
    assert!(stats.disk.iops == 600 && stats.groups < 600, "{stats:?}");
}

#[test]
fn creating_a_log_reads_and_writes_little_however_many_shards_it_has() {
    for shards in [1, 8] {
        let mut host = empty_disk(Config::new("data").with_shards(shards), 3000, 20);
        host.disk.set_limits(3000, 131 * MB, 20_000);
        block_on(host.open());
        let (ms, read) = (host.disk.now().0 / 1_000_000, host.disk.bytes_read());
        assert!(ms < 300 + 100 * u64::from(shards) && read < 10 * MB, "{shards} shards: {ms} ms, {read} B");
    }
}
