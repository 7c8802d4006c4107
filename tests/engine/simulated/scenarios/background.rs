//! Background jobs that fail for good: no caller waits without end, and each gets the reason.

use thalweg::{AppendError, Offset, ReadFrom};
use thalweg_io::sim::{Effect, FaultRule, OpKind};
use thalweg_tests::{Host, HostExt, Sim};

use crate::simulated::scenarios::{EIO, append_until_refused, check, fill, on_disks, value};

const EACCES: i32 = 13;
const EMFILE: i32 = 24;
const EROFS: i32 = 30;

fn fail_always(host: &Sim, kind: OpKind, name: &str, errno: i32) {
    host.disk.plan(FaultRule::new(kind, Effect::Error(errno)).on(name).always());
}

#[track_caller]
fn names(error: &AppendError, errno: i32) {
    assert!(error.to_string().contains(&format!("os error {errno}")), "{error}");
}

#[test]
fn appends_and_close_say_why_no_wal_file_can_be_made() {
    let faults = [
        (OpKind::Open, EACCES),
        (OpKind::Open, EROFS),
        (OpKind::Open, EMFILE),
        (OpKind::Write, EIO),
        (OpKind::Rename, EIO),
    ];
    for (kind, errno) in faults {
        on_disks(async |mut host| {
            host.open().await;
            let p = host.create("p").await;
            fail_always(&host, kind, ".tmp", errno);
            let (end, error) = append_until_refused(&mut host, &p, 0).await;
            assert!(matches!(error, AppendError::WalFull { .. }), "{error}");
            names(&error, errno);
            host.disk.clear_faults();
            host.pause(2000).await;
            assert_eq!(host.append(&p, value(end)).await, end, "appends resume when the cause is gone");
            fail_always(&host, kind, ".tmp", errno);
            let (end, _) = append_until_refused(&mut host, &p, end + 1).await;
            let closed = host.take().unwrap().close().unwrap_err();
            assert!(matches!(closed, AppendError::BackgroundFailed { .. }), "{closed}");
            names(&closed, errno);
            host.disk.clear_faults();
            host.open().await;
            check(&mut host, 0, end).await;
        });
    }
}

#[test]
fn appends_whose_tickets_were_dropped_leave_no_gap_when_room_comes_back() {
    on_disks(async |mut host| {
        host.open().await;
        let p = host.create("p").await;
        fail_always(&host, OpKind::Open, ".tmp", EACCES);
        (0..3000).for_each(|n| drop(p.append(value(n))));
        let mut reader = p.read(ReadFrom::Latest).to_end();
        assert!(host.next(&mut reader).await.is_none(), "a reader does not wait for room");
        host.disk.clear_faults();
        host.pause(2000).await;
        drop(p.append("after the gap"));
        let error = host.try_append(&p, "reports").await.unwrap_err();
        assert!(matches!(error, AppendError::EarlierAppendLost { .. }), "{error}");
        names(&error, EACCES);
        let end = host.describe(&p).await.log_end.0;
        assert!((1..3000).contains(&end), "{end}");
        check(&mut host, 0, end).await;
    });
}

#[test]
fn an_atomic_append_does_not_wait_for_a_shard_that_may_not_write() {
    on_disks(async |mut host| {
        host.config().shards = Some(2);
        host.open().await;
        let (a, b) = (host.create("a").await, host.create("b").await);
        fail_always(&host, OpKind::Open, ".tmp", EACCES);
        let both = || vec![(a.clone(), vec![0; 15_000].into()), (b.clone(), "small".into())];
        let tickets: Vec<_> = (0..200).map(|_| host.log().append_atomic(both())).collect();
        let mut last = Ok(Vec::new());
        for ticket in tickets {
            last = host.drive(ticket).await;
        }
        names(&last.unwrap_err(), EACCES);
    });
}

#[test]
fn close_says_that_files_may_not_be_removed() {
    on_disks(async |mut host| {
        host.open().await;
        let p = host.create("p").await;
        let end = fill(&mut host, &p, 0, 700).await;
        host.settled().await;
        fail_always(&host, OpKind::Remove, ".log", EACCES);
        host.drive(p.trim(Offset(end))).await.unwrap();
        host.settled().await;
        names(&host.take().unwrap().close().unwrap_err(), EACCES);
    });
}
