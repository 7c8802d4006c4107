//! Space, files and writes as a log ages: one test for each way in which they used to grow.

use thalweg::config::CompactionTrigger;
use thalweg::{AppendError, Config, Offset, Partition, PartitionConfig, ReadFrom, Record, Retention};
use thalweg_io::sim::SimRandom;
use thalweg_tests::{Host, HostExt, Sim, block_on, simulated, small, unpacked};

use crate::simulated::scenarios::{check, keeps_working, value};
use crate::simulated::year::bounds::{BATCH_OVERHEAD_BYTES, writable_bytes};

const COMPACTED: fn() -> PartitionConfig = || PartitionConfig::default().with_compact(true);

async fn open(change: impl FnOnce(&mut Config)) -> Sim {
    let mut config = small();
    (config.segment.seal_age_max_ms, config.segment.run_bytes_min) = (50, 8 << 10);
    change(&mut config);
    let mut host = Sim::new(config, 1);
    host.open().await;
    host
}

fn retaining_ms(age_ms: u64) -> PartitionConfig {
    PartitionConfig::default().with_retention(Retention { age_max_ms: Some(age_ms), bytes_max: None })
}

/// How often `text` is in the log's files.
fn count_on_disk(host: &Sim, text: &str) -> usize {
    let contents = host.disk.files().into_iter().filter_map(|(path, _)| host.disk.contents(path));
    contents
        .map(|bytes| unpacked(&bytes))
        .map(|bytes| bytes.windows(text.len()).filter(|it| *it == text.as_bytes()).count())
        .sum()
}

/// Appends `records` of [`value`] to each partition in turn until the disk is full. Returns where the first
/// ends.
async fn fill_in_turn(host: &mut Sim, partitions: &[Partition], records: u64) -> u64 {
    let mut refusals = 0;
    let mut ends = vec![0; partitions.len()];
    for nth in (0..partitions.len()).cycle() {
        let batch = Vec::from_iter((ends[nth]..ends[nth] + records).map(|at| Record::new(value(at))));
        match host.try_append(&partitions[nth], batch).await {
            Ok(_) => ends[nth] += records,
            Err(AppendError::OutOfSpace { .. }) if refusals == 3 => break,
            Err(AppendError::OutOfSpace { .. }) => {
                refusals += 1;
                host.pause(1000).await;
            }
            Err(error) => panic!("{error}"),
        }
    }
    ends[0]
}

#[test]
fn deleting_one_of_three_partitions_frees_a_full_disk() {
    // Promoted or copied segments; with the reserve, or as full as another program or 0.1.1 leaves it.
    for (promote_max, records, has_reserve) in [(4, 20, true), (0, 1, true), (4, 20, false), (0, 20, false)] {
        block_on(async {
            let mut host = open(|config| config.segment.promote_partitions_max = promote_max).await;
            let partitions = [host.create("p").await, host.create("q").await, host.create("gone").await];
            host.disk.set_capacity(12 << 20);
            let end = fill_in_turn(&mut host, &partitions, records).await;
            assert!(host.disk.free_bytes() < 2 << 20, "the reserve is in proportion");
            let removed = host.describe(&partitions[2]).await.bytes;
            let taken = if has_reserve { 0 } else { host.disk.free_bytes() };
            if !has_reserve {
                host.disk.set_capacity((12 << 20) - taken);
                host.end_and_open(false).await;
            }
            host.delete("gone").await.unwrap();
            host.pause(3000).await;
            let p = host.partition("p");
            let batch_bytes = value(end).len() as u64 + BATCH_OVERHEAD_BYTES;
            let more = writable_bytes(host.config(), removed, taken) / batch_bytes;
            assert!(more > 0, "only {removed} B were removed");
            for offset in end..end + more {
                host.append(&p, value(offset)).await;
            }
            host.close().await;
            assert!(simulated::verify(&host.disk).unwrap().is_clean(), "holes are no corruption");
            host.open().await;
            check(&mut host, 0, end + more).await;
            keeps_working(&mut host);
        });
    }
}

#[test]
fn trims_that_free_nothing_do_not_use_up_the_wal_of_a_full_disk() {
    block_on(async {
        let mut host = open(|_| ()).await;
        let partitions = [host.create("p").await, host.create("gone").await];
        host.disk.set_capacity(12 << 20);
        let end = fill_in_turn(&mut host, &partitions, 20).await;
        // Each takes two blocks with its marker, so they fill the WAL file several times.
        for offset in 1..200 {
            host.drive(partitions[0].trim(Offset(offset))).await.unwrap();
            host.pause(600).await;
        }
        host.delete("gone").await.unwrap();
        host.pause(3000).await;
        host.append(&partitions[0], value(end)).await;
    });
}

