//! An append whose ticket is dropped is stored, or the loss is reported and nothing is stored after it.

use thalweg::detail::Mark;
use thalweg::{AppendError, Batch, FetchError, Offset, PartitionConfig, Record, TryAppendError};
use thalweg_io::sim::SimDisk;
use thalweg_tests::{Host, HostExt, Sim, block_on, simulated, small};

fn keyed(value: impl ToString) -> Record {
    Record::new(value.to_string()).with_key(value.to_string())
}

fn too_large() -> Record {
    Record::new(vec![0; small().limits.batch_bytes_max as usize]).with_key("large")
}

#[track_caller]
fn cause(error: AppendError) -> AppendError {
    assert!(!error.is_retryable() && error.to_string().contains("`resume`"), "{error}");
    let AppendError::EarlierAppendLost { cause, .. } = error else { panic!("{error}") };
    AppendError::clone(&cause)
}

pub(crate) async fn requests_whose_tickets_are_dropped_in_line_are_carried_out(mut host: impl Host) {
    host.config().limits.queue_requests_max = 16;
    host.open().await;
    let (p, log) = (host.create("p").await, host.log());
    for n in 0..600 {
        match n % 3 {
            0 => drop(p.append(n.to_string())),
            1 => drop(p.append(vec![Record::new(n.to_string())])),
            _ => drop(log.append_atomic(vec![(p.clone(), n.to_string().into())])),
        }
    }
    let config = PartitionConfig::default().with_segment_bytes_max(Some(1 << 20));
    drop(p.configure(config));
    drop(log.start_create("q", PartitionConfig::default()));
    host.reopen().await;
    let p = host.partition("p");
    assert_eq!(host.values(&p).await.1, (0..600).map(|n| n.to_string()).collect::<Vec<_>>());
    assert_eq!(host.describe(&p).await.config, config.into());
    assert!(host.log().partition("q").is_ok());
}

pub(crate) async fn a_dropped_refusal_is_reported_and_leaves_no_gap(mut host: impl Host) {
    host.open().await;
    let compacted = PartitionConfig::default().with_compact(true);
    let other = host.create("other").await;
    // The caller's thread refuses the first, and the shard the second.
    for (name, bad) in [("large", too_large()), ("keyless", Record::new("no key"))] {
        let p = host.create_with(name, compacted).await.unwrap();
        (0..50).for_each(|n| drop(p.append(keyed(n))));
        drop(p.append(bad.clone()));
        (51..100).for_each(|n| drop(p.append(keyed(n))));
        host.append(&other, "not affected").await;
        let reported = cause(host.try_append(&p, keyed("reports")).await.unwrap_err());
        assert_eq!(host.try_append(&p, bad).await, Err(reported));
        // Only an acknowledgement shows that the appends before it are readable.
        assert_eq!(host.append(&p, keyed(50)).await, 50);
        assert_eq!(host.values(&p).await.1, (0..=50).map(|n| n.to_string()).collect::<Vec<_>>());
        host.drive(p.flush()).await.unwrap_err();
        assert_eq!(host.drive(p.resume()).await.unwrap().end, Offset(51));
    }
    host.close().await;
}

pub(crate) async fn one_report_covers_all_tickets_refused_before_it(mut host: impl Host) {
    host.open().await;
    let p = host.create("p").await;
    drop(p.append(too_large()));
    let tickets: Vec<_> = (0..10).map(|n| p.append(keyed(n))).collect();
    let Err(TryAppendError::Append(error)) = p.prepare("reports").try_submit() else {
        panic!("the loss is not reported");
    };
    assert!(matches!(cause(error), AppendError::BatchTooLarge { .. }));
    drop(tickets);
    assert_eq!(host.append(&p, "after the report").await, 0);
}

