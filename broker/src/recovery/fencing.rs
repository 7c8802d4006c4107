//! Fences the clients of a single broker that was restored from a backup.
//!
//! The original went on after the backup, so its clients may hold offsets, producer ids and transactions that
//! the restored broker would give out again.

use std::collections::BTreeMap;
use std::path::Path;

use thalweg::Log;
use thalweg::internal::{AgeExt, Belief, RestoreExt, block_on};
use thalweg_cluster::image::PartitionKey;
use thalweg_cluster::node::is_node;
use thalweg_remote::modes::StorageMode;

use crate::catalog::{EPOCHS, KEYS, STORAGE, StorageRecord, TopicRecord};
use crate::clock::{self, now_ms};
use crate::metadata::{Change, Found, Journal, JournalError, ProducerIds, partition_record_key};
use crate::partition::LeaderEpochs;
use crate::producers::ProducerEpoch;
use crate::settings::replica_name;
use crate::transactions::TRANSACTIONAL_IDS;
use crate::transactions::record::Record;

/// The broker's name in the engine's mark of a restored directory.
const NAME: &str = "broker";

/// Acts once after each restore, however the files were put in place. Repeating it does no harm, so a crash
/// or an error with the mark only makes the next start do that.
pub(crate) fn fence_after_restore(log: &Log, data_dir: &Path) -> Result<(), JournalError> {
    if is_node(data_dir) || !log.has_unhandled_restore(NAME).unwrap_or(true) {
        return Ok(());
    }
    if let Some(started_ms) = log.restored_from_ms().filter(|_| clock::read(data_dir).is_none()) {
        clock::begin_at(data_dir, started_ms);
        if let Some(guard) = log.shared_clock() {
            guard.recall(Belief::new(started_ms));
        }
    }
    let (journal, mut found) = Journal::open(log)?;
    // The time keeps two restores of one backup apart.
    let mut next_id = ProducerIds::first_after_loss(&mut found)? + now_ms().max(0);
    let mut changes = raised_epochs(log, &mut found)?;
    for (id, record) in found.take::<Record>(TRANSACTIONAL_IDS)? {
        // Any epoch of the old producer id may have been given out.
        let fenced = record.fenced(ProducerEpoch { id: next_id, epoch: 0 });
        changes.put(Change::put(format!("{TRANSACTIONAL_IDS}{id}"), &fenced));
        next_id += 1;
    }
    journal.write_now(vec![ProducerIds::taken_below(next_id)])?;
    block_on(journal.write_again(changes))?;
    tracing::info!("the data directory was restored from a backup; fenced the original's clients");
    if let Err(error) = log.set_restore_handled(NAME) {
        tracing::warn!(%error, "cannot update the file BACKUP; the next start will fence all clients again");
    }
    Ok(())
}

/// Starts a leader epoch at the end of each partition that is on the disk.
fn raised_epochs(log: &Log, found: &mut Found) -> Result<Found, JournalError> {
    let mut stored = BTreeMap::<_, Vec<LeaderEpochs>>::from_iter(found.take(EPOCHS)?);
    let storage = BTreeMap::<_, StorageRecord>::from_iter(found.take(STORAGE)?);
    let mut changes = Found::default();
    for (name, topic) in found.take::<TopicRecord>(KEYS)? {
        let mut all = stored.remove(&topic.id.to_string()).unwrap_or_default();
        all.resize(topic.partitions as usize, LeaderEpochs::default());
        for (index, epochs) in (0..).zip(&mut all) {
            let key = PartitionKey::new(topic.id.as_u128(), index);
            let (mode, id) = topic.location(storage.get(&partition_record_key("", key)));
            if mode != StorageMode::Diskless {
                let partition = log.partition(&replica_name(&name, index, id)).ok();
                let info = partition.and_then(|it| it.describe().wait());
                epochs.raise(info.map_or(0, |it| it.log_end.0.cast_signed()));
            }
        }
        changes.put(Change::put(format!("{EPOCHS}{}", topic.id), &all));
    }
    Ok(changes)
}
