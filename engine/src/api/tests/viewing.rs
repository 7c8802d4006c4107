//! A view reads beside a writer that compacts, truncates, trims and restarts, also during an update.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::path::Path;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use thalweg_io::Reactor;
use thalweg_io::sim::{SimDisk, SimOptions, SimRandom};

use super::atomics::Threadless;
use crate::api::shared::server::{Contents, Server};
use crate::detail::AtomicAppendResult;
use crate::mailbox::query::PartitionInfo;
use crate::recovery::host::{Host, Published};
use crate::recovery::live::LiveLog;
use crate::{
    Config, LeaderEpoch, Offset, Partition, PartitionConfig, ReadFrom, Reader, Record, ReplicaWrite, Ticket,
    superblock,
};

const KEYS: u64 = 80;

pub(super) fn new_contents(disk: &SimDisk) -> Contents {
    let reactor = Reactor::new(disk.backend()).erased();
    let superblock = reactor.block_on(superblock::read(&reactor)).unwrap().unwrap();
    let mut config = Config::small("data");
    config.read.fetch_bytes_max = 32 << 10;
    LiveLog::new(Arc::new(crate::config::memory::resolved(&config)), superblock).unwrap()
}

pub(super) fn resume(disk: &SimDisk, host: impl Host + 'static, contents: Contents) -> Server {
    Server::new(Reactor::new(disk.backend()).erased(), Box::new(host), contents).unwrap()
}

/// Turns the view until `future` resolves.
pub(super) fn serve<F: Future>(view: &mut Server, future: F) -> F::Output {
    serve_and(view, future, |_| {})
}

fn serve_and<F: Future>(view: &mut Server, future: F, mut after_turn: impl FnMut(&mut Server)) -> F::Output {
    let mut future = pin!(future);
    for _ in 0..100_000 {
        if let Poll::Ready(value) = future.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            return value;
        }
        if !view.turn() {
            view.park_unless(|| false);
        }
        after_turn(view);
    }
    panic!("it never resolves");
}

struct Writer {
    disk: SimDisk,
    dice: SimRandom,
    log: Threadless,
    /// The append to `left` and `right` that is in flight.
    pair: Option<Ticket<AtomicAppendResult>>,
    pairs_acknowledged: u64,
    epoch: u32,
}

impl Writer {
    fn new(disk: &SimDisk, seed: u64) -> Writer {
        let mut log = Threadless::open(disk);
        // Partitions are placed round-robin: `table` shares a shard with `raft`, and `left` with `bulk`.
        for name in ["table", "left", "right", "raft", "bulk"] {
            let config = PartitionConfig::default().with_compact(name == "table");
            let creating = log.log.start_create(name, config);
            log.block_on(disk, creating).unwrap();
        }
        let dice = SimRandom::new(seed, "writer");
        let mut writer =
            Writer { disk: disk.clone(), dice, log, pair: None, pairs_acknowledged: 0, epoch: 0 };
        (0..KEYS).for_each(|key| writer.put(key));
        writer
    }

    fn partition(&self, name: &str) -> Partition {
        self.log.log.partition(name).unwrap()
    }

    fn put(&mut self, key: u64) {
        let ticket = self.partition("table").append(Record::new(vec![1; 12_000]).with_key(key.to_string()));
        self.log.block_on(&self.disk, ticket).unwrap();
    }

    fn write_raft(&mut self, change: impl FnOnce(ReplicaWrite) -> ReplicaWrite) {
        let opening = self.partition("raft").to_replica();
        let replica = self.log.block_on(&self.disk, opening).unwrap();
        self.epoch += 1;
        self.log.block_on(&self.disk, change(replica.write(LeaderEpoch(self.epoch))).submit()).unwrap();
    }

    fn start_pair(&mut self) {
        if let Some(ticket) = self.pair.take() {
            self.pairs_acknowledged = self.log.block_on(&self.disk, ticket).unwrap()[0].end_offset().0;
        }
        let parts = ["left", "right"].map(|name| (self.partition(name), name.into()));
        self.pair = Some(self.log.log.append_atomic(parts.into()));
    }

