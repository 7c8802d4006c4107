//! Which blocks commits get: a prepared log has them all written, and any other only where that pays.

use std::process::Command;

use thalweg::config::BackendSetting;
use thalweg::detail::PrepareError;
use thalweg::{AppendError, Config, Engine, Partition, ReadFrom, ShardStats};
use thalweg_io::sim::{Effect, FaultRule, OpKind, SimOptions};
use thalweg_tests::{Directory, Host, HostExt, Sim, block_on};

const MIB: u64 = 1 << 20;
const SECOND_NS: u64 = 1_000_000_000;

/// A simulated log with WAL files of 4 MiB, of which a prepared ring has eight.
struct World {
    host: Sim,
    events: Partition,
}

impl World {
    fn new(shards: u16, latency_us: u64) -> World {
        let mut config = Config::new("data").with_shards(shards);
        (config.wal.file_bytes, config.cache.bytes) = (4 * MIB, 20 * MIB);
        let mut host = Sim::new(config, 1);
        let (latency_ns_min, latency_ns_max) = (latency_us * 950, latency_us * 1050);
        host.disk.set_options(SimOptions { latency_ns_min, latency_ns_max, ..SimOptions::kind() });
        host.disk.set_limits(1_000_000, 4000 * MIB, 20_000);
        block_on(host.open());
        let events = block_on(host.create("events"));
        World { host, events }
    }

    fn prepare(&mut self) -> Result<(), PrepareError> {
        let ticket = self.host.log().prepare();
        self.host.shard().block_on(ticket)
    }

    fn stats(&mut self) -> ShardStats {
        block_on(self.host.stats())
    }

    /// Appends `rounds` times `count` records of `bytes`, and waits for each round. Returns how many commits
    /// met unwritten blocks, and the bytes of background I/O.
    fn append(&mut self, rounds: u64, count: usize, bytes: usize) -> (u64, u64) {
        let before = self.stats();
        for _ in 0..rounds {
            let tickets = Vec::from_iter((0..count).map(|_| self.events.append(vec![7; bytes])));
            tickets.into_iter().for_each(|ticket| _ = self.host.shard().block_on(ticket).unwrap());
        }
        let after = self.stats();
        (after.groups_unwritten - before.groups_unwritten, after.background_bytes - before.background_bytes)
    }

    fn reopen(&mut self, is_clean: bool) {
        block_on(self.host.end_and_open(is_clean));
        self.events = self.host.partition("events");
    }

    fn records(&mut self) -> usize {
        block_on(self.host.read(&self.events, ReadFrom::Earliest)).len()
    }
}

#[test]
fn a_log_that_grows_flat_out_gets_no_zeros_and_small_commits_get_them_again() {
    let loads = [(20, 24, 1024), (65, 1, 64 << 10), (250, 128, 2048), (1000, 1, 128 << 10)];
    for (latency_us, count, bytes) in loads {
        let mut world = World::new(1, latency_us);
        let rounds = 24 * MIB / (count * bytes) as u64;
        world.append(2 * rounds, count, bytes);
        let (unwritten, _) = world.append(rounds, count, bytes);
        assert!(unwritten >= rounds, "{latency_us} µs: {unwritten} of {rounds}; {:?}", world.stats());
        let mut trickle = |rounds| {
            let one = |_| {
                world.host.disk.advance_us(2000);
                world.append(1, 1, 100).0
            };
            (0..rounds).map(one).sum::<u64>()
        };
        trickle(1000);
        assert_eq!(trickle(500), 0, "{latency_us} µs");
    }
}

#[test]
fn a_prepared_log_writes_no_zeros_beside_its_first_appends_and_stays_prepared() {
    let mut world = World::new(1, 500);
    block_on(world.host.pause(2000));
    assert_eq!(world.stats().wal_files, 2, "an unprepared log stays small");
    world.prepare().unwrap();
    for life in 0..3 {
        block_on(world.host.pause(5000));
        assert_eq!(world.stats().wal_files, 8, "life {life}");
        let operations = world.host.disk.op_count();
        world.prepare().unwrap();
        assert_eq!(world.host.disk.op_count(), operations, "a second call has nothing to do");
        let (unwritten, background_bytes) = world.append(400, 2, 16_000);
        // Sealing reads the file that was in use before the opening.
        let bytes_max = if life == 0 { MIB } else { 5 * MIB };
        assert!(
            unwritten == 0 && background_bytes < bytes_max,
            "life {life}: {unwritten}, {background_bytes} B"
        );
        block_on(world.host.pause(3000));
        world.reopen(life == 0);
        assert_eq!(world.records(), 800 * (life + 1));
    }
}

