//! The key-value machine in memory.

use std::collections::BTreeMap;
use std::io::Read;
use std::ops::{Bound, RangeBounds};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use thalweg_io::mutex::lock;

use crate::kv::command::{Table, run_all};
use crate::kv::pairs::{read_pairs, write_pairs};
use crate::kv::{KeyRange, Query};
use crate::{Application, Applied, Entry, Result, SnapshotSource};

type Pairs = BTreeMap<Bytes, Bytes>;

/// A key-value machine that keeps nothing across a restart. Clones share their state.
#[derive(Clone, Debug, Default)]
pub struct MemoryMachine(Arc<Mutex<(Pairs, Option<Applied>)>>);

impl Table for Pairs {
    fn has(&self, key: &[u8], value: Option<&[u8]>) -> Result<bool> {
        Ok(self.get(key).map(|found| &found[..]) == value)
    }

    fn set(&mut self, key: Bytes, value: Option<Bytes>) -> Result<()> {
        match value {
            Some(value) => self.insert(key, value),
            None => self.remove(&key),
        };
        Ok(())
    }
}

impl Application for MemoryMachine {
    fn applied(&self) -> Result<Option<Applied>> {
        Ok(lock(&self.0).1.clone())
    }

    fn apply(&mut self, commands: &[Entry], applied: &Applied) -> Result<Vec<Bytes>> {
        let mut state = lock(&self.0);
        state.1 = Some(applied.clone());
        run_all(&mut state.0, commands)
    }

    fn snapshot(&self) -> Result<SnapshotSource> {
        let pairs = lock(&self.0).0.clone();
        Ok(Box::new(move |out| {
            write_pairs(out, pairs.len() as u64, |write| {
                pairs.iter().try_for_each(|(key, value)| write(key, value))
            })
        }))
    }

    fn check_snapshot(&self, data: &mut dyn Read) -> Result<()> {
        read_pairs(data, |_, _| Ok(()))
    }

    fn restore(&mut self, data: &mut dyn Read, applied: &Applied) -> Result<()> {
        let mut pairs = Pairs::new();
        read_pairs(data, |key, value| pairs.set(key, Some(value)))?;
        *lock(&self.0) = (pairs, Some(applied.clone()));
        Ok(())
    }
}

impl Query for MemoryMachine {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>> {
        Ok(lock(&self.0).0.get(key).cloned())
    }

    fn range(&self, range: KeyRange<'_>, limit: usize) -> Result<Vec<(Bytes, Bytes)>> {
        let state = lock(&self.0);
        // The map would panic on an end before the start.
        let from_start = state.0.range::<[u8], _>((range.0, Bound::Unbounded));
        let inside = from_start.take_while(|(key, _)| RangeBounds::<[u8]>::contains(&range, &key[..]));
        Ok(inside.take(limit).map(|(key, value)| (key.clone(), value.clone())).collect())
    }
}
