//! The key-value machine on redb's B-tree.

use std::io::Read;
use std::ops::{Bound, RangeBounds};
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use redb::{
    Database, Durability, ReadOnlyTable, ReadableDatabase, ReadableTable, ReadableTableMetadata,
    TableDefinition, WriteTransaction,
};
use thalweg_io::descriptors::reserve_stdio;

use crate::encoding::{decode, encode};
use crate::kv::command::{Table, run_all};
use crate::kv::pairs::{read_pairs, write_pairs};
use crate::kv::{KeyRange, Query};
use crate::{Application, Applied, Entry, Error, Result, SnapshotSource};

type Definition = TableDefinition<'static, &'static [u8], &'static [u8]>;

const PAIRS: Definition = TableDefinition::new("pairs");
const RAFT: Definition = TableDefinition::new("raft");
const APPLIED_KEY: &[u8] = b"applied";
/// redb's own default is 1 GiB.
const CACHE_BYTES: usize = 64 << 20;

/// A key-value machine on disk. Clones share their state, so one can be kept for queries.
///
/// Applying entries does not sync, because the log has them. After a crash the machine is where it was at its
/// last snapshot or [`sync`](Application::sync).
#[derive(Clone, Debug)]
pub struct RedbMachine(Arc<Database>);

fn failed(error: impl Into<redb::Error>) -> Error {
    Error::application(error.into())
}

impl RedbMachine {
    /// Opens the file at `path`, or creates it.
    ///
    /// # Errors
    /// [`Error::Application`].
    pub fn open(path: impl AsRef<Path>) -> Result<RedbMachine> {
        reserve_stdio();
        let opened = Database::builder().set_cache_size(CACHE_BYTES).create(path.as_ref());
        let named = |error| Error::application(format!("{}: {error}", path.as_ref().display()));
        RedbMachine::with_database(opened.map_err(named)?)
    }

    /// Uses the tables `pairs` and `raft` of a database with settings of your own.
    ///
    /// # Errors
    /// [`Error::Application`].
    pub fn with_database(database: Database) -> Result<RedbMachine> {
        let machine = RedbMachine(Arc::new(database));
        let create = |writing: &WriteTransaction, table| writing.open_table(table).map(drop).map_err(failed);
        machine.write(Durability::None, None, |writing| create(writing, PAIRS).and(create(writing, RAFT)))?;
        Ok(machine)
    }

    fn read(&self, table: Definition) -> Result<ReadOnlyTable<&'static [u8], &'static [u8]>> {
        self.0.begin_read().map_err(failed)?.open_table(table).map_err(failed)
    }

    /// Makes a change and stores `applied`, in one transaction.
    fn write<T>(
        &self,
        durability: Durability,
        applied: Option<&Applied>,
        change: impl FnOnce(&WriteTransaction) -> Result<T>,
    ) -> Result<T> {
        let mut writing = self.0.begin_write().map_err(failed)?;
        // Otherwise opening after a crash reads the whole file.
        writing.set_quick_repair(matches!(durability, Durability::Immediate));
        writing.set_durability(durability).map_err(failed)?;
        let result = change(&writing)?;
        if let Some(applied) = applied {
            writing.open_table(RAFT).map_err(failed)?.set(APPLIED_KEY.into(), Some(encode(applied)))?;
        }
        writing.commit().map_err(failed)?;
        Ok(result)
    }
}

impl Table for redb::Table<'_, &'static [u8], &'static [u8]> {
    fn has(&self, key: &[u8], value: Option<&[u8]>) -> Result<bool> {
        Ok(self.get(key).map_err(failed)?.as_ref().map(|found| found.value()) == value)
    }

    fn set(&mut self, key: Bytes, value: Option<Bytes>) -> Result<()> {
        match value {
            Some(value) => self.insert(&key[..], &value[..]).map(drop).map_err(failed),
            None => self.remove(&key[..]).map(drop).map_err(failed),
        }
    }
}

impl Application for RedbMachine {
    fn applied(&self) -> Result<Option<Applied>> {
        let table = self.read(RAFT)?;
        let stored = table.get(APPLIED_KEY).map_err(failed)?;
        stored.map(|stored| decode("the applied index", stored.value())).transpose()
    }

    fn apply(&mut self, commands: &[Entry], applied: &Applied) -> Result<Vec<Bytes>> {
        self.write(Durability::None, Some(applied), |writing| {
            run_all(&mut writing.open_table(PAIRS).map_err(failed)?, commands)
        })
    }

    fn snapshot(&self) -> Result<SnapshotSource> {
        let table = self.read(PAIRS)?;
        Ok(Box::new(move |out| {
            write_pairs(out, table.len().map_err(failed)?, |write| {
                table.iter().map_err(failed)?.try_for_each(|pair| {
                    let (key, value) = pair.map_err(failed)?;
                    write(key.value(), value.value())
                })
            })
        }))
    }

    fn check_snapshot(&self, data: &mut dyn Read) -> Result<()> {
        read_pairs(data, |_, _| Ok(()))
    }

    fn restore(&mut self, data: &mut dyn Read, applied: &Applied) -> Result<()> {
        self.write(Durability::Immediate, Some(applied), |writing| {
            writing.delete_table(PAIRS).map_err(failed)?;
            let mut table = writing.open_table(PAIRS).map_err(failed)?;
            read_pairs(data, |key, value| table.set(key, Some(value)))
        })
    }

    fn sync(&mut self) -> Result<()> {
        self.write(Durability::Immediate, None, |_| Ok(()))
    }
}

impl Query for RedbMachine {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>> {
        Ok(self.read(PAIRS)?.get(key).map_err(failed)?.map(|found| Bytes::copy_from_slice(found.value())))
    }

    fn range(&self, range: KeyRange<'_>, limit: usize) -> Result<Vec<(Bytes, Bytes)>> {
        let (table, mut found) = (self.read(PAIRS)?, Vec::new());
        for pair in table.range((range.0, Bound::Unbounded)).map_err(failed)?.take(limit) {
            let (key, value) = pair.map_err(failed)?;
            if !RangeBounds::<[u8]>::contains(&range, key.value()) {
                break;
            }
            found.push((Bytes::copy_from_slice(key.value()), Bytes::copy_from_slice(value.value())));
        }
        Ok(found)
    }
}
