//! The names and bytes of WAL objects. `docs/internals/format.md` draws them.

use std::collections::BTreeMap;
use std::fmt;

use bytes::{Buf, BufMut, Bytes};
use thalweg::internal::record::BatchHeader;
use thalweg::{BatchView, LeaderEpoch};

use crate::stretches::{append, checksum};

pub(crate) const CLAIMS: &str = "wal/claim/";
const MAGIC: &[u8; 4] = b"TWOW";
const VERSION: u16 = 1;
/// That of an object in which a batch has a spread, which releases before format version 4 cannot read.
const SPREADS_VERSION: u16 = 2;
/// A fence is a header alone, so a listing tells it from other objects by its length.
pub(super) const HEADER_BYTES: usize = 28;
/// A fence with this number says that the whole stream is merged, so that any of its objects may be missing.
pub(super) const MERGED: u64 = u64::MAX;
const CHECKSUM_BYTES: usize = 4;

/// A sequence of objects with one writer. A process starts another when it is fenced.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct StreamId {
    /// Random, and new at each start.
    pub writer: u64,
    pub number: u32,
}

impl fmt::Display for StreamId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}-{:08x}", self.writer, self.number)
    }
}

impl StreamId {
    pub(super) fn prefix(self) -> String {
        format!("wal/stream/{self}/")
    }

    pub(super) fn object(self, sequence: u64) -> String {
        format!("{}{sequence:020}", self.prefix())
    }

    pub(super) fn claim(self, index: u32) -> String {
        format!("{CLAIMS}{self}-{index:08x}")
    }

    pub(super) fn of_claim(name: &str) -> Option<StreamId> {
        let [writer, number, _index] = *Vec::from_iter(name.strip_prefix(CLAIMS)?.split('-')) else {
            return None;
        };
        Some(StreamId {
            writer: u64::from_str_radix(writer, 16).ok()?,
            number: u32::from_str_radix(number, 16).ok()?,
        })
    }
}

#[derive(Clone, Copy)]
enum Kind {
    Records = 1,
    Fence = 2,
    Claim = 3,
}

/// What a writer knew of its stream when it built an object.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Progress {
    /// The objects before this one are merged, and may be deleted.
    pub floor: u64,
    /// The objects before this one are stored, so a fence among them counts for nothing.
    pub confirmed: u64,
}

fn header(version: u16, kind: Kind, progress: Progress, capacity: usize) -> Vec<u8> {
    let mut out = Vec::with_capacity(HEADER_BYTES + capacity + CHECKSUM_BYTES);
    out.put_slice(MAGIC);
    out.put_u16_le(version);
    out.put_u16_le(kind as u16);
    out.put_u64_le(progress.floor);
    out.put_u64_le(progress.confirmed);
    out.put_u32_le(checksum(&out));
    out
}

fn finish(mut out: Vec<u8>) -> Bytes {
    out.put_u32_le(checksum(&out[HEADER_BYTES..]));
    out.into()
}

fn put_name(out: &mut Vec<u8>, name: &str) {
    out.put_u16_le(u16::try_from(name.len()).expect("the engine limits names to 4 KiB"));
    out.put_slice(name.as_bytes());
}

pub(super) fn encode_fence() -> Bytes {
    header(VERSION, Kind::Fence, Progress::default(), 0).into()
}

/// Partitions by name, with the epoch of the claim on each.
pub(super) type Claimed = BTreeMap<String, LeaderEpoch>;

pub(super) fn encode_claim(claimed: &Claimed) -> Bytes {
    let mut out = header(VERSION, Kind::Claim, Progress::default(), 0);
    for (name, epoch) in claimed {
        put_name(&mut out, name);
        out.put_u32_le(epoch.0);
    }
    finish(out)
}

pub(super) fn encode_records(progress: Progress, runs: &[(&str, &[BatchView])]) -> Bytes {
    let bytes_of = |batches: &[BatchView]| batches.iter().map(|batch| batch.bytes().len()).sum::<usize>();
    let capacity = runs.iter().map(|(name, batches)| 6 + name.len() + bytes_of(batches)).sum();
    let has_spreads = runs.iter().flat_map(|run| run.1).any(|batch| batch.header().spread.is_known());
    let mut out =
        header(if has_spreads { SPREADS_VERSION } else { VERSION }, Kind::Records, progress, capacity);
    for (name, batches) in runs {
        put_name(&mut out, name);
        out.put_u32_le(batches.len() as u32);
        batches.iter().for_each(|batch| append(&mut out, batch.bytes()));
    }
    finish(out)
}

fn truncated(_: bytes::TryGetError) -> String {
    "the WAL object is truncated".to_owned()
}

/// The bytes before a checksum at the end, if they match it.
fn verified(bytes: &[u8]) -> Result<&[u8], String> {
    match bytes.split_last_chunk::<CHECKSUM_BYTES>() {
        Some((body, crc)) if checksum(body) == u32::from_le_bytes(*crc) => Ok(body),
        _ => Err("the WAL object has a wrong checksum".to_owned()),
    }
}

