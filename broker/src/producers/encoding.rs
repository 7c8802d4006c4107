//! The bytes of a producer snapshot, which are the same on disk, in the object store and between nodes.
//!
//! Source: `docs/internals/format.md`, "Producer snapshots".

use thalweg::Offset;
use thalweg::internal::StateSnapshot;
use thalweg::internal::wire::{Fields, Malformed, push_prefixed, push_uvarint, zigzag};

use crate::producers::aborts::AbortIndex;
use crate::producers::batches::{Appended, Batches};
use crate::producers::partition::{Producer, Producers};
use crate::producers::transactions::Open;

const VERSION: u8 = 1;
/// The index of aborted transactions, followed by a snapshot of version 1.
const VERSION_WITH_ABORTS: u8 = 2;

/// The encoded index, if the snapshot has one, and the bytes after it.
fn split_index(bytes: &[u8]) -> Result<(Option<&[u8]>, &[u8]), Malformed> {
    let Some(rest) = bytes.strip_prefix(&[VERSION_WITH_ABORTS]) else { return Ok((None, bytes)) };
    let mut fields = Fields::new(rest);
    let index = fields.prefixed("index of aborted transactions")?;
    Ok((Some(index), &rest[rest.len() - fields.remaining()..]))
}

/// Cuts a snapshot after its index, which may be empty. Release 0.1.1 can read the second part.
pub(crate) fn split_snapshot(snapshot: &StateSnapshot) -> (StateSnapshot, StateSnapshot) {
    let StateSnapshot { end, bytes, .. } = snapshot;
    let at = split_index(bytes).map_or(0, |(_, rest)| bytes.len() - rest.len());
    (StateSnapshot::new(*end, bytes.slice(..at)), StateSnapshot::new(*end, bytes.slice(at..)))
}

fn push(out: &mut Vec<u8>, numbers: [i64; 4]) {
    numbers.into_iter().for_each(|number| push_uvarint(out, zigzag(number)));
}

fn read<T: TryFrom<i64>>(fields: &mut Fields<'_>, field: &'static str) -> Result<T, Malformed> {
    let value = fields.ivarint(field)?;
    T::try_from(value).map_err(|_| Malformed::Impossible { field, value: value.cast_unsigned() })
}

/// An offset, which is stored as its distance from the snapshot's end.
fn read_offset(fields: &mut Fields<'_>, end: u64) -> Result<u64, Malformed> {
    let value = read(fields, "distance")?;
    end.checked_sub(value).filter(|_| value > 0).ok_or(Malformed::Impossible { field: "distance", value })
}

impl Producers {
    /// The snapshot of a committed table.
    pub(crate) fn encode(&self) -> StateSnapshot {
        let distance = |offset: u64| {
            assert!(offset < self.log_end, "a snapshot has no batch after its end");
            (self.log_end - offset).cast_signed()
        };
        let (mut out, mut previous) = (Vec::new(), (0, 0));
        if let Some(index) = &self.aborts {
            out.push(VERSION_WITH_ABORTS);
            push_prefixed(&mut out, &index.encode());
        }
        out.push(VERSION);
        push_uvarint(&mut out, self.producers.len() as u64);
        for (id, Producer { epoch, batches, seen_ms }) in &self.producers {
            let (id_delta, seen_delta) = (id.wrapping_sub(previous.0), seen_ms.wrapping_sub(previous.1));
            push(&mut out, [id_delta, (*epoch).into(), seen_delta, batches.may_skip.into()]);
            push_uvarint(&mut out, batches.appended().count() as u64);
            for (first, count, at) in batches.appended() {
                let age_ms = seen_ms.wrapping_sub(at.appended_ms);
                push(&mut out, [first.into(), count.into(), distance(at.base_offset), age_ms]);
            }
            previous = (*id, *seen_ms);
        }
        push_uvarint(&mut out, self.open_transactions().count() as u64);
        for (id, open) in self.open_transactions() {
            push(&mut out, [*id, open.epoch.into(), distance(open.first), open.started_ms]);
        }
        StateSnapshot::new(Offset(self.log_end), out.into_boxed_slice().into())
    }

    pub(crate) fn decode(snapshot: &StateSnapshot) -> Result<Producers, Malformed> {
        let (index, rest) = split_index(&snapshot.bytes)?;
        let (fields, end) = (&mut Fields::new(rest), snapshot.end.0);
        let aborts = index.map(|bytes| AbortIndex::decode(bytes, end)).transpose()?.map(Box::new);
        let (found, known) = (fields.u8("version")?.into(), VERSION.into());
        if found != known {
            return Err(Malformed::Version { what: "producer snapshot", found, known });
        }
        let (mut table, mut id, mut seen_ms) =
            (Producers { log_end: end, aborts, ..Producers::default() }, 0i64, 0i64);
        for _ in 0..fields.uvarint("producers")? {
            id = id.wrapping_add(read(fields, "producer id")?);
            let epoch = read(fields, "producer epoch")?;
            seen_ms = seen_ms.wrapping_add(read(fields, "last use")?);
            let (may_skip, mut batches) = (fields.ivarint("may skip")? != 0, Batches::new(0));
            for _ in 0..fields.uvarint("batches")? {
                let (first, count) = (read(fields, "sequence")?, read(fields, "records")?);
                let base_offset = read_offset(fields, end)?;
                let appended_ms = seen_ms.wrapping_sub(read(fields, "batch age")?);
                batches.push_appended(first, count, Appended { base_offset, appended_ms });
            }
            batches.may_skip = may_skip;
            table.producers.insert(id, Producer { epoch, batches, seen_ms });
        }
        for _ in 0..fields.uvarint("transactions")? {
            let (id, epoch) = (read(fields, "producer id")?, read(fields, "producer epoch")?);
            let open = Open::stored(epoch, read_offset(fields, end)?, read(fields, "transaction start")?);
            table.transactions().open.insert(id, open);
        }
        match fields.remaining() as u64 {
            0 => Ok(table),
            value => Err(Malformed::Impossible { field: "bytes after the snapshot", value }),
        }
    }
}
