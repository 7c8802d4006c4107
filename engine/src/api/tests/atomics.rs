//! Several shards on one disk run in random order and crash at any moment. Every acknowledged append must
//! survive, including those in the same group as a part of an atomic append, or after one.

use std::future::Future;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use thalweg_io::Reactor;
use thalweg_io::sim::{SimDisk, SimOptions, SimRandom};

use crate::ids::ShardId;
use crate::recovery::open::{decide_atomics, next_atomic, superblock};
use crate::recovery::recover::{Recovering, ShardPlace};
use crate::shard::thread::finish_open;
use crate::shard::turn::Shard;
use crate::{AppendResult, Batch, Config, Log, Partition, PartitionConfig, Record, Ticket};

pub(super) const SHARDS: u16 = 3;
const PARTITIONS: usize = 6;

/// A log of several shards on one thread.
pub(super) struct Threadless {
    pub shards: Vec<Shard>,
    pub log: Log,
}

impl Threadless {
    pub(super) fn open(disk: &SimDisk) -> Threadless {
        let config = Arc::new(Config { shards: Some(SHARDS), ..super::config() });
        let reactor = Reactor::new(disk.backend()).erased();
        let superblock = reactor.block_on(superblock(&reactor, &config)).unwrap();
        drop(reactor);
        let read = |shard: u16| {
            let reactor = Reactor::new(disk.backend()).erased();
            let place = ShardPlace::new(ShardId(shard), superblock);
            let read = reactor.block_on(Recovering::read(&reactor, place, config.clone())).unwrap();
            (reactor, read)
        };
        let recovering: Vec<_> = (0..SHARDS).map(read).collect();
        let atomics: Vec<_> = recovering.iter().map(|(_, recovering)| recovering.atomics()).collect();
        let cuts = decide_atomics(&atomics);
        let (mut shards, mut opened) = (Vec::new(), Vec::new());
        for (reactor, recovering) in recovering {
            let cut = cuts.get(&recovering.shard()).copied();
            let device = crate::scheduler::Device::new();
            let opening = finish_open(&reactor, recovering, cut, device, &config);
            let (shard, of_shard) = reactor.block_on(opening).unwrap();
            shards.push(shard);
            opened.push(of_shard);
        }
        let log = crate::api::links::make_log(&config, &opened, next_atomic(&atomics)).unwrap();
        Threadless { shards, log }
    }

    /// Turns all shards until `future` resolves.
    pub(super) fn block_on<F: Future>(&mut self, disk: &SimDisk, future: F) -> F::Output {
        let mut future = pin!(future);
        for _ in 0..100_000 {
            if let Poll::Ready(value) = future.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
                return value;
            }
            for shard in &mut self.shards {
                shard.turn();
            }
            disk.advance_us(5);
        }
        panic!("it never resolves");
    }
}

/// Runs random appends and turns, then kills the process. Raises `acked` to the acknowledged end offsets.
fn live(disk: &SimDisk, dice: &mut SimRandom, acked: &mut [u64]) {
    let mut log = Threadless::open(disk);
    let mut partitions: Vec<Partition> = Vec::new();
    for (n, acked) in acked.iter_mut().enumerate() {
        let name = format!("p{n}");
        let partition = match log.log.partition(&name) {
            Ok(found) => found,
            Err(_) => {
                let creating = log.log.start_create(&name, PartitionConfig::default());
                log.block_on(disk, creating).unwrap()
            }
        };
        let info = log.block_on(disk, partition.describe()).unwrap();
        assert!(info.flushed.0 >= *acked, "{name}: {acked} were acknowledged, {} are there", info.flushed);
        *acked = info.flushed.0;
        partitions.push(partition);
    }
    let (mut singles, mut atomics) = (Vec::<(usize, Ticket<AppendResult>)>::new(), Vec::new());
    for _ in 0..20 + dice.below(80) {
        let n = dice.below(PARTITIONS as u64) as usize;
        match dice.below(8) {
            0..=1 => singles.push((n, partitions[n].append("alone"))),
            2..=3 => {
                let both = [n, (n + 1 + dice.below(2) as usize) % PARTITIONS];
                let part = |n: usize| (partitions[n].clone(), Batch::from(Record::new("joint")));
                atomics.push((both, log.log.append_atomic(both.map(part).into())));
            }
            // Time passes without turns, so one shard may fall far behind the others.
            4 => disk.advance_us(dice.below(60)),
            _ => drop(log.shards[dice.below(u64::from(SHARDS)) as usize].turn()),
        }
    }
    for (n, ticket) in singles.into_iter().filter(|(_, ticket)| ticket.is_ready()) {
        acked[n] = acked[n].max(ticket.wait().unwrap().base_offset.0 + 1);
    }
    for (both, ticket) in atomics.into_iter().filter(|(_, ticket)| ticket.is_ready()) {
        for (n, at) in both.into_iter().zip(ticket.wait().unwrap()) {
            acked[n] = acked[n].max(at.base_offset.0 + 1);
        }
    }
    disk.kill();
}

#[test]
fn what_is_acknowledged_beside_atomic_appends_survives_a_crash() {
    for seed in 0..150 {
        println!("seed {seed}");
        let disk = SimDisk::with_options(seed, SimOptions::random());
        let mut dice = SimRandom::new(seed, "joints");
        let mut acked = [0; PARTITIONS];
        for _ in 0..4 {
            live(&disk, &mut dice, &mut acked);
            if dice.chance(0.5) {
                disk.crash();
            }
        }
    }
}

#[test]
fn a_lost_atomic_append_refuses_only_what_follows_it_on_each_shard() {
    let disk = SimDisk::with_options(1, SimOptions::kind());
    let mut it = Threadless::open(&disk);
    let [a, b] = [0, 1].map(|shard| {
        let creating = it.log.start_create(&shard.to_string(), PartitionConfig::default().with_shard(shard));
        it.block_on(&disk, creating).unwrap()
    });
    let both = |expected| [(a.clone(), expected, Batch::from("a")), (b.clone(), None, Batch::from("b"))];
    let earlier = b.append("earlier");
    drop(it.log.append_atomic_if(both(Some(crate::Offset(7)))));
    let (later, later_atomic) = (b.append("later"), it.log.append_atomic_if(both(None)));
    // The first shard refuses its part before the second has seen any of this.
    (0..10).for_each(|_| _ = it.shards[0].turn());
    it.block_on(&disk, earlier).unwrap();
    assert!(matches!(it.block_on(&disk, later), Err(crate::AppendError::EarlierAppendLost { .. })));
    assert!(matches!(it.block_on(&disk, later_atomic), Err(crate::AppendError::EarlierAppendLost { .. })));
    assert_eq!(it.log.ended(), None);
    assert!(it.block_on(&disk, b.flush()).is_err());
}