fn decode_header(bytes: &[u8], kind: Kind) -> Result<Progress, String> {
    let header = bytes.get(..HEADER_BYTES).filter(|it| it.starts_with(MAGIC));
    let mut fields = &verified(header.ok_or("this is not a WAL object")?)?[MAGIC.len()..];
    match (fields.get_u16_le(), fields.get_u16_le()) {
        (VERSION | SPREADS_VERSION, found) if found == kind as u16 => {
            Ok(Progress { floor: fields.get_u64_le(), confirmed: fields.get_u64_le() })
        }
        (VERSION | SPREADS_VERSION, found) => {
            Err(format!("the WAL object is of kind {found}, expected {}", kind as u16))
        }
        (version, _) => {
            Err(format!("the WAL object has version {version}; this build reads up to {SPREADS_VERSION}"))
        }
    }
}

/// Decodes the first [`HEADER_BYTES`] of an object with records.
pub(super) fn decode_progress(bytes: &[u8]) -> Result<Progress, String> {
    decode_header(bytes, Kind::Records)
}

fn body(bytes: &Bytes, kind: Kind) -> Result<Bytes, String> {
    decode_header(bytes, kind)?;
    Ok(bytes.slice_ref(verified(&bytes[HEADER_BYTES..])?))
}

fn take_name(body: &mut Bytes) -> Result<String, String> {
    let mut name = vec![0; body.try_get_u16_le().map_err(truncated)?.into()];
    body.try_copy_to_slice(&mut name).map_err(truncated)?;
    String::from_utf8(name).map_err(|_| "a partition's name in the WAL object is not UTF-8".to_owned())
}

pub(super) fn decode_claim(bytes: &Bytes) -> Result<Claimed, String> {
    let (mut body, mut claimed) = (body(bytes, Kind::Claim)?, Claimed::new());
    while !body.is_empty() {
        claimed.insert(take_name(&mut body)?, LeaderEpoch(body.try_get_u32_le().map_err(truncated)?));
    }
    Ok(claimed)
}

/// A batch as the engine stores it.
#[derive(Clone, Debug)]
pub(super) struct StoredBatch {
    pub header: BatchHeader,
    pub bytes: Bytes,
}

pub(super) fn decode_records(bytes: &Bytes) -> Result<Vec<(String, Vec<StoredBatch>)>, String> {
    let (mut body, mut runs) = (body(bytes, Kind::Records)?, Vec::new());
    while !body.is_empty() {
        let (name, mut batches) = (take_name(&mut body)?, Vec::new());
        for _ in 0..body.try_get_u32_le().map_err(truncated)? {
            let header = BatchHeader::read(&body).map_err(|error| error.to_string())?;
            batches.push(StoredBatch { header, bytes: body.split_to(header.len as usize) });
        }
        runs.push((name, batches));
    }
    Ok(runs)
}

#[cfg(test)]
mod tests {
    use super::*;

    const RECORDS: &[u8] = include_bytes!("../../golden/wal-records");
    const CLAIM: &[u8] = include_bytes!("../../golden/wal-claim");
    const FENCE: &[u8] = include_bytes!("../../golden/wal-fence");

    #[test]
    fn the_golden_objects_are_read_and_written() {
        let (progress, runs) = (decode_progress(RECORDS).unwrap(), decode_records(&RECORDS.into()).unwrap());
        assert_eq!(progress, Progress { floor: 3, confirmed: 5 });
        let [(name, batches)] = &runs[..] else { panic!("{runs:?}") };
        let views = Vec::from_iter(batches.iter().map(|batch| BatchView::read(&batch.bytes).unwrap()));
        assert_eq!((&name[..], views[0].base_offset().0, views[0].body()), ("orders", 40, &b"hello"[..]));
        assert_eq!(encode_records(progress, &[(name, &views)]), RECORDS);

        let claimed = Claimed::from([("orders".to_owned(), LeaderEpoch(7))]);
        assert_eq!(decode_claim(&CLAIM.into()).unwrap(), claimed);
        assert_eq!((&encode_claim(&claimed)[..], &encode_fence()[..]), (CLAIM, FENCE));
    }

    #[test]
    fn a_batch_with_a_spread_raises_the_version_of_its_object() {
        let (name, batches) = decode_records(&RECORDS.into()).unwrap().remove(0);
        let mut bytes = batches[0].bytes.to_vec();
        let spread = thalweg::internal::record::Spread::between(0, 5);
        BatchHeader { spread, ..batches[0].header }.seal(&mut bytes);
        let object = encode_records(Progress::default(), &[(&name, &[BatchView::read(&bytes).unwrap()])]);
        assert_eq!((RECORDS[4], object[4]), (1, 2));
        assert_eq!(decode_records(&object).unwrap()[0].1[0].header.spread, spread);
    }

    #[test]
    fn every_flipped_bit_and_every_truncation_is_refused() {
        for golden in [RECORDS, CLAIM] {
            let is_refused = |bytes: Bytes| decode_records(&bytes).is_err() && decode_claim(&bytes).is_err();
            for at in 0..golden.len() {
                let mut flipped = golden.to_vec();
                flipped[at] ^= 1 << (at % 8);
                assert!(is_refused(flipped.into()) && is_refused(golden[..at].into()), "{at}");
            }
        }
    }
}
