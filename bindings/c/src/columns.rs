//! Records in Arrow's columnar layout. A reader reads ahead into it, whether its host takes rows or batches.

use std::ops::Range;
use std::sync::Arc;

use thalweg::{Offset, Record};

/// What a record takes besides its data: an offset, a timestamp and three positions.
const RECORD_BYTES: usize = 28;

/// The positions at which the items of a column start, and the end of the last.
pub struct Positions(pub Vec<i32>);

impl Default for Positions {
    fn default() -> Positions {
        Positions(vec![0])
    }
}

impl Positions {
    fn push(&mut self, end: usize) {
        self.0.push(i32::try_from(end).expect("a stored batch has at most 1 GiB"));
    }

    fn clear(&mut self) {
        self.0.truncate(1);
    }

    fn range(&self, index: usize) -> Range<usize> {
        self.0[index] as usize..self.0[index + 1] as usize
    }
}

/// A column of byte strings, each of which may be null.
#[derive(Default)]
pub struct Binary {
    /// A bit for each item, from the lowest, which is 0 for null.
    pub validity: Vec<u8>,
    pub nulls: usize,
    pub positions: Positions,
    pub data: Vec<u8>,
}

impl Binary {
    pub fn len(&self) -> usize {
        self.positions.0.len() - 1
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    fn clear(&mut self) {
        self.validity.clear();
        self.nulls = 0;
        self.positions.clear();
        self.data.clear();
    }

    #[inline(always)]
    fn push(&mut self, item: Option<&[u8]>) {
        let index = self.len();
        if index.is_multiple_of(8) {
            self.validity.push(0);
        }
        match item {
            Some(bytes) => {
                self.validity[index / 8] |= 1 << (index % 8);
                self.data.extend_from_slice(bytes);
            }
            None => self.nulls += 1,
        }
        self.positions.push(self.data.len());
    }

    fn bytes(&self, index: usize) -> &[u8] {
        &self.data[self.positions.range(index)]
    }

    fn get(&self, index: usize) -> Option<&[u8]> {
        (self.validity[index / 8] & (1 << (index % 8)) != 0).then(|| self.bytes(index))
    }
}

pub type Header<'a> = (&'a [u8], Option<&'a [u8]>);
/// The fields of a record: offset, timestamp, key, value and headers.
pub type Row<'a, Headers> = (i64, i64, Option<&'a [u8]>, Option<&'a [u8]>, Headers);

pub fn row_of(offset: Offset, record: &Record) -> Row<'_, impl Iterator<Item = Header<'_>>> {
    let Record { key, value, headers, timestamp_ms } = record;
    let headers = headers.iter().map(|header| (&header.name[..], header.value.as_deref()));
    (offset.0.cast_signed(), timestamp_ms.unwrap_or(0), key.as_deref(), value.as_deref(), headers)
}

#[derive(Default)]
pub struct Columns {
    pub offsets: Vec<i64>,
    /// Where to resume: after the last record, which takes several offsets if it is an opaque batch, or at
    /// the last record of a backward read.
    pub end_offset: u64,
    pub timestamps_ms: Vec<i64>,
    pub keys: Binary,
    pub values: Binary,
    /// Each record's part of the two columns below.
    pub headers: Positions,
    pub header_names: Binary,
    pub header_values: Binary,
}

impl Columns {
    pub fn len(&self) -> usize {
        self.offsets.len()
    }

    pub fn is_empty(&self) -> bool {
        self.offsets.is_empty()
    }

    pub fn bytes(&self) -> usize {
        let data = self.keys.data.len() + self.values.data.len();
        let headers = self.header_names.data.len() + self.header_values.data.len();
        self.len() * RECORD_BYTES + data + self.header_names.len() * 2 * size_of::<i32>() + headers
    }

    /// Empty columns for the records that follow `previous`, in its memory unless a batch still shares that.
    pub fn after(previous: Arc<Columns>) -> Columns {
        match Arc::try_unwrap(previous) {
            Ok(mut columns) => {
                columns.clear();
                columns
            }
            Err(shared) => Columns::sized_like(&shared),
        }
    }

    pub(crate) fn clear(&mut self) {
        self.offsets.clear();
        self.timestamps_ms.clear();
        self.headers.clear();
        for column in [&mut self.keys, &mut self.values, &mut self.header_names, &mut self.header_values] {
            column.clear();
        }
    }

    /// Has room for a little more than the records of `other`, so that similar ones are copied only once.
    fn sized_like(other: &Columns) -> Columns {
        fn reserve<T>(buffer: &mut Vec<T>, other: &[T]) {
            buffer.reserve((other.len() + other.len() / 16).saturating_sub(buffer.len()));
        }
        let mut new = Columns::default();
        reserve(&mut new.offsets, &other.offsets);
        reserve(&mut new.timestamps_ms, &other.timestamps_ms);
        reserve(&mut new.headers.0, &other.headers.0);
        for (column, other) in [(&mut new.keys, &other.keys), (&mut new.values, &other.values)] {
            reserve(&mut column.positions.0, &other.positions.0);
            reserve(&mut column.data, &other.data);
        }
        new
    }

    #[inline(always)]
    pub fn push<'a>(&mut self, row: Row<'a, impl IntoIterator<Item = Header<'a>>>) {
        let (offset, timestamp_ms, key, value, headers) = row;
        self.offsets.push(offset);
        self.timestamps_ms.push(timestamp_ms);
        self.keys.push(key);
        self.values.push(value);
        for (name, value) in headers {
            self.header_names.push(Some(name));
            self.header_values.push(value);
        }
        self.headers.push(self.header_names.len());
    }

    pub fn row(&self, index: usize) -> Row<'_, Vec<Header<'_>>> {
        let header = |at| (self.header_names.bytes(at), self.header_values.get(at));
        let headers = self.headers.range(index).map(header).collect();
        (
            self.offsets[index],
            self.timestamps_ms[index],
            self.keys.get(index),
            self.values.get(index),
            headers,
        )
    }

    pub fn copy_from(&self, start: usize) -> Columns {
        let mut rest = Columns { end_offset: self.end_offset, ..Columns::default() };
        (start..self.len()).for_each(|index| rest.push(self.row(index)));
        rest
    }
}
