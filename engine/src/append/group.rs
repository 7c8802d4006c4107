//! Step 3: copy the records into the tail cache, in the form they have on disk.
//!
//! A large record is copied once, from the caller's memory into the chunk that the kernel writes from. The
//! caller has already encoded small ones (`record/entries.rs`).
//!
//! Appends to one partition that share a group are merged into batches of up to 16 KiB, so a stream of small
//! records does not cost one header per record. Replicas and appenders keep their own batches.

use crate::ids::{GroupNumber, ShardId, WalPosition, WalSequence};
use crate::mailbox::append::Appended;
use crate::mailbox::content::Content;
use crate::mailbox::request::Part;
use crate::mailbox::write::Framing;
use crate::record::{
    BATCH_HEADER_BYTES, Batch, BatchHeader, BatchKind, BorrowedRecord, Encode, Encoder, OpaqueFormat, Spread,
    opaque_base_ms, records_base_ms, write_encoded,
};
use crate::wal::group::{BatchDigest, GROUP_HEADER_BYTES, GroupHeader, Placed};
use crate::wire::NEWEST_VERSION;

/// The most bytes in a batch that holds several appends. A read of one record reads and verifies its whole
/// batch.
pub(super) const MERGED_BYTES_MAX: u32 = 16 << 10;
/// The same for a compressed unit that holds several batches, which such a read also unpacks.
const UNIT_BYTES_MAX: u64 = MERGED_BYTES_MAX as u64;

/// A part with its offsets, waiting to be laid into the group.
pub(crate) struct Assigned {
    pub part: Part,
    pub at: Appended,
    pub framing: Framing,
    /// The arrival order, which orders the parts of one partition.
    pub arrival: u32,
}

impl Assigned {
    fn can_share(&self) -> bool {
        matches!(self.framing, Framing::Shared) && self.part.batch.can_share()
    }

    fn body_bytes(&self) -> u64 {
        self.part.bytes_max.saturating_sub(BATCH_HEADER_BYTES as u64)
    }
}

/// The most bytes that these parts take in one batch, besides its header.
pub(super) fn body_bytes(parts: &[Assigned]) -> u64 {
    parts.iter().map(Assigned::body_bytes).sum()
}

/// Takes the parts of a partition's next batch. An append is never split.
fn take_batch<'a>(parts: &mut &'a [Assigned]) -> &'a [Assigned] {
    let mut bytes = 0;
    let fits = |each: &&Assigned| {
        bytes += each.body_bytes();
        each.can_share() && bytes <= MERGED_BYTES_MAX.into()
    };
    let batch;
    (batch, *parts) = parts.split_at(parts.iter().take_while(fits).count().max(1));
    batch
}

/// Moves the batches in the first `len` bytes of `out` apart, so that each has space for its padding.
fn align(batches: &[BatchHeader], out: &mut [u8], len: usize) {
    let (mut from, mut to) = (len, batches.iter().map(BatchHeader::stride).sum::<usize>());
    for batch in batches[1..].iter().rev() {
        (from, to) = (from - batch.len as usize, to - batch.stride());
        out.copy_within(from..from + batch.len as usize, to);
    }
}

