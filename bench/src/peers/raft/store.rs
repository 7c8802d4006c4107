//! Thalweg's side: a `RaftStore` on an engine.

use std::collections::VecDeque;
use std::io::Write;
use std::sync::Mutex;
use std::time::Duration;

use thalweg::{Config, Engine};
use thalweg_raft::{Applied, Bytes, Entry, GroupLog, HardState, RaftStore, Saving};

use super::writers::{Logs, TERM, VOTE, batches};
use crate::Result;
use crate::bench::{await_regrouping, quiet};
use crate::peers::load::Load;

/// Batches in flight while filling: 16 MiB, well below the default `limits.queue_bytes_max`.
const IN_FLIGHT_MAX: usize = 256;
/// A snapshot's data is not read on opening, so its size does not matter here.
const SNAPSHOT_BYTES: usize = 4096;

pub(super) struct Store {
    groups: Vec<Group>,
    engine: Engine,
}

struct Group {
    log: GroupLog,
    /// Held while a save starts, so that concurrent writers keep the indexes consecutive.
    order: Mutex<()>,
}

impl Store {
    /// Opens or creates the engine, the store and `groups` groups.
    pub(super) fn open(config: &Config, groups: usize) -> Result<Store> {
        let engine = Engine::open(config.clone())?;
        let logs = RaftStore::open(engine.log())?.groups(0..groups as u64)?;
        let groups = logs.into_iter().map(|log| Group { log, order: Mutex::new(()) }).collect();
        Ok(Store { groups, engine })
    }

    pub(super) fn prepare(&self) -> Result<()> {
        self.engine.prepare().wait()?;
        Ok(())
    }

    /// Gives each new group `entries_each` committed entries.
    pub(super) fn fill(&self, entries_each: u64) -> Result<()> {
        let load = Load::idle();
        let mut in_flight: VecDeque<Saving> = VecDeque::new();
        for (group, indexes) in batches(self.groups.len(), entries_each) {
            let state = HardState::new(TERM, VOTE, indexes.end - 1);
            let entry = |index: u64| Entry::new(TERM, index, load.record(index as usize).to_vec());
            let entries: Vec<Entry> = indexes.map(entry).collect();
            in_flight.push_back(self.groups[group].log.start_save(Some(state), &entries)?);
            let excess = in_flight.len().saturating_sub(IN_FLIGHT_MAX);
            in_flight.drain(..excess).try_for_each(Saving::wait)?;
        }
        in_flight.into_iter().try_for_each(Saving::wait)?;
        self.settle(Duration::ZERO)
    }

    /// Takes a snapshot at the end of each group, and compacts all entries, which must be committed.
    pub(super) fn compact(&self) -> Result<()> {
        for Group { log, .. } in &self.groups {
            let (mut writer, last) = (log.snapshot_writer()?, log.last_index());
            writer.write_all(&[0; SNAPSHOT_BYTES])?;
            log.save_snapshot(&writer.finish(Applied::new(TERM, last, Bytes::new()))?)?;
            log.compact(last)?;
        }
        Ok(())
    }

    /// The entries ever saved to all groups, compacted or not.
    pub(super) fn entries(&self) -> u64 {
        self.groups.iter().map(|group| group.log.last_index()).sum()
    }

    pub(super) fn close(self) -> Result<()> {
        drop(self.groups);
        Ok(self.engine.close()?)
    }
}

impl Logs for Store {
    fn save(&self, group: usize, record: &[u8]) -> Result<()> {
        let (Group { log, order }, data) = (&self.groups[group], record.to_vec());
        // As `GroupLog::save`, but the writers of one group take their indexes under a lock.
        let saving = thalweg::internal::burst_blocking(|| {
            let _order = order.lock().map_err(|_| "a writer panicked")?;
            let last = log.last_index();
            let state = HardState::new(TERM, VOTE, last);
            Result::Ok(log.start_save(Some(state), &[Entry::new(TERM, last + 1, data)])?)
        })?;
        Ok(saving.wait()?)
    }

    fn settle(&self, after: Duration) -> Result<()> {
        await_regrouping(self.engine.log(), after)?;
        quiet(self.engine.log())
    }
}
