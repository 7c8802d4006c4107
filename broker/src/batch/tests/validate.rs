//! Validation of the records inside a batch.

use std::io::Write;

use lz4_flex::frame::{BlockMode, FrameEncoder, FrameInfo};

use super::*;
use crate::batch::header::{set_compression, set_contents};
use crate::batch::{
    Compression, HEADER_BYTES, Invalid, Policy, RECORDS_BYTES_MAX, Records, Validated, find_by_time, validate,
};

const CODECS: [Compression; 5] =
    [Compression::None, Compression::Gzip, Compression::Snappy, Compression::Lz4, Compression::Zstd];

const POLICY: Policy = Policy {
    limits: BatchLimits { batch_bytes_max: 1 << 20, before_ms_max: i64::MAX, after_ms_max: i64::MAX },
    requires_keys: false,
    append_time: false,
    compression: None,
};

fn check(bytes: &Bytes, policy: &Policy) -> Result<Validated, Invalid> {
    let validated = validate(bytes, policy, NOW_MS + 50, &mut { usize::MAX })?.unwrap();
    assert_eq!(validated.bytes[17..21], crc32c::crc32c(&validated.bytes[21..]).to_be_bytes());
    Ok(validated)
}

/// `batch` with another body, which is said to be in `codec`.
fn with_body(batch: &[u8], codec: Compression, body: &[u8]) -> Bytes {
    let header = BatchHeader::read(batch).unwrap();
    let mut bytes = [&batch[..HEADER_BYTES], body].concat();
    set_compression(&mut bytes, codec);
    set_contents(&mut bytes, header.count, header.max_timestamp_ms);
    seal(&mut bytes);
    bytes.into()
}

fn compressed(batch: &[u8], codec: Compression) -> Bytes {
    with_body(batch, codec, &codec.compress_at(batch[HEADER_BYTES..].to_vec(), None).unwrap())
}

fn named(invalid: &Invalid) -> Vec<i32> {
    invalid.records.iter().map(|record| record.index).collect()
}

#[test]
fn a_valid_batch_is_stored_unchanged() {
    for codec in CODECS {
        let sent = compressed(&three(), codec);
        assert_eq!(check(&sent, &POLICY).unwrap().bytes, sent, "{codec:?}");
    }
}

#[test]
fn the_largest_timestamp_comes_from_the_records() {
    for codec in CODECS {
        for stated in [-1, 0, NOW_MS, i64::MIN, i64::MAX] {
            let validated = check(&compressed(&changed(35, &stated.to_be_bytes()), codec), &POLICY).unwrap();
            assert_eq!(validated.header.max_timestamp_ms, NOW_MS + 2);
            assert_eq!(validated.bytes, compressed(&three(), codec), "{codec:?}, {stated}");
        }
    }
}

#[test]
fn records_without_a_timestamp_count_from_their_arrival() {
    for (times, largest) in [([-1, -1], -1), ([-5000, -7], -1), ([1000, -1], 1000)] {
        let at = |index: usize| Record { timestamp: times[index], ..record(index as i32, None, None) };
        let Validated { header, bytes } = check(&batch(&[at(0), at(1)]), &POLICY).unwrap();
        assert_eq!(header.max_timestamp_ms, NOW_MS + 50);
        assert_eq!(BatchHeader::read(&bytes).unwrap().max_timestamp_ms, largest);
        let found = find_by_time(&bytes, NOW_MS, 1, header.max_timestamp_ms).unwrap();
        assert_eq!(found, Some((1, NOW_MS + 50)));
    }
}

#[test]
fn a_stored_batch_with_an_unset_largest_timestamp_is_searched() {
    let stored = changed(35, &(-1i64).to_be_bytes());
    assert_eq!(find_by_time(&stored, NOW_MS + 1, 0, -1).unwrap(), Some((1, NOW_MS + 1)));
}

