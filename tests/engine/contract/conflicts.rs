//! A conflict is reported once the end that it names is durable.

use thalweg::{Ack, AppendError, LeaderEpoch, Offset, Record, ReplicaError};
use thalweg_io::sim::{Effect, FaultRule, OpKind};
use thalweg_tests::{Host, HostExt, Sim, block_on, small};

pub(crate) async fn a_retry_finds_the_record_that_it_conflicts_with(mut host: impl Host) {
    host.open().await;
    let (p, other, log) = (host.create("p").await, host.create("other").await, host.log());
    for version in (0..16).map(Offset) {
        let ack = [Ack::Flushed, Ack::Accepted][version.0 as usize % 2];
        drop(p.prepare("deposit").at(version).ack(ack).submit());
        let error = match version.0 / 2 % 4 {
            0 => host.drive(p.prepare("retry").at(version).submit()).await.unwrap_err(),
            1 => host.drive(p.prepare("retry").at(version).ack(Ack::Accepted).submit()).await.unwrap_err(),
            kind => {
                let other = (kind == 3).then(|| (other.clone(), None, "audit".into()));
                let parts = other.into_iter().chain([(p.clone(), Some(version), "retry".into())]);
                host.drive(log.append_atomic_if(parts)).await.unwrap_err()
            }
        };
        let (partition, actual) = (p.id(), version.plus(1));
        assert_eq!(error, AppendError::UnexpectedOffset { partition, expected: version, actual });
        assert!(host.drive(p.get(version)).await.unwrap().is_some(), "{version}");
    }
    // This end counts a batch that is never stored.
    drop(p.append("deposit"));
    let twice = [(p.clone(), None, "a".into()), (p.clone(), Some(Offset(0)), "b".into())];
    host.drive(log.append_atomic_if(twice)).await.unwrap_err();
    host.close().await;
}

pub(crate) async fn a_replica_reports_a_conflict_once_its_end_is_flushed(mut host: impl Host) {
    host.open().await;
    let p = host.create("p").await;
    let replica = host.drive(p.to_replica()).await.unwrap();
    let write = || replica.write(LeaderEpoch(1)).append_at(Offset(0), LeaderEpoch(1), "x").submit();
    let first = write();
    let error = host.drive(write()).await.unwrap_err();
    assert!(matches!(error, ReplicaError::Append(AppendError::UnexpectedOffset { .. })) && first.is_ready());
    // It does not wait for the high watermark, which may never move.
    let second = p.append("y");
    host.drive(p.prepare("z").at(Offset(1)).submit()).await.unwrap_err();
    assert!(second.is_ready());
}

/// A partition on each of two shards. Every write of the first shard has `effect`.
async fn with_writes(effect: Effect) -> (Sim, [thalweg::Partition; 2]) {
    let mut host = Sim::new(small().with_shards(2), 1);
    host.open().await;
    let mut both = [host.create("a").await, host.create("b").await];
    both.sort_by_key(thalweg::Partition::shard);
    assert_ne!(both[0].shard(), both[1].shard());
    host.disk.plan(FaultRule::new(OpKind::Write, effect).on("shard-0/").always());
    (host, both)
}

#[test]
fn a_conflict_with_a_write_that_fails_is_not_reported() {
    for is_atomic in [false, true] {
        block_on(async {
            let (mut host, [a, b]) = with_writes(Effect::Error(5)).await;
            drop(a.append("first"));
            let other = is_atomic.then(|| (b, None, "audit".into()));
            let parts = other.into_iter().chain([(a, Some(Offset(0)), "retry".into())]);
            let error = host.drive(host.log().append_atomic_if(parts)).await.unwrap_err();
            assert!(error.needs_reopen(), "{error}");
        });
    }
}

#[test]
fn a_waiting_conflict_that_is_dropped_is_a_loss_in_the_other_partitions_at_once() {
    block_on(async {
        let (mut host, [a, b]) = with_writes(Effect::Delay(1_000_000_000)).await;
        // Large enough that the shard takes more requests while it writes.
        let large = || a.append(Record::new(vec![0; 30_000]));
        let earlier = Vec::from_iter((0..3).map(|_| large()));
        let parts = [(a.clone(), Some(Offset(0)), "retry".into()), (b.clone(), None, "audit".into())];
        drop(host.log().append_atomic_if(parts));
        let later = b.append("after the gap");
        assert!(matches!(host.drive(later).await, Err(AppendError::EarlierAppendLost { .. })));
        host.drive(b.flush()).await.unwrap_err();
        drop(earlier);
        assert_eq!(host.drive(a.flush()).await, Ok(Offset(3)));
    });
}
