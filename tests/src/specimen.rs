//! A specimen of every file: a small data directory of one shard, made with the encoders alone.
//! The golden files are its bytes, and the fuzz targets start from them.

pub mod units;

use thalweg::config::PartitionSettings;
use thalweg::detail::{FileNumber, GroupNumber, ShardId};
use thalweg::internal::manifest::{
    Change, Edit, History, Opening, SegmentKind, SegmentMeta, TieredPrefix, encode_edit,
};
use thalweg::internal::record::{
    BATCH_HEADER_BYTES, BatchHeader, BatchKind, Header, Record, Spread, encoded_len_max, write_record,
};
use thalweg::internal::segment::{Footer, IndexEntry, Run, Trailer, encode_footer};
use thalweg::internal::superblock::Superblock;
use thalweg::internal::wal::control::Control;
use thalweg::internal::wal::file_header::FileHeader;
use thalweg::internal::wal::group::{BatchDigest, GROUP_HEADER_BYTES, GroupHeader};
use thalweg::internal::{StoredSettings, WalSequence};
use thalweg::{LeaderEpoch, Offset, PartitionConfig, PartitionId, Retention};
use thalweg_io::BLOCK;

/// Length of its WAL files.
pub const WAL_FILE_BYTES: u64 = 224 << 10;
const DIRECTORY: u128 = 0x0011_2233_4455_6677_8899_aabb_ccdd_eeff;
const SHARD: ShardId = ShardId(0);
const MS: i64 = 1_700_000_000_000;

/// Every record of the directory, as the engine should read it.
pub const WANT: &[&str] = &[
    "events 0 Some(\"zero\")",
    "events 1 None",
    "events 2 Some(\"\")",
    "events 3 Some(\"three\")",
    "events 4 Some(\"four\")",
    "events 5 Some(\"five\")",
    "events 6 Some(\"six\")",
    "größe 1 Some(\"b\")",
    "raw 0..3 bytes of another format",
];

fn record(key: Option<&str>, value: Option<&str>, at_ms: i64) -> Record {
    let bytes = |text: &str| text.to_owned().into_bytes().into();
    Record { key: key.map(bytes), value: value.map(bytes), headers: Vec::new(), timestamp_ms: Some(at_ms) }
}

fn with_headers(mut record: Record) -> Record {
    let header = |name: &'static str, value: Option<&'static [u8]>| Header {
        name: name.as_bytes().into(),
        value: value.map(Into::into),
    };
    record.headers = vec![header("unit", Some(b"celsius")), header("unit", None), header("", Some(b""))];
    record
}

fn sealed(mut header: BatchHeader, body: &[u8]) -> Vec<u8> {
    let mut batch = vec![0; BATCH_HEADER_BYTES];
    batch.extend_from_slice(body);
    header.len = batch.len() as u32;
    header.seal(&mut batch);
    batch
}

fn header(partition: u32, base: u64, count: u32, base_ms: i64, max_ms: i64, kind: BatchKind) -> BatchHeader {
    BatchHeader {
        spread: Default::default(),
        crc: 0,
        len: 0,
        partition: PartitionId(partition),
        leader_epoch: LeaderEpoch(0),
        base_offset: Offset(base),
        offset_span: count,
        record_count: count,
        base_timestamp_ms: base_ms,
        max_timestamp_ms: max_ms,
        kind,
    }
}

fn records(partition: u32, base: u64, records: &[Record]) -> Vec<u8> {
    let times: Vec<i64> = records.iter().map(|record| record.timestamp_ms.unwrap()).collect();
    let mut body = Vec::new();
    for (index, record) in records.iter().enumerate() {
        let mut room = vec![0; encoded_len_max(record)];
        let len = write_record(&mut room, record, index as u32, times[index] - times[0]);
        body.extend_from_slice(&room[..len]);
    }
    let max_ms = *times.iter().max().unwrap();
    sealed(header(partition, base, records.len() as u32, times[0], max_ms, BatchKind::Records), &body)
}

/// Groups one behind the other.
struct Wal {
    bytes: Vec<u8>,
    file: FileHeader,
    number: u64,
    previous: u32,
}

