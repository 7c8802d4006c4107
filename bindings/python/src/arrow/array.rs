//! `ArrowArray`: the buffers of a batch.

use std::ffi::c_void;
use std::ptr::{from_mut, null, null_mut};
use std::sync::Arc;

use pyo3::prelude::*;
use pyo3::types::PyCapsule;
use thalweg_c::columns::{Binary, Columns};

use super::huge_pages::HugePages;

/// The default is a released array, which ends a stream.
#[repr(C)]
#[derive(Default)]
pub(super) struct ArrowArray {
    length: i64,
    null_count: i64,
    offset: i64,
    n_buffers: i64,
    n_children: i64,
    buffers: *mut *const c_void,
    children: *mut *mut ArrowArray,
    dictionary: *mut ArrowArray,
    release: Option<extern "C" fn(&mut ArrowArray)>,
    private_data: *mut Owned,
}

// SAFETY: it points only to memory that it owns, and to buffers that are immutable and that it keeps alive.
unsafe impl Send for ArrowArray {}

struct Owned {
    _buffers: Vec<Buffer>,
    _addresses: Vec<*const c_void>,
    _children: Vec<ArrowArray>,
    _pointers: Vec<*mut ArrowArray>,
}

extern "C" fn release(array: &mut ArrowArray) {
    if array.release.take().is_some() {
        // SAFETY: it is the box from `node`, and the array was neither released nor moved.
        drop(unsafe { Box::from_raw(array.private_data) });
    }
}

impl Drop for ArrowArray {
    fn drop(&mut self) {
        release(self);
    }
}

/// An address, and what keeps the memory at it alive.
struct Buffer {
    address: *const c_void,
    _owner: Option<Box<dyn Send>>,
}

/// In place of the validity bitmap, if no item is null.
const ALL_VALID: Buffer = Buffer { address: null(), _owner: None };

/// The first of the `buffers` is the validity bitmap.
fn node(length: usize, nulls: usize, buffers: Vec<Buffer>, mut children: Vec<ArrowArray>) -> ArrowArray {
    let mut addresses = Vec::from_iter(buffers.iter().map(|buffer| buffer.address));
    let mut pointers = Vec::from_iter(children.iter_mut().map(from_mut));
    ArrowArray {
        length: length as i64,
        null_count: nulls as i64,
        offset: 0,
        n_buffers: buffers.len() as i64,
        n_children: pointers.len() as i64,
        buffers: addresses.as_mut_ptr(),
        children: pointers.as_mut_ptr(),
        dictionary: null_mut(),
        release: Some(release),
        private_data: Box::into_raw(Box::new(Owned {
            _buffers: buffers,
            _addresses: addresses,
            _children: children,
            _pointers: pointers,
        })),
    }
}

/// Turns parts of the `columns` into buffers and arrays.
struct Exporter<'a> {
    columns: &'a Arc<Columns>,
    pages: Option<&'a mut HugePages>,
}

impl Exporter<'_> {
    fn buffer<T: Into<i64>>(&mut self, items: &[T]) -> Buffer {
        // The address of an empty vector is no valid pointer in C.
        static EMPTY: u64 = 0;
        if items.is_empty() {
            return Buffer { address: (&raw const EMPTY).cast(), _owner: None };
        }
        // SAFETY: the items are integers, which have no padding.
        let bytes = unsafe { std::slice::from_raw_parts(items.as_ptr().cast::<u8>(), size_of_val(items)) };
        match self.pages.as_mut().and_then(|pages| pages.copy(bytes)) {
            Some(copy) => Buffer { address: copy.as_ptr().cast(), _owner: Some(Box::new(copy)) },
            None => Buffer { address: bytes.as_ptr().cast(), _owner: Some(Box::new(self.columns.clone())) },
        }
    }

    fn integers(&mut self, items: &[i64]) -> ArrowArray {
        node(items.len(), 0, vec![ALL_VALID, self.buffer(items)], Vec::new())
    }

    fn binary(&mut self, it: &Binary) -> ArrowArray {
        let buffers = vec![self.buffer(&it.validity), self.buffer(&it.positions.0), self.buffer(&it.data)];
        node(it.len(), it.nulls, buffers, Vec::new())
    }
}

/// In the shape of [`schema`](super::schema::schema). It shares the buffers that `pages` does not copy.
pub(super) fn array(columns: &Arc<Columns>, pages: Option<&mut HugePages>) -> ArrowArray {
    let mut export = Exporter { columns, pages };
    let (names, values) = (&columns.header_names, &columns.header_values);
    let header = node(names.len(), 0, vec![ALL_VALID], vec![export.binary(names), export.binary(values)]);
    let children = vec![
        export.integers(&columns.offsets),
        export.integers(&columns.timestamps_ms),
        export.binary(&columns.keys),
        export.binary(&columns.values),
        node(columns.len(), 0, vec![ALL_VALID, export.buffer(&columns.headers.0)], vec![header]),
    ];
    node(columns.len(), 0, vec![ALL_VALID], children)
}

pub(crate) fn array_capsule<'py>(py: Python<'py>, columns: &Arc<Columns>) -> PyResult<Bound<'py, PyCapsule>> {
    PyCapsule::new_with_value(py, array(columns, None), c"arrow_array")
}
