//! Compressed units: what the packer makes, and that no reader notices them.

use std::ops::Range;
use std::path::Path;

use thalweg::internal::inspect::{Dumped, dump, repair, verify};
use thalweg::internal::record::{
    BatchHeader, BatchKind, Codec, Packer, Packing, RunTimes, UNPACKED_BYTES_MAX, check_batch, unpack,
};
use thalweg::internal::segment::{SegmentImage, Trailer, decode_footer};
use thalweg::{BatchView, Engine, FetchOptions, LeaderEpoch, Offset, Partition, PartitionId, ReadFrom};
use thalweg_tests::specimen::units::{self, pack};

use crate::golden::{config, golden};

const CODECS: [Codec; 2] = [Codec::Lz4, Codec::Zstd];

fn header(stored: &[u8]) -> BatchHeader {
    check_batch(stored).unwrap()
}

fn unpacked(stored: &[Vec<u8>]) -> Vec<Vec<u8>> {
    stored.iter().flat_map(|it| unpack(&header(it), it).unwrap()).map(|it| it.bytes().to_vec()).collect()
}

fn changed(stored: &[u8], change: impl FnOnce(&mut BatchHeader)) -> Vec<u8> {
    let (mut header, mut bytes) = (header(stored), stored.to_vec());
    change(&mut header);
    bytes.resize(header.len as usize, 0);
    header.seal(&mut bytes);
    bytes
}

/// An opaque batch of one offset.
fn opaque(offset: u64, body: impl IntoIterator<Item = u8>) -> Vec<u8> {
    let first = header(&units::batches()[0]);
    let mut bytes = Vec::from_iter([0; 64].into_iter().chain(body));
    let (len, base_offset, kind) = (bytes.len() as u32, Offset(offset), BatchKind::Opaque);
    BatchHeader { len, base_offset, offset_span: 1, record_count: 1, kind, ..first }.seal(&mut bytes);
    bytes
}

fn noise(mut state: u64, len: usize) -> impl Iterator<Item = u8> {
    (0..len).map(move |_| {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (state >> 56) as u8
    })
}

#[test]
fn batches_come_back_byte_for_byte_and_give_their_run_the_same_times() {
    let mut batches = units::batches();
    batches.remove(2);
    batches[1] = changed(&batches[1], |it| it.base_timestamp_ms += 1 << 40);
    batches[4] = changed(&batches[4], |it| (it.record_count, it.len) = (0, 64));
    batches[8] =
        changed(&batches[8], |it| (it.base_timestamp_ms, it.max_timestamp_ms) = (i64::MAX, i64::MIN));
    for batch in &mut batches[13..] {
        *batch = changed(batch, |it| it.leader_epoch = LeaderEpoch(2));
    }
    let times = |stored: &[Vec<u8>]| {
        let mut times = RunTimes::default();
        stored.iter().for_each(|it| times.add(&header(it)));
        times.finish()
    };
    for codec in CODECS {
        for (target, count) in [1, 300, 1 << 20].into_iter().flat_map(|it| [(it, 1), (it, 8), (it, 17)]) {
            let stored = pack(codec, target, &batches[..count]);
            assert_eq!(unpacked(&stored), batches[..count]);
            assert_eq!(times(&stored), times(&batches[..count]));
        }
        let spans = pack(codec, 1 << 20, &batches).into_iter().map(|it| header(&it).offset_span);
        assert_eq!(Vec::from_iter(spans), [10, 2, 6, 2, 8, 8], "a gap, a batch without a time, and an epoch");
    }
}

#[test]
fn noise_stays_plain_and_does_not_keep_later_batches_plain() {
    let batches = [opaque(0, noise(1, 50_000)), opaque(1, [7; 50_000]), opaque(2, noise(2, 50_000))];
    for codec in CODECS {
        let stored = pack(codec, 64 << 10, &batches);
        assert_eq!([&stored[0], &stored[2]], [&batches[0], &batches[2]]);
        assert!(stored[1].len() < 500);
        assert_eq!(unpacked(&stored), batches);
    }
}

