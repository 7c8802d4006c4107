use bytes::Bytes;
use proptest::prelude::*;

use super::{LIMITS, NOW_MS, batch, record};
use crate::batch::{
    BatchHeader, Compression, DecompressError, HEADER_BYTES, Records, RecordsError, check_produced,
    find_by_time, retain, visit,
};

pub(super) const CODECS: [Compression; 5] =
    [Compression::None, Compression::Gzip, Compression::Snappy, Compression::Lz4, Compression::Zstd];

/// What kafka-python 3.0.12 sends for the records of [`golden_records`], once with each codec.
fn golden() -> Vec<Bytes> {
    let lines = include_str!("golden.txt").lines();
    let hex = lines.map(|line| line.split_once(' ').unwrap().1.as_bytes());
    let digit = |digit: u8| (digit as char).to_digit(16).unwrap() as u8;
    hex.map(|hex| hex.chunks(2).map(|byte| digit(byte[0]) << 4 | digit(byte[1])).collect()).collect()
}

/// Offset, time, key, value and headers of a record.
type Plain = (i32, i64, Option<Vec<u8>>, Option<Vec<u8>>, Vec<(Vec<u8>, Option<Vec<u8>>)>);

fn golden_records() -> Vec<Plain> {
    let some = |text: &str| Some(text.as_bytes().to_vec());
    let header = |name: &str, value| (name.as_bytes().to_vec(), value);
    vec![
        (
            0,
            NOW_MS,
            some("a"),
            some(&"one".repeat(12)),
            vec![header("h", some("1")), header("h", some("2")), header("e", None)],
        ),
        (1, NOW_MS + 20, some("b"), some(&"two".repeat(12)), vec![]),
        (2, NOW_MS + 10, some("a"), None, vec![]),
        (3, NOW_MS + 30, None, some(""), vec![]),
    ]
}

fn read(bytes: &[u8]) -> Result<Vec<Plain>, RecordsError> {
    let owned = |bytes: Option<&[u8]>| bytes.map(<[u8]>::to_vec);
    let records = Records::open(bytes)?;
    let plain = records.iter().map(|record| {
        let record = record?;
        let headers = record.headers().map(|(name, value)| (name.to_vec(), owned(value))).collect();
        Ok((record.offset_delta, record.timestamp_ms, owned(record.key), owned(record.value), headers))
    });
    plain.collect()
}

/// The batch with other bytes behind its header, compressed so.
fn with_body(batch: &[u8], codec: u8, body: &[u8]) -> Vec<u8> {
    let mut batch = [&batch[..HEADER_BYTES], body].concat();
    batch[22] = codec;
    batch
}

/// Pitfall: LZ4 is framed, Snappy may or may not be, and a small batch can decompress to gigabytes.
#[test]
fn records_of_another_implementation_are_read_in_every_codec() {
    for (bytes, codec) in golden().iter().zip(CODECS) {
        let header = check_produced(bytes, &LIMITS, NOW_MS).unwrap();
        assert_eq!(header.compression(), Ok(codec));
        assert_eq!(read(bytes).unwrap(), golden_records(), "{codec:?}");
    }
}

#[test]
fn snappy_is_read_without_frames_too() {
    let plain = &golden()[0];
    let raw = snap::raw::Encoder::new().compress_vec(&plain[HEADER_BYTES..]).unwrap();
    assert_eq!(read(&with_body(plain, 2, &raw)).unwrap(), golden_records());
}

#[test]
fn what_grows_beyond_the_limit_is_refused() {
    let zeros = vec![0; 1 << 20];
    for codec in CODECS {
        let framed = codec.compress(zeros.clone(), &golden()[2][HEADER_BYTES..]).unwrap();
        assert_eq!(codec.decompress(&framed, 1 << 20).unwrap(), zeros, "{codec:?}");
        let refused = codec.decompress(&framed, (1 << 20) - 1);
        assert!(matches!(refused, Err(DecompressError::TooLarge { .. })), "{codec:?}: {refused:?}");
    }
    // It says that 4 GiB follow.
    let claims = Compression::Snappy.decompress(&[0xff, 0xff, 0xff, 0xff, 0x0f, 0], 1 << 20);
    assert!(matches!(claims, Err(DecompressError::TooLarge { .. })));
}

