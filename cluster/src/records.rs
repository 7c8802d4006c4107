//! The metadata log's records, and the state that they add up to. `docs/internals/format.md` lists the keys.

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use thalweg::{BatchView, FetchOptions, Log, Offset, Partition};

use crate::error::NodeError;
use crate::ids::{FEATURE_LEVEL, METADATA_NAME, Member};
use crate::image::{Change, Image, NodeId, PartitionKey};

/// The keys of the cluster itself start with this. All others are the broker's.
const OWN: &str = "replication/";
/// The feature level. A node refuses a log with one that it does not support.
const FORMAT_KEY: &str = "replication/format";
pub(crate) const BARRIER_KEY: &str = "replication/controller";
pub(crate) const THROTTLE_KEY: &str = "replication/throttle";
pub(crate) const REBUILT_KEY: &str = "replication/rebuilt";
/// The program writes it, with the other settings that the nodes agree on.
pub(crate) const NAME_KEY: &str = "replication/terms/setting/cluster.name";
/// The replication factor that a restored topic has yet to regain.
pub(crate) const REGROW: &str = "replication/regrow/";
const MEMBERS: &str = "replication/member/";
const NODES: &str = "replication/node/";
const PARTITIONS: &str = "replication/partition/";

/// A key of the metadata log gets a value in JSON, or is deleted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Record {
    /// The key.
    pub key: String,
    /// None deletes the key.
    pub value: Option<Bytes>,
}

impl Record {
    /// A record with these fields.
    pub fn new(key: impl Into<String>, value: Option<Bytes>) -> Record {
        Record { key: key.into(), value }
    }

    /// The record that sets the throttle of reassignments on all nodes, bytes/s. None restores their
    /// settings.
    #[must_use]
    pub fn throttle(bytes_per_s: Option<u64>) -> Record {
        Record::json(THROTTLE_KEY.into(), bytes_per_s.as_ref())
    }

    /// The record that has the controller raise a topic to this replication factor, once there are the nodes.
    #[must_use]
    pub fn regrow(topic: u128, replication_factor: usize) -> Record {
        Record::json(format!("{REGROW}{topic:032x}"), Some(&replication_factor))
    }

    /// Whether the key is one of the cluster's own, and not the broker's.
    #[must_use]
    pub fn is_of_cluster(key: &str) -> bool {
        key.starts_with(OWN)
    }

    /// If the record completes the rebuilding of a quorum, the offset from which on the log has every key.
    /// Earlier records in an object store may be those of the lost quorum.
    #[must_use]
    pub fn rebuilt_from(key: &str, value: &[u8]) -> Option<Offset> {
        (key == REBUILT_KEY).then(|| serde_json::from_slice(value).ok())?
    }

    pub(crate) fn json(key: String, value: Option<&impl Serialize>) -> Record {
        let encode = |value| serde_json::to_vec(value).expect("metadata values serialize to JSON").into();
        Record { key, value: value.map(encode) }
    }

    pub(crate) fn feature_level(level: u32) -> Record {
        Record::json(FORMAT_KEY.into(), Some(&level))
    }

    pub(crate) fn member(node: NodeId, member: Option<&Member>) -> Record {
        Record::json(format!("{MEMBERS}{node}"), member)
    }

    pub(crate) fn of(change: &Change) -> Record {
        match change {
            Change::Node(id, node) => Record::json(format!("{NODES}{id}"), Some(node)),
            Change::NodeRemoved(id) => Record::new(format!("{NODES}{id}"), None),
            Change::Partition(key, assignment) => {
                Record::json(format!("{PARTITIONS}{key}"), assignment.as_ref())
            }
        }
    }

    pub(crate) fn bytes(&self) -> usize {
        self.key.len() + self.value.as_ref().map_or(0, Bytes::len) + 32
    }

    fn parse<T: DeserializeOwned>(&self) -> Result<Option<T>, NodeError> {
        let value = self.value.as_ref().map(|value| serde_json::from_slice(value));
        value.transpose().map_err(|error| self.malformed(error))
    }