impl Wal {
    fn new(sequence: u64, salt: u64, first_group: u64, previous: u32) -> Wal {
        let file = FileHeader {
            shard: SHARD,
            sequence: WalSequence(sequence),
            salt,
            first_group: GroupNumber(first_group),
            previous,
            directory: DIRECTORY,
            started_ms: MS + first_group as i64,
            file_bytes: WAL_FILE_BYTES,
        };
        let mut bytes = vec![0; BLOCK];
        file.seal(&mut bytes);
        Wal { bytes, file, number: first_group, previous }
    }

    /// Adds a group; returns where each batch lies.
    fn group(&mut self, batches: &[Vec<u8>], revision: u64) -> Vec<u64> {
        let position = self.bytes.len();
        let mut group = vec![0; GROUP_HEADER_BYTES];
        let mut digest = BatchDigest::default();
        let mut places = Vec::new();
        for batch in batches {
            places.push((position + group.len()) as u64);
            digest.add(u32::from_le_bytes(batch[..4].try_into().unwrap()));
            group.extend_from_slice(batch);
            group.resize(group.len().next_multiple_of(8), 0);
        }
        let header = GroupHeader {
            crc: 0,
            len: group.len() as u32,
            number: GroupNumber(self.number),
            sequence: self.file.sequence,
            position: position as u64,
            durable: GroupNumber(self.number - 1),
            shard: SHARD,
            batch_count: batches.len() as u32,
            batch_digest: digest.get(),
            previous: self.previous,
            written_ms: MS + self.number as i64,
            salt: self.file.salt,
            directory: DIRECTORY as u64,
            revision,
        };
        self.previous = header.seal(&mut group);
        self.number += 1;
        group.resize(group.len().next_multiple_of(BLOCK), 0);
        self.bytes.extend_from_slice(&group);
        places
    }
}

fn compacted() -> StoredSettings {
    PartitionSettings { compact: true, tombstone_age_ms: 1000, ..PartitionSettings::default() }.into()
}

fn create(partition: u32, config: StoredSettings, name: &str) -> Vec<u8> {
    Control::Create { partition: PartitionId(partition), config, name: name.into() }.encode()
}

/// Batches of one partition that lie one behind the other, as a run of one entry.
fn run(
    footer: &mut Footer,
    partition: u32,
    position: u64,
    base: u64,
    end: u64,
    bytes: u64,
    times: (i64, i64),
) {
    footer.runs.push(Run {
        partition: PartitionId(partition),
        entry_count: 1,
        first_entry: footer.entries.len() as u32,
        compacted: false,
        base_offset: Offset(base),
        end_offset: Offset(end),
        min_timestamp_ms: times.0,
        max_timestamp_ms: times.1,
        bytes,
        savings: Default::default(),
        records: end - base,
        spread: Spread::UNKNOWN,
    });
    footer.entries.push(IndexEntry {
        base_offset: Offset(base),
        end_offset: Offset(end),
        position,
        max_timestamp_ms: times.1,
        bytes: bytes as u32,
        batches: 1,
        spread: Spread::UNKNOWN,
        behind_s: 0,
        expansion: 0,
    });
}

fn segment(
    mut bytes: Vec<u8>,
    footer: &Footer,
    file: u64,
    kind: SegmentKind,
    sequence_end: u64,
) -> (Vec<u8>, SegmentMeta) {
    let batch_bytes = footer.runs.iter().map(|run| run.bytes).sum();
    bytes.resize(bytes.len().next_multiple_of(BLOCK), 0);
    let mut trailer = Trailer {
        footer_crc: 0,
        footer_position: bytes.len() as u64,
        entry_count: 0,
        run_count: 0,
        file: FileNumber(file),
        directory: DIRECTORY,
        shard: SHARD,
        kind,
        created_ms: MS + 100,
        batch_bytes,
        sequence_end,
    };
    bytes.extend_from_slice(&encode_footer(footer, &mut trailer));
    let meta = SegmentMeta {
        file: trailer.file,
        file_bytes: bytes.len() as u64,
        footer_crc: trailer.footer_crc,
        runs: trailer.run_count,
        kind,
        batch_bytes,
    };
    (bytes, meta)
}

fn padded(batch: &[u8]) -> u64 {
    batch.len().next_multiple_of(8) as u64
}