#[test]
fn removed_records_leave_all_files_in_time() {
    block_on(async {
        let mut host = open(|_| ()).await;
        host.maintenance.purge_within_ms = 20_000;
        host.reopen().await;
        let (ledger, personal) = (host.create("p").await, host.create("personal").await);
        for offset in 0..2000 {
            host.append(&ledger, value(offset)).await;
            host.append(&personal, if offset < 1500 { "a secret" } else { "harmless" }).await;
        }
        host.settled().await;
        assert!(count_on_disk(&host, "a secret") >= 1500);
        host.drive(personal.trim(Offset(1500))).await.unwrap();
        // Restarts do not put it off.
        for _ in 0..10 {
            host.pause(2000).await;
            host.reopen().await;
        }
        assert_eq!(count_on_disk(&host, "a secret"), 0);
        assert_eq!(host.values(&host.partition("personal")).await, (1500, vec!["harmless".to_owned(); 500]));
        check(&mut host, 0, 2000).await;
    });
}

#[test]
fn a_merged_run_does_not_outlive_its_retention() {
    block_on(async {
        let mut host = open(|_| ()).await;
        let p = host.create_with("p", retaining_ms(20_000)).await.unwrap();
        for offset in 0..500 {
            host.append(&p, "a record").await;
            host.pause(100).await;
            let kept = offset + 1 - host.describe(&p).await.log_start.0;
            assert!(kept <= 260 && kept >= (offset + 1).min(160), "{kept} records at offset {offset}");
        }
        assert!(host.stats().await.segments <= 12);
    });
}

/// The bound follows from `docs/operate/sizing.md`, and from the rewrite policy, which merges a record about
/// once.
#[test]
fn a_short_segment_age_does_not_copy_an_expiring_run_over_and_over() {
    const RECORDS: u64 = 1000;
    const RECORD_BYTES: u64 = 2000 + BATCH_OVERHEAD_BYTES;
    const SMALL_SEGMENT_OVERHEAD_BYTES: u64 = 8 << 10;
    const INTERVAL_MS: u64 = 100;
    const SEGMENT_MS: u64 = 200;
    block_on(async {
        let mut host = open(|_| ()).await;
        let settings = retaining_ms(30_000).with_segment_age_max_ms(Some(SEGMENT_MS));
        let p = host.create_with("p", settings).await.unwrap();
        for _ in 0..RECORDS {
            host.append(&p, vec![7; 2000]).await;
            host.pause(INTERVAL_MS).await;
        }
        // A segment spans four times `segment.ms`. Each of its records expires alone, and the purge then
        // copies the later ones: on average, half of the span.
        let copied = 4 * SEGMENT_MS / INTERVAL_MS / 2;
        let expired = host.describe(&p).await.log_start.0;
        let purging = expired * (copied * RECORD_BYTES + SMALL_SEGMENT_OVERHEAD_BYTES);
        let merging = RECORDS * (RECORD_BYTES + SMALL_SEGMENT_OVERHEAD_BYTES);
        let rewritten = host.stats().await.rewritten_bytes;
        assert!(expired > 0 && rewritten <= purging + merging, "{rewritten} B for {expired} expired records");
    });
}

#[test]
fn merging_does_not_put_off_a_compaction_that_has_a_deadline() {
    block_on(async {
        let mut host = open(|_| ()).await;
        let p = host.create_with("p", COMPACTED()).await.unwrap();
        host.append(&p, Record::new(vec![7; 30_000]).with_key("large")).await;
        host.append(&p, Record::new("first").with_key("key")).await;
        host.settled().await;
        let mut trigger = CompactionTrigger::default();
        trigger.dirty_age_max_ms = Some(5000);
        host.drive(p.set_compaction_trigger(trigger)).await.unwrap();
        for _ in 0..70 {
            host.append(&p, Record::new("later").with_key("key")).await;
            host.pause(100).await;
        }
        assert!(host.read(&p, ReadFrom::Earliest).await.iter().all(|row| row.offset != 1));
    });
}

#[test]
fn lone_appends_take_about_their_size() {
    block_on(async {
        let mut host = open(|config| config.segment.seal_age_max_ms = 5000).await;
        let p = host.create("p").await;
        for _ in 0..1000 {
            host.append(&p, vec![7; 4500]).await;
        }
        host.pause(6000).await;
        let stats = host.stats().await;
        assert!(stats.segment_bytes < 1000 * 4500 * 11 / 10 && stats.rewritten_bytes == 0, "{stats:?}");
    });
}

