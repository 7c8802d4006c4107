//! The records and batches that a caller appends.

use bytes::Bytes;

use crate::record::body::{BATCH_OVERHEAD, encoded_len_max};

/// A name and an optional value attached to a record. Names may repeat.
///
/// ```
/// # use thalweg::*;
/// let record = Record::new("buy 5").with_header("trace", "7f3a");
/// assert_eq!(record.headers, [Header { name: "trace".into(), value: Some("7f3a".into()) }]);
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Header {
    /// The name.
    pub name: Bytes,
    /// The value, if any.
    pub value: Option<Bytes>,
}

/// One record to append.
///
/// ```
/// use thalweg::Record;
/// let record = Record::new("21.5 °C").with_key("sensor-7").with_header("unit", "celsius");
/// assert_eq!(record.key.as_deref(), Some(&b"sensor-7"[..]));
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Record {
    /// The key, for compaction and for the reader's use.
    pub key: Option<Bytes>,
    /// The value. In a compacted partition, a record with a key and no value deletes that key.
    pub value: Option<Bytes>,
    /// Headers, in order.
    pub headers: Vec<Header>,
    /// Milliseconds since the Unix epoch. If `None`, the time at which the shard accepts the record is used.
    pub timestamp_ms: Option<i64>,
}

impl Record {
    /// A record with a value.
    pub fn new(value: impl Into<Bytes>) -> Record {
        Record { value: Some(value.into()), ..Record::default() }
    }

    /// A record that deletes `key` in a compacted partition.
    pub fn tombstone(key: impl Into<Bytes>) -> Record {
        Record { key: Some(key.into()), ..Record::default() }
    }

    /// The same record with a key.
    #[must_use]
    pub fn with_key(mut self, key: impl Into<Bytes>) -> Record {
        self.key = Some(key.into());
        self
    }

    /// The same record with one more header.
    #[must_use]
    pub fn with_header(mut self, name: impl Into<Bytes>, value: impl Into<Bytes>) -> Record {
        self.headers.push(Header { name: name.into(), value: Some(value.into()) });
        self
    }

    /// The same record with a timestamp, ms since the Unix epoch.
    #[must_use]
    pub fn at_ms(mut self, timestamp_ms: i64) -> Record {
        self.timestamp_ms = Some(timestamp_ms);
        self
    }
}

macro_rules! record_from {
    ($value:ident => $bytes:expr; $($from:ty $(where $n:ident)?),*) => {$(
        impl$(<const $n: usize>)? From<$from> for Record {
            fn from($value: $from) -> Record {
                Record::new($bytes)
            }
        }

        impl$(<const $n: usize>)? From<$from> for Batch {
            fn from(value: $from) -> Batch {
                Batch::One(value.into())
            }
        }
    )*};
}

record_from!(value => value; Bytes, Vec<u8>, String);
// Borrowed bytes are copied, because an append may outlive them.
record_from!(
    value => Bytes::copy_from_slice(AsRef::<[u8]>::as_ref(&value));
    &str, &[u8], &String, &Vec<u8>, [u8; N] where N, &[u8; N] where N
);

/// The contents of one append. A batch gets consecutive offsets, and is stored atomically.
///
/// ```
/// # use thalweg::*;
/// assert_eq!(Batch::from("buy 5").count(), 1);
/// assert_eq!(Batch::from([Record::new("buy 5"), Record::new("sell 2")]).count(), 2);
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Batch {
    /// A single record, which needs no `Vec`.
    One(Record),
    /// Several records.
    Many(Vec<Record>),
    /// Bytes of the caller's own format, stored and returned as they are.
    Opaque {
        /// The bytes.
        bytes: Bytes,
        /// The number of offsets that the batch takes, at least 1.
        count: u32,
        /// The largest timestamp inside, ms since the Unix epoch. Negative if it is not known: the batch then
        /// ages from the time it is sealed, and a read by time may start at it.
        max_timestamp_ms: i64,
    },
}

impl Batch {
    /// Offsets that the batch takes.
    #[must_use]
    pub fn count(&self) -> u32 {
        match self {
            Batch::One(_) => 1,
            Batch::Many(records) => u32::try_from(records.len()).unwrap_or(u32::MAX),
            Batch::Opaque { count, .. } => *count,
        }
    }

    /// The most bytes that the batch can take in a commit group. `limits.batch_bytes_max` limits this value.
    #[must_use]
    pub fn encoded_len_max(&self) -> u64 {
        let body = match self {
            Batch::One(record) => encoded_len_max(record),
            Batch::Many(records) => records.iter().map(encoded_len_max).sum(),
            Batch::Opaque { bytes, .. } => bytes.len(),
        };
        (BATCH_OVERHEAD + body) as u64
    }

    /// The records, unless the batch is opaque.
    #[must_use]
    pub fn records(&self) -> &[Record] {
        match self {
            Batch::One(record) => std::slice::from_ref(record),
            Batch::Many(records) => records,
            Batch::Opaque { .. } => &[],
        }
    }

    pub(crate) fn set_missing_timestamps(&mut self, now_ms: i64) {
        let records = match self {
            Batch::One(record) => std::slice::from_mut(record),
            Batch::Many(records) => records,
            Batch::Opaque { .. } => return,
        };
        records.iter_mut().for_each(|record| _ = record.timestamp_ms.get_or_insert(now_ms));
    }
}

impl From<Vec<Record>> for Batch {
    fn from(records: Vec<Record>) -> Batch {
        Batch::Many(records)
    }
}

impl<const N: usize> From<[Record; N]> for Batch {
    fn from(records: [Record; N]) -> Batch {
        Batch::Many(records.into())
    }
}

impl From<Record> for Batch {
    fn from(record: Record) -> Batch {
        Batch::One(record)
    }
}