fn manifest(promoted: SegmentMeta, shared: SegmentMeta) -> Vec<u8> {
    let created = |id: u32, config, name: &str| Change::PartitionCreated {
        partition: PartitionId(id),
        config,
        log_start: Offset(0),
        name: name.into(),
    };
    let snapshot = Edit {
        revision: 5,
        snapshot: true,
        changes: vec![
            Change::NextFile(FileNumber(3)),
            Change::NextPartition(PartitionId(2)),
            Change::Floor { sequence: WalSequence(2), group: GroupNumber(4) },
            Change::JointResolved(0),
            Change::Durable(GroupNumber(3)),
            Change::WalFileAdded(FileNumber(1)),
            Change::SegmentAdded(promoted),
            created(0, StoredSettings::default(), "events"),
            created(1, compacted(), "größe"),
        ],
    };
    let (mut bytes, crc) = encode_edit(&snapshot, SHARD, DIRECTORY, 0);
    bytes.resize(bytes.len().next_multiple_of(BLOCK), 0);
    let retention = Retention { bytes_max: Some(1 << 40), age_max_ms: Some(1 << 50) };
    let edit = Edit {
        revision: 6,
        snapshot: false,
        changes: vec![
            Change::SegmentAdded(shared),
            Change::Floor { sequence: WalSequence(3), group: GroupNumber(6) },
            Change::Trimmed { partition: PartitionId(1), log_start: Offset(1) },
            Change::Configured {
                partition: PartitionId(0),
                config: PartitionSettings { retention, ..PartitionSettings::default() }.into(),
            },
            Change::NextFile(FileNumber(5)),
            Change::WalFileAdded(FileNumber(4)),
            Change::WalFileRemoved(FileNumber(4)),
        ],
    };
    let (edit, _) = encode_edit(&edit, SHARD, DIRECTORY, crc);
    bytes.extend_from_slice(&edit);
    bytes.resize(bytes.len().next_multiple_of(BLOCK), 0);
    bytes
}

/// Partitions with settings that came later.
fn manifest_of_settings() -> Vec<u8> {
    let config = PartitionSettings {
        compact: true,
        retention: Retention { bytes_max: None, age_max_ms: Some(3000) },
        tombstone_age_ms: 4000,
        compact_lag_ms: 5000,
        segment_age_max_ms: Some(6000),
        segment_bytes_max: Some(7000),
        ..PartitionSettings::default()
    };
    let few = PartitionSettings { segment_bytes_max: Some(1 << 30), ..PartitionSettings::default() };
    let created = |id: u32, config| Change::PartitionCreated {
        partition: PartitionId(id),
        config,
        log_start: Offset(0),
        name: format!("p{id}").into(),
    };
    let changes =
        vec![Change::NextPartition(PartitionId(2)), created(0, config.into()), created(1, few.into())];
    let (mut bytes, _) = encode_edit(&Edit { revision: 1, snapshot: true, changes }, SHARD, DIRECTORY, 0);
    bytes.resize(bytes.len().next_multiple_of(BLOCK), 0);
    bytes
}

/// A partition that may leave the disk once it is kept elsewhere.
fn manifest_of_tiered() -> Vec<u8> {
    let config =
        PartitionSettings { tiered: true, segment_bytes_max: Some(7000), ..PartitionSettings::default() }
            .into();
    let created = Change::PartitionCreated {
        partition: PartitionId(0),
        config,
        log_start: Offset(0),
        name: "p".into(),
    };
    let changes = vec![Change::NextPartition(PartitionId(1)), created];
    let (mut bytes, _) = encode_edit(&Edit { revision: 1, snapshot: true, changes }, SHARD, DIRECTORY, 0);
    bytes.resize(bytes.len().next_multiple_of(BLOCK), 0);
    bytes
}

/// What format version 3 adds, each with its name.
#[must_use]
pub fn version_3() -> Vec<(&'static str, Vec<u8>)> {
    let opening = |(id, first_group)| Opening { id, first_group: GroupNumber(first_group) };
    let openings = [(u64::MAX, 1), (0x0102_0304, 77)].map(opening);
    let history = openings.into_iter().fold(History::default(), |history, it| history.with(it));
    let dropped = Change::TombstonesDropped { partition: PartitionId(3), end: Offset(500) };
    let edit = Edit { revision: 2, snapshot: true, changes: vec![Change::History(history), dropped] };
    let (mut bytes, _) = encode_edit(&edit, SHARD, DIRECTORY, 0);
    bytes.resize(BLOCK, 0);
    vec![
        ("manifest_history", bytes),
        ("manifest_stated", manifest_of_stated()),
        ("manifest_tiered", manifest_of_store_settings()),
    ]
}

