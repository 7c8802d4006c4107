//! The answer to Fetch, without a copy of the records.
//!
//! A batch is stored as its producer sent it. On its way out only the first 16 bytes are new: the base offset
//! it was given, its own length, and the leader epoch. Its checksum covers none of them.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::{BufMut, Bytes};
use kafka_protocol::messages::ApiKey;
use kafka_protocol::protocol::StrBytes;
use uuid::Uuid;

use super::layout::Layout;
use super::new_leaders::NewLeaders;
use super::response::EncodeError;

/// What a consumer gets.
#[derive(Clone, Debug, Default)]
pub struct FetchAnswer {
    /// How long the client was held back, ms.
    pub throttle_ms: i32,
    /// Kafka's code for what is wrong with the request as a whole; sent from version 7 on.
    pub error: i16,
    /// 0 declines a fetch session: the next request names all partitions again.
    pub session_id: i32,
    /// In the order of the request.
    pub topics: Vec<FetchedTopic>,
}

/// The part of one topic.
#[derive(Clone, Debug, Default)]
pub struct FetchedTopic {
    /// Its name, sent up to version 12.
    pub name: StrBytes,
    /// Its id, sent from version 13 on.
    pub id: Uuid,
    /// In the order of the request.
    pub partitions: Vec<FetchedPartition>,
}

/// The part of one partition.
#[derive(Clone, Debug, Default)]
pub struct FetchedPartition {
    /// Its number.
    pub index: i32,
    /// Kafka's code for what is wrong with it.
    pub error: i16,
    /// Up to here records are committed.
    pub high_watermark: i64,
    /// Up to here no transaction is open.
    pub last_stable_offset: i64,
    /// The first record there is; sent from version 5 on.
    pub log_start_offset: i64,
    /// What was found, in order of offsets.
    pub batches: Vec<StoredBatch>,
}

/// A record batch of format 2 as its producer sent it, and what the broker decided about it.
#[derive(Clone, Debug)]
pub struct StoredBatch {
    /// The offset of its first record.
    pub base_offset: i64,
    /// The epoch of the leader that took it.
    pub leader_epoch: i32,
    /// All of it, with the header that its producer gave it.
    pub bytes: Bytes,
}

impl StoredBatch {
    /// Its bytes as they are sent.
    pub(crate) fn pieces(&self) -> [Bytes; 2] {
        [Bytes::copy_from_slice(&self.replaced()), self.bytes.slice(REPLACED_BYTES..)]
    }

    fn replaced(&self) -> [u8; REPLACED_BYTES] {
        let mut start = [0; REPLACED_BYTES];
        start[..8].copy_from_slice(&self.base_offset.to_be_bytes());
        start[8..12].copy_from_slice(&self.bytes[8..12]); // its length from here on
        start[12..].copy_from_slice(&self.leader_epoch.to_be_bytes());
        start
    }
}

/// What only few partitions of a response have.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct FetchExtra {
    /// The producer ids and first offsets of the transactions that a `read_committed` consumer must skip.
    pub aborted: Vec<(i64, i64)>,
    /// The follower that the consumer should fetch from instead.
    pub preferred_replica: Option<i32>,
}

/// By the position of their partition among all of the response.
pub(crate) type FetchExtras = BTreeMap<usize, FetchExtra>;

impl FetchAnswer {
    /// The memory of its encoded form, beside the batches.
    pub(crate) fn framing_bytes(&self) -> usize {
        PARTITION_BYTES * (self.topics.iter().map(|topic| topic.partitions.len() + 1).sum::<usize>() + 1)
    }

    /// Its own error code, and that of each partition.
    pub(crate) fn errors(&self) -> impl Iterator<Item = i16> {
        let partitions = self.topics.iter().flat_map(|topic| &topic.partitions);
        std::iter::once(self.error).chain(partitions.map(|partition| partition.error))
    }
}

/// Bytes of a batch that are not sent as they are stored.
const REPLACED_BYTES: usize = 16;

/// A batch below this is copied: as a piece of its own it would cost more than that.
const COPIED_BYTES_MAX: usize = 512;

/// What a partition takes beside its batches, at most.
const PARTITION_BYTES: usize = 64;
const CURRENT_LEADER_TAG: u8 = 1;

/// Encodes the answer as a whole frame, its length in front, in pieces to be sent one behind the other.
///
/// # Errors
/// [`EncodeError`] if the frame is longer than 2 GiB or a stored batch is too short to be one.
pub fn encode_fetch(
    correlation_id: i32,
    version: i16,
    answer: &FetchAnswer,
) -> Result<Vec<Bytes>, EncodeError> {
    encode_fetch_with_extras(correlation_id, version, answer, &FetchExtras::new(), &NewLeaders::default())
        .map(|(pieces, _)| pieces)
}

