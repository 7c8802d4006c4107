//! An appender is its partition's only writer, and leaves no gap.

use thalweg::appender::{Appender, BorrowedRecord};
use thalweg::internal::replacing;
use thalweg::{AppendError, ControlError, Offset, Partition, PartitionConfig, ReadFrom, Record};
use thalweg_tests::{Host, HostExt, Sim, block_on, small};

async fn open(host: &mut impl Host, partition: &Partition) -> Appender {
    host.drive(partition.start_appender(Some(16 << 10))).await.unwrap()
}

/// Appends without blocking the thread, which may be the shard's.
async fn append(host: &mut impl Host, appender: &mut Appender, value: &str) -> Result<Offset, AppendError> {
    loop {
        let durable = appender.durable_end();
        match appender.try_append(value) {
            Err(AppendError::BufferFull(_)) => drop(host.drive(appender.durability().reached(durable)).await),
            result => return result,
        }
    }
}

async fn flush(host: &mut impl Host, appender: &Appender) -> Result<Offset, AppendError> {
    host.drive(appender.durability().reached(appender.end() - 1)).await
}

fn numbers(range: std::ops::Range<u64>) -> Vec<String> {
    range.map(|n| n.to_string()).collect()
}

pub(crate) async fn an_appender_stores_every_kind_of_record(mut host: impl Host) {
    host.open().await;
    let p = host.create("p").await;
    let mut appender = open(&mut host, &p).await;
    let full = Record::new("v").with_key("k").with_header("a", "1").with_header("a", "").at_ms(-7);
    let mut expected = vec![Record::new(""), Record::tombstone("k").at_ms(i64::MAX), full.clone()];
    expected.iter().for_each(|record| _ = appender.append(record).unwrap());
    // The length of a value takes one byte up to 126.
    for (claimed, used) in [(0, 0), (10, 3), (126, 126), (127, 126), (127, 127), (500, 0), (500, 200)] {
        let value = Vec::from_iter((0..used).map(|n| n as u8));
        appender.claim(BorrowedRecord::from(&full), claimed).unwrap()[..used].copy_from_slice(&value);
        assert_eq!(appender.publish(used), Ok(Offset(expected.len() as u64)));
        expected.push(Record { value: Some(value.into()), ..full.clone() });
    }
    assert_eq!(flush(&mut host, &appender).await, Ok(Offset(10)));
    // An ordinary append tells the shard's time, which may be simulated.
    let clock = host.create("clock").await;
    host.append(&clock, "now").await;
    let now_ms = host.read(&clock, ReadFrom::Earliest).await[0].record.timestamp_ms.unwrap();
    host.end_and_open(false).await;
    let mut rows = host.read(&host.partition("p"), ReadFrom::Earliest).await;
    let commit_ms = rows[0].record.timestamp_ms.take().unwrap();
    assert!((now_ms - 600_000..now_ms + 600_000).contains(&commit_ms));
    assert_eq!(Vec::from_iter(rows.into_iter().map(|row| row.record)), expected);
}

pub(crate) async fn an_invalid_record_takes_no_offset(mut host: impl Host) {
    host.open().await;
    let compacted = PartitionConfig::default().with_compact(true);
    let p = host.create_with("p", compacted).await.unwrap();
    for bytes in [0, 4095, usize::MAX] {
        let opened = host.drive(p.start_appender(Some(bytes))).await;
        assert!(matches!(opened, Err(AppendError::AppenderRefused { .. })));
    }
    let mut appender = open(&mut host, &p).await;
    let keyed = BorrowedRecord::new("0").with_key("k");
    assert_eq!(appender.append("no key"), Err(AppendError::KeyRequired(p.id())));
    for len in [8 << 10, usize::MAX] {
        assert!(matches!(appender.claim(keyed, len), Err(AppendError::BatchTooLarge { .. })));
    }
    assert!(matches!(appender.publish(0), Err(AppendError::AppenderRefused { .. })));
    appender.claim(keyed, 4).unwrap();
    assert!(matches!(appender.publish(5), Err(AppendError::AppenderRefused { .. })));
    appender.claim(keyed, 4).unwrap();
    assert_eq!(appender.append(keyed), Ok(Offset(0)));
    assert!(appender.publish(1).is_err(), "the append has cancelled the claim");
    host.drive(p.configure(replacing(PartitionConfig::default()))).await.unwrap();
    assert_eq!(appender.append("1"), Ok(Offset(1)));
    assert_eq!(host.drive(p.flush()).await, Ok(Offset(2)));
    assert_eq!(host.values(&p).await.1, numbers(0..2));
}