#[test]
fn preparing_replaces_the_unwritten_file_that_large_commits_left_in_use() {
    let mut world = World::new(1, 65);
    assert!(world.append(70, 1, 256 << 10).0 > 0);
    world.prepare().unwrap();
    assert_eq!(world.append(100, 1, 100).0, 0);
    world.reopen(false);
    assert_eq!(world.records(), 170);
}

#[test]
fn preparing_ends_beside_appends_that_use_up_every_file() {
    let mut world = World::new(1, 65);
    let ticket = world.host.log().prepare();
    for round in 0.. {
        assert!(round < 40, "each round fills a file");
        world.append(8, 1, 512 << 10);
        if ticket.is_ready() {
            break;
        }
    }
    assert_eq!(ticket.wait(), Ok(()));
}

#[test]
fn preparing_ends_on_an_idle_shard_beside_a_busy_one() {
    let mut world = World::new(2, 1000);
    for nth in 0..4 {
        block_on(world.host.create(&format!("idle-{nth}")));
    }
    let ticket = world.host.log().prepare();
    while !ticket.is_ready() {
        world.append(10, 1, 100);
    }
    assert_eq!(ticket.wait(), Ok(()));
}

#[test]
fn a_disk_without_room_for_the_ring_loses_none_and_takes_appends() {
    let mut world = World::new(1, 100);
    world.host.disk.set_capacity(30 * MIB);
    let error = world.prepare().unwrap_err();
    assert!(
        matches!(error, PrepareError::NoSpace { needed_bytes, .. } if needed_bytes >= 32 * MIB),
        "{error}"
    );
    assert_eq!(world.stats().wal_files, 2);
    world.append(10, 1, 100);
    world.host.disk.set_capacity(100 * MIB);
    world.prepare().unwrap();
}

#[test]
fn a_failed_file_fails_only_the_call() {
    for (errno, text) in [(28, "no space to prepare"), (5, "Input/output error")] {
        let mut world = World::new(2, 100);
        world.host.disk.fail_next(OpKind::Allocate, "shard-1", errno);
        let error = world.prepare().unwrap_err().to_string();
        assert!(error.starts_with("shard 1") && error.contains(text), "{error}");
        world.append(10, 1, 100);
        world.prepare().unwrap();
        world.host.take().unwrap().close().unwrap();
    }
}

#[test]
fn a_hung_disk_and_a_close_end_the_wait() {
    let mut world = World::new(1, 100);
    world.host.disk.plan(FaultRule::new(OpKind::Allocate, Effect::Delay(40 * SECOND_NS)));
    let error = world.prepare().unwrap_err().to_string();
    assert!(error.contains("I/O timed out after 30000 ms"), "{error}");
    world.append(10, 1, 100);
    let (log, closed) = (world.host.log(), Err(PrepareError::Append(AppendError::Closed)));
    let ticket = log.prepare();
    world.stats();
    world.host.take().unwrap().close().unwrap();
    assert_eq!([ticket.wait(), log.prepare().wait()], [closed.clone(), closed]);
}

#[test]
fn a_log_in_memory_and_a_read_only_one_have_nothing_to_prepare() {
    let directory = Directory::new();
    let config = Config::small(directory.path());
    Engine::open(config.clone()).unwrap().close().unwrap();
    for engine in [Engine::open_in_memory(config.clone()), Engine::open_read_only(config)] {
        let engine = engine.unwrap();
        engine.prepare().wait().unwrap();
        assert!(engine.stats(0).wait().unwrap().wal_files <= 2);
    }
}

#[test]
fn a_small_log_whose_first_file_is_unwritten_is_prepared_in_four_mebibytes() {
    for backend in [BackendSetting::Blocking, BackendSetting::Auto] {
        let directory = Directory::new();
        let mut config = Config::small(directory.path());
        config.threads.backend = backend;
        Engine::open(config.clone()).unwrap().close().unwrap();
        // As a slow disk leaves them.
        for number in 0..2 {
            let path = directory.path().join(format!("shard-0/{number:016x}.log"));
            std::fs::remove_file(&path).unwrap();
            assert!(Command::new("fallocate").args(["-l", "1MiB"]).arg(path).status().unwrap().success());
        }
        let engine = Engine::open(config.clone()).unwrap();
        engine.prepare().wait().unwrap();
        assert!((3..=4).contains(&engine.stats(0).wait().unwrap().wal_files));
        let before = engine.stats(0).wait().unwrap().groups_unwritten;
        engine.create("events", Default::default()).unwrap().append("first").wait().unwrap();
        assert_eq!(engine.stats(0).wait().unwrap().groups_unwritten, before);
        engine.close().unwrap();
        let engine = Engine::open(config).unwrap();
        assert_eq!(
            engine.partition("events").unwrap().read(ReadFrom::Earliest).to_end().records().count(),
            1
        );
    }
}
