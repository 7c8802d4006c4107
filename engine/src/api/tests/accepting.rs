//! Appends that get their offsets while a write is in flight.

use std::time::Duration;

use thalweg_io::sim::{Effect, FaultRule, OpKind, SimDisk, SimOptions};

use super::reading::{block_on, open};
use crate::shard::turn::Shard;
use crate::{
    Ack, AppendError, AppendResult, BatchView, FetchOptions, Offset, Partition, PartitionConfig, ReadFrom,
    ReadLevel, Ticket,
};

/// A shard whose first append is in a write that takes a second.
struct Writing {
    disk: SimDisk,
    shard: Shard,
    p: Partition,
    first: Ticket<AppendResult>,
}

fn writing() -> Writing {
    let disk = SimDisk::with_options(1, SimOptions::kind());
    let (mut shard, log) = open(&disk);
    let p = block_on(&mut shard, log.start_create("p", PartitionConfig::default())).unwrap();
    disk.plan(
        FaultRule::new(OpKind::Write, Effect::Delay(Duration::from_secs(1).as_nanos() as u64)).on(".log"),
    );
    let first = p.append("first");
    shard.turn();
    disk.clear_faults();
    Writing { disk, shard, p, first }
}

impl Writing {
    /// Appends with `Ack::Accepted`, and returns the offset, which must be known after one turn.
    fn accept(&mut self, value: &'static str) -> u64 {
        let ticket = self.p.prepare(value).ack(Ack::Accepted).submit();
        self.shard.turn();
        assert!(ticket.is_ready() && !self.first.is_ready());
        ticket.wait().unwrap().base_offset.0
    }

    fn fetch(&mut self, from: u64, level: ReadLevel) -> Vec<BatchView> {
        let options = FetchOptions { level, ..FetchOptions::default() };
        block_on(&mut self.shard, self.p.fetch(Offset(from), options)).unwrap().batches
    }
}

#[test]
fn they_keep_their_order_and_share_the_next_commit_and_one_batch() {
    let mut it = writing();
    let durable = it.p.append("durable");
    assert_eq!(["a", "b"].map(|value| it.accept(value)), [2, 3]);
    let stale = it.p.prepare("stale").at(Offset(3)).ack(Ack::Accepted).submit();
    assert!(matches!(block_on(&mut it.shard, stale), Err(AppendError::UnexpectedOffset { .. })));
    assert!(durable.is_ready(), "a conflict waits until the end that it names is durable");
    assert_eq!(block_on(&mut it.shard, durable).unwrap().base_offset, Offset(1));
    assert_eq!(Vec::from_iter(it.fetch(0, ReadLevel::Flushed).iter().map(|it| it.end_offset().0)), [1, 4]);
    it.disk.crash();
    let (mut shard, log) = open(&it.disk);
    assert_eq!(block_on(&mut shard, log.partition("p").unwrap().describe()).unwrap().log_end, Offset(4));
}

#[test]
fn a_reader_that_asks_sees_them_at_once_and_finds_the_same_batches_later() {
    let mut it = writing();
    let mut reader = it.p.read_with(ReadFrom::Earliest, ReadLevel::Accepted);
    let mut seen = vec![block_on(&mut it.shard, reader.next_batch()).unwrap().unwrap()];
    for value in ["a", "b", "c"] {
        it.disk.advance_us(5000);
        it.accept(value);
        seen.push(block_on(&mut it.shard, reader.next_batch()).unwrap().unwrap());
    }
    assert!(it.fetch(0, ReadLevel::Flushed).is_empty() && !it.first.is_ready());
    assert_eq!(block_on(&mut it.shard, it.p.flush()).unwrap(), Offset(4));
    assert!(
        it.fetch(0, ReadLevel::Flushed).iter().map(BatchView::bytes).eq(seen.iter().map(BatchView::bytes))
    );
}

#[test]
fn the_first_such_fetch_gets_what_was_accepted_before_it() {
    let mut it = writing();
    assert_eq!(it.accept("a"), 1);
    assert_eq!(it.fetch(1, ReadLevel::Accepted)[0].end_offset(), Offset(2));
}

#[test]
fn a_halt_fails_those_that_wait_in_the_open_group() {
    let mut it = writing();
    let durable = it.p.append("durable");
    it.accept("a");
    it.shard.core.halt("as planned");
    assert!(matches!(block_on(&mut it.shard, durable), Err(AppendError::Halted { .. })));
    block_on(&mut it.shard, it.first).unwrap();
    assert_eq!(it.shard.mailbox().queued_bytes(), 0);
}

#[test]
fn an_early_reader_gets_plain_appends_and_an_appenders_records_during_a_write() {
    let disk = SimDisk::with_options(1, SimOptions::kind());
    let (mut shard, log) = open(&disk);
    let [plain, fed, unread] = ["plain", "fed", "unread"]
        .map(|name| block_on(&mut shard, log.start_create(name, Default::default())).unwrap());
    let [mut feed, mut other] =
        [&fed, &unread].map(|it| block_on(&mut shard, it.start_appender(None)).unwrap());
    let mut readers = [&plain, &fed].map(|it| it.read_with(ReadFrom::Earliest, ReadLevel::Accepted));
    disk.plan(FaultRule::new(OpKind::Write, Effect::Delay(1_000_000_000)).on(".log"));
    let first = plain.append("first");
    feed.append("first").unwrap();
    for end in (1..5).map(Offset) {
        for reader in &mut readers {
            assert_eq!(block_on(&mut shard, reader.next_batch()).unwrap().unwrap().end_offset(), end);
        }
        drop(plain.append("plain"));
        feed.append("fed").unwrap();
        other.append("unread").unwrap();
    }
    assert!(!first.is_ready());
    assert_eq!(
        block_on(&mut shard, unread.describe()).unwrap().log_end,
        Offset(0),
        "its buffer is left alone"
    );
    disk.clear_faults();
    assert_eq!(block_on(&mut shard, fed.flush()).unwrap(), Offset(5));

    drop(readers);
    for _ in 0..12 {
        disk.advance_us(20_000);
        block_on(&mut shard, plain.append("later")).unwrap();
    }
    let state = shard.core.state();
    assert!(state.early.is_empty() && !state.early.have_appenders);
    assert!(!state.partitions.get(plain.id()).unwrap().has_early_readers);
}
