//! Compaction beside a replay, and of replicas with gaps, which may span more offsets than one pass
//! remembers.

use thalweg::internal::replacing;
use thalweg::{FetchError, FetchOptions, LeaderEpoch, Offset, Partition, PartitionConfig, ReadFrom, Record};
use thalweg_tests::{Host, HostExt, Sim, block_on, small};

/// Appends more than the partition has, so that all of it is compacted once more.
async fn compact_again(host: &mut Sim, p: &Partition) {
    let merged = host.stats().await.segments_merged;
    let len = 2 * host.describe(p).await.bytes as usize;
    host.append(p, Record::new(vec![b'v'; len]).with_key("other")).await;
    host.until("compacted", |stats| stats.segments_merged > merged).await;
    host.settled().await;
}

#[test]
fn a_replay_misses_an_expired_tombstone_only_if_it_began_before_the_value_went() {
    for was_gone in [false, true] {
        let mut config = small();
        config.segment.seal_age_max_ms = 50;
        let mut host = Sim::new(config, 1);
        block_on(async {
            host.open().await;
            let settings = PartitionConfig::default().with_compact(true).with_tombstone_age_ms(60_000);
            let p = host.create_with("p", settings).await.unwrap();
            let set = |key| Record::new("v").with_key(key);
            host.append(&p, vec![set("alice"), set("bob"), Record::tombstone("alice"), set("last")]).await;
            if was_gone {
                compact_again(&mut host, &p).await;
                host.reopen().await;
            }
            let p = host.partition("p");
            // The end keeps it from fetching ahead.
            let mut reader = p.read(ReadFrom::Earliest).until(ReadFrom::Offset(Offset(2)));
            host.next(&mut reader).await.unwrap().unwrap();
            compact_again(&mut host, &p).await;
            host.pause(61_000).await;
            compact_again(&mut host, &p).await;
            assert_eq!(host.describe(&p).await.tombstones_end, Offset(3));
            let next = host.next(&mut reader.until(ReadFrom::Latest).to_end()).await.unwrap();
            let has_missed = matches!(next, Err(FetchError::MissedTombstones { .. }));
            assert_eq!((next.is_ok(), has_missed), (was_gone, !was_gone));
        });
    }
}

#[test]
fn a_deleted_key_stays_deleted_however_many_keys_are_between() {
    let mut config = small();
    config.segment.merge_fan_in = 256;
    config.segment.seal_age_max_ms = 50;
    let mut host = Sim::new(config, 1);
    block_on(async {
        host.open().await;
        let p = host.create("p").await;
        let replica = host.drive(p.to_replica()).await.unwrap();
        // One pass remembers the keys of 2^32 offsets at most.
        let (epoch, end) = (LeaderEpoch(0), u64::from(u32::MAX) + 4);
        let write = replica.write(epoch).append(Record::new("old value").with_key("A"));
        let write = write.append(Record::new("v").with_key("B")).append_gap(Offset(2), epoch, u32::MAX);
        let write = write.append(Record::tombstone("A")).append(Record::new("v").with_key("last"));
        host.drive(write.set_high_watermark(Offset(end)).submit()).await.unwrap();
        // Only now, so that all of it is compacted at once.
        let settings = PartitionConfig::default().with_compact(true).with_tombstone_age_ms(1000);
        host.drive(p.configure(replacing(settings))).await.unwrap();
        // More than once: what was behind the point where memory was full may come later.
        for _ in 0..3 {
            host.pause(60_000).await;
            host.reopen().await;
            let replica = host.drive(host.partition("p").to_replica()).await.unwrap();
            host.drive(replica.set_high_watermark(Offset(end))).await;
        }
        let p = host.partition("p");
        let mut reader = p.read(ReadFrom::Earliest).to_end();
        let (mut kept, mut next, mut deleted) = (0, 0, true);
        while let Some(batch) = host.next(&mut reader).await {
            let batch = batch.unwrap();
            next = batch.end_offset().0;
            for record in batch.records().map(Result::unwrap) {
                if record.key() == Some(b"A".as_slice()) {
                    // The old value may still be there, where memory ended before its deletion.
                    deleted = record.value().is_none();
                } else {
                    kept += 1;
                }
            }
        }
        assert!(deleted, "what was deleted came back");
        assert_eq!((kept, next), (2, end));
        assert!(host.stats().await.segments_merged < 1000, "it comes to an end");
    });
}

#[test]
fn compaction_drops_all_gaps_but_the_last_and_keeps_their_epochs() {
    let mut config = small();
    config.segment.seal_age_max_ms = 50;
    let mut host = Sim::new(config, 1);
    block_on(async {
        host.open().await;
        let settings = PartitionConfig::default().with_compact(true);
        let replica = host.drive(host.log().create_replica("p", settings, None)).await.unwrap();
        let mut write = replica.write(LeaderEpoch(9)).append_gap(Offset(0), LeaderEpoch(1), 5);
        write = write.append_at(Offset(5), LeaderEpoch(2), Record::new("v").with_key("k"));
        write = write.append_gap(Offset(6), LeaderEpoch(3), 2).append_gap(Offset(8), LeaderEpoch(4), 2);
        host.drive(write.set_high_watermark(Offset(10)).submit()).await.unwrap();
        let epochs = host.drive(replica.describe()).await.unwrap().epochs;
        host.pause(60_000).await;
        host.reopen().await;
        let replica = host.drive(host.partition("p").to_replica()).await.unwrap();
        let info = host.drive(replica.describe()).await.unwrap();
        assert_eq!((info.log_start, info.log_end, info.epochs), (Offset(0), Offset(10), epochs));
        let stored = host.drive(replica.fetch(Offset(0), FetchOptions::default())).await.unwrap().batches;
        assert_eq!(Vec::from_iter(stored.iter().map(|it| it.base_offset().0)), [5, 8]);
    });
}
