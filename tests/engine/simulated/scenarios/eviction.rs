//! Records that leave the disk for tiered storage while a fetch looks for them.

use std::sync::{Arc, Mutex};

use futures_lite::future::poll_once;
use thalweg::internal::{PartitionExt, RemoteFetch, RemoteLog};
use thalweg::{Offset, Partition, PartitionConfig, ReadFrom, Reader, Record};
use thalweg_io::sim::{Effect, FaultRule, OpKind};
use thalweg_tests::{Host, HostExt, Sim};

use crate::contract::elsewhere::Shelf;
use crate::simulated::scenarios::{on_disks, value};

const END: Offset = Offset(20);

/// A sealed, uncached partition and its remote copy. Each record's timestamp is its offset.
async fn uploaded(host: &mut Sim) -> (Partition, Arc<Shelf>) {
    host.open().await;
    let p = host.create_with("p", PartitionConfig::default().with_tiered(true)).await.unwrap();
    for offset in 0..END.0 {
        host.append(&p, Record::new(value(offset)).at_ms(offset as i64)).await;
    }
    let shelf = Arc::new(Shelf::default());
    shelf.copy(host, &p, 0).await;
    host.until("sealed", |stats| stats.files_sealed > 0).await;
    host.reopen().await;
    (host.partition("p"), shelf)
}

async fn start_reading(host: &mut Sim, p: &Partition, from: ReadFrom) -> Reader {
    let mut reader = p.read(from).to_end();
    assert!(host.drive(poll_once(reader.next_batch())).await.is_none());
    host.pause(1).await;
    reader
}

async fn check_reads_from(host: &mut Sim, mut reader: Reader, first: u64) {
    let mut offsets = Vec::new();
    while let Some(batch) = host.next(&mut reader).await {
        offsets.extend(batch.unwrap().records().map(|record| record.unwrap().offset.0));
    }
    assert_eq!(offsets, Vec::from_iter(first..END.0));
}

fn evict_during(slow: OpKind, from: ReadFrom, first: u64) {
    on_disks(async |mut host| {
        let (p, shelf) = uploaded(&mut host).await;
        host.drive(p.set_remote_range(Offset(0)..END, shelf)).await.unwrap();
        host.settled().await;
        host.disk.plan(FaultRule::new(slow, Effect::Delay(5_000_000_000)).on(".log"));
        let reader = start_reading(&mut host, &p, from).await;
        assert_eq!(host.disk.faults_fired(), 1, "the fetch is under way");
        host.drive(p.trim_local(END)).await.unwrap();
        host.settled().await;
        check_reads_from(&mut host, reader, first).await;
    });
}

#[test]
fn a_reader_keeps_what_it_has_read_from_an_evicted_segment() {
    evict_during(OpKind::Read, ReadFrom::Earliest, 0);
    evict_during(OpKind::Read, ReadFrom::Timestamp(3), 3);
    evict_during(OpKind::Read, ReadFrom::Offset(Offset(3)), 3);
}

#[test]
fn a_fetch_that_finds_its_segment_evicted_reads_from_tiered_storage() {
    evict_during(OpKind::Open, ReadFrom::Offset(Offset(3)), 3);
    evict_during(OpKind::Open, ReadFrom::Earliest, 0);
    evict_during(OpKind::Open, ReadFrom::Timestamp(3), 3);
}

/// Leaves the response to the test.
#[derive(Default)]
struct Held(Mutex<Option<RemoteFetch>>);

impl RemoteLog for Held {
    fn fetch(&self, fetch: RemoteFetch) {
        *self.0.lock().unwrap() = Some(fetch);
    }
}

#[test]
fn a_lookup_by_time_finds_what_was_evicted_after_its_search_of_tiered_storage() {
    on_disks(async |mut host| {
        let ((p, shelf), held) = (uploaded(&mut host).await, Arc::new(Held::default()));
        host.drive(p.set_remote_range(Offset(0)..Offset(5), held.clone())).await.unwrap();
        host.drive(p.trim_local(Offset(5))).await.unwrap();
        let reader = start_reading(&mut host, &p, ReadFrom::Timestamp(7)).await;
        host.drive(p.set_remote_range(Offset(0)..END, shelf)).await.unwrap();
        host.drive(p.trim_local(Offset(10))).await.unwrap();
        held.0.lock().unwrap().take().unwrap().pass_on();
        check_reads_from(&mut host, reader, 7).await;
    });
}