pub(crate) async fn a_dropped_atomic_append_fences_all_its_partitions(mut host: impl Host) {
    host.open().await;
    let (a, b, c) = (host.create("a").await, host.create("b").await, host.create("c").await);
    let log = host.log();
    drop(log.append_atomic(vec![(a.clone(), "fits".into()), (b.clone(), too_large().into())]));
    // Refused because of `b`, and so missing from `c` too.
    drop(log.append_atomic(vec![(b.clone(), "fits".into()), (c.clone(), "fits".into())]));
    for p in [a, b, c] {
        let error = host.try_append(&p, "reports").await.unwrap_err();
        assert!(matches!(cause(error), AppendError::BatchTooLarge { .. }));
        assert_eq!(host.append(&p, "after the report").await, 0);
    }
}

pub(crate) async fn a_partition_of_another_log_fails_the_flushes_of_an_atomic_append(mut host: impl Host) {
    host.open().await;
    let ours = host.create("p").await;
    let mut other = simulated::open(&SimDisk::new(1), &small()).unwrap();
    let foreign = other.block_on(other.log().start_create("p", PartitionConfig::default())).unwrap();
    assert_eq!(ours.id(), foreign.id());
    drop(host.log().append_atomic(vec![(ours.clone(), "a".into()), (foreign.clone(), "b".into())]));
    host.drive(ours.flush()).await.unwrap_err();
    other.block_on(foreign.flush()).unwrap_err();
}

pub(crate) async fn a_failed_condition_is_no_loss(mut host: impl Host) {
    host.open().await;
    let p = host.create("p").await;
    drop(p.prepare("not at this offset").at(Offset(7)).submit());
    drop(p.append(Batch::Many(Vec::new())));
    assert_eq!(host.append(&p, "first").await, 0);
}

pub(crate) async fn flush_fails_until_a_caller_has_read_the_refusal(mut host: impl Host) {
    host.open().await;
    let compacted = PartitionConfig::default().with_compact(true);
    let other = host.create("other").await;
    for (name, bad) in [("large", too_large()), ("keyless", Record::new("no key"))] {
        let p = host.create_with(name, compacted).await.unwrap();
        for (stored, is_dropped) in [(1, false), (2, true)] {
            drop(p.append(keyed(stored)));
            let held = (!is_dropped).then_some(p.append(bad.clone()));
            for _ in 0..2 {
                let error = host.drive(p.flush()).await.unwrap_err().source;
                assert!(matches!(error, FetchError::Ended(AppendError::EarlierAppendLost { .. })), "{error}");
            }
            assert_eq!(host.describe(&p).await.flushed, Offset(stored));
            host.drive(other.flush()).await.unwrap();
            host.drive(held.unwrap_or_else(|| p.append(keyed("reports")))).await.unwrap_err();
            let mut mark = Mark::default();
            if is_dropped {
                host.drive(p.flush()).await.unwrap_err();
                mark = host.drive(p.resume()).await.unwrap().mark;
            }
            assert_eq!(host.drive(p.flush_since(mark)).await, Ok(Offset(stored)));
        }
    }
    host.close().await;
}

pub(crate) async fn another_task_does_not_resume_for_the_one_that_lost_a_record(mut host: impl Host) {
    host.open().await;
    let p = host.create("p").await;
    let handler = p.mark();
    [keyed(0), too_large(), keyed(2)].into_iter().for_each(|record| drop(p.append(record)));
    for end in [2, 3] {
        let heartbeat = host.drive(p.resume()).await.unwrap().mark;
        host.append(&p, "alive").await;
        assert_eq!(host.drive(p.flush_since(heartbeat)).await, Ok(Offset(end)));
        host.drive(p.flush_since(handler)).await.unwrap_err();
        let error = host.drive(p.flush()).await.unwrap_err();
        assert!(error.to_string().contains("`flush_since(mark)`"), "{error}");
    }
    host.close().await;
}

