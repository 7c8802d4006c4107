//! Which groups this broker coordinates: in a cluster, those of the group partitions that it leads.

use std::sync::{PoisonError, RwLockReadGuard};

use kafka_protocol::ResponseError;

use super::store::load;
use super::table::{Groups, Shared};
use crate::metadata::{Found, Journal, JournalError};
use crate::topology::partition_of;

#[derive(Clone)]
pub(super) enum Partition {
    Elsewhere,
    Loading,
    Loaded(Journal),
}

impl Partition {
    /// Where a group is written, if this broker coordinates it.
    pub(super) fn of<'a>(all: &'a [Partition], group: &str) -> Result<&'a Journal, ResponseError> {
        match &all[partition_of(group) % all.len()] {
            Partition::Loaded(journal) if !journal.is_deposed() => Ok(journal),
            Partition::Loading => Err(ResponseError::CoordinatorLoadInProgress),
            _ => Err(ResponseError::NotCoordinator),
        }
    }
}

impl Shared {
    pub(super) fn partitions(&self) -> RwLockReadGuard<'_, Vec<Partition>> {
        self.partitions.read().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn check_coordinator(&self, group: &str) -> Result<(), ResponseError> {
        Partition::of(&self.partitions(), group).map(drop)
    }

    /// What a member is told whose request was dropped while it waited: the group has moved, or the broker is
    /// stopping.
    pub(super) fn why_dropped(&self, group: &str) -> ResponseError {
        match self.check_coordinator(group) {
            Ok(()) => ResponseError::CoordinatorNotAvailable,
            Err(_) => ResponseError::NotCoordinator,
        }
    }

    pub(super) fn journal(&self, group: &str) -> Result<Journal, ResponseError> {
        Partition::of(&self.partitions(), group).cloned()
    }

    pub(super) fn is_loading(&self) -> bool {
        self.partitions().iter().any(|partition| matches!(partition, Partition::Loading))
    }
}

impl Groups {
    /// Takes over the groups of a partition, unless its leadership has ended meanwhile.
    pub(crate) fn load(&self, index: usize, journal: Journal, found: &mut Found) -> Result<(), JournalError> {
        let shared = &self.shared;
        let loaded = load(found, shared.config, &shared.memory, shared.clock.now_ms())?;
        {
            let mut partitions = shared.partitions.write().unwrap_or_else(PoisonError::into_inner);
            if journal.has_ended() {
                return Ok(());
            }
            shared.table.write().unwrap_or_else(PoisonError::into_inner).extend(loaded.clone());
            partitions[index] = Partition::Loaded(journal);
        }
        loaded.values().for_each(|entry| shared.settle(entry, |_, _| ()));
        Ok(())
    }

    /// Forgets the groups of a partition. Members that wait are told to look for their coordinator.
    pub(crate) fn unload(&self, index: usize, will_load: bool) {
        let state = if will_load { Partition::Loading } else { Partition::Elsewhere };
        self.shared.partitions.write().unwrap_or_else(PoisonError::into_inner)[index] = state;
        for entry in self.shared.all().iter().filter(|entry| partition_of(&entry.id) == index) {
            self.shared.settle(entry, |kept, now_ms| kept.group.kill(now_ms));
        }
    }
}
