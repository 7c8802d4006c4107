//! Replicas: truncation, epochs, the high watermark and the feed.

use thalweg::internal::{FeedItem, LogExt, PartitionExt};
use thalweg::{
    AppendError, BatchView, ControlError, FetchError, FetchOptions, LeaderEpoch, Offset, PartitionConfig,
    ReadFrom, Record, Replica, ReplicaError, ReplicaWrite,
};
use thalweg_tests::{Host, HostExt};

const FIRST: LeaderEpoch = LeaderEpoch(1);
const SECOND: LeaderEpoch = LeaderEpoch(2);

async fn create(host: &mut impl Host, name: &str) -> Replica {
    let creating = host.log().create_replica(name, PartitionConfig::default(), Some(0));
    host.drive(creating).await.unwrap()
}

async fn find(host: &mut impl Host, name: &str) -> Replica {
    let opening = host.partition(name).to_replica();
    host.drive(opening).await.unwrap()
}

async fn batches(host: &mut impl Host, replica: &Replica) -> Vec<BatchView> {
    let info = host.drive(replica.describe()).await.unwrap();
    let (mut all, mut next) = (Vec::new(), info.log_start);
    while next < info.log_end {
        let fetched = host.drive(replica.fetch(next, FetchOptions::default())).await.unwrap();
        next = fetched.next;
        all.extend(fetched.batches);
    }
    all
}

/// All values, also above the high watermark, without their padding.
async fn values(host: &mut impl Host, replica: &Replica) -> Vec<String> {
    let all = batches(host, replica).await;
    let records = all.iter().flat_map(BatchView::records);
    records.map(|it| String::from_utf8_lossy(it.unwrap().value().unwrap()).trim().to_owned()).collect()
}

pub(crate) async fn a_truncation_reaches_into_segments_and_survives_a_crash(mut host: impl Host) {
    host.open().await;
    let replica = create(&mut host, "r").await;
    for n in 0..100 {
        let pair = [2 * n, 2 * n + 1].map(|n| Record::new(format!("{n:<10000}")));
        host.drive(replica.write(FIRST).append(pair.to_vec()).submit()).await.unwrap();
    }
    host.until("sealing", |stats| stats.files_sealed > 0).await;
    // The tail cache does not know where sealed batches begin any more.
    host.reopen().await;
    let replica = find(&mut host, "r").await;
    let (partition, wanted, batch) = (replica.partition().id(), Offset(3), Offset(2));
    let refused = host.drive(replica.truncate(SECOND, wanted)).await;
    assert_eq!(refused, Err(ReplicaError::InsideBatch { partition, wanted, batch }));
    let written = host.drive(replica.write(SECOND).truncate(batch).append("new").submit()).await;
    assert_eq!(written.unwrap(), [Offset(2)..Offset(3)]);
    for clean in [false, true] {
        host.end_and_open(clean).await;
        let replica = find(&mut host, "r").await;
        assert_eq!(values(&mut host, &replica).await, ["0", "1", "new"]);
        let info = host.drive(replica.describe()).await.unwrap();
        assert_eq!((info.epoch, info.end_of_epoch(FIRST)), (SECOND, (FIRST, Offset(2))));
        assert_eq!(info.end_of_epoch(LeaderEpoch(9)), (SECOND, Offset(3)));
    }
}

pub(crate) async fn readers_and_trims_stop_at_the_high_watermark(mut host: impl Host) {
    host.open().await;
    let plain = host.create("r").await;
    host.append(&plain, "seen").await;
    let replica = host.drive(plain.to_replica()).await.unwrap();
    let watermarks = host.drive(plain.watermarks()).await.unwrap();
    host.append(&plain, "a").await;
    host.append(&plain, "b").await;
    assert_eq!(host.values(&plain).await, (0, vec!["seen".to_owned()]));
    assert_eq!((watermarks.high_watermark(), watermarks.flushed()), (Offset(1), Offset(3)));
    assert!(matches!(host.drive(plain.trim(Offset(2))).await, Err(ControlError::BeyondEnd { .. })));
    let refused = host.drive(replica.truncate(FIRST, Offset(0))).await;
    assert!(matches!(refused, Err(ReplicaError::BelowHighWatermark { .. })), "{refused:?}");
    let mut waiting = plain.read(ReadFrom::Offset(Offset(2)));
    host.drive(replica.write(FIRST).truncate(Offset(2)).append("c").submit()).await.unwrap();
    assert_eq!(host.drive(replica.set_high_watermark(Offset(u64::MAX))).await, Some(Offset(3)));
    let batch = host.next(&mut waiting).await.unwrap().unwrap();
    assert_eq!(batch.records().next().unwrap().unwrap().value(), Some(&b"c"[..]));
    assert_eq!(host.drive(replica.set_high_watermark(Offset(0))).await, Some(Offset(3)));
}