    fn malformed(&self, reason: impl std::fmt::Display) -> NodeError {
        NodeError::Metadata(format!("key {:?}: {reason}; was it written by a newer version?", self.key))
    }

    /// The change of the image, if it is one.
    fn change(&self) -> Result<Option<Change>, NodeError> {
        if let Some(id) = self.key.strip_prefix(NODES) {
            let id = id.parse().map_err(|error| self.malformed(error))?;
            return Ok(Some(self.parse()?.map_or(Change::NodeRemoved(id), |node| Change::Node(id, node))));
        }
        if self.key == FORMAT_KEY && self.parse()? > Some(FEATURE_LEVEL) {
            return Err(
                self.malformed(format_args!("this version knows feature levels up to {FEATURE_LEVEL}"))
            );
        }
        let Some(name) = self.key.strip_prefix(PARTITIONS) else { return Ok(None) };
        let key = name.split_once('-').and_then(|(topic, index)| {
            Some(PartitionKey::new(u128::from_str_radix(topic, 16).ok()?, index.parse().ok()?))
        });
        Ok(Some(Change::Partition(
            key.ok_or_else(|| self.malformed("it names no partition"))?,
            self.parse()?,
        )))
    }

    pub(crate) fn into_stored(self) -> thalweg::Record {
        thalweg::Record { key: Some(self.key.into()), value: self.value, ..thalweg::Record::default() }
    }

    /// The records of fetched batches, copied so that they do not pin the tail cache.
    pub(crate) fn read(batches: &[BatchView]) -> Result<Vec<Record>, NodeError> {
        let records = batches.iter().flat_map(BatchView::records).map(|record| {
            let record = record.map_err(NodeError::metadata)?;
            let key = str::from_utf8(record.key().unwrap_or_default()).map_err(NodeError::metadata)?;
            Ok(Record::new(key, record.value().map(Bytes::copy_from_slice)))
        });
        records.collect()
    }
}

/// The metadata up to some offset of its log.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Metadata {
    /// The nodes and the partitions.
    pub image: Image,
    /// The value of every other key.
    pub values: BTreeMap<String, Bytes>,
    /// The offset after the last record applied.
    pub end: Offset,
}

impl Metadata {
    /// Reads all of the metadata log of a node that is not running, including what may not be committed.
    ///
    /// # Errors
    /// [`NodeError::Metadata`].
    pub fn read(log: &Log) -> Result<Metadata, NodeError> {
        log.partition(METADATA_NAME).map_or_else(|_| Ok(Metadata::default()), |it| Metadata::read_from(&it))
    }

    pub(crate) fn read_from(partition: &Partition) -> Result<Metadata, NodeError> {
        let mut metadata = Metadata::default();
        let Some(info) = partition.describe().wait() else { return Err(NodeError::metadata("it is closed")) };
        let replica = partition.as_replica();
        metadata.end = info.local_start;
        while metadata.end < info.log_end {
            let fetching = match &replica {
                Some(replica) => replica.fetch(metadata.end, FetchOptions::default()),
                None => partition.fetch(metadata.end, FetchOptions::default()),
            };
            let fetched = fetching.wait().map_err(NodeError::metadata)?;
            metadata.apply(&Record::read(&fetched.batches)?)?;
            if std::mem::replace(&mut metadata.end, fetched.next) >= fetched.next {
                break;
            }
        }
        Ok(metadata)
    }

    /// What these records add up to.
    ///
    /// # Errors
    /// [`NodeError::Metadata`].
    pub fn of(records: impl IntoIterator<Item = Record>) -> Result<Metadata, NodeError> {
        let mut metadata = Metadata::default();
        metadata.apply(&Vec::from_iter(records)).map(|_| metadata)
    }

