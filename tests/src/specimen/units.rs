//! Specimens of compressed units, and a data directory that mixes them with plain batches.

use thalweg::internal::record::{Codec, Packer};
use thalweg::internal::segment::{SegmentIdentity, SegmentImage};

use super::*;

/// The batches of the directory's one partition, `events`. Each has two records, a millisecond apart.
/// The first half is in a segment, and the second in the WAL.
#[must_use]
pub fn batches() -> Vec<Vec<u8>> {
    let batch = |base: u64| {
        let event = |at: u64| record(None, Some(&format!("event {at}: all is well")), MS + at as i64);
        let mut batch = records(0, base, &[event(base), event(base + 1)]);
        BatchHeader { spread: Spread::between(0, 1), ..BatchHeader::read(&batch).unwrap() }.seal(&mut batch);
        batch
    };
    (0..18).map(|nth| batch(2 * nth)).collect()
}

/// What a packer makes of `batches`.
#[must_use]
pub fn pack(codec: Codec, target_bytes: u32, batches: &[Vec<u8>]) -> Vec<Vec<u8>> {
    let (mut packer, mut stored) = (Packer::new(codec, target_bytes), Vec::new());
    for batch in batches {
        stored.extend(packer.push(&BatchHeader::read(batch).unwrap(), batch, false).map(|it| it.1.to_vec()));
    }
    stored.extend(packer.flush().map(|it| it.1.to_vec()));
    stored
}

/// Nine batches as a zstd unit of four, a plain batch, and an LZ4 unit of four.
fn mixed(batches: &[Vec<u8>]) -> Vec<Vec<u8>> {
    let (first, last) = (pack(Codec::Zstd, 4096, &batches[..4]), pack(Codec::Lz4, 4096, &batches[5..]));
    [first, vec![batches[4].clone()], last].concat()
}

/// A segment with the first half of [`batches`].
#[must_use]
pub fn segment() -> Vec<u8> {
    segment_of(&mixed(&batches()[..9]), Offset(18))
}

/// A segment with one LZ4 unit, whose batch of three records needs two blocks.
#[must_use]
pub fn segment_of_blocks() -> Vec<u8> {
    let values = ["first", &"large ".repeat(2700), &"last ".repeat(40)];
    let batch = records(0, 0, &values.map(|value| record(None, Some(value), MS)));
    segment_of(&pack(Codec::Lz4, 4096, &[batch]), Offset(3))
}

fn segment_of(batches: &[Vec<u8>], end: Offset) -> Vec<u8> {
    let mut image = SegmentImage::default();
    image.begin_run(PartitionId(0), Offset(0));
    for stored in batches {
        image.add_stored(&BatchHeader::read(stored).unwrap(), stored);
    }
    image.end_run(end);
    let identity = SegmentIdentity {
        file: FileNumber(0),
        directory: DIRECTORY,
        shard: SHARD,
        kind: SegmentKind::Own,
        created_ms: MS + 100,
        sequence_end: 2,
    };
    image.finish(identity).0
}

/// The files of the directory, each with its path. The segment is the last.
#[must_use]
pub fn directory() -> Vec<(&'static str, Vec<u8>)> {
    let segment = segment();
    let trailer = Trailer::read(&segment[segment.len() - 128..]).unwrap();
    let Trailer { file, footer_crc, kind, batch_bytes, .. } = trailer;
    let meta = SegmentMeta { file, file_bytes: segment.len() as u64, footer_crc, runs: 1, kind, batch_bytes };
    let (partition, config) = (PartitionId(0), StoredSettings::default());
    let changes = vec![
        Change::NextFile(FileNumber(2)),
        Change::NextPartition(PartitionId(1)),
        Change::Floor { sequence: WalSequence(2), group: GroupNumber(4) },
        Change::WalFileAdded(FileNumber(1)),
        Change::SegmentAdded(meta),
        Change::PartitionCreated { partition, config, log_start: Offset(0), name: "events".into() },
    ];
    let manifest = encode_edit(&Edit { revision: 1, snapshot: true, changes }, SHARD, DIRECTORY, 0).0;
    let mut wal = Wal::new(2, 0x2222, 4, 0);
    wal.group(&mixed(&batches()[9..]), 1);
    wal.group(&[], 1);
    wal.bytes.resize(WAL_FILE_BYTES as usize, 0);
    let superblock = all().into_iter().find(|(name, _)| *name == "superblock").unwrap().1;
    vec![
        ("SUPERBLOCK", superblock),
        ("shard-0/MANIFEST-0000000000000001", block(&manifest)),
        ("shard-0/0000000000000001.log", wal.bytes),
        ("shard-0/0000000000000000.log", segment),
    ]
}
