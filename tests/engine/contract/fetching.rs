//! Fetching once: what a server asks for its clients.

use futures_lite::future::poll_once;
use thalweg::internal::PartitionExt;
use thalweg::{Batch, FetchError, FetchOptions, Offset, Partition, ReadLevel, Record};
use thalweg_tests::{Host, HostExt};

use crate::contract::storing::{fill, value};

const NOW: FetchOptions =
    FetchOptions { bytes_max: 20_000, wait: false, level: ReadLevel::Flushed, for_history: false };

/// Goes through `p` from `from` to the end as a client does; returns the offsets of all records.
async fn walk<H: Host>(host: &mut H, p: &Partition, from: u64, options: FetchOptions) -> Vec<u64> {
    let mut offsets = Vec::new();
    let mut next = Offset(from);
    loop {
        let fetched = host.drive(p.fetch(next, options)).await.unwrap();
        let bytes: usize = fetched.batches.iter().map(|batch| batch.bytes().len()).sum();
        assert!(bytes <= options.bytes_max as usize || fetched.batches.len() == 1, "{bytes} B");
        for record in fetched.batches.iter().flat_map(|batch| batch.records()).map(Result::unwrap) {
            assert_eq!(record.value(), Some(value(p.name(), record.offset.0).as_bytes()));
            offsets.push(record.offset.0);
        }
        if fetched.batches.is_empty() {
            assert_eq!(fetched.next, fetched.end);
            return offsets;
        }
        assert!(fetched.next > next, "a fetch that brings something goes on behind it");
        next = fetched.next;
    }
}

pub(crate) async fn a_fetch_brings_whole_batches_wherever_they_lie(mut host: impl Host) {
    host.open().await;
    let p = host.create("p").await;
    fill(&mut host, std::slice::from_ref(&p), 0, 100).await;
    host.until("sealed", |stats| stats.segments > 2).await;
    // A batch of ten has some 20 kB: one that is larger than asked for comes alone.
    let sizes = [1, 20_000, 50_000, u32::MAX];
    for reopened in [false, true] {
        if reopened {
            host.reopen().await;
        }
        let p = host.partition("p");
        for bytes_max in sizes {
            let options = FetchOptions { bytes_max, ..NOW };
            assert_eq!(walk(&mut host, &p, 0, options).await, (0..1000).collect::<Vec<_>>());
            assert_eq!(walk(&mut host, &p, 777, options).await, (777..1000).collect::<Vec<_>>());
        }
        let inside = host.drive(p.fetch(Offset(315), NOW)).await.unwrap();
        assert_eq!((inside.batches[0].base_offset(), inside.next), (Offset(310), Offset(320)));
        assert_eq!((inside.log_start, inside.end), (Offset(0), Offset(1000)));
    }
}

pub(crate) async fn a_strict_fetch_reports_the_limit_that_it_needs(mut host: impl Host) {
    host.open().await;
    let p = host.create("p").await;
    fill(&mut host, std::slice::from_ref(&p), 0, 100).await;
    host.until("sealed", |stats| stats.segments > 2).await;
    for reopened in [false, true] {
        if reopened {
            host.reopen().await;
        }
        let p = host.partition("p");
        for from in [0, 310, 990].map(Offset) {
            let mut bytes_max = 0;
            // The batch may move to a segment between two attempts.
            let fetched = loop {
                match host.drive(p.fetch_within(from, FetchOptions { bytes_max, ..NOW })).await {
                    Err(FetchError::TooLarge { bytes, .. }) if bytes > bytes_max => bytes_max = bytes,
                    fetched => break fetched.unwrap(),
                }
            };
            let bytes: usize = fetched.batches.iter().map(|batch| batch.bytes().len()).sum();
            assert_eq!(fetched.batches[0].base_offset(), from);
            assert!(bytes <= bytes_max as usize && bytes_max <= 128 << 10, "{bytes} of {bytes_max} B");
            assert!((bytes..bytes_max as usize + 8192).contains(&fetched.memory_bytes()));
        }
    }
}

pub(crate) async fn a_fetch_at_the_end_waits_if_it_is_told_to(mut host: impl Host) {
    host.open().await;
    let p = host.create("p").await;
    host.append(&p, "first").await;
    let nothing = host.drive(p.fetch(Offset(1), NOW)).await.unwrap();
    assert!(nothing.batches.is_empty());
    assert_eq!((nothing.next, nothing.end), (Offset(1), Offset(1)));
    let waiting = FetchOptions { wait: true, ..NOW };
    let mut fetch = p.fetch(Offset(1), waiting);
    assert!(host.drive(poll_once(&mut fetch)).await.is_none());
    host.describe(&p).await; // asked after the fetch, so the fetch has its place by now
    drop(p.fetch(Offset(1), waiting));
    host.append(&p, "second").await;
    let fetched = host.drive(fetch).await.unwrap();
    assert_eq!((fetched.batches[0].base_offset(), fetched.next), (Offset(1), Offset(2)));
    let at_once = host.drive(p.fetch(Offset(0), waiting)).await.unwrap();
    assert_eq!(at_once.batches[0].base_offset(), Offset(0));
}

pub(crate) async fn a_fetch_outside_the_log_says_where_it_is(mut host: impl Host) {
    host.open().await;
    let p = host.create("p").await;
    host.append(&p, vec![Record::new("v"); 5]).await;
    host.drive(p.trim(Offset(2))).await.unwrap();
    let partition = p.id();
    let below = host.drive(p.fetch(Offset(1), NOW)).await.unwrap_err();
    assert_eq!(below, FetchError::BelowLogStart { partition, wanted: Offset(1), log_start: Offset(2) });
    let beyond = host.drive(p.fetch(Offset(6), NOW)).await.unwrap_err();
    assert_eq!(beyond, FetchError::BeyondEnd { partition, wanted: Offset(6), end: Offset(5) });
    let waiting = p.fetch(Offset(5), FetchOptions { wait: true, ..NOW });
    host.delete("p").await.unwrap();
    assert_eq!(host.drive(waiting).await.unwrap_err(), FetchError::NoSuchPartition(partition));
}

pub(crate) async fn a_body_is_kept_without_its_view(mut host: impl Host) {
    host.open().await;
    let p = host.create("p").await;
    let bytes: Vec<u8> = (0..=255).cycle().take(9999).collect();
    host.append(&p, Batch::Opaque { bytes: bytes.clone().into(), count: 3, max_timestamp_ms: 5 }).await;
    for reopened in [false, true] {
        if reopened {
            host.reopen().await;
        }
        let fetched = host.drive(host.partition("p").fetch(Offset(2), NOW)).await.unwrap();
        let body = fetched.batches[0].body_bytes();
        assert_eq!(body.as_ptr(), fetched.batches[0].body().as_ptr(), "nothing is copied");
        drop(fetched);
        assert_eq!(body, bytes);
    }
}

pub(crate) async fn an_extent_follows_the_log(mut host: impl Host) {
    host.open().await;
    let p = host.create("p").await;
    host.append(&p, "before").await;
    let extent = host.drive(p.watermarks()).await.unwrap();
    let look = || (extent.log_start().0, extent.flushed().0, extent.log_end().0);
    assert_eq!(look(), (0, 1, 1));
    for n in 2..20 {
        host.append(&p, "more").await;
        assert_eq!(look(), (0, n, n), "known with the acknowledgement");
    }
    host.drive(p.trim(Offset(7))).await.unwrap();
    assert_eq!(look(), (7, 19, 19));
    host.delete("p").await.unwrap();
    assert!(host.drive(p.watermarks()).await.is_none());
}