pub(crate) async fn a_follower_copies_batches_gaps_and_epochs(mut host: impl Host) {
    host.open().await;
    let (leader, follower) = (create(&mut host, "leader").await, create(&mut host, "follower").await);
    let first = leader.write(FIRST).reset(Offset(10)).append(Record::new("a").at_ms(7));
    host.drive(first.append_gap(Offset(11), FIRST, 4).submit()).await.unwrap();
    host.drive(leader.write(SECOND).append(vec![Record::new("b"), Record::new("c")]).submit()).await.unwrap();
    let originals = batches(&mut host, &leader).await;
    let copy = || originals.iter().fold(follower.write(LeaderEpoch(5)), ReplicaWrite::append_copy);
    let misplaced = host.drive(copy().submit()).await;
    assert!(matches!(misplaced, Err(ReplicaError::Append(AppendError::UnexpectedOffset { .. }))));
    host.drive(copy().reset(Offset(10)).submit()).await.unwrap();
    host.end_and_open(false).await;
    let follower = find(&mut host, "follower").await;
    // Only checksum and partition differ.
    let stored = |batch: &BatchView| batch.bytes()[12..].to_vec();
    assert!(batches(&mut host, &follower).await.iter().map(stored).eq(originals.iter().map(stored)));
    let info = host.drive(follower.describe()).await.unwrap();
    assert_eq!(info.epochs, [(FIRST, Offset(10)), (SECOND, Offset(15))]);
}

/// The first offsets of the batches that a server gets with the least memory, and where it goes on.
async fn fetch_least(host: &mut impl Host, replica: &Replica, from: u64, strict: bool) -> (Vec<u64>, u64) {
    let mut options = FetchOptions { bytes_max: 1, wait: true, ..FetchOptions::default() };
    loop {
        let (partition, from) = (replica.partition(), Offset(from));
        let fetching =
            if strict { partition.fetch_within(from, options) } else { partition.fetch(from, options) };
        match host.drive(fetching).await {
            Err(FetchError::TooLarge { bytes, .. }) => options.bytes_max = bytes,
            fetched => {
                let fetched = fetched.unwrap();
                return (fetched.batches.iter().map(|it| it.base_offset().0).collect(), fetched.next.0);
            }
        }
    }
}

pub(crate) async fn ordinary_readers_pass_over_gaps(mut host: impl Host) {
    const GAPS: u64 = 1500;
    const END: u64 = GAPS + 12;
    host.open().await;
    let mut replica = create(&mut host, "r").await;
    for from in (0..GAPS).step_by(300) {
        let gaps =
            (from..from + 300).fold(replica.write(FIRST), |it, at| it.append_gap(Offset(at), FIRST, 1));
        host.drive(gaps.submit()).await.unwrap();
    }
    let write = replica.write(SECOND).append(Record::new("v").with_key("k"));
    let write = write.append_gap(Offset(GAPS + 1), SECOND, 1).append_gap(Offset(GAPS + 2), SECOND, 10);
    host.drive(write.submit()).await.unwrap();
    // In the cache, and then on disk. The high watermark is inside the last gap.
    for _ in 0..2 {
        host.drive(replica.set_high_watermark(Offset(END - 1))).await;
        for strict in [false, true] {
            assert_eq!(fetch_least(&mut host, &replica, 0, strict).await.0, [GAPS]);
            assert_eq!(fetch_least(&mut host, &replica, GAPS + 1, strict).await, (vec![], END - 1));
        }
        let mut reader = replica.partition().read(ReadFrom::Earliest).to_end();
        assert_eq!(host.next(&mut reader).await.unwrap().unwrap().base_offset(), Offset(GAPS));
        assert!(host.next(&mut reader).await.is_none());
        assert_eq!(batches(&mut host, &replica).await.len() as u64, GAPS + 3, "a follower gets them");
        host.reopen().await;
        replica = find(&mut host, "r").await;
    }
}

