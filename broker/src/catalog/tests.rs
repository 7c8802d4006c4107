//! The topic registry across restarts.

use thalweg::Ack;

use crate::batch::BatchHeader;
use crate::batch::tests::{batch, record};
use crate::catalog::fixture::{open_catalog, open_engine};
use crate::clock::now_ms;
use crate::producers::Decision;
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
async fn a_new_topic_does_not_inherit_the_producers_of_a_deleted_one() {
    let (_dir, engine) = open_engine();
    let bytes = batch(&[record(0, None, Some("value"))]);
    let header = BatchHeader::read(&bytes).unwrap();
    for _ in 0..2 {
        open_catalog(&engine).create("orders", 1, Settings::default()).await.unwrap();
        let catalog = open_catalog(&engine);
        let partition = catalog.topic("orders").unwrap().partitions[0].clone();
        let leader = partition.leader().unwrap();
        let offer = || match leader.append(&header, &bytes, Ack::Flushed, now_ms(), None) {
            Decision::Append(append) => Some(append),
            Decision::Wait => None,
            _ => panic!("the batch was refused, or taken for a retry"),
        };
        leader.until_decided(offer).await.unwrap().await.unwrap();
        assert_eq!(partition.high_watermark(), 1);
        catalog.producers.save(true).await.unwrap();
        catalog.delete_topic(&catalog.topic("orders").unwrap()).await.unwrap();
    }
}
