//! A record as the commands print it, from the engine's own batches or from Kafka's.

use std::ops::{ControlFlow, Range};

use anyhow::Context;
use serde::Serialize;
use thalweg::{Offset, RecordView};
use thalweg_broker::batch::{RecordRef, Records};

use crate::terminal::output::Text;
use crate::terminal::times::rfc3339;

/// Called for each record, until it breaks.
pub(crate) type Visit<'a> = dyn FnMut(&Entry<'_>) -> anyhow::Result<ControlFlow<()>> + 'a;

#[derive(Clone, Copy)]
pub(crate) struct Entry<'a> {
    pub offset: Offset,
    pub timestamp_ms: i64,
    pub key: Option<&'a [u8]>,
    pub value: Option<&'a [u8]>,
    source: Source<'a>,
}

#[derive(Clone, Copy)]
enum Source<'a> {
    Engine(&'a RecordView<'a>),
    Kafka(&'a RecordRef<'a>),
}

impl<'a> From<&'a RecordView<'a>> for Entry<'a> {
    fn from(record: &'a RecordView<'a>) -> Entry<'a> {
        let (offset, timestamp_ms) = (record.offset, record.timestamp_ms);
        Entry {
            offset,
            timestamp_ms,
            key: record.key(),
            value: record.value(),
            source: Source::Engine(record),
        }
    }
}

impl<'a> Entry<'a> {
    pub(crate) fn headers(&self) -> Vec<(&'a [u8], Option<&'a [u8]>)> {
        match self.source {
            Source::Engine(record) => record.headers().collect(),
            Source::Kafka(record) => record.headers().collect(),
        }
    }
}

/// Visits those records of a Kafka batch at `base` whose offsets are `wanted`.
pub(crate) fn visit_kafka_batch(
    batch: &[u8],
    base: Offset,
    wanted: &Range<Offset>,
    visit: &mut Visit<'_>,
) -> anyhow::Result<ControlFlow<()>> {
    let place = || format!("cannot decode the batch at offset {base}");
    for record in Records::open(batch).with_context(place)?.iter() {
        let record = record.with_context(place)?;
        let RecordRef { timestamp_ms, key, value, .. } = record;
        let offset = Offset(base.0.saturating_add(record.offset_delta.unsigned_abs().into()));
        let entry = Entry { offset, timestamp_ms, key, value, source: Source::Kafka(&record) };
        if wanted.contains(&offset) && visit(&entry)?.is_break() {
            return Ok(ControlFlow::Break(()));
        }
    }
    Ok(ControlFlow::Continue(()))
}

#[derive(Serialize)]
struct JsonHeader<'a> {
    name: Text<'a>,
    value: Option<Text<'a>>,
}

/// A record as `--format json` shows it.
#[derive(Serialize)]
pub(crate) struct JsonRecord<'a> {
    /// That of a topic.
    #[serde(skip_serializing_if = "Option::is_none")]
    partition: Option<i32>,
    offset: u64,
    timestamp_ms: i64,
    timestamp: Option<String>,
    key: Option<Text<'a>>,
    value: Option<Text<'a>>,
    headers: Vec<JsonHeader<'a>>,
}

impl<'a> JsonRecord<'a> {
    pub(crate) fn new(record: &Entry<'a>, partition: Option<i32>) -> JsonRecord<'a> {
        let header = |(name, value): (&'a [u8], Option<&'a [u8]>)| JsonHeader {
            name: name.into(),
            value: value.map(Text::from),
        };
        JsonRecord {
            partition,
            offset: record.offset.0,
            timestamp_ms: record.timestamp_ms,
            timestamp: rfc3339(record.timestamp_ms),
            key: record.key.map(Text::from),
            value: record.value.map(Text::from),
            headers: record.headers().into_iter().map(header).collect(),
        }
    }
}