pub(crate) async fn a_write_to_several_replicas_is_refused_whole(mut host: impl Host) {
    host.open().await;
    let (a, b) = (create(&mut host, "a").await, create(&mut host, "b").await);
    host.drive(b.write(SECOND).submit()).await.unwrap();
    let mut refuse = async |second: ReplicaWrite| {
        let both = ReplicaWrite::submit_all([a.write(FIRST).append("lost"), second]);
        host.drive(both).await.unwrap_err()
    };
    assert!(matches!(refuse(b.write(FIRST)).await, ReplicaError::Fenced { current: SECOND, .. }));
    assert!(matches!(refuse(b.write(SECOND).if_version(0)).await, ReplicaError::UnexpectedVersion { .. }));
    let backwards = b.write(SECOND).append("x").append_at(Offset(1), FIRST, "y");
    assert!(matches!(refuse(backwards).await, ReplicaError::BatchEpoch { .. }));
    assert!(matches!(refuse(a.write(FIRST)).await, ReplicaError::Invalid(_)));
    let large = refuse(b.write(SECOND).append(vec![0; 1 << 20])).await;
    assert!(matches!(large, ReplicaError::Append(AppendError::BatchTooLarge { .. })));
    let before = host.stats().await;
    let both =
        ReplicaWrite::submit_all([a.write(FIRST).append("a"), b.write(SECOND).if_version(1).append("b")]);
    assert_eq!(host.drive(both).await.unwrap(), [Offset(0)..Offset(1), Offset(0)..Offset(1)]);
    let after = host.stats().await;
    assert_eq!(after.groups - after.markers, before.groups - before.markers + 1);
}

pub(crate) async fn a_feed_follows_the_writes_and_says_what_it_missed(mut host: impl Host) {
    host.open().await;
    let replica = create(&mut host, "r").await;
    let mut feed = host.log().feed(0, 1).unwrap();
    host.drive(feed.subscribed()).await;
    for value in ["fits", "overflows", "overflows too"] {
        host.drive(replica.write(FIRST).append(value).submit()).await.unwrap();
    }
    let Some(FeedItem::Group { batches, .. }) = host.drive(feed.next_item()).await else { panic!() };
    assert_eq!(batches.iter().map(BatchView::end_offset).collect::<Vec<_>>(), [Offset(1)]);
    host.drive(replica.truncate(FIRST, Offset(1))).await.unwrap();
    assert!(matches!(host.drive(feed.next_item()).await, Some(FeedItem::Overflow)));
    let Some(FeedItem::Group { truncations, .. }) = host.drive(feed.next_item()).await else { panic!() };
    assert_eq!(truncations, [(replica.partition().id(), Offset(1))]);
    host.close().await;
    assert!(feed.wait().is_none());
}

pub(crate) async fn a_reset_forgets_what_was_not_committed(mut host: impl Host) {
    host.open().await;
    let replica = create(&mut host, "r").await;
    host.drive(replica.write(SECOND).append("divergent").submit()).await.unwrap();
    let mut reader = replica.partition().read(ReadFrom::Earliest);
    let reset = replica.write(SECOND).reset(Offset(1)).set_high_watermark(Offset(1)).submit();
    let pipelined = replica.truncate(SECOND, Offset(0));
    host.drive(reset).await.unwrap();
    assert!(matches!(host.drive(pipelined).await, Err(ReplicaError::BelowHighWatermark { .. })));
    let older = replica.write(SECOND).append_at(Offset(1), FIRST, "older").set_high_watermark(Offset(2));
    host.drive(older.submit()).await.unwrap();
    assert_eq!(host.next(&mut reader).await.unwrap().unwrap().base_offset(), Offset(1));
}

pub(crate) async fn a_tiered_replica_is_not_truncated_before_its_uploads_are_known(mut host: impl Host) {
    host.open().await;
    let creating = host.log().create_replica("r", PartitionConfig::default().with_tiered(true), None);
    let replica = host.drive(creating).await.unwrap();
    host.drive(replica.write(FIRST).append("perhaps uploaded").submit()).await.unwrap();
    let refused = host.drive(replica.truncate(FIRST, Offset(0))).await;
    assert_eq!(refused, Err(ReplicaError::UploadsUnknown(replica.partition().id())));
}