#[test]
fn a_slow_partition_leaves_few_files_alone_or_beside_a_busy_one() {
    for busy_bytes in [0, 30_000] {
        block_on(async {
            let mut host = open(|_| ()).await;
            let (slow, busy) =
                (host.create("p").await, host.create_with("busy", retaining_ms(500)).await.unwrap());
            for offset in 0..300 {
                host.append(&slow, value(offset)).await;
                for _ in (0..12).filter(|_| busy_bytes > 0 && offset % 10 == 0) {
                    host.append(&busy, vec![7; busy_bytes]).await;
                }
                host.pause(100).await;
            }
            host.pause(2000).await;
            let stats = host.stats().await;
            assert!(stats.files_sealed >= 250 && stats.segments <= 12, "{stats:?}");
            check(&mut host, 0, 300).await;
        });
    }
}

#[test]
fn compacting_one_partition_does_not_rewrite_idle_ones() {
    block_on(async {
        let mut host = open(|_| ()).await;
        let offsets = host.create_with("offsets", COMPACTED()).await.unwrap();
        for number in 0..40 {
            let table = host.create_with(&format!("table-{number}"), COMPACTED()).await.unwrap();
            host.append(&table, Record::new(vec![7; 10_000]).with_key("key")).await;
            host.append(&offsets, Record::new("0").with_key("group")).await;
        }
        let mut rewritten = Vec::new();
        for _ in 0..2 {
            for _ in 0..50 {
                host.append(&offsets, Record::new("1").with_key("group")).await;
                host.pause(100).await;
            }
            rewritten.push(host.stats().await.rewritten_bytes);
        }
        // The smallest segment has two blocks.
        assert!(rewritten[1] - rewritten[0] <= 50 * 8192, "{rewritten:?}");
        assert!(host.describe(&offsets).await.bytes < 1000, "it is compacted");
    });
}

#[test]
fn compaction_writes_at_most_five_bytes_for_each_one_produced() {
    // One partition with many keys, and many small ones that are due at different times.
    for (count, keys) in [(1, 8000), (60, 25)] {
        block_on(async {
            let mut host = open(|config| config.segment.seal_age_max_ms = 600_000).await;
            let mut partitions = Vec::new();
            for number in 0..count {
                partitions.push(host.create_with(&format!("p{number}"), COMPACTED()).await.unwrap());
            }
            let (mut produced, mut random) = (0, thalweg_io::sim::SimRandom::new(1, "keys"));
            while produced < 30 << 20 {
                let mut append = |_| {
                    let below = 1 + random.below(count);
                    let partition = &partitions[random.below(below) as usize];
                    partition
                        .append(Record::new(vec![7; 500]).with_key(format!("{:0>36}", random.below(keys))))
                };
                for ticket in Vec::from_iter((0..200).map(&mut append)) {
                    host.drive(ticket).await.unwrap();
                }
                produced += 200 * 536;
                host.pause(5).await;
            }
            host.settled().await;
            let stats = host.stats().await;
            // The WAL and sealing write each byte once.
            assert!(stats.rewritten_bytes <= 3 * produced, "{count} partitions: {stats:?}");
            assert!(
                stats.live_segment_bytes <= 3 * count * keys * 600 + (1 << 20),
                "{count} partitions: {stats:?}"
            );
        });
    }
}

/// A broker's groups partitions grow like this for as long as they keep tombstones. Their compactions become
/// rarer and drift apart, so more small segments wait for a merge.
#[test]
fn the_segments_of_partitions_full_of_tombstones_level_off() {
    const PARTITIONS: u64 = 16;
    const ROUND_MS: u64 = 100;
    const TOMBSTONE_ROUNDS: u64 = 500;
    let mut random = SimRandom::new(0, "partitions");
    block_on(async {
        let mut host = open(|it| it.segment.merge_fan_in = Config::default().segment.merge_fan_in).await;
        let config = COMPACTED().with_tombstone_age_ms(TOMBSTONE_ROUNDS * ROUND_MS);
        let (mut partitions, mut sums) = (Vec::new(), [0; 8]);
        for n in 0..PARTITIONS {
            partitions.push(host.create_with(&format!("p{n}"), config).await.unwrap());
        }
        for round in 0..sums.len() as u64 * TOMBSTONE_ROUNDS {
            for _ in 0..2 {
                let (p, key) = (&partitions[random.below(PARTITIONS) as usize], format!("group {round}"));
                host.append(p, Record::new(vec![0; 600]).with_key(key.clone())).await;
                host.append(p, Record::tombstone(key)).await;
            }
            host.pause(ROUND_MS).await;
            sums[(round / TOMBSTONE_ROUNDS) as usize] += host.stats().await.segments;
        }
        let means = sums.map(|sum| sum / TOMBSTONE_ROUNDS);
        println!("mean segments in each lifetime of a tombstone: {means:?}");
        assert!(means[3..].iter().all(|mean| *mean <= means[2] * 11 / 10), "{means:?}");
    });
}
