//! `ReadFrom::Latest` is the end of the log at the moment of `read`.

use futures_lite::StreamExt;
use thalweg::{Offset, ReadFrom, ReadLevel, Reader};
use thalweg_tests::{Host, HostExt};

async fn offsets(host: &mut impl Host, reader: Reader, count: usize) -> Vec<u64> {
    let records = reader.records().stream().take(count).map(|record| record.unwrap().0.0);
    host.drive(records.collect()).await
}

pub(crate) async fn latest_is_the_moment_of_read(mut host: impl Host) {
    host.open().await;
    let p = host.create("p").await;
    for end in [0, 2] {
        let (waiting, ending) = (p.read(ReadFrom::Latest), p.read(ReadFrom::Latest).to_end());
        let accepted = p.read_with(ReadFrom::Latest, ReadLevel::Accepted);
        host.append(&p, "first").await;
        host.append(&p, "second").await;
        assert_eq!(offsets(&mut host, waiting, 2).await, [end, end + 1]);
        assert_eq!(offsets(&mut host, accepted, 2).await, [end, end + 1]);
        assert_eq!(offsets(&mut host, ending, usize::MAX).await, [end, end + 1]);
    }
    let mut overtaken = p.read(ReadFrom::Latest).skip_trimmed();
    host.append(&p, "trimmed").await;
    host.append(&p, "kept").await;
    host.drive(p.trim(Offset(5))).await.unwrap();
    assert_eq!(host.next(&mut overtaken).await.unwrap().unwrap().base_offset(), Offset(5));
    assert_eq!(overtaken.skipped(), 1);
}

pub(crate) async fn latest_keeps_its_place_among_queued_appends(mut host: impl Host) {
    host.config().limits.queue_requests_max = 16;
    host.open().await;
    let p = host.create("p").await;
    let mut readers = Vec::new();
    for n in 0..200 {
        let level = if n % 2 == 0 { ReadLevel::Flushed } else { ReadLevel::Accepted };
        readers.push(p.read_with(ReadFrom::Latest, level));
        drop(p.append(vec![0; 1000]));
    }
    for (n, reader) in (0..).zip(readers) {
        assert_eq!(offsets(&mut host, reader, 1).await, [n]);
    }
}
