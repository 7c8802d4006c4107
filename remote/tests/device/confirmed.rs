//! What a successful `upload` or `close` confirms: the store alone has all that the log had at the call.

use std::collections::BTreeMap;

use bytes::Bytes;
use thalweg::{Engine, PartitionInfo, ReadFrom};
use thalweg_remote::Archive;

use crate::customers::{PROFILES, last_values};

pub(crate) struct Confirmed {
    partitions: Vec<PartitionInfo>,
    profiles_on_disk: BTreeMap<Bytes, Option<Bytes>>,
}

impl Confirmed {
    /// Call it before the upload. It reads only the disk.
    pub(crate) fn of(engine: &Engine) -> Confirmed {
        let described = engine.partitions().into_iter().map(|it| it.describe().wait().unwrap());
        // The cursors of subscriptions travel in the manifest.
        let partitions = Vec::from_iter(described.filter(|it| it.name != "shared/metadata"));
        let profiles = engine.partition(PROFILES).unwrap();
        let local_start = profiles.describe().wait().unwrap().local_start;
        Confirmed { partitions, profiles_on_disk: last_values(&profiles, ReadFrom::Offset(local_start)) }
    }

    pub(crate) fn check(&self, archive: &Archive) {
        let facts = |all: &[PartitionInfo]| {
            let facts = |it: &PartitionInfo| (it.log_start..it.log_end, it.config.store_retention);
            BTreeMap::from_iter(all.iter().map(|it| (it.name.clone(), facts(it))))
        };
        assert_eq!(facts(&archive.partitions().unwrap()), facts(&self.partitions));
        let stored = last_values(&archive.partition(PROFILES).unwrap(), ReadFrom::Earliest);
        for (key, value) in &self.profiles_on_disk {
            assert_eq!(&stored.get(key).cloned().flatten(), value, "{key:?}");
        }
    }
}
