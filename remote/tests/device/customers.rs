//! Customers, each with a partition and a key in a compacted one. An erased customer must never return.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use thalweg::detail::EraseOptions;
use thalweg::{Engine, Partition, PartitionConfig, ReadFrom, Record};
use thalweg_remote::{Archive, upload};

pub(crate) const PROFILES: &str = "profiles";
const ACCOUNTS: &str = "account/";
const COMPACTING: EraseOptions = EraseOptions { compact: true, keep_tombstones: false };

/// Each key's last value. None for a tombstone.
pub(crate) fn last_values(partition: &Partition, from: ReadFrom) -> BTreeMap<Bytes, Option<Bytes>> {
    let records = partition.read(from).to_end().records().map(Result::unwrap);
    records.map(|(_, record)| (record.key.unwrap(), record.value)).collect()
}

#[derive(Default)]
pub(crate) struct Customers {
    created: u32,
    erased: BTreeSet<String>,
}

impl Customers {
    /// Leaves a long range of offsets without records at the start of the profiles.
    pub(crate) fn compact_history(engine: Engine) {
        let profiles = engine.create(PROFILES, PartitionConfig::default().with_compact(true)).unwrap();
        for round in 0..40 {
            let versions = (0..100).map(|it| Record::new(format!("{round} {it}")).with_key("firmware"));
            profiles.append_blocking(Vec::from_iter(versions)).unwrap();
        }
        engine.erase(COMPACTING).unwrap();
        engine.close().unwrap();
    }

    pub(crate) fn add(&mut self, engine: &Engine) {
        self.created += 1;
        let name = format!("{ACCOUNTS}{}", self.created);
        engine.create(&name, PartitionConfig::default()).unwrap().append_blocking("an order").unwrap();
        let profile = Record::new("an address").with_key(name);
        engine.partition(PROFILES).unwrap().append_blocking(profile).unwrap();
    }

    pub(crate) fn erase_oldest(&mut self, engine: &Engine) {
        let accounts = engine.partitions().into_iter().filter(|it| it.name().starts_with(ACCOUNTS));
        let Some(account) = accounts.min_by_key(Partition::id) else { return };
        let name = account.name().to_owned();
        engine.delete(&name).unwrap();
        engine.partition(PROFILES).unwrap().append_blocking(Record::tombstone(name.clone())).unwrap();
        engine.erase(COMPACTING).unwrap();
        self.erased.insert(name);
    }

    /// Decides the accounts that a takeover has left undecided.
    pub(crate) fn decide(&self, engine: &Engine) {
        for account in engine.partitions().iter().filter(|it| it.name().starts_with(ACCOUNTS)) {
            if account.describe().wait().unwrap().config.tiered {
                continue;
            }
            let refusal = upload(engine).unwrap_err().to_string();
            assert!(refusal.contains(account.name()), "{refusal}");
            if self.erased.contains(account.name()) {
                engine.delete(account.name()).unwrap();
            } else {
                account.configure(PartitionConfig::default().with_tiered(true)).wait().unwrap();
            }
        }
    }

    pub(crate) fn check_erased(&self, profiles: &Partition) {
        for record in profiles.read(ReadFrom::Earliest).to_end().records() {
            let key = String::from_utf8(record.unwrap().1.key.unwrap().to_vec()).unwrap();
            assert!(!self.erased.contains(&key), "the profile of {key} has returned");
        }
    }

    pub(crate) fn check_store(&self, archive: &Archive) {
        for info in archive.partitions().unwrap() {
            assert!(!self.erased.contains(&info.name), "{} has returned", info.name);
            if info.name == PROFILES {
                self.check_erased(&archive.partition(PROFILES).unwrap());
            }
        }
    }
}
