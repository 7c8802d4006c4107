//! Records in Arrow's columnar layout. A reader reads ahead into it, whether Python takes rows or batches.

use std::ops::Range;

/// What a record takes besides its data: an offset, a timestamp and three positions.
const RECORD_BYTES: usize = 28;

/// The positions at which the items of a column start, and the end of the last.
pub(crate) struct Positions(pub(crate) Vec<i32>);

impl Default for Positions {
    fn default() -> Positions {
        Positions(vec![0])
    }
}

impl Positions {
    fn push(&mut self, end: usize) {
        self.0.push(i32::try_from(end).expect("a stored batch has at most 1 GiB"));
    }

    fn range(&self, index: usize) -> Range<usize> {
        self.0[index] as usize..self.0[index + 1] as usize
    }
}

/// A column of byte strings, each of which may be null.
#[derive(Default)]
pub(crate) struct Binary {
    /// A bit for each item, from the lowest, which is 0 for null.
    pub(crate) validity: Vec<u8>,
    pub(crate) nulls: usize,
    pub(crate) positions: Positions,
    pub(crate) data: Vec<u8>,
}

impl Binary {
    pub(crate) fn len(&self) -> usize {
        self.positions.0.len() - 1
    }

    #[inline]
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

pub(crate) type Header<'a> = (&'a [u8], Option<&'a [u8]>);
/// The fields of `thalweg.Record`: offset, timestamp, key, value and headers.
pub(crate) type Row<'a, Headers> = (i64, i64, Option<&'a [u8]>, Option<&'a [u8]>, Headers);

#[derive(Default)]
pub(crate) struct Columns {
    pub(crate) offsets: Vec<i64>,
    /// The offset after the last record, which takes several if it is an opaque batch.
    pub(crate) end_offset: u64,
    pub(crate) timestamps_ms: Vec<i64>,
    pub(crate) keys: Binary,
    pub(crate) values: Binary,
    /// Each record's part of the two columns below.
    pub(crate) headers: Positions,
    pub(crate) header_names: Binary,
    pub(crate) header_values: Binary,
}

impl Columns {
    pub(crate) fn len(&self) -> usize {
        self.offsets.len()
    }

    pub(crate) fn bytes(&self) -> usize {
        let data = self.keys.data.len() + self.values.data.len();
        let headers = self.header_names.data.len() + self.header_values.data.len();
        self.len() * RECORD_BYTES + data + self.header_names.len() * 2 * size_of::<i32>() + headers
    }

    /// Makes room for a little more than the records of `other`, so that similar ones are copied only once.
    pub(crate) fn reserve_like(&mut self, other: &Columns) {
        fn reserve<T>(buffer: &mut Vec<T>, other: &[T]) {
            buffer.reserve((other.len() + other.len() / 16).saturating_sub(buffer.len()));
        }
        reserve(&mut self.offsets, &other.offsets);
        reserve(&mut self.timestamps_ms, &other.timestamps_ms);
        reserve(&mut self.headers.0, &other.headers.0);
        for (column, other) in [(&mut self.keys, &other.keys), (&mut self.values, &other.values)] {
            reserve(&mut column.positions.0, &other.positions.0);
            reserve(&mut column.data, &other.data);
        }
    }

    pub(crate) fn push<'a>(&mut self, row: Row<'a, impl IntoIterator<Item = Header<'a>>>) {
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

    pub(crate) fn row(&self, index: usize) -> Row<'_, Vec<Header<'_>>> {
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

    pub(crate) fn copy_from(&self, start: usize) -> Columns {
        let mut rest = Columns { end_offset: self.end_offset, ..Columns::default() };
        (start..self.len()).for_each(|index| rest.push(self.row(index)));
        rest
    }
}
