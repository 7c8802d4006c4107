//! The aborted transactions in a range of offsets, in bounded space.
//!
//! A full index omits its shortest entries, and notes how long they were. A transaction that is not listed
//! was therefore committed, unless its abort marker follows within that distance.

use thalweg::internal::wire::{Fields, Malformed, push_uvarint, zigzag};

use crate::producers::aborts::Lookup;

pub(super) const ENTRIES_MAX: usize = 4096;
/// A full index omits so many entries, and spares as many of the latest for the consumers at the log's end.
const OMITTED_AT_ONCE: usize = ENTRIES_MAX / 4;

/// The producer's transactional records in `first..marker` are aborted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Entry {
    producer: i64,
    marker: u64,
    first: u64,
}

impl Entry {
    fn span(&self) -> u64 {
        self.marker - self.first
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::producers) struct AbortIndex {
    /// It knows nothing of the records before this offset.
    start: u64,
    /// Sorted.
    entries: Vec<Entry>,
    /// The latest marker and the longest span among the omitted entries.
    omitted_to: u64,
    omitted_span: u64,
}

impl AbortIndex {
    pub(in crate::producers) fn starting_at(start: u64) -> AbortIndex {
        AbortIndex { start, ..AbortIndex::default() }
    }

    pub(super) fn start(&self) -> u64 {
        self.start
    }

    pub(in crate::producers) fn insert(&mut self, producer: i64, first: u64, marker: u64) {
        let first = first.max(self.start);
        if first >= marker {
            return;
        } else if self.entries.len() >= ENTRIES_MAX {
            self.omit_shortest();
        }
        match self.position(producer, marker) {
            Ok(at) => self.entries[at].first = first.min(self.entries[at].first),
            Err(at) => self.entries.insert(at, Entry { producer, marker, first }),
        }
    }

    fn position(&self, producer: i64, marker: u64) -> Result<usize, usize> {
        self.entries.binary_search_by_key(&(producer, marker), |it| (it.producer, it.marker))
    }

    fn omit_shortest(&mut self) {
        let older_count = self.entries.len() - OMITTED_AT_ONCE;
        let (older, ..) = self.entries.select_nth_unstable_by_key(older_count, |it| it.marker);
        older.select_nth_unstable_by_key(OMITTED_AT_ONCE, |it| (it.span(), it.marker));
        for omitted in self.entries.drain(..OMITTED_AT_ONCE) {
            self.omitted_to = self.omitted_to.max(omitted.marker);
            self.omitted_span = self.omitted_span.max(omitted.span());
        }
        self.entries.sort_unstable();
    }

    /// Whether a transaction was aborted, if that is known. The index's owner must have seen its marker.
    pub(in crate::producers) fn is_aborted(&self, lookup: &Lookup) -> Option<bool> {
        let Lookup { producer, offset, open_to, .. } = *lookup;
        let (Ok(at) | Err(at)) = self.position(producer, offset);
        let is_listed = self.entries.get(at).is_some_and(|it| it.producer == producer && it.first <= offset);
        let may_be_omitted = open_to <= self.omitted_to.min(offset.saturating_add(self.omitted_span));
        (offset >= self.start && (is_listed || !may_be_omitted)).then_some(is_listed)
    }

    /// Moves the start back. `earlier` must have the outcome of every record in between.
    pub(super) fn extend_back(&mut self, start: u64, earlier: &AbortIndex) {
        assert!((earlier.start..self.start).contains(&start), "the earlier index covers the new start");
        self.start = start;
        self.omitted_to = self.omitted_to.max(earlier.omitted_to);
        self.omitted_span = self.omitted_span.max(earlier.omitted_span);
        earlier.entries.iter().for_each(|it| self.insert(it.producer, it.first, it.marker));
    }

    pub(in crate::producers) fn has_entries_before(&self, offset: u64) -> bool {
        self.entries.iter().any(|it| it.marker < offset)
    }

    /// Forgets the transactions that ended before `log_start`. Another replica may still have them, so the
    /// start moves too.
    pub(in crate::producers) fn trim(&mut self, log_start: u64) {
        let trimmed = self.entries.extract_if(.., |it| it.marker < log_start);
        self.start = trimmed.map(|it| it.marker).fold(self.start, u64::max);
        if self.omitted_to <= self.start {
            (self.omitted_to, self.omitted_span) = (0, 0);
        }
        self.entries.shrink_to_fit();
    }

    pub(in crate::producers) fn encode(&self) -> Vec<u8> {
        let (mut out, mut previous) = (Vec::new(), (0, 0));
        [self.start, self.omitted_to, self.omitted_span]
            .into_iter()
            .for_each(|it| push_uvarint(&mut out, it));
        for entry in &self.entries {
            push_uvarint(&mut out, zigzag(entry.producer.wrapping_sub(previous.0)));
            push_uvarint(&mut out, zigzag(entry.marker.wrapping_sub(previous.1).cast_signed()));
            push_uvarint(&mut out, entry.span());
            previous = (entry.producer, entry.marker);
        }
        out
    }

    /// The index of a snapshot that ends at `end`.
    pub(in crate::producers) fn decode(bytes: &[u8], end: u64) -> Result<AbortIndex, Malformed> {
        let (mut fields, mut previous) = (Fields::new(bytes), None::<(i64, u64)>);
        let mut index = AbortIndex::starting_at(fields.uvarint("index start")?);
        index.omitted_to = fields.uvarint("last omitted marker")?;
        index.omitted_span = fields.uvarint("longest omitted span")?;
        while fields.remaining() > 0 {
            let (producer, marker) = previous.unwrap_or_default();
            let producer = producer.wrapping_add(fields.ivarint("producer id")?);
            let marker = marker.wrapping_add_signed(fields.ivarint("abort marker")?);
            let span = fields.uvarint("transaction span")?;
            if marker >= end || span > marker || previous >= Some((producer, marker)) {
                return Err(Malformed::Impossible { field: "abort marker", value: marker });
            }
            index.entries.push(Entry { producer, marker, first: marker - span });
            previous = Some((producer, marker));
        }
        Ok(index)
    }
}
