//! Measures one *slice*: one commit mode under one load for a few milliseconds, waiting as a shard does.

use std::collections::VecDeque;
use std::io;
use std::path::PathBuf;

use thalweg_io::{
    Backend, Buffer, ChunkView, Durability, FileId, Nanos, Op, OpenMode, Pending, Reactor, Region,
};

use crate::probe::choose::{Load, Way};
use crate::probe::reads::Reads;
use crate::probe::switch::Switch;

/// The name of the probe's file. It is removed when the probe ends, and again when the next probe begins.
pub const PROBE_NAME: &str = "PROBE.tmp";

/// Largest group that is measured.
pub(super) const GROUP_BYTES_MAX: u32 = 1 << 20;
/// The first commits of a slice that are discarded as warm-up: the first io_uring worker has to start, and
/// the device may have been asleep.
const WARM_UP: usize = 2;
/// The steps that background tasks may run between two checks for completed commits.
const TASK_STEPS: usize = 16;
/// How long the thread polls before it sleeps, ns. This is longer than a scheduler tick, so that a commit
/// that waits for a tick is detected. A shard polls only for `threads.poll_us`.
const LOOK_NS: u64 = 12_000_000;

/// The state of the blocks before a commit writes them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Blocks {
    /// Already written, like the blocks of a WAL file.
    Written,
    /// Allocated but unwritten, so each commit also updates file system metadata. Each block is used once.
    Fresh,
}

/// What one slice measured.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Slice {
    /// The latencies from submission to completion, ns, in ascending order.
    pub taken_ns: Vec<u64>,
    pub commits_per_s: f64,
}

/// The nearest-rank percentile of sorted values, given in thousandths; 0 if there are no values.
pub(super) fn percentile(ascending: &[u64], per_mille: usize) -> u64 {
    let rank = (ascending.len() * per_mille).div_ceil(1000).max(1);
    ascending.get(rank - 1).copied().unwrap_or(0)
}

/// A scratch file for commits, on the data directory's file system and laid out like a WAL file.
pub(super) struct Bench {
    pub(super) switch: Switch,
    reactor: Reactor,
    file: FileId,
    file_bytes: u64,
    blocks: Blocks,
    /// The bytes to write, in the same kind of memory as real commit groups.
    group: ChunkView,
    position: u64,
}

impl Bench {
    /// Makes the file, and fills it unless its blocks are to be fresh.
    ///
    /// # Errors
    /// An I/O error. The file is then removed.
    pub(super) fn make(switch: Switch, file_bytes: u64, blocks: Blocks) -> io::Result<Bench> {
        let reactor = &switch.reactor();
        let region = Region::new(GROUP_BYTES_MAX as usize, 1)?;
        reactor.with_backend(|backend| backend.register(&region));
        let mut writer = region.take().ok_or(io::ErrorKind::OutOfMemory)?;
        // Write random data, because some devices skip storing zeros.
        let mut bits = reactor.with_backend(|backend| backend.random()) | 1;
        for word in writer.spare().chunks_exact_mut(8) {
            bits = bits.wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(23);
            word.copy_from_slice(&bits.to_le_bytes());
        }
        let group = writer.publish(GROUP_BYTES_MAX as usize);
        let file = reactor.block_on(make_file(reactor, file_bytes, blocks, &group));
        if file.is_err() {
            remove_file(reactor);
        }
        Ok(Bench { switch, reactor: reactor.clone(), file: file?, file_bytes, blocks, group, position: 0 })
    }

    /// Closes and removes the file.
    pub(super) fn remove(self) {
        let closed = self.reactor.block_on(self.reactor.run(Op::Close { file: self.file }));
        if let Err(error) = closed {
            tracing::debug!(%error, "could not close the probe's file");
        }
        remove_file(&self.reactor);
    }

