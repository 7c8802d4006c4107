//! Maps names to partitions, across all shards of an engine.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::{Arc, RwLock, RwLockReadGuard, RwLockWriteGuard};

use thalweg_io::mutex::unpoisoned;

use crate::ids::PartitionId;
use crate::mailbox::request::ControlError;

/// The most names that `list` copies each time it takes the lock.
const LISTED_AT_ONCE: usize = 1000;

/// The state of a name that is in use or reserved.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Entry {
    /// The partition is being created on the shard with this index.
    Creating(usize),
    Known(PartitionId),
}

struct Names {
    by_name: BTreeMap<Arc<str>, Entry>,
    /// The number of names on each shard, including partitions that are being created.
    on_shard: Vec<usize>,
    /// The number of completed creations and deletions.
    version: u64,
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
    /// Creates an empty directory for `shards` shards.
    pub(crate) fn new(shards: usize) -> Directory {
        Directory(RwLock::new(Names { by_name: BTreeMap::new(), on_shard: vec![0; shards], version: 0 }))
    }

    fn read(&self) -> RwLockReadGuard<'_, Names> {
        unpoisoned(self.0.read())
    }

    fn write(&self) -> RwLockWriteGuard<'_, Names> {
        unpoisoned(self.0.write())
    }

    /// Reserves a name for a new partition, and picks the shard with the fewest partitions. Shards for which
    /// `serves` is true are preferred.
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

    pub(crate) fn version(&self) -> u64 {
        self.read().version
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
            // Lock for one page at a time: a shard that creates a partition needs the lock, and stalls.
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

/// A pending change to a name, which travels with the request that creates or deletes its partition.
pub(crate) struct Naming {
    directory: Arc<Directory>,
    name: Arc<str>,
    gives: bool,
}

impl Naming {
    /// Prepares to free `name` once its partition is deleted.
    pub(crate) fn taken(directory: &Arc<Directory>, name: Arc<str>) -> Naming {
        Naming { directory: directory.clone(), name, gives: false }
    }

    pub(crate) fn name(&self) -> &Arc<str> {
        &self.name
    }

    /// Keeps the name reserved when the outcome of a creation is unknown until the log is reopened. Reusing
    /// the name could leave two partitions with one name, and the log would then fail to open.
    pub(crate) fn leave_open(mut self) {
        self.gives = false;
    }

    /// Applies the change once the partition has been created or deleted.
    pub(crate) fn done(self, partition: PartitionId) {
        let mut names = self.directory.write();
        names.version += 1;
        if self.gives {
            names.insert(self.name.clone(), Entry::Known(partition));
        } else if names.by_name.get(&self.name) == Some(&Entry::Known(partition)) {
            names.remove(&self.name);
        }
    }
}

impl Drop for Naming {
    /// Frees the reserved name if the partition was not created.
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