#[test]
fn the_first_record_of_a_time_or_later_is_found() {
    for bytes in golden() {
        let found =
            |ms| find_by_time(&bytes, NOW_MS + ms, 0, -1).unwrap().map(|(delta, at)| (delta, at - NOW_MS));
        assert_eq!([-5, 0, 1, 20].map(found), [Some((0, 0)), Some((0, 0)), Some((1, 20)), Some((1, 20))]);
        assert_eq!([21, 30, 31].map(found), [Some((3, 30)), Some((3, 30)), None]);
    }
}

#[test]
fn a_cut_record_and_bytes_after_the_last_one_are_found() {
    let first_error = |bytes: &[u8]| Records::open(bytes).unwrap().iter().find_map(Result::err);
    let keyed = batch(&[record(0, Some("k"), None), record(1, Some(""), Some("v"))]);
    assert!(first_error(&keyed).is_none());
    assert!(matches!(first_error(&keyed[..keyed.len() - 1]), Some(RecordsError::Malformed { index: 1, .. })));
    assert!(matches!(first_error(&[&keyed[..], b"x"].concat()), Some(RecordsError::Rest(1))));
}

#[test]
fn what_is_left_of_a_batch_keeps_its_place() {
    for (bytes, codec) in golden().iter().zip(CODECS) {
        let before = BatchHeader::read(bytes).unwrap();
        let left = retain(bytes, &|delta| delta == 0 || delta == 2).unwrap().unwrap();
        // All that a producer's batch has to satisfy, but for the offsets that are gone.
        let after = BatchHeader::read(&left).unwrap();
        let wanted = BatchHeader {
            len: left.len(),
            crc: crc32c::crc32c(&left[21..]),
            count: 2,
            max_timestamp_ms: NOW_MS + 10,
            ..before
        };
        assert_eq!(after, wanted, "{codec:?}");
        let [first, _, third, _] = golden_records().try_into().unwrap();
        assert_eq!(read(&left).unwrap(), [first, third], "{codec:?}");
        assert_eq!(left[HEADER_BYTES..][..2], bytes[HEADER_BYTES..][..2], "{codec:?}: another form of it");
        assert!(retain(bytes, &|_| false).unwrap().is_none());
    }
}

#[test]
fn compaction_is_shown_keys_and_tombstones() {
    for bytes in golden() {
        let mut shown = Vec::new();
        visit(&bytes, &mut |record| {
            shown.push((record.offset_delta, record.key.map(<[u8]>::to_vec), record.value.is_none()));
        })
        .unwrap();
        let (a, b) = (Some(b"a".to_vec()), Some(b"b".to_vec()));
        assert_eq!(shown, [(0, a.clone(), false), (1, b, false), (2, a, true), (3, None, false)]);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2000))]

    #[test]
    fn damaged_batches_are_errors_and_no_larger_than_the_limit(
        codec in 0..5usize,
        damage in proptest::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 0..6),
        keep in any::<prop::sample::Index>(),
    ) {
        const LIMIT: usize = 300;
        let mut bytes = golden()[codec].to_vec();
        for (at, byte) in damage {
            let at = at.index(bytes.len());
            bytes[at] = byte;
        }
        bytes.truncate(bytes.len() - keep.index(bytes.len()) / 4);
        if let Ok(records) = Records::open_within(&bytes, LIMIT) {
            let seen: usize = records.iter().flatten().map(|record| record.encoded.len()).sum();
            prop_assert!(seen <= LIMIT);
        }
        let _ = (read(&bytes), find_by_time(&bytes, NOW_MS, 0, -1));
        if let Ok(Some(left)) = retain(&bytes, &|delta| delta != 1) {
            prop_assert!(read(&left).is_ok());
        }
    }
}