    /// Like [`run`](Self::run), with concurrent random reads of the file. Also returns the bytes read per
    /// second. If `load.in_flight` is 0, only the reads run.
    ///
    /// # Errors
    /// An I/O error, returned once all operations in flight have completed.
    pub(super) fn run_beside_reads(
        &mut self,
        way: Way,
        load: Load,
        nanos: u64,
        commits_min: usize,
    ) -> io::Result<(Option<Slice>, f64)> {
        let start = self.reactor.now();
        let reads = Reads::start(&self.reactor, self.file, self.file_bytes);
        let slice = self.run(way, load, nanos, commits_min);
        let bytes = reads.end()?;
        let elapsed_ns = self.reactor.now().since(start).max(1);
        Ok((slice?, bytes as f64 * 1e9 / elapsed_ns as f64))
    }

    /// Commits for about `nanos`, and at least `commits_min` times, unless fresh blocks run out.
    /// `None` if the strategy is not usable here.
    ///
    /// # Errors
    /// An I/O error, returned once all operations in flight have completed.
    pub(super) fn run(
        &mut self,
        way: Way,
        load: Load,
        nanos: u64,
        commits_min: usize,
    ) -> io::Result<Option<Slice>> {
        self.switch.set(way.strategy);
        let start = self.reactor.now();
        let mut flights: VecDeque<(Nanos, Pending)> = VecDeque::new();
        let mut taken_ns = Vec::new();
        let mut failed = None;
        let mut idle_since: Option<Nanos> = None;
        loop {
            let mut busy = self.reactor.poll_io() | (self.reactor.run_tasks(TASK_STEPS) > 0);
            while let Some((since, pending)) = flights.front_mut() {
                let Some(completion) = pending.try_take() else { break };
                taken_ns.push(self.reactor.now().since(*since));
                failed = failed.or(completion.result.err());
                flights.pop_front();
                busy = true;
            }
            let over = self.reactor.now().since(start) >= nanos && taken_ns.len() >= commits_min;
            let stop = over || failed.is_some();
            while !stop && flights.len() < usize::from(load.in_flight) && self.has_blocks(load) {
                flights.push_back((self.reactor.now(), self.commit(load)));
                busy = true;
            }
            // With a load of no commits, keep running for the reads, unless they have failed.
            if flights.is_empty() && (stop || load.in_flight > 0 || !self.reactor.has_tasks()) {
                break;
            }
            if busy {
                idle_since = None;
                continue;
            }
            self.wait(way, &mut idle_since);
        }
        let elapsed = self.reactor.now().since(start);
        let in_use = self.switch.in_use();
        match failed {
            Some(error) => Err(error),
            None if in_use != way.strategy => Ok(None),
            None => Ok(Some(summary(taken_ns, elapsed))),
        }
    }

    /// Waits for a completion, by polling as a shard does when it expects one soon, or by sleeping.
    fn wait(&self, way: Way, idle_since: &mut Option<Nanos>) {
        let now = self.reactor.now();
        let since = *idle_since.get_or_insert(now);
        if way.polls && now.since(since) < LOOK_NS {
            std::thread::yield_now();
            return;
        }
        let wake = self.reactor.wake();
        wake.prepare();
        self.reactor.park(None);
        wake.finish();
        *idle_since = None;
    }

    /// Whether there are blocks of the right kind for another commit.
    fn has_blocks(&self, load: Load) -> bool {
        self.blocks == Blocks::Written || self.position + u64::from(load.bytes) <= self.file_bytes
    }

    fn commit(&mut self, load: Load) -> Pending {
        let len = u64::from(load.bytes);
        if self.position + len > self.file_bytes {
            self.position = 0;
        }
        let (file, position) = (self.file, self.position);
        self.position += len;
        let buf = Buffer::View(self.group.slice(0..load.bytes as usize));
        self.reactor.start(Op::Write { file, position, buf, durability: Durability::Durable })
    }
}

