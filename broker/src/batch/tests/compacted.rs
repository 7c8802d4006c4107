//! A compacted topic, from producers' batches to what a consumer reads.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use thalweg::internal::OpaqueFormat;
use thalweg::{Batch, Config, Engine, PartitionConfig, ReadFrom};

use super::records::CODECS;
use super::{batch, record};
use crate::batch::header::{seal, set_contents};
use crate::batch::{BatchHeader, HEADER_BYTES, KafkaRecords, Records};

const KEYS: usize = 20;
const ROUNDS: usize = 50;

/// The batch as a producer with this codec sends it.
fn compressed(plain: &[u8], codec: usize) -> Vec<u8> {
    let (header, records) = plain.split_at(HEADER_BYTES);
    let mut bytes = [header, &CODECS[codec].compress(records.to_vec(), b"\x82SNAPPY\0").unwrap()].concat();
    bytes[22] = codec as u8;
    let header = BatchHeader::read(plain).unwrap();
    set_contents(&mut bytes, header.count, header.max_timestamp_ms);
    seal(&mut bytes);
    bytes
}

/// Every record in the log: offset, key and value.
fn read(engine: &Engine) -> Vec<(u64, String, String)> {
    let mut found = Vec::new();
    for stored in engine.partition("t").unwrap().read(ReadFrom::Earliest).to_end() {
        let stored = stored.unwrap();
        let header = BatchHeader::read(stored.body()).unwrap();
        assert_eq!(header.crc, crc32c::crc32c(&stored.body()[21..]));
        for record in Records::open(stored.body()).unwrap().iter() {
            let record = record.unwrap();
            let text = |bytes: Option<&[u8]>| String::from_utf8(bytes.unwrap().to_vec()).unwrap();
            let offset = stored.base_offset().0 + record.offset_delta as u64;
            found.push((offset, text(record.key), text(record.value)));
        }
    }
    found
}

#[test]
fn the_last_value_of_each_key_is_read_back_in_every_codec() {
    let dir = tempfile::tempdir().unwrap();
    let mut config = Config::new(dir.path());
    (config.threads.pin, config.commit.strategy) = (false, thalweg::config::CommitSetting::Dsync);
    config.wal.file_bytes = 4 << 20;
    config.cache.bytes = 16 << 20;
    config.segment.seal_age_max_ms = 100;
    config.opaque = Some(OpaqueFormat::new(KafkaRecords));
    let engine = Engine::open(config.clone()).unwrap();
    let topic = engine.create("t", PartitionConfig::default().with_compact(true)).unwrap();

    let mut newest = BTreeMap::new();
    let mut append = |round: usize| {
        let rows: Vec<_> = (0..KEYS).map(|n| (format!("key {n}"), format!("{round} of {n}"))).collect();
        let records: Vec<_> =
            rows.iter().zip(0..).map(|((key, value), n)| record(n, Some(key), Some(value))).collect();
        let bytes = compressed(&batch(&records), round % CODECS.len()).into();
        let max_timestamp_ms = records.last().unwrap().timestamp;
        let stored = Batch::Opaque { bytes, count: KEYS as u32, max_timestamp_ms };
        let base = topic.append(stored).wait().unwrap().base_offset.0;
        newest.extend(rows.into_iter().zip(base..).map(|((key, value), offset)| (key, (offset, value))));
    };
    (0..ROUNDS).for_each(&mut append);
    // A segment is compacted with those that follow it.
    let patience = Instant::now() + Duration::from_secs(60);
    let mut round = ROUNDS;
    while engine.stats(0).wait().unwrap().segments_merged == 0 {
        assert!(Instant::now() < patience, "nothing was compacted");
        std::thread::sleep(Duration::from_millis(50));
        append(round);
        round += 1;
    }
    drop((topic, engine));

    let found = read(&Engine::open(config).unwrap());
    assert!(found.len() < round * KEYS, "all {} records are left", found.len());
    let last: BTreeMap<_, _> = found.into_iter().map(|(offset, key, value)| (key, (offset, value))).collect();
    assert_eq!(last, newest);
}
