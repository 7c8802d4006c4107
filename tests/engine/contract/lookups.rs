//! One record, the last few, strict readers, flushes, and conditions on an atomic append.

use thalweg::{Ack, AppendError, FetchError, Offset, ReadFrom, Record};
use thalweg_tests::{Host, HostExt};

pub(crate) async fn one_record_and_the_last_few_are_found(mut host: impl Host) {
    host.open().await;
    let (p, borrowed) = (host.create("p").await, String::from("ab"));
    assert_eq!(host.drive(p.last(3)).await.unwrap(), []);
    host.append(&p, &borrowed[..1]).await;
    host.append(&p, [Record::from(b"b"), Record::from(*b"c"), Record::from(borrowed.as_bytes())]).await;
    host.drive(p.trim(Offset(1))).await.unwrap();
    for (offset, value) in [(0, None), (2, Some("c")), (3, Some("ab")), (4, None), (9, None)] {
        let found = host.drive(p.get(Offset(offset))).await.unwrap();
        assert_eq!(found.and_then(|record| record.value), value.map(Into::into), "at {offset}");
    }
    for (count, offsets) in [(0, &[][..]), (2, &[2, 3]), (usize::MAX, &[1, 2, 3])] {
        let last = host.drive(p.last(count)).await.unwrap();
        assert_eq!(Vec::from_iter(last.iter().map(|(offset, _)| offset.0)), offsets);
    }
    let mut strict = p.read(ReadFrom::Offset(Offset(0)));
    assert!(matches!(host.next(&mut strict).await, Some(Err(FetchError::BelowLogStart { .. }))));
    host.drive(host.log().start_delete("p").unwrap()).await.unwrap();
    assert!(host.drive(p.get(Offset(1))).await.unwrap_err().to_string().starts_with("\"p\": "));
}

pub(crate) async fn a_flush_makes_accepted_appends_survive_a_crash(mut host: impl Host) {
    host.open().await;
    let p = host.create("p").await;
    (0..50).for_each(|_| drop(p.prepare(vec![7; 2000]).ack(Ack::Accepted).submit()));
    assert_eq!(host.drive(p.flush()).await.unwrap(), Offset(50));
    host.end_and_open(false).await;
    let p = host.partition("p");
    assert_eq!(host.drive(p.flush()).await.unwrap(), Offset(50));
}

pub(crate) async fn an_atomic_append_takes_all_its_expected_offsets_or_nothing(mut host: impl Host) {
    host.open().await;
    let all = [host.create("a").await, host.create("b").await, host.create("c").await];
    let append = |log: &thalweg::Log, parts: [(usize, Option<u64>); 3]| {
        log.append_atomic_if(parts.map(|(to, expected)| (all[to].clone(), expected.map(Offset), "x".into())))
    };
    // All are in flight together, so each meets the outcome of those before it.
    let (log, mut tickets) = (host.log(), Vec::new());
    for end in 0..20 {
        let wrong = |to| (to, Some(end + u64::from(to as u64 == end % 3)));
        tickets.push((append(&log, [wrong(0), wrong(1), wrong(2)]), false));
        tickets.push((append(&log, [(0, Some(end)), (1, None), (2, Some(end))]), true));
    }
    tickets.push((append(&log, [(0, None), (0, Some(21)), (1, Some(20))]), true));
    for (ticket, is_stored) in tickets {
        match host.drive(ticket).await {
            Ok(_) => assert!(is_stored),
            Err(error) => assert!(!is_stored && matches!(error, AppendError::UnexpectedOffset { .. })),
        }
    }
    host.end_and_open(false).await;
    for (name, end) in [("a", 22), ("b", 21), ("c", 20)] {
        let partition = host.partition(name);
        assert_eq!(host.append(&partition, "next").await, end);
    }
}
