//! Which groups this broker coordinates: in a cluster, those of the group partitions that it leads.

use std::collections::BTreeSet;
use std::sync::RwLockReadGuard;

use kafka_protocol::ResponseError;
use thalweg_io::mutex::unpoisoned;
use uuid::Uuid;

use super::recovery::read_offsets;
use super::store::{load, write_all};
use super::table::{Groups, Shared};
use crate::metadata::{Change, CommitError, Found, Journal, JournalError};
use crate::topology::partition_of;

impl Shared {
    pub(super) fn partitions(&self) -> RwLockReadGuard<'_, Vec<Option<Journal>>> {
        unpoisoned(self.partitions.read())
    }

    /// Where a group is written, if this broker coordinates it.
    pub(super) fn journal_among<'a>(
        &self,
        all: &'a [Option<Journal>],
        group: &str,
    ) -> Result<&'a Journal, ResponseError> {
        self.served(all, partition_of(group) % all.len())
    }

    fn served<'a>(&self, all: &'a [Option<Journal>], index: usize) -> Result<&'a Journal, ResponseError> {
        all[index]
            .as_ref()
            .filter(|it| !it.is_deposed())
            .ok_or_else(|| self.topology.coordinator_error(index))
    }

    pub(super) fn check_coordinator(&self, group: &str) -> Result<(), ResponseError> {
        self.journal_among(&self.partitions(), group).map(drop)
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
        self.journal_among(&self.partitions(), group).cloned()
    }

    /// The topic id that a group's offsets are stored with, if any.
    pub(super) fn id_to_store(&self, group: &str, topic: &str) -> Option<Uuid> {
        let is_replicated = self.journal_among(&self.partitions(), group).ok()?.is_replicated();
        is_replicated.then(|| self.topics().find(topic))?.map(|(id, _)| id)
    }

    pub(super) fn is_loading(&self) -> bool {
        let all = self.partitions();
        (0..all.len())
            .any(|index| matches!(self.served(&all, index), Err(ResponseError::CoordinatorLoadInProgress)))
    }
}

impl Groups {
    /// Deletes from a partition that is about to be loaded the offsets of topics that were created again
    /// while it had no coordinator.
    pub(crate) async fn drop_replaced(
        &self,
        metadata: &Journal,
        journal: &Journal,
        found: &mut Found,
    ) -> Result<(), CommitError> {
        while !self.offsets_of_replaced_topics(found)?.is_empty() {
            // It may be this node that has the older id.
            metadata.sync().await?;
            let keys = self.offsets_of_replaced_topics(found)?;
            found.take_where(|key| keys.contains(key));
            write_all(journal, keys.into_iter().map(Change::delete).collect()).await?;
        }
        Ok(())
    }

    /// The keys of the offsets, committed or pending, whose topic's name now belongs to another topic.
    fn offsets_of_replaced_topics(&self, found: &Found) -> Result<BTreeSet<String>, JournalError> {
        let replaced = read_offsets(found)?.into_iter().filter(|(_, topic, offset)| {
            self.shared.topics().find(topic).is_some_and(|(id, _)| !offset.is_of(id))
        });
        Ok(replaced.map(|(key, ..)| key).collect())
    }

    /// Takes over the groups of a partition, unless its leadership has ended meanwhile.
    pub(crate) fn load(&self, index: usize, journal: Journal, found: &mut Found) -> Result<(), JournalError> {
        let shared = &self.shared;
        let loaded = load(found, shared.config(), &shared.memory, shared.clock.now_ms())?;
        {
            let mut partitions = unpoisoned(shared.partitions.write());
            if journal.has_ended() {
                return Ok(());
            }
            unpoisoned(shared.table.write()).extend(loaded.clone());
            partitions[index] = Some(journal);
        }
        loaded.values().for_each(|entry| shared.settle(entry, |_, _| ()));
        Ok(())
    }

    /// Forgets the groups of a partition. Members that wait are told to look for their coordinator.
    pub(crate) fn unload(&self, index: usize) {
        unpoisoned(self.shared.partitions.write())[index] = None;
        for entry in self.shared.all().iter().filter(|entry| partition_of(&entry.id) == index) {
            self.shared.settle(entry, |kept, now_ms| kept.group.kill(now_ms));
        }
    }
}