/// As [`encode_fetch`], with aborted transactions, preferred replicas and new leaders. Also returns where the
/// frame has the batches of each partition that has any.
pub(crate) fn encode_fetch_with_extras(
    correlation_id: i32,
    version: i16,
    answer: &FetchAnswer,
    extras: &FetchExtras,
    leaders: &NewLeaders,
) -> Result<(Vec<Bytes>, Vec<Range<usize>>), EncodeError> {
    let own = Layout::new(ApiKey::Fetch, version, correlation_id, answer.framing_bytes());
    let (batches, spans) = Default::default();
    let mut frame = Frame { own, batches, batch_bytes: 0, spans, extras, leaders, position: 0 };
    frame.own.out.put_i32(answer.throttle_ms);
    if version >= 7 {
        frame.own.out.put_i16(answer.error);
        frame.own.out.put_i32(answer.session_id);
    }
    frame.own.count(answer.topics.len());
    for topic in &answer.topics {
        frame.topic(topic)?;
    }
    leaders.end_response(&mut frame.own)?;
    frame.finish()
}

struct Frame<'a> {
    /// Everything but the batches' own bytes.
    own: Layout,
    /// Those, and how much of `own` goes before each.
    batches: Vec<(usize, Bytes)>,
    batch_bytes: usize,
    spans: Vec<Range<usize>>,
    extras: &'a FetchExtras,
    leaders: &'a NewLeaders,
    position: usize,
}

impl Frame<'_> {
    fn topic(&mut self, topic: &FetchedTopic) -> Result<(), EncodeError> {
        if self.own.version >= 13 {
            self.own.out.put_slice(topic.id.as_bytes());
        } else {
            self.own.text(&topic.name)?;
        }
        self.own.count(topic.partitions.len());
        for partition in &topic.partitions {
            self.partition(partition)?;
        }
        self.own.no_tags();
        Ok(())
    }

    fn partition(&mut self, partition: &FetchedPartition) -> Result<(), EncodeError> {
        self.own.out.put_i32(partition.index);
        self.own.out.put_i16(partition.error);
        self.own.out.put_i64(partition.high_watermark);
        self.own.out.put_i64(partition.last_stable_offset);
        if self.own.version >= 5 {
            self.own.out.put_i64(partition.log_start_offset);
        }
        let extra = self.extras.get(&self.position);
        let aborted = extra.map_or(&[][..], |extra| &extra.aborted);
        self.own.count(aborted.len());
        for (producer, first_offset) in aborted {
            self.own.out.put_i64(*producer);
            self.own.out.put_i64(*first_offset);
            self.own.no_tags();
        }
        if self.own.version >= 11 {
            self.own.out.put_i32(extra.and_then(|extra| extra.preferred_replica).unwrap_or(-1));
        }
        let len = partition.batches.iter().map(|batch| batch.bytes.len()).sum();
        self.own.count(len);
        let start = self.own.out.len() + self.batch_bytes;
        self.spans.extend((len > 0).then_some(start..start + len));
        for batch in &partition.batches {
            self.batch(batch)?;
        }
        self.leaders.end_partition(&mut self.own, CURRENT_LEADER_TAG, self.position)?;
        self.position += 1;
        Ok(())
    }

    fn batch(&mut self, batch: &StoredBatch) -> Result<(), EncodeError> {
        let len = batch.bytes.len();
        if len < REPLACED_BYTES {
            return Err(self.own.error(format!("a stored batch of {len} B is shorter than a batch header")));
        }
        self.own.out.put_slice(&batch.replaced());
        if len < COPIED_BYTES_MAX {
            self.own.out.put_slice(&batch.bytes[REPLACED_BYTES..]);
        } else {
            self.batches.push((self.own.out.len(), batch.bytes.slice(REPLACED_BYTES..)));
            self.batch_bytes += len - REPLACED_BYTES;
        }
        Ok(())
    }

    fn finish(self) -> Result<(Vec<Bytes>, Vec<Range<usize>>), EncodeError> {
        let own = self.own.finish(self.batch_bytes)?.freeze();
        let mut pieces = Vec::with_capacity(2 * self.batches.len() + 1);
        let mut sent = 0;
        for (until, batch) in self.batches {
            pieces.extend([own.slice(sent..until), batch]);
            sent = until;
        }
        if sent < own.len() {
            pieces.push(own.slice(sent..));
        }
        Ok((pieces, self.spans))
    }
}