/// Writes one part, or consecutive parts that can share, as a batch at the front of `out`. `version` is the
/// directory's format version.
pub(crate) fn write_batch(
    out: &mut [u8],
    parts: &[Assigned],
    format: Option<&OpaqueFormat>,
    now_ms: i64,
    arrival_ms: i64,
    version: u8,
) -> BatchHeader {
    let (first, body) = (&parts[0], &mut out[BATCH_HEADER_BYTES..]);
    let arrival_ms = if let Framing::Shown(_, shown_ms) = first.framing { shown_ms } else { arrival_ms };
    let mut header = BatchHeader {
        crc: 0,
        len: BATCH_HEADER_BYTES as u32,
        partition: first.part.partition,
        leader_epoch: first.framing.epoch(),
        base_offset: first.at.base_offset,
        offset_span: 0,
        record_count: 0,
        base_timestamp_ms: 0,
        max_timestamp_ms: 0,
        // An opaque batch counts as one record.
        spread: Spread::between(0, 0),
        kind: BatchKind::Records,
    };
    if let Content::Batch(Batch::Opaque { bytes, count, max_timestamp_ms }) = &first.part.batch {
        body[..bytes.len()].copy_from_slice(bytes);
        (header.kind, header.len) = (BatchKind::Opaque, header.len + bytes.len() as u32);
        (header.offset_span, header.record_count) = (*count, *count);
        let is_stamped = format.is_some_and(|it| it.records().is_stamped(bytes, *max_timestamp_ms));
        header.base_timestamp_ms = opaque_base_ms(*max_timestamp_ms, is_stamped, arrival_ms);
        header.max_timestamp_ms = *max_timestamp_ms;
        if let Framing::Copied(copied) = &first.framing {
            header = BatchHeader { partition: header.partition, ..**copied };
        }
    } else {
        write_records(body, parts, now_ms, arrival_ms, &mut header);
    }
    if version < NEWEST_VERSION {
        header.spread = Spread::UNKNOWN;
    }
    // The copy left the bytes in the L1 cache, so the checksum is cheap here.
    BatchHeader { crc: header.seal(&mut out[..header.len as usize]), ..header }
}

fn write_records(out: &mut [u8], parts: &[Assigned], now_ms: i64, arrival_ms: i64, header: &mut BatchHeader) {
    let base_ms = records_base_ms(now_ms, arrival_ms);
    let mut body = Body { out, len: 0, count: 0, arrival_ms, base_ms, min_ms: i64::MAX, max_ms: now_ms };
    for Assigned { part, .. } in parts {
        match &part.batch {
            Content::Batch(batch) => {
                batch.records().iter().for_each(|record| body.push(&BorrowedRecord::from(record), now_ms));
            }
            Content::Entries(entries) => {
                let default_ms = entries.default_ms.unwrap_or(now_ms);
                entries.iter().for_each(|entry| body.push(&entry, default_ms));
            }
        }
    }
    header.len += body.len as u32;
    (header.offset_span, header.record_count) = (body.count, body.count);
    (header.base_timestamp_ms, header.max_timestamp_ms) = (body.base_ms, body.max_ms);
    header.spread = Spread::between(body.min_ms, body.max_ms);
}

/// The body of a batch of records, while it is written.
struct Body<'a> {
    out: &'a mut [u8],
    len: usize,
    count: u32,
    arrival_ms: i64,
    base_ms: i64,
    min_ms: i64,
    max_ms: i64,
}

impl Body<'_> {
    #[inline]
    fn push(&mut self, record: &impl Encode, default_ms: i64) {
        let timestamp_ms = record.timestamp_ms().unwrap_or(default_ms);
        if self.count == 0 {
            (self.base_ms, self.max_ms) = (records_base_ms(timestamp_ms, self.arrival_ms), timestamp_ms);
        }
        self.min_ms = self.min_ms.min(timestamp_ms);
        self.max_ms = self.max_ms.max(timestamp_ms);
        let delta_ms = timestamp_ms.wrapping_sub(self.base_ms);
        self.len += write_encoded(&mut self.out[self.len..], record, self.count, delta_ms);
        self.count += 1;
    }
}

/// The values that the group's header and layout need besides the batches.
pub(crate) struct GroupStart {
    pub number: GroupNumber,
    pub sequence: WalSequence,
    pub salt: u64,
    /// Byte in the file at which the group starts.
    pub byte: u64,
    /// The same place as a position in the shard's WAL.
    pub position: WalPosition,
    pub durable: GroupNumber,
    pub shard: ShardId,
    pub previous: u32,
    pub now_ms: i64,
    /// The time by the log's clock, which is later than `now_ms` while the host's may be behind.
    pub arrival_ms: i64,
    /// Lower half of the data directory's identity.
    pub directory: u64,
    /// The manifest's last durable revision.
    pub revision: u64,
    /// The directory's format version.
    pub version: u8,
}

/// Encodes one commit group into `out`.
pub(crate) struct GroupBuilder<'a> {
    out: &'a mut [u8],
    at: usize,
    start: GroupStart,
    format: Option<&'a OpaqueFormat>,
    digest: BatchDigest,
    batches: u32,
}

