//! One simulated machine: a disk, and the engine and node that run on it.

use std::cell::RefCell;
use std::rc::Rc;

use thalweg::{Config, OwnedShard};
use thalweg_io::sim::{SimDisk, SimOptions};

use crate::raft_rs::{Node, NodeConfig, bootstrap};
use crate::{Application, RaftStore, Result, Storage, StoreConfig, with_shard};

/// Turns of the engine in each tick, for its background work.
const TURNS_PER_TICK: usize = 2;

/// Small files and caches, so that a short run seals, merges and reads from disk.
fn engine_config(entry_bytes_max: u32) -> Config {
    let mut config = Config::new("simulated");
    config.limits.batch_bytes_max = entry_bytes_max + (1 << 10);
    config.group.bytes_max = config.limits.batch_bytes_max.next_multiple_of(4096);
    config.limits.queue_requests_max = 256;
    config.wal.file_bytes = (192 << 10) + 4 * u64::from(config.group.bytes_max);
    config.cache.bytes = config.cache_bytes_min();
    config.segment.check_interval_ms = 10;
    config
}

pub(super) struct Host<A> {
    pub disk: SimDisk,
    /// The node is dropped before its engine.
    running: Option<(Node<A>, Rc<RefCell<OwnedShard>>)>,
}

impl<A: Application> Host<A> {
    pub(super) fn new(seed: u64) -> Host<A> {
        Host { disk: SimDisk::with_options(seed, SimOptions::random()), running: None }
    }

    /// `founders` are the first members, if this node is one of them.
    pub(super) fn start(
        &mut self,
        config: NodeConfig,
        entry_bytes_max: u32,
        founders: &[u64],
        machine: A,
    ) -> Result<()> {
        let shard = OwnedShard::open_on(self.disk.backend(), engine_config(entry_bytes_max), None);
        let shard = Rc::new(RefCell::new(shard.map_err(std::io::Error::other)?));
        let log = shard.borrow().log().clone();
        let node = with_shard(&shard, || {
            let store =
                RaftStore::open_with(&log, StoreConfig { cache_bytes: 2 << 10, ..StoreConfig::default() })?;
            let mut storage = Storage::open(store.group(0)?, machine)?;
            if founders.contains(&config.raft.id) {
                bootstrap(&mut storage, founders)?;
            }
            Node::new(config, storage)
        })?;
        self.running = Some((node, shard));
        Ok(())
    }

    pub(super) fn node(&self) -> Option<&Node<A>> {
        self.running.as_ref().map(|(node, _)| node)
    }

    /// Runs `work` on the node, if it is up.
    pub(super) fn with<T>(&mut self, work: impl FnOnce(&mut Node<A>) -> T) -> Option<T> {
        let (node, shard) = self.running.as_mut()?;
        Some(with_shard(shard, || work(node)))
    }

    pub(super) fn run_background(&mut self) {
        let Some((_, shard)) = &self.running else { return };
        let mut shard = shard.borrow_mut();
        for _ in 0..TURNS_PER_TICK {
            if !shard.turn() {
                self.disk.advance_us(100);
            }
        }
    }

    /// Ends the process. After a power cut, what was not synced may be lost or torn.
    pub(super) fn stop(&mut self) {
        if self.disk.is_off() {
            self.disk.crash()
        } else {
            self.disk.kill()
        }
        self.running = None;
    }
}
