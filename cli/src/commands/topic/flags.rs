//! The flags that the commands for a topic's records share.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use anyhow::anyhow;
use clap::ValueEnum;
use thalweg_broker::batch::Compression;
use thalweg_broker::client::TopicClient;

use crate::broker::{Key, Leaders, Logs, topics};
use crate::records::reading::Place;

#[derive(Clone, Copy, Debug, Default, ValueEnum)]
pub(crate) enum Codec {
    #[default]
    None,
    Gzip,
    Snappy,
    Lz4,
    Zstd,
}

impl From<Codec> for Compression {
    fn from(codec: Codec) -> Compression {
        match codec {
            Codec::None => Compression::None,
            Codec::Gzip => Compression::Gzip,
            Codec::Snappy => Compression::Snappy,
            Codec::Lz4 => Compression::Lz4,
            Codec::Zstd => Compression::Zstd,
        }
    }
}

/// What stands between the key and the value of a line.
#[derive(Clone, Debug)]
pub(super) struct Separator(pub Vec<u8>);

impl Separator {
    pub(super) fn parse(text: &str) -> Result<Separator, String> {
        if text.is_empty() || text.contains('\n') {
            return Err("expected at least one character, and no newline".to_owned());
        }
        Ok(Separator(text.replace("\\t", "\t").into_bytes()))
    }
}

pub(crate) fn no_partition(topic: &TopicClient, partition: i64) -> anyhow::Error {
    let (name, last) = (topic.name(), topic.partitions() - 1);
    anyhow!("topic {name:?} has no partition {partition}: its last one is {last}")
}

/// The partitions that were given, which must exist, or else all of them.
pub(crate) fn select(topic: &TopicClient, given: &[i32]) -> anyhow::Result<Vec<i32>> {
    if let Some(missing) = given.iter().find(|partition| **partition >= topic.partitions()) {
        return Err(no_partition(topic, (*missing).into()));
    }
    Ok((0..topic.partitions()).filter(|partition| given.is_empty() || given.contains(partition)).collect())
}

/// The leaders of the partitions that [`select`] returns.
pub(super) async fn leaders(
    topic: &mut TopicClient,
    given: &[i32],
    retry_for: Duration,
) -> anyhow::Result<Leaders> {
    let (selected, names) = (select(topic, given)?, [topic.name().to_owned()]);
    let mut leaders = Leaders::of(&topics(topic.cluster(), Some(&names)).await?);
    leaders.retain(|key| selected.binary_search(&key.1).is_ok());
    leaders.retry_for = retry_for;
    Ok(leaders)
}

/// In each partition, the offset nearest to a place.
pub(super) fn nearest(logs: &Logs, place: Place) -> BTreeMap<Key, i64> {
    let nearest =
        |log: &Range<i64>| place.nearest(log.start.unsigned_abs()..log.end.unsigned_abs()).cast_signed();
    logs.iter().map(|(key, log)| (key.clone(), nearest(log))).collect()
}
