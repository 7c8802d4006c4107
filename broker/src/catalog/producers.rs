//! The idempotent producers of all partitions together.

use serde::{Deserialize, Serialize};
use thalweg_cluster::image::PartitionKey;

use crate::catalog::{Catalog, PRODUCERS, commands, key_of};
use crate::metadata::{Change, Command, Draft, JournalError, partition_record_key};
use crate::producers::{ProducersSnapshot, Silent};

/// Snapshots in one command, bytes.
const NOTES_BYTES: usize = 512 << 10;

/// Stores snapshots, each with its topic's name.
#[derive(Serialize, Deserialize)]
pub(crate) struct NoteProducers(Vec<(String, PartitionKey, ProducersSnapshot)>);

impl Command for NoteProducers {
    const NAME: &'static str = "note-producers";
    type Output = ();

    fn validate(&self, draft: &mut Draft<'_>) {
        for (name, key, snapshot) in &self.0 {
            if commands::topic(draft, name).is_ok_and(|topic| topic.id.as_u128() == key.topic) {
                draft.write(Change::put(partition_record_key(PRODUCERS, *key), snapshot));
            }
        }
    }
}

impl Catalog {
    /// Snapshots the state of idempotent producers where that is due, or `everywhere`.
    ///
    /// # Errors
    /// [`JournalError`]: then a start takes longer, and nothing is lost.
    pub async fn note_producers(&self, everywhere: bool) -> Result<(), JournalError> {
        let (mut notes, mut bytes) = (Vec::new(), 0);
        for topic in self.topics() {
            for partition in &topic.partitions {
                let Some(snapshot) = partition.take_note(everywhere) else { continue };
                let note = (topic.name.to_string(), key_of(&topic, partition.index), snapshot);
                bytes += serde_json::to_vec(&note).map_or(0, |json| json.len());
                notes.push(note);
                if bytes >= NOTES_BYTES {
                    self.journal.execute(NoteProducers(std::mem::take(&mut notes))).await?;
                    bytes = 0;
                }
            }
        }
        if !notes.is_empty() {
            self.journal.execute(NoteProducers(notes)).await?;
        }
        Ok(())
    }

    /// Forgets the producers that were silent longest, if partitions remember more than `most` in all. To be
    /// called again and again: what comes in between is on top.
    pub async fn bound_producers(&self, most: usize) {
        let topics = self.topics();
        let partitions = || topics.iter().flat_map(|topic| &topic.partitions);
        let (now_ms, mut known) = (crate::clock::now_ms(), 0);
        for partition in partitions() {
            let mut producers = partition.producers();
            producers.expire_fences(now_ms);
            known += producers.count();
        }
        if known <= most {
            return;
        }
        let mut seen_ms = Vec::with_capacity(known);
        for partition in partitions() {
            seen_ms.extend(partition.producers().seen_ms());
            // Clients want the core too.
            tokio::task::yield_now().await;
        }
        let Some(mut silent) = Silent::among(seen_ms, most) else { return };
        for partition in partitions() {
            partition.producers().forget(&mut silent);
            tokio::task::yield_now().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use kafka_protocol::records::Record;
    use thalweg::Ack;

    use crate::batch::BatchHeader;
    use crate::batch::tests::{batch, record};
    use crate::catalog::fixture::{open_catalog, open_engine};
    use crate::settings::Settings;

    #[tokio::test]
    async fn partitions_remember_so_many_producers_together() {
        let (_dir, engine) = open_engine();
        let catalog = open_catalog(&engine);
        let topic = catalog.create("orders", 2, Settings::default()).await.unwrap();
        for producer_id in 0..6 {
            let bytes = batch(&[Record { producer_id, ..record(0, None, Some("value")) }]);
            let header = BatchHeader::read(&bytes).unwrap();
            let partition = &topic.partitions[producer_id as usize % 2];
            partition.append_later(&header, &bytes, Ack::Flushed).await.unwrap();
        }
        let known = || topic.partitions.iter().map(|partition| partition.producers().count()).sum::<usize>();
        catalog.bound_producers(6).await;
        assert_eq!(known(), 6);
        catalog.bound_producers(4).await;
        assert_eq!(known(), 4);
    }
}
