//! Completes a data directory that was rebuilt from an object store.

use std::collections::HashMap;
use std::sync::Arc;

use thalweg::{Log, Offset};
use thalweg_remote::store::ObjectStore;
use thalweg_remote::tier::{Tier, TierConfig};

use crate::catalog::{EPOCHS, KEYS, TopicRecord};
use crate::metadata::{Change, Found, Journal, JournalError, PARTITION, ProducerIds};
use crate::partition::LeaderEpochs;
use crate::settings::name;
use crate::tiering::HistoryError;

/// Brings the metadata log of a log that was made from its history back to its disk: a broker has to start
/// when the store is out of reach. What the last broker gave out and could not tell the store is not given
/// out again.
///
/// # Errors
/// [`HistoryError`]. Begin again with a new directory.
pub async fn bring_metadata_home(
    log: &Log,
    store: Arc<dyn ObjectStore>,
    copy: Arc<dyn ObjectStore>,
) -> Result<(), HistoryError> {
    let Ok(partition) = log.partition(PARTITION) else { return Ok(()) };
    let tier = Tier::start(log, store, copy, TierConfig::default(), false)?;
    let groups =
        log.partitions().into_iter().filter(|it| it.name().starts_with(crate::topology::GROUPS_PREFIX));
    for partition in [partition].into_iter().chain(groups) {
        let end = partition.describe().await.map_or(Offset(0), |info| info.log_end);
        let (journal, mut found) = Journal::open_partition(partition.clone()).await?;
        if partition.name() == PARTITION {
            let leap = ProducerIds::leap(&mut found)?;
            found.put(leap);
            raise_leader_epochs(log, &mut found).await?;
        }
        journal.write_again(found).await?;
        tier.flush().await?;
        tier.trim(partition.id(), end).await?;
    }
    Ok(())
}

/// Starts a new leader epoch in every partition of a log that was recovered from the object store.
pub(super) async fn raise_leader_epochs(log: &Log, found: &mut Found) -> Result<(), JournalError> {
    let mut stored: HashMap<String, Vec<LeaderEpochs>> = found.take(EPOCHS)?.into_iter().collect();
    for (topic, record) in found.take::<TopicRecord>(KEYS)? {
        found.put(Change::put(format!("{KEYS}{topic}"), &record));
        // The store has all that consumers have seen of such a topic.
        if record.in_store {
            continue;
        }
        let mut all = stored.remove(&record.id.to_string()).unwrap_or_default();
        all.resize(record.partitions as usize, LeaderEpochs::default());
        for (index, epochs) in (0..).zip(&mut all) {
            // A partition that was not in the store starts again from 0.
            let info = match log.partition(&name::in_engine(&topic, index)) {
                Ok(partition) => partition.describe().await,
                Err(_) => None,
            };
            epochs.raise(info.map_or(0, |info| info.log_end.0 as i64));
        }
        found.put(Change::put(format!("{EPOCHS}{}", record.id), &all));
    }
    Ok(())
}
