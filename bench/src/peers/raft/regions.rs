//! raft-engine's side: a region for each group, with the hard state under a key of that region.

use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::{Condvar, Mutex};

use protobuf::descriptor::UninterpretedOption;
use raft_engine::{Config, Engine, LogBatch, ReadableSize};

use super::writers::{Logs, TERM, VOTE, batches};
use crate::Result;
use crate::peers::load::{Load, RECORD_BYTES};
use crate::peers::raft_engine::{Entries, FILE_BYTES, Files, PREFILLED_BYTES, entry};

const STATE_KEY: &[u8] = b"state";
const PANICKED: &str = "a writer panicked";

/// Opens or creates the engine in `dir`.
pub(super) fn open(dir: &Path, files: Files, is_quick: bool) -> Result<Engine> {
    let config = files.config(dir, if is_quick { 2 * FILE_BYTES } else { PREFILLED_BYTES });
    // The entries are random, so compressing combined writes would only cost time.
    Ok(Engine::open(Config { batch_compression_threshold: ReadableSize(0), ..config })?)
}

/// Gives each new group `entries_each` entries. They are durable once the engine is dropped.
pub(super) fn fill(engine: &Engine, groups: usize, entries_each: u64) -> Result<()> {
    let load = Load::idle();
    batches(groups, entries_each)
        .try_for_each(|(group, indexes)| write_unsynced(engine, &load, group, indexes))
}

/// The entries of all groups that have a hard state.
pub(super) fn entries(engine: &Engine, groups: usize) -> u64 {
    let with_state = (0..groups).map(region).filter(|region| engine.get(*region, STATE_KEY).is_some());
    with_state.filter_map(|region| engine.last_index(region)).sum()
}

fn region(group: usize) -> u64 {
    group as u64 + 1
}

fn write_unsynced(engine: &Engine, load: &Load, group: usize, indexes: Range<u64>) -> Result<()> {
    let entries: Vec<_> = indexes.map(|index| entry(index, load.record(index as usize))).collect();
    write(engine, group, &entries, false)
}

/// Writes consecutive entries, with a hard state that commits all but the last.
fn write(engine: &Engine, group: usize, entries: &[UninterpretedOption], sync: bool) -> Result<()> {
    let commit = entries.last().map_or(0, |last| last.get_positive_int_value() - 1);
    let state = [TERM, VOTE, commit].map(u64::to_le_bytes).concat();
    let mut batch = LogBatch::with_capacity(2);
    batch.add_entries::<Entries>(region(group), entries)?;
    batch.put(region(group), STATE_KEY.to_vec(), state)?;
    engine.write(&mut batch, sync)?;
    Ok(())
}

/// raft-engine, for any number of writers per group.
///
/// Its `write` blocks, and does not keep concurrent writes to one region in order. A lock around it would
/// allow only one entry per sync. So, as in a Raft node, the entries that arrive during a region's write are
/// combined into its next write. Different regions write concurrently, and the engine groups their syncs.
pub(super) struct Regions {
    engine: Engine,
    /// For each group, with a signal for the end of a write.
    queues: Vec<(Mutex<Queue>, Condvar)>,
}

#[derive(Default)]
struct Queue {
    /// The last index given out, and the last one that is durable.
    last: u64,
    durable: u64,
    pending: Vec<UninterpretedOption>,
    is_writing: bool,
    is_failed: bool,
}

impl Regions {
    pub(super) fn new(engine: Engine, files: Files, groups: usize) -> Result<Regions> {
        if files == Files::Prefilled {
            // The file in use after opening is not prefilled. Fill it through a region that no writer uses.
            let load = Load::idle();
            for (_, indexes) in batches(1, FILE_BYTES / RECORD_BYTES as u64) {
                write_unsynced(&engine, &load, groups, indexes)?;
            }
        }
        let queue = |group: usize| {
            let last = engine.last_index(region(group)).unwrap_or(0);
            (Mutex::new(Queue { last, durable: last, ..Queue::default() }), Condvar::new())
        };
        let queues = (0..groups).map(queue).collect();
        Ok(Regions { engine, queues })
    }
}

impl Logs for Regions {
    fn save(&self, group: usize, record: &[u8]) -> Result<()> {
        let ((shared, written), mut own) = (&self.queues[group], entry(0, record));
        let mut queue = shared.lock().map_err(|_| PANICKED)?;
        queue.last += 1;
        let index = queue.last;
        own.set_positive_int_value(index);
        queue.pending.push(own);
        queue = written.wait_while(queue, |it| it.is_writing && it.durable < index).map_err(|_| PANICKED)?;
        if queue.durable >= index {
            return Ok(());
        }
        if queue.is_failed {
            return Err("an earlier write to raft-engine failed".into());
        }
        queue.is_writing = true;
        let (entries, last) = (std::mem::take(&mut queue.pending), queue.last);
        drop(queue);
        // raft-engine panics if a sync fails, which would leave the other writers waiting forever.
        let result = catch_unwind(AssertUnwindSafe(|| write(&self.engine, group, &entries, true)))
            .unwrap_or_else(|_| Err(PANICKED.into()));
        let mut queue = shared.lock().map_err(|_| PANICKED)?;
        queue.is_writing = false;
        if result.is_ok() {
            queue.durable = last;
        } else {
            queue.is_failed = true;
        }
        drop(queue);
        written.notify_all();
        result
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::peers::load::{Shape, WRITERS};

    #[test]
    fn concurrent_saves_to_one_group_are_all_stored() {
        let dir = tempfile::tempdir().unwrap();
        let reopen = || open(dir.path(), Files::Growing, true).unwrap();
        let regions = Regions::new(reopen(), Files::Growing, 1).unwrap();
        let load = Load::new(Shape::threads(WRITERS), Duration::from_millis(20));
        let saves = load.on_threads(|_, records| regions.save(0, records[0])).unwrap().records;
        drop(regions);
        assert_eq!(entries(&reopen(), 1), saves);
    }
}
