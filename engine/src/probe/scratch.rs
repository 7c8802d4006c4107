//! The scratch file that a probe commits to, and the loop that times those commits.

use std::collections::VecDeque;
use std::io;
use std::time::Duration;

use thalweg_io::{
    Backend, Buffer, ChunkView, Durability, FileId, Nanos, Op, OpenMode, Pending, Reactor, Region,
};

use crate::probe::reads::Reads;

/// The name of the scratch file. It is removed when the probe ends, and again when the next probe begins.
pub const PROBE_NAME: &str = "PROBE.tmp";

/// The largest group that can be measured.
pub(super) const GROUP_BYTES_MAX: u32 = 1 << 20;
/// The first commits of a trial, which are discarded: the first io_uring worker has to start, and the device
/// may have been asleep.
const WARM_UP: usize = 2;
/// The steps that background tasks may run between two checks for completed commits.
const TASK_STEPS: usize = 16;
/// How long the thread polls before it sleeps, ns. This is longer than a scheduler tick, so that a commit
/// that waits for a tick is detected. A shard polls only for `threads.poll_us`.
const POLL_NS: u64 = 12_000_000;

/// The size and number of the commit groups in a measurement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Load {
    /// The size of each group.
    pub bytes: u32,
    /// The number of groups in flight at once.
    pub in_flight: u8,
}

impl Load {
    /// The smallest group, one at a time.
    pub const SMALLEST: Load = Load { bytes: 4096, in_flight: 1 };
}

/// The state of the blocks before a commit writes them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Blocks {
    /// Already written, like the blocks of a WAL file.
    Written,
    /// Allocated but unwritten, so each commit also updates file system metadata. Each block is used once.
    Fresh,
}

/// The commits of one uninterrupted run.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Trial {
    /// From submission to completion, in ascending order.
    pub latencies_ns: Vec<u64>,
    pub commits_per_s: f64,
}

impl Trial {
    fn new(mut latencies_ns: Vec<u64>, elapsed_ns: u64) -> Trial {
        let commits_per_s = latencies_ns.len() as f64 * 1e9 / elapsed_ns.max(1) as f64;
        if latencies_ns.len() > 4 * WARM_UP {
            latencies_ns.drain(..WARM_UP);
        }
        latencies_ns.sort_unstable();
        Trial { latencies_ns, commits_per_s }
    }
}

/// The nearest-rank percentile of sorted values, given in thousandths; 0 if there are no values.
pub(super) fn percentile(ascending: &[u64], per_mille: usize) -> u64 {
    let rank = (ascending.len() * per_mille).div_ceil(1000).max(1);
    ascending.get(rank - 1).copied().unwrap_or(0)
}

/// A file that is laid out like a WAL file. Dropping it removes it.
pub(super) struct ScratchFile {
    reactor: Reactor,
    file: FileId,
    file_bytes: u64,
    blocks: Blocks,
    /// The bytes to write, in the same kind of memory as real commit groups.
    group: ChunkView,
    position: u64,
}

impl ScratchFile {
    /// Creates the file, and fills it unless its blocks are to be fresh.
    ///
    /// # Errors
    /// An I/O error.
    pub(super) fn create(reactor: Reactor, file_bytes: u64, blocks: Blocks) -> io::Result<ScratchFile> {
        let group = random_group(&reactor)?;
        remove(&reactor)?;
        let (file, _) = reactor.block_on(reactor.open(PROBE_NAME, OpenMode::CreateNew))?;
        let scratch = ScratchFile { reactor, file, file_bytes, blocks, group, position: 0 };
        scratch.run(Op::Allocate { file, len: file_bytes })?;
        if blocks == Blocks::Written {
            for position in (0..file_bytes).step_by(GROUP_BYTES_MAX as usize) {
                let len = (file_bytes - position).min(GROUP_BYTES_MAX.into());
                scratch.run(scratch.write(position, len, Durability::Volatile))?;
            }
        }
        scratch.run(Op::Sync { file })?;
        Ok(scratch)
    }

    pub(super) fn now(&self) -> Nanos {
        self.reactor.now()
    }

    /// Commits for about `time`, and at least `commits_min` times, unless fresh blocks run out.
    ///
    /// # Errors
    /// An I/O error, returned once all operations in flight have completed.
    pub(super) fn commit_for(
        &mut self,
        time: Duration,
        commits_min: usize,
        load: Load,
        polls: bool,
    ) -> io::Result<Trial> {
        let start = self.now();
        let mut in_flight: VecDeque<(Nanos, Pending)> = VecDeque::new();
        let (mut latencies_ns, mut error, mut idle_since) = (Vec::new(), None, None);
        loop {
            let mut busy = self.reactor.poll_io() | (self.reactor.run_tasks(TASK_STEPS) > 0);
            while let Some((submitted, pending)) = in_flight.front_mut() {
                let Some(completion) = pending.try_take() else { break };
                latencies_ns.push(self.now().since(*submitted));
                error = error.or(completion.result.err());
                in_flight.pop_front();
                busy = true;
            }
            let is_late = Duration::from_nanos(self.now().since(start)) >= time;
            let stops = error.is_some() || (is_late && latencies_ns.len() >= commits_min);
            while !stops && in_flight.len() < usize::from(load.in_flight) && self.has_blocks(load) {
                in_flight.push_back((self.now(), self.start_commit(load)));
                busy = true;
            }
            // A load without commits keeps running for the reads, unless they have failed.
            if in_flight.is_empty() && (stops || load.in_flight > 0 || !self.reactor.has_tasks()) {
                return error.map_or_else(|| Ok(Trial::new(latencies_ns, self.now().since(start))), Err);
            }
            if busy {
                idle_since = None;
            } else {
                self.wait(polls, &mut idle_since);
            }
        }
    }