#[test]
fn unreadable_records_are_rejected_in_every_codec() {
    let good = three().slice(HEADER_BYTES..);
    let two = batch(&[record(0, None, Some("a")), record(1, None, None)]).slice(HEADER_BYTES..);
    // A length of six bytes, which the Java client cannot read.
    let overlong = [&[good[0] | 0x80, 0x80, 0x80, 0x80, 0x80, 0][..], &good[1..]].concat();
    for codec in CODECS {
        for (body, index) in [
            (vec![0x7f; good.len()], vec![0]),
            ([&two[..], &[0; 7]].concat(), vec![2]),
            ([&good[..], &[0]].concat(), vec![]),
            (overlong.clone(), vec![0]),
        ] {
            let sent = with_body(&three(), codec, &codec.compress_at(body, None).unwrap());
            let invalid = check(&sent, &POLICY).unwrap_err();
            assert_eq!((invalid.code, named(&invalid)), (ResponseError::InvalidRecord, index), "{codec:?}");
        }
        let junk = with_body(&three(), codec, b"this is plain text, and long enough");
        assert_eq!(check(&junk, &POLICY).unwrap_err().code, ResponseError::InvalidRecord, "{codec:?}");
    }
}

#[test]
fn invalid_records_are_named() {
    let keyed = Policy { requires_keys: true, ..POLICY };
    let invalid = check(&compressed(&three(), Compression::Zstd), &keyed).unwrap_err();
    assert_eq!((invalid.code, named(&invalid)), (ResponseError::InvalidRecord, vec![0]));

    // Neither timestamp of the header shows the record in the middle.
    let late = Record { timestamp: NOW_MS + 9000, ..record(1, Some("k"), None) };
    let mut sent = batch(&[record(0, None, None), late, record(2, Some("k"), None)]).to_vec();
    sent[35..43].copy_from_slice(&NOW_MS.to_be_bytes());
    seal(&mut sent);
    let bounded = Policy { limits: BatchLimits { after_ms_max: 1000, ..POLICY.limits }, ..keyed };
    let invalid = check(&sent.into(), &bounded).unwrap_err();
    assert_eq!((invalid.code, named(&invalid)), (ResponseError::InvalidTimestamp, vec![0, 1]));
}

#[test]
fn wrong_offset_deltas_are_renumbered() {
    let one = batch(&[record(0, Some("k"), Some("v"))]).slice(HEADER_BYTES..);
    for codec in CODECS {
        let sent = with_body(&three(), codec, &codec.compress_at(one.repeat(3), None).unwrap());
        let stored = check(&sent, &POLICY).unwrap().bytes;
        let records = Records::open(&stored).unwrap();
        let found: Vec<_> = records.iter().flatten().map(|one| (one.offset_delta, one.value)).collect();
        assert_eq!(found, [0, 1, 2].map(|delta| (delta, Some(&b"v"[..]))), "{codec:?}");
    }
}

#[test]
fn a_batch_is_stored_in_the_codec_of_the_topic() {
    for (source, target) in CODECS.into_iter().flat_map(|source| CODECS.map(|target| (source, target))) {
        let policy = Policy { compression: Some((target, None)), ..POLICY };
        let stored = check(&compressed(&three(), source), &policy).unwrap().bytes;
        assert_eq!(stored, compressed(&three(), target), "{source:?} to {target:?}");
    }
    let sent = compressed(&batch(&[record(0, None, Some(&"x".repeat(2 << 20)))]), Compression::Zstd);
    let policy = Policy { compression: Some((Compression::None, None)), ..POLICY };
    assert_eq!(check(&sent, &policy).unwrap_err().code, ResponseError::MessageTooLarge);
}

#[test]
fn linked_lz4_blocks_are_made_independent() {
    let mut linked =
        FrameEncoder::with_frame_info(FrameInfo::new().block_mode(BlockMode::Linked), Vec::new());
    linked.write_all(&three()[HEADER_BYTES..]).unwrap();
    let sent = with_body(&three(), Compression::Lz4, &linked.finish().unwrap());
    assert_eq!(check(&sent, &POLICY).unwrap().bytes, compressed(&three(), Compression::Lz4));
}

#[test]
fn decompression_is_bounded() {
    let zeros = zstd::bulk::compress(&vec![0; RECORDS_BYTES_MAX + 1], 1).unwrap();
    let bomb = with_body(&three(), Compression::Zstd, &zeros);
    assert!(validate(&bomb, &POLICY, NOW_MS, &mut 1000).unwrap().is_none(), "over the caller's budget");
    let invalid = check(&bomb, &POLICY).unwrap_err();
    assert_eq!(invalid.code, ResponseError::MessageTooLarge, "{}", invalid.message);
}

#[test]
fn a_compressed_value_of_64_mib_is_accepted() {
    let sent = compressed(&batch(&[record(0, Some("key"), Some(&"x".repeat(64 << 20)))]), Compression::Zstd);
    assert_eq!(check(&sent, &POLICY).unwrap().bytes, sent);
}