    fn work(&mut self, steps_max: u64) {
        for _ in 0..self.dice.below(steps_max) {
            match self.dice.below(20) {
                0..=5 => {
                    let key = 2 * self.dice.below(KEYS / 2);
                    self.put(key);
                }
                6..=8 => self.write_raft(|write| write.append(vec![2; 20_000])),
                9 => self.write_raft(|write| write.truncate(Offset(0)).append("replacement")),
                10..=11 => {
                    let bulk = self.partition("bulk");
                    let end =
                        self.log.block_on(&self.disk, bulk.append(vec![3; 30_000])).unwrap().end_offset();
                    self.log.block_on(&self.disk, bulk.trim(end - 3)).unwrap();
                }
                12..=14 => self.start_pair(),
                _ => {
                    self.disk.advance_us(5000);
                    let shard = self.dice.below(self.log.shards.len() as u64) as usize;
                    (0..20).for_each(|_| _ = self.log.shards[shard].turn());
                }
            }
        }
    }

    fn restart(&mut self) {
        self.disk.kill();
        (self.pair, self.log) = (None, Threadless::open(&self.disk));
    }
}

/// The writer goes on between the steps of an update: after the manifests are read, and among the WALs.
impl Host for Rc<RefCell<Writer>> {
    fn published(&self) -> Option<Published> {
        self.borrow_mut().work(40);
        None
    }

    fn has_news(&self) -> bool {
        false
    }

    fn followers(&self) -> Option<u64> {
        None
    }

    fn is_replaced(&self) -> bool {
        self.borrow_mut().work(3);
        false
    }

    /// An update must not depend on timestamps, so they never change.
    fn change_time(&self, _: &Path) -> Option<i64> {
        Some(0)
    }
}

#[track_caller]
fn check_pairs(listed: &[PartitionInfo], acknowledged: u64) {
    let [left, right] =
        ["left", "right"].map(|name| listed.iter().find(|it| it.name == name).unwrap().flushed);
    assert_eq!(left, right, "the view has a part of an atomic append");
    assert!(left.0 >= acknowledged, "the view has {left} of {acknowledged} acknowledged appends");
}

fn read(view: &Server, name: &str, from: Offset) -> Reader {
    view.find(name, None).unwrap().partition.read(ReadFrom::Offset(from))
}

/// Reads the table while the writer goes on. Returns whether the reader had to go past its first end.
fn check_keys(view: &mut Server, writer: &RefCell<Writer>) -> bool {
    let first_end = view.find("table", None).unwrap().info.flushed;
    let (mut reader, mut keys, mut end) =
        (read(view, "table", Offset(0)).to_end(), BTreeSet::new(), Offset(0));
    // Another reader refreshes the view just when a fetch waits to be retried.
    let mut revision = view.revision();
    let mut refresh = |view: &mut Server| {
        if view.revision() != revision {
            writer.borrow_mut().work(200);
            view.refresh().unwrap();
            revision = view.revision();
        }
    };
    while let Some(batch) = serve_and(view, reader.next_batch(), &mut refresh) {
        let batch = batch.unwrap();
        if keys.is_empty() {
            writer.borrow_mut().work(500);
        }
        keys.extend(batch.records().map(|record| record.unwrap().key().unwrap().to_vec()));
        end = batch.end_offset();
    }
    assert_eq!(keys.len() as u64, KEYS);
    end > first_end
}

#[test]
fn a_view_is_consistent_and_complete_beside_compaction_truncation_and_restarts() {
    let mut moved_ends = 0;
    for seed in 0..std::env::var("THALWEG_VIEW_SEEDS").map_or(4, |it| it.parse().unwrap()) {
        println!("seed {seed}");
        let disk = SimDisk::with_options(seed, SimOptions::random());
        let writer = Rc::new(RefCell::new(Writer::new(&disk, seed)));
        let (mut contents, mut followed) = (new_contents(&disk), Offset(0));
        for _ in 0..3 {
            let mut view = resume(&disk, writer.clone(), contents);
            for _ in 0..3 {
                let acknowledged = writer.borrow().pairs_acknowledged;
                view.refresh().unwrap();
                check_pairs(&view.partitions(), acknowledged);
                for _ in 0..10 {
                    writer.borrow_mut().work(10);
                    view.poll().unwrap();
                    check_pairs(&view.partitions(), acknowledged);
                }
            }
            moved_ends += u64::from(check_keys(&mut view, &writer));
            let mut follower = read(&view, "left", followed);
            (0..2).for_each(|_| writer.borrow_mut().start_pair());
            let acknowledged = writer.borrow().pairs_acknowledged;
            while followed.0 < acknowledged {
                let batch = serve(&mut view, follower.next_batch()).unwrap().unwrap();
                assert_eq!(batch.base_offset(), followed);
                followed = batch.end_offset();
            }
            contents = view.close();
            writer.borrow_mut().restart();
        }
    }
    assert!(moved_ends > 0, "no reader has met a compaction");
}
