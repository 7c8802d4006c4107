//! Lets a program's directory go on without its store, and later with a new one.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use serde::{Deserialize, Serialize};
use thalweg::internal::LogExt;
use thalweg::{Log, Partition, PartitionConfig, Retention};
use thalweg_io::mutex::lock;

use super::takeover::{Changing, warn_of, with_runtime};
use super::{Attachment, OpenError};
use crate::store::Memory;
use crate::threads::block_on;
use crate::tier::{Acceptance, Held, RecoverError};

/// The file that holds [`GivenUp`].
pub(super) const GIVEN_UP_NAME: &str = "STORE-GIVEN-UP";

#[derive(Default, Serialize, Deserialize)]
struct GivenUp {
    url: String,
    /// The partitions that were tiered, each with the `retention` that it had.
    partitions: BTreeMap<String, Retention>,
}

/// A log's extension: the store that it has given up, for a takeover.
#[derive(Default)]
pub(super) struct Former(Mutex<Option<Attachment>>);

impl Former {
    pub(super) fn of(log: &Log) -> Option<Attachment> {
        lock(&log.extension::<Former>().0).clone()
    }
}

/// Whether the log is open with a store that it has given up, and has no other.
#[must_use]
pub fn has_given_up(log: &Log) -> bool {
    Former::of(log).is_some() && Attachment::of(log).is_none()
}

/// Makes an open log go on without its store, and returns the offsets whose records were only there. It sends
/// no request, so the store may be lost, or belong to another directory. That directory is not affected.
///
/// The tiered partitions become local, and take appends. Each gets its `store_retention` as its `retention`,
/// so that no record expires sooner than before. Handles keep working.
///
/// From then on, an opening with the same URL ignores the store, until [`take_over`](crate::take_over) is
/// called. An opening with another URL makes those partitions tiered again, with their former `retention`.
///
/// # Errors
/// [`OpenError`]. After a failure or a crash, call it again.
pub fn give_up(log: &Log) -> Result<Vec<Held>, OpenError> {
    super::check_not_guest(log)?;
    let changing = log.extension::<Changing>();
    let _one_at_a_time = lock(&changing.0);
    let attached = Attachment::of(log);
    let attachment = attached.clone().or_else(|| Former::of(log)).filter(|_| log.ended().is_none());
    let attachment = attachment.ok_or(OpenError::Refused("the log has no object store, or is closed"))?;
    let mut lost = attachment.take_loss()?;
    if attached.is_some() {
        attachment.stop(log);
        // The loss is that of going on with an empty store.
        let (empty, copy) = (Arc::new(Memory::default()), attachment.copy()?);
        let plan = with_runtime(|| block_on(Acceptance::new(log, empty, copy, true)))??;
        warn_of(plan.lost());
        lost.extend_from_slice(plan.lost());
    }
    attachment.go_local(log).map(|()| lost)
}

fn keeping(retention: Retention) -> PartitionConfig {
    PartitionConfig::default().with_retention(retention)
}

/// Applies the changes in order. They share their syncs.
fn configure(changes: impl Iterator<Item = (Partition, PartitionConfig)>) -> Result<(), OpenError> {
    for (ticket, partition) in Vec::from_iter(changes.map(|(it, config)| (it.configure(config), it))) {
        ticket.wait().map_err(|source| RecoverError::Create { name: partition.name().to_owned(), source })?;
    }
    Ok(())
}

impl Attachment {
    /// Whether the directory has given this store up. If it has given up another, its partitions become
    /// tiered again.
    pub(super) fn stays_given_up(&self, log: &Log) -> Result<bool, OpenError> {
        let is_given_up = self.read_file::<GivenUp>(GIVEN_UP_NAME)?.is_some_and(|it| it.url == self.url);
        if is_given_up {
            tracing::warn!(
                store = self.url,
                "the data directory has given this store up, and uploads nothing"
            );
            // The call may have been interrupted, or the program may have created tiered partitions since.
            self.go_local(log)?;
        } else {
            self.resume_tiering(log)?;
        }
        Ok(is_given_up)
    }

    fn go_local(&self, log: &Log) -> Result<(), OpenError> {
        let described =
            log.partitions().into_iter().filter_map(|it| Some((it.describe().wait()?.config, it)));
        let tiered = Vec::from_iter(described.filter(|(config, _)| config.tiered));
        let has_store = self.record()?.is_some() || Attachment::of(log).is_some();
        if has_store || !tiered.is_empty() {
            let mut given_up = self.read_file::<GivenUp>(GIVEN_UP_NAME)?.unwrap_or_default();
            given_up.url.clone_from(&self.url);
            given_up
                .partitions
                .extend(tiered.iter().map(|(config, it)| (it.name().into(), config.retention)));
            let bytes = serde_json::to_vec(&given_up).expect("it is plain data");
            // On a full disk, forgetting the store frees the space for the file.
            let written = self.write_file(GIVEN_UP_NAME, &bytes);
            self.forget(log)?;
            written.or_else(|_| self.write_file(GIVEN_UP_NAME, &bytes))?;
        }
        *lock(&log.extension::<Former>().0) = Some(self.clone());
        configure(tiered.into_iter().flat_map(|(config, partition)| {
            // A compacted partition may leave tiered storage only while it keeps its tombstones.
            let local = keeping(config.store_retention).with_tiered(false).with_tombstone_age_ms(u64::MAX);
            let restored = PartitionConfig::default().with_tombstone_age_ms(config.tombstone_age_ms);
            [(partition.clone(), local), (partition, restored)]
        }))
    }

    /// Undoes what giving up a store has done to the partitions.
    pub(super) fn resume_tiering(&self, log: &Log) -> Result<(), OpenError> {
        let partitions = self.read_file::<GivenUp>(GIVEN_UP_NAME)?.unwrap_or_default().partitions;
        configure(partitions.into_iter().filter_map(|(name, retention)| {
            Some((log.partition(&name).ok()?, keeping(retention).with_tiered(true)))
        }))?;
        self.remove_file(GIVEN_UP_NAME)
    }
}