/// A segment of format version 4. Its first batch has a record that is dated a year ahead, so the second
/// entry lies far behind the run's largest timestamp.
#[must_use]
pub fn segment_with_spreads() -> Vec<u8> {
    const YEAR_MS: i64 = 365 * 86_400_000;
    let (mut bytes, mut footer) = (Vec::new(), Footer::default());
    for (base, times, behind_s) in [(0, [MS, MS + YEAR_MS], 0), (2, [MS + 2500, MS + 1200], 31_535_997)] {
        let mut batch = records(0, base, &times.map(|it| record(None, Some("v"), it)));
        let (oldest_ms, newest_ms) = (times[0].min(times[1]), times[0].max(times[1]));
        let spread = Spread::between(oldest_ms, newest_ms);
        BatchHeader { spread, ..BatchHeader::read(&batch).unwrap() }.seal(&mut batch);
        run(&mut footer, 0, bytes.len() as u64, base, base + 2, padded(&batch), (MS, MS + YEAR_MS));
        let entry = footer.entries.last_mut().unwrap();
        entry.behind_s = behind_s;
        entry.spread = Spread::between(oldest_ms, entry.newest_ms());
        bytes.extend_from_slice(&batch);
        bytes.resize(bytes.len().next_multiple_of(8), 0);
    }
    let whole = Run { entry_count: 2, end_offset: Offset(4), records: 4, ..footer.runs[0] };
    footer.runs = vec![Run { bytes: bytes.len() as u64, spread: Spread::between(0, YEAR_MS), ..whole }];
    segment(bytes, &footer, 5, SegmentKind::Own, 3).0
}

/// Partitions with the settings of version 3.
fn manifest_of_stated() -> Vec<u8> {
    let stated = StoredSettings::created(PartitionConfig::default().with_retention_age_max_ms(Some(3000)));
    let by_timestamp = PartitionSettings { expire_by_timestamp: true, ..Default::default() };
    let created = |id: u32, values, statement| Change::PartitionCreated {
        partition: PartitionId(id),
        config: StoredSettings { values, statement },
        log_start: Offset(0),
        name: format!("p{id}").into(),
    };
    let changes = vec![
        Change::NextPartition(PartitionId(2)),
        created(0, by_timestamp, Default::default()),
        created(1, Default::default(), stated.statement.of_release_0_2_0()),
    ];
    block(&encode_edit(&Edit { revision: 1, snapshot: true, changes }, SHARD, DIRECTORY, 0).0)
}

/// A partition with the settings of an object store.
fn manifest_of_store_settings() -> Vec<u8> {
    let store_retention = Retention { bytes_max: Some(4000), age_max_ms: Some(5000) };
    let config = PartitionConfig::default().with_tiered(true).with_store_retention(store_retention);
    let mut config = StoredSettings::created(config);
    config.statement = config.statement.of_release_0_2_0();
    let (partition, name) = (PartitionId(0), "p0".into());
    let created = Change::PartitionCreated { partition, config, log_start: Offset(0), name };
    let changes = vec![Change::NextPartition(PartitionId(1)), created];
    block(&encode_edit(&Edit { revision: 1, snapshot: true, changes }, SHARD, DIRECTORY, 0).0)
}

/// A manifest of version 4: partitions with an empty statement, and with one that an operator has overridden.
#[must_use]
pub fn manifest_of_statements() -> Vec<u8> {
    let nothing = PartitionConfig::default();
    let stated = nothing.with_retention_age_max_ms(Some(3000)).with_tiered(false).with_compact(true);
    let mut overridden = StoredSettings::created(stated.with_segment_bytes_max(None).with_compress(true));
    overridden.values.retention.age_max_ms = Some(9000);
    let created = |id: u32, config| Change::PartitionCreated {
        partition: PartitionId(id),
        config,
        log_start: Offset(0),
        name: format!("p{id}").into(),
    };
    let empty = StoredSettings::created(nothing);
    let changes = vec![Change::NextPartition(PartitionId(2)), created(0, empty), created(1, overridden)];
    block(&encode_edit(&Edit { revision: 1, snapshot: true, changes }, SHARD, DIRECTORY, 0).0)
}

