//! How far a route has been forwarded, as the broker keeps it: JSON in the metadata of an offset commit.
//!
//! The committed offset itself is one of the topic, so that tools which watch groups see no false lag in
//! the route's partition. Thalweg's own tools recognize a position, and count no lag at all.

use serde::{Deserialize, Serialize};
use thalweg::RecordView;
use thalweg::internal::manifest::HistoryPoint;

/// Later releases must read this, and may only add fields.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Position {
    /// The log's identity, in hexadecimal.
    pub log: String,
    /// The id of its partition.
    pub partition: u64,
    /// The next offset to forward.
    pub next: u64,
    /// A backup has its log's identity, so only this tells a log that was restored and has grown again.
    /// Releases up to 0.1.4 do not store it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub point: Option<HistoryPoint>,
    /// Tombstones that were dropped before this offset stop no later run. None unless it is past `next`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub since: Option<u64>,
    /// The last record that was forwarded. It tells the same, as long as the log keeps that record.
    pub last: Option<Fingerprint>,
    /// The producer id, epoch and first sequence number of the topic's batch with the `last` record. Release
    /// 0.1.3 does not store it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub batch: Option<(i64, i16, i32)>,
}

/// A position, and the offset of the topic that is committed with it. If the position has a `last` record,
/// that offset is two past the record, because the transaction's marker takes an offset too.
pub(super) type Commit = (Position, i64);

/// The header in which `--offset-header` gives a record's offset in the log, as decimal text.
pub(super) const OFFSET_HEADER: &[u8] = b"thalweg-offset";

/// Identifies a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Fingerprint {
    pub offset: u64,
    /// Of the timestamp, the key, the value and the headers.
    pub crc32c: u32,
}

impl From<&RecordView<'_>> for Fingerprint {
    fn from(record: &RecordView<'_>) -> Fingerprint {
        let headers = record.headers().flat_map(|(name, value)| [Some(name), value]);
        let mut crc32c = crc32c::crc32c(&record.timestamp_ms.to_le_bytes());
        for field in [record.key(), record.value()].into_iter().chain(headers) {
            let len = field.map_or(u64::MAX, |field| field.len() as u64);
            crc32c = crc32c::crc32c_append(crc32c, &len.to_le_bytes());
            crc32c = crc32c::crc32c_append(crc32c, field.unwrap_or_default());
        }
        Fingerprint { offset: record.offset.0, crc32c }
    }
}

#[cfg(test)]
mod tests {
    use thalweg::{Config, Engine, ReadFrom, Record};

    use super::*;

    /// Brokers keep what earlier releases have committed.
    #[test]
    fn the_format_and_the_checksum_do_not_change() {
        let dir = tempfile::tempdir().unwrap();
        let engine = Engine::open(Config::small(dir.path())).unwrap();
        let partition = engine.create("events", Default::default()).unwrap();
        partition.append(Record::new("v").with_header("h", "").at_ms(1)).wait().unwrap();
        let batch = partition.read(ReadFrom::Earliest).next().unwrap().unwrap();
        let last = Some(Fingerprint::from(&batch.records().next().unwrap().unwrap()));
        let stored = r#"{"log":"ab","partition":3,"next":1,"last":{"offset":0,"crc32c":3066098918}}"#;
        let position =
            Position { log: "ab".into(), partition: 3, next: 1, point: None, since: None, last, batch: None };
        assert_eq!(serde_json::to_string(&position).unwrap(), stored);
        assert_eq!(serde_json::from_str::<Position>(stored).unwrap(), position);
        assert!(thalweg_broker::groups::is_forwarder([stored]));
        let point = Some(HistoryPoint { opening: 5, group: 6 });
        let with_point = serde_json::to_string(&Position { point, ..position.clone() }).unwrap();
        assert_eq!(with_point, stored.replace(r#""last""#, r#""point":{"opening":5,"group":6},"last""#));
        let with_batch = serde_json::to_string(&Position { batch: Some((7, 1, 0)), ..position }).unwrap();
        assert_eq!(with_batch, stored.replace("}}", r#"},"batch":[7,1,0]}"#));
    }
}