    /// Like [`commit_for`](Self::commit_for), with concurrent random reads of the file. Also returns the
    /// bytes read per second. If `load.in_flight` is 0, only the reads run.
    ///
    /// # Errors
    /// An I/O error, returned once all operations in flight have completed.
    pub(super) fn commit_and_read_for(
        &mut self,
        time: Duration,
        commits_min: usize,
        load: Load,
        polls: bool,
    ) -> io::Result<(Trial, f64)> {
        let start = self.now();
        let reads = Reads::start(&self.reactor, self.file, self.file_bytes);
        let trial = self.commit_for(time, commits_min, load, polls);
        let bytes = reads.stop()?;
        Ok((trial?, bytes as f64 * 1e9 / self.now().since(start).max(1) as f64))
    }

    /// Waits for a completion, by polling as a shard does when it expects one soon, or by sleeping.
    fn wait(&self, polls: bool, idle_since: &mut Option<Nanos>) {
        let now = self.now();
        if polls && now.since(*idle_since.get_or_insert(now)) < POLL_NS {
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

    fn start_commit(&mut self, load: Load) -> Pending {
        let len = u64::from(load.bytes);
        let position = if self.position + len > self.file_bytes { 0 } else { self.position };
        self.position = position + len;
        self.reactor.start(self.write(position, len, Durability::Durable))
    }

    fn write(&self, position: u64, len: u64, durability: Durability) -> Op {
        let buf = Buffer::View(self.group.slice(0..len as usize));
        Op::Write { file: self.file, position, buf, durability }
    }

    fn run(&self, op: Op) -> io::Result<()> {
        self.reactor.block_on(self.reactor.run(op))
    }
}

impl Drop for ScratchFile {
    fn drop(&mut self) {
        if let Err(error) = self.run(Op::Close { file: self.file }) {
            tracing::debug!(%error, "could not close {PROBE_NAME}");
        }
        if let Err(error) = remove(&self.reactor) {
            tracing::warn!(%error, "could not remove {PROBE_NAME}; the next probe removes it");
        }
    }
}

/// The largest group, in registered memory. Its bytes are random, because some devices skip storing zeros.
fn random_group(reactor: &Reactor) -> io::Result<ChunkView> {
    let region = Region::new(GROUP_BYTES_MAX as usize, 1)?;
    reactor.with_backend(|backend| backend.register(&region));
    let mut writer = region.take().ok_or(io::ErrorKind::OutOfMemory)?;
    let mut bits = reactor.random() | 1;
    for word in writer.spare().as_chunks_mut().0 {
        bits = bits.wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(23);
        *word = bits.to_le_bytes();
    }
    Ok(writer.publish(GROUP_BYTES_MAX as usize))
}

/// Removes the scratch file, if there is one.
fn remove(reactor: &Reactor) -> io::Result<()> {
    match reactor.block_on(reactor.run(Op::Remove { path: PROBE_NAME.into() })) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

#[cfg(test)]
mod tests {
    use thalweg_io::{BlockingBackend, CommitStrategy};

    use super::*;

    fn create(dir: &tempfile::TempDir, file_bytes: u64, blocks: Blocks) -> ScratchFile {
        let backend = BlockingBackend::open(dir.path(), CommitStrategy::Dsync).unwrap();
        ScratchFile::create(Reactor::new(backend).erased(), file_bytes, blocks).unwrap()
    }

    #[test]
    fn percentiles_are_values_that_were_measured() {
        let trial = Trial::new((0..1002).rev().collect(), 1_000_000);
        // The first two are the warm-up: 1001 and 1000.
        assert_eq!(trial.latencies_ns.len(), 1000);
        let at = |per_mille| percentile(&trial.latencies_ns, per_mille);
        assert_eq!((at(500), at(990), at(999), at(1000)), (499, 989, 998, 999));
        assert!((trial.commits_per_s - 1_002_000.0).abs() < 1.0);
        let trial = Trial::new(vec![7, 5], 10);
        assert_eq!((percentile(&trial.latencies_ns, 500), percentile(&trial.latencies_ns, 999)), (5, 7));
        assert_eq!(percentile(&[], 500), 0);
    }

    #[test]
    fn fresh_blocks_are_used_once() {
        let dir = tempfile::tempdir().unwrap();
        let mut file = create(&dir, 12 << 12, Blocks::Fresh);
        let mut count =
            || file.commit_for(Duration::MAX, 1, Load::SMALLEST, false).unwrap().latencies_ns.len();
        // Two of the twelve are the warm-up.
        assert_eq!((count(), count()), (10, 0));
    }

    #[test]
    fn failed_reads_end_the_trial() {
        let dir = tempfile::tempdir().unwrap();
        let mut file = create(&dir, 1 << 20, Blocks::Written);
        file.run(Op::Close { file: file.file }).unwrap();
        assert!(
            file.commit_and_read_for(Duration::MAX, 0, Load { bytes: 4096, in_flight: 0 }, false).is_err()
        );
    }
}
