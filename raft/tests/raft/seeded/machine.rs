//! The machines of the seeded runs: in memory, or redb on a file that loses what was not synced.

use std::collections::BTreeMap;
use std::io::Read;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use redb::{BackendError, Database, StorageBackend};
use thalweg_raft::kv::{KeyRange, MemoryMachine, Query, RedbMachine};
use thalweg_raft::{Application, Applied, Bytes, Entry, Result, SnapshotSource};

type Image = Arc<Mutex<Vec<u8>>>;

#[derive(Debug)]
struct File {
    cached: Mutex<Vec<u8>>,
    synced: Image,
    has_power: Arc<AtomicBool>,
}

impl StorageBackend for File {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(self.cached.lock().unwrap().len() as u64)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        out.copy_from_slice(&self.cached.lock().unwrap()[offset as usize..][..out.len()]);
        Ok(())
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        let (mut cached, mut resized) = (self.cached.lock().unwrap(), vec![0; len as usize]);
        let kept = cached.len().min(resized.len());
        resized[..kept].copy_from_slice(&cached[..kept]);
        *cached = resized;
        Ok(())
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        if self.has_power.load(Ordering::Relaxed) {
            self.synced.lock().unwrap().clone_from(&self.cached.lock().unwrap());
        }
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        self.cached.lock().unwrap()[offset as usize..][..data.len()].copy_from_slice(data);
        Ok(())
    }
}

trait Inner: Application + Query {}
impl<A: Application + Query> Inner for A {}

/// Dropping it cuts its power first, so that redb can't close in good order.
pub(super) struct Machine(Box<dyn Inner>, Arc<AtomicBool>);

impl Drop for Machine {
    fn drop(&mut self) {
        self.1.store(false, Ordering::Relaxed);
    }
}

/// The nodes' files; none if the machines are in memory.
pub(super) struct Disks(Option<BTreeMap<u64, Image>>);

impl Disks {
    pub(super) fn new(uses_redb: bool) -> Disks {
        Disks(uses_redb.then(BTreeMap::new))
    }

    pub(super) fn machine(&mut self, id: u64) -> Machine {
        let has_power = Arc::new(AtomicBool::new(true));
        let Some(images) = &mut self.0 else { return Machine(Box::new(MemoryMachine::default()), has_power) };
        let synced = images.entry(id).or_default().clone();
        let cached = Mutex::new(synced.lock().unwrap().clone());
        let database =
            Database::builder().create_with_backend(File { cached, synced, has_power: has_power.clone() });
        Machine(Box::new(RedbMachine::with_database(database.unwrap()).unwrap()), has_power)
    }
}

impl Application for Machine {
    fn applied(&self) -> Result<Option<Applied>> {
        self.0.applied()
    }

    fn apply(&mut self, commands: &[Entry], applied: &Applied) -> Result<Vec<Bytes>> {
        self.0.apply(commands, applied)
    }

    fn snapshot(&self) -> Result<SnapshotSource> {
        self.0.snapshot()
    }

    fn restore(&mut self, data: &mut dyn Read, applied: &Applied) -> Result<()> {
        self.0.restore(data, applied)
    }

    fn sync(&mut self) -> Result<()> {
        self.0.sync()
    }
}

impl Query for Machine {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>> {
        self.0.get(key)
    }

    fn range(&self, range: KeyRange<'_>, limit: usize) -> Result<Vec<(Bytes, Bytes)>> {
        self.0.range(range, limit)
    }
}