/// Creates a file of `file_bytes`, whose blocks are in the state `blocks`.
async fn make_file(
    reactor: &Reactor,
    file_bytes: u64,
    blocks: Blocks,
    group: &ChunkView,
) -> io::Result<FileId> {
    let path = PathBuf::from(PROBE_NAME);
    match reactor.run(Op::Remove { path: path.clone() }).await {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let (file, _) = reactor.open(&path, OpenMode::CreateNew).await?;
    match fill(reactor, file, file_bytes, blocks, group).await {
        Ok(()) => Ok(file),
        Err(error) => {
            reactor.run(Op::Close { file }).await?;
            Err(error)
        }
    }
}

async fn fill(
    reactor: &Reactor,
    file: FileId,
    file_bytes: u64,
    blocks: Blocks,
    group: &ChunkView,
) -> io::Result<()> {
    reactor.run(Op::Allocate { file, len: file_bytes }).await?;
    if blocks == Blocks::Fresh {
        return reactor.run(Op::Sync { file }).await;
    }
    let mut position = 0;
    while position < file_bytes {
        let len = (file_bytes - position).min(u64::from(GROUP_BYTES_MAX));
        let buf = Buffer::View(group.slice(0..len as usize));
        reactor.run(Op::Write { file, position, buf, durability: Durability::Volatile }).await?;
        position += len;
    }
    reactor.run(Op::Sync { file }).await
}

fn remove_file(reactor: &Reactor) {
    match reactor.block_on(reactor.run(Op::Remove { path: PROBE_NAME.into() })) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            tracing::warn!(%error, "could not remove {PROBE_NAME}; the next probe removes it");
        }
        _ => {}
    }
}

fn summary(mut taken_ns: Vec<u64>, elapsed_ns: u64) -> Slice {
    let commits_per_s = taken_ns.len() as f64 * 1e9 / elapsed_ns.max(1) as f64;
    if taken_ns.len() > 4 * WARM_UP {
        taken_ns.drain(..WARM_UP);
    }
    taken_ns.sort_unstable();
    Slice { taken_ns, commits_per_s }
}

#[cfg(test)]
mod tests {
    use thalweg_io::CommitStrategy;
    use thalweg_io::boot::BackendKind;

    use super::*;

    #[test]
    fn percentiles_are_values_that_were_measured() {
        let slice = summary((0..1002).rev().collect(), 1_000_000);
        // The first two are the warm-up: 1001 and 1000.
        assert_eq!(slice.taken_ns.len(), 1000);
        let at = |per_mille| percentile(&slice.taken_ns, per_mille);
        assert_eq!((at(500), at(990), at(999), at(1000)), (499, 989, 998, 999));
        assert!((slice.commits_per_s - 1_002_000.0).abs() < 1.0);
        let slice = summary(vec![7, 5], 10);
        assert_eq!((percentile(&slice.taken_ns, 500), percentile(&slice.taken_ns, 999)), (5, 7));
        assert_eq!(percentile(&[], 500), 0);
    }

    #[test]
    fn every_strategy_commits_and_no_file_is_left() {
        let dir = tempfile::tempdir().unwrap();
        for kind in [BackendKind::Uring, BackendKind::Blocking] {
            let switch = Switch::open(kind, dir.path(), CommitStrategy::Dsync, &[]).unwrap();
            let mut bench = Bench::make(switch, 1 << 20, Blocks::Written).unwrap();
            for strategy in bench.switch.strategies() {
                for (polls, bytes, in_flight) in [(true, 4096, 1), (false, GROUP_BYTES_MAX, 4)] {
                    let (way, load) = (Way { strategy: *strategy, polls }, Load { bytes, in_flight });
                    let slice = bench.run(way, load, 0, 9).unwrap().unwrap();
                    let fastest = slice.taken_ns.first();
                    assert!(slice.taken_ns.len() >= 7 && fastest > Some(&0), "{way:?} {load:?}: {slice:?}");
                }
            }
            bench.remove();
        }
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
    }

    #[test]
    fn nobody_waits_for_reads_that_failed() {
        let dir = tempfile::tempdir().unwrap();
        let switch = Switch::open(BackendKind::Blocking, dir.path(), CommitStrategy::Dsync, &[]).unwrap();
        let reactor = switch.reactor();
        let mut bench = Bench::make(switch, 1 << 20, Blocks::Written).unwrap();
        reactor.block_on(reactor.run(Op::Close { file: bench.file })).unwrap();
        let way = Way { strategy: CommitStrategy::Dsync, polls: false };
        let read = bench.run_beside_reads(way, Load { bytes: 4096, in_flight: 0 }, u64::MAX, 0);
        assert!(read.is_err());
        bench.remove();
    }
}