#[test]
fn a_batch_that_was_compressed_stays_so_for_a_small_saving() {
    let batch = opaque(0, [0; 2000].into_iter().chain(noise(1, 50_000)));
    let stored_len = |was_packed| {
        let mut packer = Packer::new(Codec::Zstd, 64 << 10);
        assert_eq!(packer.push(&header(&batch), &batch, was_packed).count(), 0);
        packer.flush().map(|(_, bytes)| bytes.len()).sum::<usize>()
    };
    assert_eq!(stored_len(false), batch.len());
    assert!(stored_len(true) < batch.len() - 1000);
}

#[test]
fn a_unit_that_lies_is_an_error() {
    for codec in CODECS {
        let unit = &pack(codec, 4096, &units::batches())[0];
        assert!(BatchView::read(unit).is_err(), "a peer cannot pass a unit off as a batch");
        let is_refused = |bytes: &[u8]| check_batch(bytes).and_then(|it| unpack(&it, bytes)).is_err();
        let BatchKind::Unit(packing) = header(unit).kind else { panic!("it has not shrunk") };
        let len = packing.unpacked_len;
        for unpacked_len in [0, 64, len - 1, len + 1, UNPACKED_BYTES_MAX + 1, u32::MAX] {
            assert!(is_refused(
                &changed(unit, |it| it.kind = BatchKind::Unit(Packing { unpacked_len, ..packing }))
            ));
        }
        assert!((64..unit.len() as u32).all(|len| is_refused(&changed(unit, |it| it.len = len))));
        // With a valid checksum, a flipped bit is either refused or changes no batch.
        for bit in 8 * 8..unit.len() * 8 {
            let mut bytes = unit.clone();
            bytes[bit / 8] ^= 1 << (bit % 8);
            let Ok(claims) = BatchHeader::read(&bytes) else { continue };
            claims.seal(&mut bytes);
            assert!(is_refused(&bytes) || unpacked(&[bytes]) == units::batches(), "bit {bit}");
        }
    }
}

#[test]
fn an_index_entry_covers_and_bounds_unpacked_bytes() {
    let batches = Vec::from_iter((0..8).map(|offset| opaque(offset, [7; 40_000])));
    let mut image = SegmentImage::default();
    image.begin_run(PartitionId(0), Offset(0));
    pack(Codec::Zstd, 1, &batches).iter().for_each(|unit| image.add_stored(&header(unit), unit));
    let segment = golden("segment_units_v4.bin");
    let Trailer { file, directory, shard, kind, created_ms, sequence_end, .. } =
        Trailer::read(&segment[segment.len() - 128..]).unwrap();
    let identity = thalweg::internal::segment::SegmentIdentity {
        file,
        directory,
        shard,
        kind,
        created_ms,
        sequence_end,
    };
    let (bytes, _, trailer) = image.finish(identity);
    assert_eq!(bytes[bytes.len() - 121], 4, "the segment's version");
    let entries = decode_footer(&bytes[trailer.footer_position as usize..], &trailer).unwrap().entries;
    assert_eq!(Vec::from_iter(entries.iter().map(|it| it.batches)), [2; 4]);
    assert!(entries.iter().all(|it| (80_128..120_192).contains(&it.unpacked_bytes_max())));
}

fn directory() -> tempfile::TempDir {
    let root = tempfile::tempdir().unwrap();
    std::fs::create_dir(root.path().join("shard-0")).unwrap();
    units::directory()
        .iter()
        .for_each(|(path, bytes)| std::fs::write(root.path().join(path), bytes).unwrap());
    root
}

fn open(root: &Path) -> (Engine, Partition) {
    let engine = Engine::open(config(root)).unwrap();
    let events = engine.partition("events").unwrap();
    (engine, events)
}

fn offsets(batches: impl Iterator<Item = Result<BatchView, thalweg::FetchError>>) -> Vec<u64> {
    let of = |batch: BatchView| Vec::from_iter(batch.records().map(|it| it.unwrap().offset.0));
    batches.map(Result::unwrap).flat_map(of).collect()
}