pub(crate) async fn a_mark_covers_no_earlier_refusal_and_accepts_no_loss(mut host: impl Host) {
    host.open().await;
    let p = host.create("p").await;
    let held = p.append(too_large());
    let mark = p.mark();
    assert_eq!(host.drive(p.flush_since(mark)).await, Ok(Offset(0)));
    drop(held);
    assert_eq!(host.drive(p.flush_since(mark)).await, Ok(Offset(0)));
    let mark = p.mark();
    drop(p.append("refused, because no caller has resumed"));
    host.drive(p.flush_since(mark)).await.unwrap_err();
    _ = host.drive(p.resume()).await.unwrap();
    host.close().await;
}

pub(crate) async fn a_mark_holds_for_all_partitions_until_the_log_is_closed(mut host: impl Host) {
    host.open().await;
    let a = host.create("a").await;
    let mark = a.mark();
    let b = host.create("b").await;
    drop(b.append(too_large()));
    host.drive(a.flush_since(mark)).await.unwrap();
    host.drive(b.flush_since(mark)).await.unwrap_err();
    _ = host.drive(b.resume()).await.unwrap();
    host.reopen().await;
    let b = host.partition("b");
    let error = host.drive(b.flush_since(mark)).await.unwrap_err();
    assert_eq!(error.source, FetchError::Ended(AppendError::StaleMark));
    host.drive(b.flush()).await.unwrap();
}

pub(crate) async fn deleting_a_partition_ends_its_losses(mut host: impl Host) {
    host.open().await;
    let p = host.create("p").await;
    let held = p.append(too_large());
    drop(p.append(too_large()));
    host.delete("p").await.unwrap();
    drop(held);
    host.close().await;
}

#[test]
fn close_reports_a_loss_until_a_resume() {
    let mut shard = simulated::open(&SimDisk::new(1), &small()).unwrap();
    let creating = shard.log().start_create("p", PartitionConfig::default());
    let p = shard.block_on(creating).unwrap();
    drop(p.append(too_large()));
    shard.block_on(p.append("reports")).unwrap_err();
    assert!(matches!(cause(shard.close().unwrap_err()), AppendError::BatchTooLarge { .. }));
}

#[test]
fn appends_whose_tickets_are_dropped_hold_bounded_memory() {
    const VALUE: &[u8] = &[7; 30 << 10];
    let mut shard = simulated::open(&SimDisk::new(1), &small()).unwrap();
    let creating = shard.log().start_create("p", PartitionConfig::default());
    let p = shard.block_on(creating).unwrap();
    // The shard is not turned, so only a refusal is ready.
    let (queued, refused) =
        (0..40_000).map(|n| (n, p.append(VALUE))).find(|(_, ticket)| ticket.is_ready()).unwrap();
    assert!(queued * VALUE.len() > 1000 << 20, "{queued}");
    drop(refused);
    let error = shard.block_on(p.append("reports")).unwrap_err();
    assert!(matches!(cause(error), AppendError::Backlog { .. }));
}

#[test]
fn an_atomic_append_over_shards_is_not_stored_after_a_lost_append() {
    let mut config = small();
    config.shards = Some(2);
    let mut host = Sim::new(config, 1);
    block_on(async {
        host.open().await;
        let compacted = PartitionConfig::default().with_compact(true);
        let (a, b) = (host.create_with("a", compacted).await.unwrap(), host.create("b").await);
        let before = a.append(keyed("before"));
        drop(a.append("no key"));
        let both = host.log().append_atomic(vec![(a.clone(), keyed("after").into()), (b, "after".into())]);
        host.drive(before).await.unwrap();
        let error = host.drive(both).await.unwrap_err();
        assert_eq!(cause(error), AppendError::KeyRequired(a.id()));
        assert_eq!(host.log().ended(), None);
        let _ = host.drive(a.resume()).await.unwrap();
        host.reopen().await;
        let (a, b) = (host.partition("a"), host.partition("b"));
        assert_eq!(host.values(&a).await.1, ["before"]);
        assert!(host.values(&b).await.1.is_empty());
    });
}
