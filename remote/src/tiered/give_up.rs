//! Lets a program's directory go on without its store, and later with a new one.

use std::path::Path;
use std::sync::Arc;

use thalweg::internal::{LogExt, PartitionExt, attach_archive};
use thalweg::{ControlError, Log, Partition, PartitionId, Retention, Ticket};
use thalweg_io::mutex::lock;
use thalweg_io::small_file;

use super::files::{self, GIVEN_UP_NAME, GivenUp};
use super::state::{Event, Recorded, advance};
use super::takeover::{Changing, NO_STORE, check_may_change_store, warn_of, with_runtime};
use super::{Attachment, OpenError};
use crate::archive::view::Source;
use crate::store::Memory;
use crate::threads::block_on;
use crate::tier::{Acceptance, Held, RecoverError};

/// Whether the log's directory has given its store up, and has no other.
#[must_use]
pub fn has_given_up(log: &Log) -> bool {
    log.data_dir().is_some_and(|data_dir| small_file::exists(data_dir, GIVEN_UP_NAME))
}

/// Makes an open log go on without its store, and returns the offsets whose records were only there. It sends
/// no request, so the store may be lost, or belong to another directory. That directory is not affected.
///
/// The tiered partitions become local, and take changes. Each gets its `store_retention` as its `retention`,
/// so that no record expires sooner than before. Handles keep working.
///
/// This is final: an opening with the same URL ignores the store, and [`take_over`](crate::take_over) fails.
/// An opening with the URL of an empty store makes those partitions tiered again, with their former
/// `retention`.
///
/// # Errors
/// [`OpenError`]. After a failure or a crash, call it again.
pub fn give_up(log: &Log) -> Result<Vec<Held>, OpenError> {
    let data_dir = check_may_change_store(log)?;
    let changing = log.extension::<Changing>();
    let _one_at_a_time = lock(&changing.0);
    let mut lost = Vec::new();
    let url = match Attachment::of(log) {
        Some(attachment) => {
            attachment.stop(log);
            // The loss is that of going on with an empty store.
            let empty = Arc::new(Memory::default());
            let copy = attachment.copy()?;
            let plan = with_runtime(|| block_on(Acceptance::new(log, empty, copy, true)))??;
            warn_of(plan.lost());
            lost.extend_from_slice(plan.lost());
            attachment.url
        }
        None if has_given_up(log) => Recorded::read(data_dir)?.url.unwrap_or_default(),
        None => return Err(OpenError::Refused(NO_STORE)),
    };
    go_local(log, data_dir, &url)?;
    Ok([files::take_loss(data_dir)?, lost].concat())
}

/// The partitions that are tiered, or those that are not, each with its `retention`.
fn partitions(log: &Log, are_tiered: bool) -> Vec<(Partition, Retention)> {
    let mut found = Vec::new();
    for partition in log.partitions() {
        if let Some(info) = partition.describe().wait()
            && info.config.tiered == are_tiered
        {
            found.push((partition, info.config.retention));
        }
    }
    found
}

/// Makes a change to each partition. The changes share their syncs.
fn change_all(
    partitions: &[(Partition, Retention)],
    change: impl Fn(&Partition) -> Ticket<Result<PartitionId, ControlError>>,
) -> Result<(), OpenError> {
    let tickets =
        Vec::from_iter(partitions.iter().map(|(partition, _)| (partition.name(), change(partition))));
    for (name, ticket) in tickets {
        ticket.wait().map_err(|source| RecoverError::Create { name: name.to_owned(), source })?;
    }
    Ok(())
}

/// Gives the store up for a log that runs no tier. Each opening repeats it, because a call may have been
/// interrupted, or the program may have created tiered partitions since.
pub(super) fn go_local(log: &Log, data_dir: &Path, url: &str) -> Result<(), OpenError> {
    advance(data_dir, url, Event::GiveUp)?;
    Attachment::set(log, None);
    attach_archive(log, data_dir, &Source::Recorded.opener());
    log.refuse_tiered_changes(None);
    let tiered = partitions(log, true);
    if tiered.is_empty() {
        return Ok(());
    }
    let mut given_up: GivenUp = files::read(data_dir, GIVEN_UP_NAME)?.unwrap_or_default();
    for (partition, retention) in &tiered {
        given_up.partitions.insert(partition.name().to_owned(), *retention);
    }
    files::write(data_dir, GIVEN_UP_NAME, &given_up)?;
    change_all(&tiered, PartitionExt::give_up_tiering)
}

/// Undoes what giving up a store has done to the partitions.
pub(super) fn resume_tiering(log: &Log, data_dir: &Path) -> Result<(), OpenError> {
    let given_up: GivenUp = files::read(data_dir, GIVEN_UP_NAME)?.unwrap_or_default();
    change_all(&partitions(log, false), |it| it.resume_tiering(given_up.partitions.get(it.name()).copied()))
}