impl<'a> GroupBuilder<'a> {
    /// Starts a group at the front of `out`, which must fit the group's maximum size.
    pub(crate) fn new(
        out: &'a mut [u8],
        start: GroupStart,
        format: Option<&'a OpaqueFormat>,
    ) -> GroupBuilder<'a> {
        GroupBuilder {
            out,
            at: GROUP_HEADER_BYTES,
            start,
            format,
            digest: BatchDigest::default(),
            batches: 0,
        }
    }

    /// Adds a batch that is already encoded.
    pub(crate) fn add_encoded(&mut self, batch: &[u8]) {
        self.out[self.at..self.at + batch.len()].copy_from_slice(batch);
        let crc = u32::from_le_bytes(batch[..4].try_into().expect("a batch has a header"));
        self.finish_batch(batch.len(), crc);
    }

    /// Adds the parts of one partition, in order. Their offsets must be contiguous.
    pub(crate) fn add_partition(&mut self, mut parts: &[Assigned], placed: &mut Vec<Placed>) {
        while !parts.is_empty() {
            let header = self.write(self.at, take_batch(&mut parts));
            self.place(&header, placed);
        }
    }

    /// As [`add_partition`](Self::add_partition), as compressed units. A unit is shorter than its batches,
    /// so those are written in its place first, and stay there if they do not shrink.
    pub(super) fn add_packed(
        &mut self,
        mut parts: &[Assigned],
        encoder: &mut Encoder,
        placed: &mut Vec<Placed>,
    ) {
        let mut headers = Vec::new();
        let mut batches =
            std::iter::from_fn(|| (!parts.is_empty()).then(|| take_batch(&mut parts))).peekable();
        while batches.peek().is_some() {
            let mut len = 0;
            headers.clear();
            while let Some(batch) =
                batches.next_if(|it| len == 0 || len as u64 + body_bytes(it) <= UNIT_BYTES_MAX)
            {
                let header = self.write(self.at + len, batch);
                len += header.len as usize;
                headers.push(header);
            }
            let out = &mut self.out[self.at..];
            if let Some(unit) = encoder.pack(&headers, &mut out[..len], false) {
                out[..unit.len as usize].copy_from_slice(encoder.unit(&unit));
                self.place(&unit, placed);
            } else {
                align(&headers, out, len);
                headers.iter().for_each(|header| self.place(header, placed));
            }
        }
    }

    /// Writes one batch at byte `at`.
    fn write(&mut self, at: usize, parts: &[Assigned]) -> BatchHeader {
        let GroupStart { now_ms, arrival_ms, version, .. } = self.start;
        let header = write_batch(&mut self.out[at..], parts, self.format, now_ms, arrival_ms, version);
        let offsets = parts[0].at.base_offset..parts[parts.len() - 1].at.end_offset();
        assert_eq!(header.base_offset..header.end_offset(), offsets, "a batch has its callers' offsets");
        header
    }

    /// Adds the batch or unit that was written at the end of the group.
    fn place(&mut self, header: &BatchHeader, placed: &mut Vec<Placed>) {
        placed.push(Placed::of(header, WalPosition(self.start.position.0 + self.at as u64)));
        self.finish_batch(header.len as usize, header.crc);
    }

    fn finish_batch(&mut self, len: usize, crc: u32) {
        let end = self.at + len;
        self.at = end.next_multiple_of(8);
        self.out[end..self.at].fill(0);
        self.digest.add(crc);
        self.batches += 1;
    }

    /// Writes the header and pads to `block`; returns the group's padded length and its header's
    /// checksum.
    pub(crate) fn finish(self, block: usize) -> (usize, u32) {
        let len = self.at;
        let padded = len.next_multiple_of(block);
        self.out[len..padded].fill(0);
        let header = GroupHeader {
            crc: 0,
            len: u32::try_from(len).expect("the settings limit the size of a group"),
            number: self.start.number,
            sequence: self.start.sequence,
            position: self.start.byte,
            durable: self.start.durable,
            shard: self.start.shard,
            batch_count: self.batches,
            batch_digest: self.digest.get(),
            previous: self.start.previous,
            written_ms: self.start.now_ms,
            salt: self.start.salt,
            directory: self.start.directory,
            revision: self.start.revision,
        };
        let crc = header.seal(&mut self.out[..len]);
        (padded, crc)
    }
}