#[track_caller]
fn check_read(events: &Partition, from: ReadFrom, want: Range<u64>) {
    assert_eq!(offsets(events.read(from).to_end()), Vec::from_iter(want), "{from:?}");
}

#[test]
fn readers_get_the_batches_of_units_from_segments_and_the_wal() {
    let (root, batches) = (directory(), units::batches());
    let (_engine, events) = open(root.path());
    for offset in 0..36 {
        let nth = offset as usize / 2;
        check_read(&events, ReadFrom::Offset(Offset(offset)), offset..36);
        let record = events.get(Offset(offset)).wait().unwrap().unwrap();
        assert_eq!(record.value.unwrap(), format!("event {offset}: all is well"));
        check_read(&events, ReadFrom::Timestamp(record.timestamp_ms.unwrap()), offset..36);
        let before = events.read_backward(ReadFrom::Offset(Offset(offset)));
        assert_eq!(Vec::from_iter(before.map(|it| it.unwrap().0.0)), Vec::from_iter((0..offset).rev()));
        for (bytes_max, count_max) in [(1, 1), (300, 2)] {
            let options = FetchOptions { bytes_max, ..FetchOptions::default() };
            let fetched = events.fetch(Offset(offset), options).wait().unwrap();
            let count = fetched.batches.len();
            assert!((1..=count_max).contains(&count), "the limit counts unpacked bytes");
            assert_eq!(Vec::from_iter(fetched.batches.iter().map(BatchView::bytes)), batches[nth..][..count]);
            assert_eq!(fetched.next.0, 2 * (nth + count) as u64);
        }
    }
    for start in [3, 21] {
        events.trim(Offset(start)).wait().unwrap();
        check_read(&events, ReadFrom::Earliest, start..36);
    }
}

#[test]
fn a_replica_is_truncated_inside_a_sealed_unit() {
    let root = directory();
    let (engine, events) = open(root.path());
    events.to_replica().wait().unwrap();
    engine.close().unwrap();
    // The high watermark is not stored.
    let (engine, events) = open(root.path());
    let replica = events.to_replica().wait().unwrap();
    assert!(replica.truncate(LeaderEpoch(1), Offset(5)).wait().is_err(), "that is inside a batch");
    replica.write(LeaderEpoch(1)).truncate(Offset(4)).append("new").submit().wait().unwrap();
    engine.close().unwrap();
    let (_engine, events) = open(root.path());
    let replica = events.to_replica().wait().unwrap();
    for end in [2, 5] {
        replica.set_high_watermark(Offset(end)).wait();
        check_read(&events, ReadFrom::Earliest, 0..end);
    }
    assert_eq!(events.get(Offset(4)).wait().unwrap().unwrap().value.unwrap(), "new");
}

#[test]
fn the_tools_read_units_and_a_corrupt_one_loses_only_its_own_records() {
    let root = directory();
    assert_eq!(verify(root.path(), &mut |_| {}).unwrap().damage, []);
    let (mut unit_count, mut record_count) = (0, 0);
    dump(root.path(), true, &mut |_, piece| {
        unit_count += u32::from(matches!(piece, Dumped::Unit { .. }));
        record_count += u32::from(matches!(piece, Dumped::Record { .. }));
    })
    .unwrap();
    assert_eq!((unit_count, record_count), (4, 36));

    for has_valid_checksum in [false, true] {
        let root = directory();
        let (path, mut segment) = units::directory().pop().unwrap();
        let unit = header(&segment);
        segment[64] ^= 1;
        if has_valid_checksum {
            unit.seal(&mut segment[..unit.len as usize]);
        }
        std::fs::write(root.path().join(path), segment).unwrap();
        assert_eq!(verify(root.path(), &mut |_| {}).unwrap().damage.len(), 1);
        repair(root.path(), true).unwrap();
        let (_engine, events) = open(root.path());
        check_read(&events, ReadFrom::Earliest, 8..36);
    }
}