/// A trim of a tiered partition, in the WAL and in the manifest.
#[must_use]
pub fn tiered_trim() -> [(&'static str, Vec<u8>); 2] {
    let (partition, prefix) =
        (PartitionId(3), TieredPrefix { start: Offset(40), end: Offset(500), newest_ms: MS });
    let mut wal = Wal::new(1, 0x1111, 1, 0);
    wal.group(&[Control::TieredTrim { partition, prefix }.encode()], 1);
    let edit = Edit { revision: 1, snapshot: true, changes: vec![Change::TieredPrefix(partition, prefix)] };
    [("wal_tiered", wal.bytes), ("manifest_prefix", block(&encode_edit(&edit, SHARD, DIRECTORY, 0).0))]
}

fn block(bytes: &[u8]) -> Vec<u8> {
    let mut block = bytes.to_vec();
    block.resize(BLOCK, 0);
    block
}

/// Every file, by name.
pub fn all() -> Vec<(&'static str, Vec<u8>)> {
    let superblock = Superblock {
        shards: 1,
        directory: DIRECTORY,
        wal_file_bytes: WAL_FILE_BYTES,
        replay_speed: 1 << 30,
        created_ms: MS,
    };

    // Sequence 1, promoted: groups 1 to 3.
    let mut first = Wal::new(1, 0x1111, 1, 0);
    first.group(&[create(0, StoredSettings::default(), "events")], 1);
    let batch = records(
        0,
        0,
        &[
            with_headers(record(Some("k"), Some("zero"), MS)),
            record(Some("k"), None, MS - 5),
            record(None, Some(""), MS + 7),
        ],
    );
    let places = first.group(&[create(1, compacted(), "größe"), batch.clone()], 1);
    first.group(&[], 2);
    let mut footer = Footer::default();
    run(&mut footer, 0, places[1], 0, 3, padded(&batch), (MS, MS + 7));
    let previous = first.previous;
    let (promoted, promoted_meta) = segment(first.bytes, &footer, 0, SegmentKind::Promoted, 2);

    // Sequence 2, sealed into a shared segment: groups 4 and 5.
    let events = records(0, 3, &[record(None, Some("three"), MS + 10), record(None, Some("four"), MS + 11)]);
    let sizes =
        records(1, 0, &[record(Some("a"), Some("a"), MS + 12), record(Some("b"), Some("b"), MS + 13)]);
    let mut bytes = events.clone();
    bytes.resize(padded(&events) as usize, 0);
    let position = bytes.len() as u64;
    bytes.extend_from_slice(&sizes);
    let mut footer = Footer::default();
    run(&mut footer, 0, 0, 3, 5, padded(&events), (MS + 10, MS + 11));
    run(&mut footer, 1, position, 0, 2, padded(&sizes), (MS + 12, MS + 13));
    let (shared, shared_meta) = segment(bytes, &footer, 2, SegmentKind::Shared, 3);

    // Sequence 3, the WAL: groups 6 to 9.
    let mut wal = Wal::new(3, 0x3333, 6, previous);
    wal.group(
        &[
            Control::Configure { partition: PartitionId(1), config: compacted() }.encode(),
            Control::Trim { partition: PartitionId(1), log_start: Offset(1) }.encode(),
            create(2, StoredSettings::default(), "raw"),
            create(3, StoredSettings::default(), "gone"),
            records(0, 5, &[record(None, Some("five"), MS + 20)]),
        ],
        6,
    );
    wal.group(&[Control::Delete { partition: PartitionId(3) }.encode()], 6);
    let opaque = sealed(header(2, 0, 3, MS + 30, MS + 30, BatchKind::Opaque), b"bytes of another format");
    let joint = Control::Joint { transaction: 1, shards: vec![SHARD] }.encode();
    wal.group(&[joint, records(0, 6, &[record(None, Some("six"), MS + 30)]), opaque], 6);
    wal.group(&[], 6);

    vec![
        ("superblock", block(&superblock.encode())),
        ("wal", wal.bytes),
        ("promoted", promoted),
        ("segment", shared),
        ("manifest", manifest(promoted_meta, shared_meta)),
        ("manifest_settings", manifest_of_settings()),
        ("manifest_tiered", manifest_of_tiered()),
    ]
}
