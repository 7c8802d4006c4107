//! The topic registry across restarts.

use thalweg::Ack;

use crate::batch::BatchHeader;
use crate::batch::tests::{batch, record};
use crate::catalog::PRODUCERS;
use crate::catalog::fixture::{open_catalog, open_engine};
use crate::metadata::Journal;
use crate::producers::ProducersSnapshot;
use crate::settings::{Settings, name};

#[tokio::test]
async fn a_topic_whose_records_are_gone_begins_anew_and_says_so() {
    let (_dir, engine) = open_engine();
    let catalog = open_catalog(&engine);
    for name in ["lost", "kept"] {
        catalog.create(name, 2, Settings::default()).await.unwrap();
    }
    (0..2).for_each(|index| engine.delete(&name::in_engine("lost", index)).unwrap());
    let again = open_catalog(&engine);
    assert_eq!(again.topic("lost").unwrap().partitions.len(), 2);
    assert!(again.has_begun_anew("lost") && !again.has_begun_anew("kept"));
}

#[tokio::test]
async fn of_a_deleted_topic_no_note_of_producers_is_left() {
    let (_dir, engine) = open_engine();
    let catalog = open_catalog(&engine);
    let bytes = batch(&[record(0, None, Some("value"))]);
    let header = BatchHeader::read(&bytes).unwrap();
    for note_first in [false, true] {
        let topic = catalog.create("orders", 1, Settings::default()).await.unwrap();
        topic.partitions[0].append_later(&header, &bytes, Ack::Flushed).await.unwrap();
        let (note, delete) = (catalog.note_producers(true), catalog.delete("orders"));
        // Both are under way at once, the first by a step.
        let (noted, deleted) = if note_first {
            tokio::join!(biased; note, delete)
        } else {
            let (deleted, noted) = tokio::join!(biased; delete, note);
            (noted, deleted)
        };
        noted.unwrap();
        deleted.unwrap();
        let (_, mut found) = Journal::open(&engine).unwrap();
        let left: Vec<(String, ProducersSnapshot)> = found.take(PRODUCERS).unwrap();
        assert!(left.is_empty(), "{left:?}");
    }
}
