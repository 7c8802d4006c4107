//! The idempotent producers of all partitions together.

use crate::catalog::Catalog;
use crate::producers::Silent;

impl Catalog {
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