pub(crate) async fn an_appender_takes_its_place_among_other_writers(mut host: impl Host) {
    host.open().await;
    let (p, q, log) = (host.create("p").await, host.create("q").await, host.log());
    numbers(0..10).into_iter().for_each(|value| drop(p.append(value)));
    let mut appender = open(&mut host, &p).await;
    assert_eq!([appender.end(), appender.durable_end()], [Offset(10); 2]);
    let taken = AppendError::HasAppender(p.id());
    assert_eq!(host.try_append(&p, "no").await, Err(taken.clone()));
    assert_eq!(host.drive(p.start_appender(None)).await.unwrap_err(), taken);
    let atomic = log.append_atomic(vec![(q.clone(), "no".into()), (p.clone(), "no".into())]);
    assert_eq!(host.drive(atomic).await, Err(taken.clone()));
    assert!(host.drive(p.to_replica()).await.is_err());
    for value in numbers(10..5000) {
        append(&mut host, &mut appender, &value).await.unwrap();
    }
    let durability = appender.durability();
    drop(appender);
    drop(p.append("5000"));
    let mut appender = open(&mut host, &p).await;
    assert_eq!(appender.append("5001"), Ok(Offset(5001)));
    assert_eq!(host.drive(durability.reached(Offset(4999))).await, Ok(Offset(5000)));
    assert_eq!(host.drive(durability.reached(Offset(5000))).await, Err(AppendError::AppenderClosed(p.id())));

    let _empty = open(&mut host, &q).await;
    assert_eq!(host.drive(q.begin_at(Offset(9))).await, Err(AppendError::HasAppender(q.id()).into()));
    host.reopen().await;
    assert_eq!(appender.append("late"), Err(AppendError::Closed));
    assert_eq!(appender.close(), Ok(Offset(5002)), "closing the log has stored the buffer");
    assert_eq!(host.values(&host.partition("p")).await.1, numbers(0..5002));
}

pub(crate) async fn a_cancelled_opening_leaves_the_partition_free(mut host: impl Host) {
    host.open().await;
    let p = host.create("p").await;
    let mut opening = Box::pin(p.start_appender(None));
    drop(opening.as_mut().poll(&mut std::task::Context::from_waker(std::task::Waker::noop())));
    drop(opening);
    assert_eq!(host.append(&p, "0").await, 0);
    assert_eq!(open(&mut host, &p).await.append("1"), Ok(Offset(1)));
    assert_eq!(host.drive(p.flush()).await, Ok(Offset(2)));
}

pub(crate) async fn readers_see_an_appender_as_any_writer(mut host: impl Host) {
    host.open().await;
    let p = host.create("p").await;
    let mut appender = host.drive(p.start_appender(Some(1 << 20))).await.unwrap();
    numbers(0..20_000).iter().for_each(|value| _ = appender.append(value).unwrap());
    let mut latest = p.read(ReadFrom::Latest);
    appender.append("new").unwrap();
    let batch = host.next(&mut latest).await.unwrap().unwrap();
    assert_eq!(batch.records().next().unwrap().unwrap().value(), Some(&b"new"[..]));
    let mut all = p.read(ReadFrom::Earliest).to_end();
    while let Some(batch) = host.next(&mut all).await {
        assert!(batch.unwrap().bytes().len() <= 16 << 10);
    }
    assert_eq!(host.drive(p.get(Offset(12_345))).await.unwrap().unwrap().value.unwrap(), "12345");
}

pub(crate) async fn many_appenders_share_a_shard_with_other_appends(mut host: impl Host) {
    host.open().await;
    let (plain, mut all) = (host.create("plain").await, Vec::new());
    for name in numbers(0..24) {
        let partition = host.create(&name).await;
        all.push((open(&mut host, &partition).await, partition));
    }
    for value in numbers(0..2000) {
        for (appender, _) in &mut all {
            append(&mut host, appender, &format!("{value:0>40}")).await.unwrap();
        }
        drop(plain.prepare(value).ack(thalweg::Ack::Accepted).submit());
    }
    for (appender, partition) in &all {
        assert_eq!(flush(&mut host, appender).await, Ok(Offset(2000)));
        let values = host.values(partition).await.1;
        assert!(values.iter().map(|it| it.parse::<u64>().unwrap()).eq(0..2000));
    }
    assert_eq!(host.drive(plain.flush()).await, Ok(Offset(2000)));
}

