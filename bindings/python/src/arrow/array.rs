//! `ArrowArray`: the buffers of a batch, without a copy.

use std::ffi::c_void;
use std::ptr::{from_mut, null, null_mut};
use std::sync::Arc;

use pyo3::prelude::*;
use pyo3::types::PyCapsule;

use crate::columns::{Binary, Columns};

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

// SAFETY: it points only to memory that it owns, and to columns that are immutable and that it keeps alive.
unsafe impl Send for ArrowArray {}

struct Owned {
    _columns: Arc<Columns>,
    _buffers: Vec<*const c_void>,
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

/// `buffers` point into `columns`. The first is the validity bitmap, which may be null if no item is.
fn node(
    columns: &Arc<Columns>,
    length: usize,
    nulls: usize,
    mut buffers: Vec<*const c_void>,
    mut children: Vec<ArrowArray>,
) -> ArrowArray {
    let mut pointers = Vec::from_iter(children.iter_mut().map(from_mut));
    ArrowArray {
        length: length as i64,
        null_count: nulls as i64,
        offset: 0,
        n_buffers: buffers.len() as i64,
        n_children: pointers.len() as i64,
        buffers: buffers.as_mut_ptr(),
        children: pointers.as_mut_ptr(),
        dictionary: null_mut(),
        release: Some(release),
        private_data: Box::into_raw(Box::new(Owned {
            _columns: columns.clone(),
            _buffers: buffers,
            _children: children,
            _pointers: pointers,
        })),
    }
}

/// The address of an empty vector is no valid pointer in C.
fn buffer<T>(items: &[T]) -> *const c_void {
    static EMPTY: u64 = 0;
    if items.is_empty() { (&raw const EMPTY).cast() } else { items.as_ptr().cast() }
}

/// In the shape of [`schema`](super::schema::schema).
pub(super) fn array(columns: &Arc<Columns>) -> ArrowArray {
    let integers = |items: &[i64]| node(columns, items.len(), 0, vec![null(), buffer(items)], Vec::new());
    let binary = |it: &Binary| {
        let buffers = vec![buffer(&it.validity), buffer(&it.positions.0), buffer(&it.data)];
        node(columns, it.len(), it.nulls, buffers, Vec::new())
    };
    let (names, values) = (&columns.header_names, &columns.header_values);
    let header = node(columns, names.len(), 0, vec![null()], vec![binary(names), binary(values)]);
    let children = vec![
        integers(&columns.offsets),
        integers(&columns.timestamps_ms),
        binary(&columns.keys),
        binary(&columns.values),
        node(columns, columns.len(), 0, vec![null(), buffer(&columns.headers.0)], vec![header]),
    ];
    node(columns, columns.len(), 0, vec![null()], children)
}

pub(crate) fn array_capsule<'py>(py: Python<'py>, columns: &Arc<Columns>) -> PyResult<Bound<'py, PyCapsule>> {
    PyCapsule::new_with_value(py, array(columns), c"arrow_array")
}
