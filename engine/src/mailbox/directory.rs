//! Names to partitions, over all shards of an engine.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

use crate::ids::PartitionId;
use crate::mailbox::request::ControlError;

/// Names that are copied while the lock is held.
const LISTED_AT_ONCE: usize = 1000;

/// A name that is taken, or is being given.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Entry {
    /// On this shard.
    Creating(usize),
    Known(PartitionId),
}

struct Names {
    by_name: BTreeMap<Arc<str>, Entry>,
    /// Names on each shard, those in the making included.
    on_shard: Vec<usize>,
}

impl Names {
    fn insert(&mut self, name: Arc<str>, entry: Entry) -> Option<Entry> {
        let shard = self.shard_of(entry);
        self.on_shard[shard] += 1;
        let before = self.by_name.insert(name, entry);
        self.let_go(before);
        before
    }

    fn remove(&mut self, name: &str) {
        let before = self.by_name.remove(name);
        self.let_go(before);
    }

    fn let_go(&mut self, entry: Option<Entry>) {
        if let Some(entry) = entry {
            let shard = self.shard_of(entry);
            self.on_shard[shard] -= 1;
        }
    }

    fn shard_of(&self, entry: Entry) -> usize {
        match entry {
            Entry::Creating(shard) => shard,
            Entry::Known(id) => id.0 as usize % self.on_shard.len(),
        }
    }
}

/// The names of an engine's partitions.
pub(crate) struct Directory(RwLock<Names>);

impl Directory {
    /// Over so many shards, without names yet.
    pub(crate) fn new(shards: usize) -> Directory {
        Directory(RwLock::new(Names { by_name: BTreeMap::new(), on_shard: vec![0; shards] }))
    }

    fn read(&self) -> RwLockReadGuard<'_, Names> {
        self.0.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn write(&self) -> RwLockWriteGuard<'_, Names> {
        self.0.write().unwrap_or_else(PoisonError::into_inner)
    }

    /// Takes a name for a partition that is to be made, on the shard with the fewest of those that
    /// `serves` says take requests.
    pub(crate) fn reserve(
        self: &Arc<Self>,
        name: &str,
        serves: impl Fn(usize) -> bool,
    ) -> Result<(Naming, usize), ControlError> {
        let mut names = self.write();
        if names.by_name.contains_key(name) {
            return Err(ControlError::NameTaken(name.to_owned()));
        }
        let fewest = (0..names.on_shard.len()).min_by_key(|shard| (!serves(*shard), names.on_shard[*shard]));
        let shard = fewest.expect("a log has a shard");
        let name: Arc<str> = name.into();
        names.insert(name.clone(), Entry::Creating(shard));
        Ok((Naming { directory: self.clone(), name, gives: true }, shard))
    }

    /// Adds a partition found when opening. Returns false if the name is known already.
    pub(crate) fn add(&self, name: Arc<str>, id: PartitionId) -> bool {
        self.write().insert(name, Entry::Known(id)).is_none()
    }

    pub(crate) fn find(&self, name: &str) -> Option<(Arc<str>, PartitionId)> {
        let names = self.read();
        match names.by_name.get_key_value(name)? {
            (name, Entry::Known(id)) => Some((name.clone(), *id)),
            (_, Entry::Creating(_)) => None,
        }
    }

    pub(crate) fn list(&self) -> Vec<(Arc<str>, PartitionId)> {
        let (mut all, mut last) = (Vec::new(), None::<Arc<str>>);
        loop {
            // A shard that has made a partition waits for this lock, and its commits with it.
            let names = self.read();
            let after = last.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
            let mut page = names.by_name.range::<str, _>((after, Bound::Unbounded)).take(LISTED_AT_ONCE);
            let before = last.clone();
            for (name, entry) in &mut page {
                if let Entry::Known(id) = entry {
                    all.push((name.clone(), *id));
                }
                last = Some(name.clone());
            }
            if last == before {
                return all;
            }
        }
    }
}

/// A name that is on its way to a partition, or away from one, with the request for that.
pub(crate) struct Naming {
    directory: Arc<Directory>,
    name: Arc<str>,
    gives: bool,
}

impl Naming {
    /// Takes the name from the partition that has it, once that is deleted.
    pub(crate) fn taken(directory: &Arc<Directory>, name: Arc<str>) -> Naming {
        Naming { directory: directory.clone(), name, gives: false }
    }

    /// The name itself.
    pub(crate) fn name(&self) -> &Arc<str> {
        &self.name
    }

    /// Whether the partition was made shows when the log is opened again: until then nobody gets the name,
    /// for two partitions of one name would keep it from opening.
    pub(crate) fn leave_open(mut self) {
        self.gives = false;
    }

    /// The partition was made, or deleted.
    pub(crate) fn done(self, partition: PartitionId) {
        let mut names = self.directory.write();
        if self.gives {
            names.insert(self.name.clone(), Entry::Known(partition));
        } else if names.by_name.get(&self.name) == Some(&Entry::Known(partition)) {
            names.remove(&self.name);
        }
    }
}

impl Drop for Naming {
    /// A name that was not given is free again.
    fn drop(&mut self) {
        if !self.gives {
            return;
        }
        let mut names = self.directory.write();
        if matches!(names.by_name.get(&self.name), Some(Entry::Creating(_))) {
            names.remove(&self.name);
        }
    }
}

/// Checks a partition's name: 1 to `bytes_max` bytes, no control characters.
pub(crate) fn check_name(name: &str, bytes_max: u32) -> Result<(), ControlError> {
    let refuse = |rule: String| Err(ControlError::BadName { name: name.to_owned(), rule });
    if name.is_empty() || name.len() > bytes_max as usize {
        return refuse(format!("it must have 1 to {bytes_max} bytes"));
    }
    if name.chars().any(char::is_control) {
        return refuse("it must have no control characters".into());
    }
    Ok(())
}