    /// The records that a restored cluster starts from. It has other nodes, and agrees on its terms afresh.
    pub fn records_to_restore(&self) -> impl Iterator<Item = Record> {
        let is_kept = |key: &str| [FORMAT_KEY, PARTITIONS].iter().any(|kept| key.starts_with(kept));
        self.records().filter(move |it| !Record::is_of_cluster(&it.key) || is_kept(&it.key))
    }

    /// The most replicas that a partition of this topic has, or is to [regain](Record::regrow).
    #[must_use]
    pub fn replication_factor(&self, topic: u128) -> Option<usize> {
        let present = self.image.topic(topic).map(|(_, it)| it.final_replicas().len()).max();
        present.max(self.get(&format!("{REGROW}{topic:032x}")))
    }

    /// Applies records, and returns the changes of the image among them.
    pub(crate) fn apply(&mut self, records: &[Record]) -> Result<Vec<Change>, NodeError> {
        let mut changes = Vec::new();
        for record in records {
            match record.change()? {
                Some(change) => {
                    self.image.apply(&change);
                    changes.push(change);
                }
                None => set(&mut self.values, record),
            }
        }
        Ok(changes)
    }

    /// Every key with its value.
    pub fn records(&self) -> impl Iterator<Item = Record> {
        let image = Image::default().changes_to(&self.image).into_iter().map(|change| Record::of(&change));
        self.values.iter().map(|(key, value)| Record::new(key, Some(value.clone()))).chain(image)
    }

    /// A checksum of all keys and values. Nodes at the same offset have the same.
    #[must_use]
    pub fn digest(&self) -> u32 {
        self.records().fold(0, |crc, Record { key, value }| {
            crc32c::crc32c_append(crc32c::crc32c_append(crc, key.as_bytes()), &value.unwrap_or_default())
        })
    }

    /// If the quorum was ever rebuilt, the offset from which on the log has every key.
    #[must_use]
    pub fn rebuilt_from(&self) -> Option<Offset> {
        self.get(REBUILT_KEY)
    }

    /// The log's copy of the quorum's member list.
    pub(crate) fn members(&self) -> BTreeMap<NodeId, Member> {
        members(&self.values)
    }

    /// The value of a key, if it has one of this type.
    #[must_use]
    pub fn get<T: DeserializeOwned>(&self, key: &str) -> Option<T> {
        serde_json::from_slice(self.values.get(key)?).ok()
    }
}

pub(crate) fn set(values: &mut BTreeMap<String, Bytes>, record: &Record) {
    match &record.value {
        Some(value) => values.insert(record.key.clone(), value.clone()),
        None => values.remove(&record.key),
    };
}

pub(crate) fn with_prefix<'a>(
    values: &'a BTreeMap<String, Bytes>,
    prefix: &'a str,
) -> impl Iterator<Item = (&'a String, &'a Bytes)> {
    let from = values.range::<str, _>((Bound::Included(prefix), Bound::Unbounded));
    from.take_while(move |(key, _)| key.starts_with(prefix))
}

pub(crate) fn feature_level(values: &BTreeMap<String, Bytes>) -> u32 {
    values.get(FORMAT_KEY).and_then(|value| serde_json::from_slice(value).ok()).unwrap_or(1)
}

pub(crate) fn members(values: &BTreeMap<String, Bytes>) -> BTreeMap<NodeId, Member> {
    let parse = |(key, value): (&String, &Bytes)| {
        Some((key[MEMBERS.len()..].parse().ok()?, serde_json::from_slice(value).ok()?))
    };
    with_prefix(values, MEMBERS).filter_map(parse).collect()
}

#[test]
fn the_golden_records_are_read_and_written() {
    let lines = include_str!("../golden/metadata.txt").lines().filter_map(|line| line.split_once(' '));
    let records = Vec::from_iter(lines.map(|(key, value)| Record::new(key, Some(value.into()))));
    let mut metadata = Metadata::default();
    assert_eq!(metadata.apply(&records).unwrap().len(), 2);
    assert_eq!((metadata.members().len(), Vec::from_iter(metadata.records())), (1, records));
}
