//! Reads of accepted, cached, evicted and tiered records.

use std::future::Future;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use thalweg_io::Reactor;
use thalweg_io::sim::{Effect, FaultRule, OpKind, SimDisk, SimOptions};

use crate::api::partition_ext::PartitionExt;
use crate::ids::{ShardId, WalPosition};
use crate::internal::{RemoteFetch, RemoteLog};
use crate::recovery::recover::{Recovering, ShardPlace};
use crate::shard::thread::finish_open;
use crate::shard::turn::Shard;
use crate::{Ack, AppendOptions, Batch, FetchOptions, Log, Offset, PartitionConfig, ReadFrom, ReadLevel};

pub(super) fn open(disk: &SimDisk) -> (Shard, Log) {
    let config = Arc::new(super::config());
    let reactor = Reactor::new(disk.backend()).erased();
    let superblock = reactor.block_on(crate::recovery::open::superblock(&reactor, &config)).unwrap();
    let place = ShardPlace::new(ShardId(0), superblock);
    let recovering = reactor.block_on(Recovering::read(&reactor, place, config.clone())).unwrap();
    let opening = finish_open(&reactor, recovering, None, crate::scheduler::Device::new(), &config);
    let (shard, opened) = reactor.block_on(opening).unwrap();
    (shard, crate::api::links::make_log(&config, &[opened], 1).unwrap())
}

/// Turns the shard until `future` resolves.
pub(super) fn block_on<F: Future>(shard: &mut Shard, future: F) -> F::Output {
    let mut future = pin!(future);
    for _ in 0..100_000 {
        if let Poll::Ready(value) = future.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            return value;
        }
        if !shard.turn() {
            shard.park_unless(|| false);
        }
    }
    panic!("it never resolves");
}

#[test]
fn who_asks_for_what_is_accepted_does_not_wait_for_the_disk() {
    let disk = SimDisk::with_options(1, SimOptions::kind());
    let (mut shard, log) = open(&disk);
    let p = block_on(&mut shard, log.start_create("p", PartitionConfig::default())).unwrap();
    let mut early = p.read_with(ReadFrom::Earliest, ReadLevel::Accepted);
    let mut late = p.read(ReadFrom::Earliest);
    let poll = |reader: &mut crate::Reader| {
        pin!(reader.next_batch()).poll(&mut Context::from_waker(Waker::noop())).is_ready()
    };
    for _ in 0..100 {
        assert!(!poll(&mut early) && !poll(&mut late));
        shard.turn();
    }
    disk.plan(FaultRule::new(OpKind::Write, Effect::Delay(1_000_000_000)).on(".log"));
    let _on_its_way = p.append("on its way");
    for _ in 0..10 {
        shard.turn();
    }
    assert!(poll(&mut early) && !poll(&mut late));
}

#[test]
fn a_shard_stays_awake_for_readers_but_not_for_what_is_kept_elsewhere() {
    let disk = SimDisk::with_options(1, SimOptions::kind());
    let (mut shard, log) = open(&disk);
    let p = block_on(&mut shard, log.start_create("p", PartitionConfig::default())).unwrap();
    block_on(&mut shard, p.append("a record")).unwrap();
    for for_history in [true, false] {
        while shard.turn() {}
        shard.park_unless(|| true);
        assert!(shard.core.polling.borrow().is_idle());
        let _fetch = p.fetch(Offset(0), FetchOptions { for_history, ..FetchOptions::default() });
        shard.turn();
        assert_eq!(shard.core.polling.borrow().is_idle(), for_history);
    }
}

#[test]
fn an_upload_gets_the_cached_batches_that_a_reader_gets_but_fewer_at_a_time() {
    let disk = SimDisk::with_options(1, SimOptions::kind());
    let (mut shard, log) = open(&disk);
    let p = block_on(&mut shard, log.start_create("p", PartitionConfig::default())).unwrap();
    let batch = |n| Batch::Opaque { bytes: format!("{n}").into(), count: 1, max_timestamp_ms: 0 };
    let tickets: Vec<_> = (0..1500).map(|n| p.append(batch(n))).collect();
    for ticket in tickets {
        block_on(&mut shard, ticket).unwrap();
    }
    let mut fetch = |from, bytes_max, for_history| {
        let options = FetchOptions { bytes_max, for_history, ..FetchOptions::default() };
        let fetched = block_on(&mut shard, p.fetch(Offset(from), options)).unwrap();
        assert_eq!(fetched.next.0, from + fetched.batches.len() as u64);
        fetched.batches.iter().map(|batch| batch.bytes().to_vec()).collect::<Vec<_>>()
    };
    let all = fetch(0, 1 << 20, false);
    assert_eq!(all.len(), 1500);
    assert!(fetch(0, 1 << 20, true) == all[..1024] && fetch(1024, 1 << 20, true) == all[1024..]);
    assert!(fetch(1000, 1, true) == all[1000..1001]);
    assert!(fetch(1000, 3 * all[1000].len() as u32, true) == all[1000..1003]);
}

#[test]
fn a_shard_does_not_stay_awake_for_readers_of_the_history() {
    struct Emptied;
    impl RemoteLog for Emptied {
        fn fetch(&self, fetch: RemoteFetch) {
            fetch.answer(Vec::new(), Offset(1));
        }
    }
    let disk = SimDisk::with_options(1, SimOptions::kind());
    let (mut shard, log) = open(&disk);
    let tiered = PartitionConfig::default().with_tiered(true);
    let p = block_on(&mut shard, log.start_create("p", tiered)).unwrap();
    block_on(&mut shard, p.append("a record")).unwrap();
    block_on(&mut shard, p.set_remote_range(Offset(0)..Offset(1), Arc::new(Emptied))).unwrap();
    block_on(&mut shard, p.trim_local(Offset(1))).unwrap();
    while shard.turn() {}
    shard.park_unless(|| true);
    let fetch = p.fetch(Offset(0), FetchOptions::default());
    shard.turn();
    assert!(shard.core.polling.borrow().is_idle());
    assert_eq!(block_on(&mut shard, fetch).unwrap().next, Offset(1));
}

#[test]
fn what_was_accepted_is_read_from_the_disk_only_when_it_is_there() {
    let disk = SimDisk::with_options(1, SimOptions::kind());
    let (mut shard, log) = open(&disk);
    let p = block_on(&mut shard, log.start_create("p", PartitionConfig::default())).unwrap();
    disk.plan(FaultRule::new(OpKind::Write, Effect::Delay(1_000_000_000)).on(".log"));
    let accepted = AppendOptions { ack: Ack::Accepted, ..AppendOptions::default() };
    block_on(&mut shard, p.append_with("on its way", accepted)).unwrap();
    {
        // Evict the group, as happens when readers and sealing hold every older chunk.
        let mut state = shard.core.state_mut();
        let far = 1 << 40;
        for n in 0.. {
            if state.cache.start().is_some_and(|start| start.0 >= far) {
                break;
            }
            let len = state.cache.chunk_bytes();
            assert!(state.cache.reserve(WalPosition(far + n * len as u64), len));
            state.cache.publish(len);
        }
    }
    let mut reader = p.read_with(ReadFrom::Earliest, ReadLevel::Accepted);
    let batch = block_on(&mut shard, reader.next_batch()).unwrap().unwrap();
    assert_eq!(batch.records().next().unwrap().unwrap().value(), Some(&b"on its way"[..]));
}