pub(crate) async fn deleting_its_partition_ends_an_appender(mut host: impl Host) {
    host.open().await;
    let p = host.create("p").await;
    let mut appender = open(&mut host, &p).await;
    appender.append("0").unwrap();
    host.delete("p").await.unwrap();
    let gone = AppendError::NoSuchPartition(p.id());
    assert_eq!(host.drive(appender.durability().reached(Offset(1))).await, Err(gone.clone()));
    assert_eq!(appender.append("1"), Err(gone.clone()));
    drop(appender);
    assert_eq!(host.drive(p.start_appender(None)).await.unwrap_err(), gone);
    assert_eq!(host.drive(p.trim(Offset(0))).await, Err(ControlError::Append(gone)));
    host.close().await;
}

/// Fills a simulated disk through an appender, without letting it return the refusal.
async fn refused(host: &mut Sim) -> (Partition, Appender) {
    host.open().await;
    let p = host.create("p").await;
    let mut appender = host.drive(p.start_appender(Some(8 << 20))).await.unwrap();
    host.disk.set_capacity(2 << 20);
    (0..4000).for_each(|n| _ = appender.append(&format!("{n:0>1000}")).unwrap());
    assert!(host.drive(p.flush()).await.is_err(), "the refusal is unread");
    host.disk.set_capacity(1 << 30);
    host.pause(5000).await;
    (p, appender)
}

#[test]
fn after_a_refusal_an_appender_says_what_is_missing() {
    block_on(async {
        let mut host = Sim::new(small(), 1);
        let (p, mut appender) = refused(&mut host).await;
        let error = appender.append("more").unwrap_err();
        let AppendError::AppenderStopped { missing_from, cause, .. } = &error else { panic!("{error}") };
        assert!(cause.is_retryable() && !error.is_retryable());
        assert_eq!((appender.durable_end(), appender.flush()), (*missing_from, Err(error.clone())));
        drop(appender);
        assert_eq!(host.drive(p.flush()).await, Ok(*missing_from), "the program knows of the loss");
        let mut appender = open(&mut host, &p).await;
        for n in missing_from.0..4000 {
            assert_eq!(append(&mut host, &mut appender, &format!("{n:0>1000}")).await, Ok(Offset(n)));
        }
        host.reopen().await;
        let values = host.values(&host.partition("p")).await.1;
        assert!(values.iter().map(|it| it.parse::<u64>().unwrap()).eq(0..4000));
    });
}

#[test]
fn an_appender_that_is_dropped_with_an_unread_refusal_is_a_loss() {
    block_on(async {
        let mut host = Sim::new(small(), 2);
        let (p, appender) = refused(&mut host).await;
        let stored = appender.durable_end();
        drop(appender);
        let opened = host.drive(p.start_appender(None)).await;
        assert!(matches!(opened, Err(AppendError::EarlierAppendLost { .. })));
        assert!(host.drive(p.flush()).await.is_err());
        let resumed = host.drive(p.resume()).await.unwrap();
        assert_eq!(resumed.end, stored);
        assert_eq!(open(&mut host, &p).await.end(), stored);
        assert!(host.drive(p.flush()).await.is_err());
        assert_eq!(host.drive(p.flush_since(resumed.mark)).await, Ok(stored));
    });
}

#[test]
fn an_appender_does_not_wait_on_its_shards_own_thread() {
    block_on(async {
        let mut host = Sim::new(small(), 3);
        host.open().await;
        let p = host.create("p").await;
        assert_eq!(p.appender().unwrap_err(), AppendError::WouldWaitForItself);
        let mut appender = open(&mut host, &p).await;
        let error = std::iter::repeat_with(|| appender.append("tick")).find_map(Result::err);
        assert_eq!(error, Some(AppendError::WouldWaitForItself));
        assert_eq!(appender.flush(), Err(AppendError::WouldWaitForItself));
        assert_eq!(flush(&mut host, &appender).await, Ok(appender.end()));
        appender.append("tick").unwrap();
    });
}
