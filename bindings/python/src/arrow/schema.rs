//! `ArrowSchema`: the types of the columns.

use std::ffi::{CStr, c_char};
use std::ptr::{from_mut, null, null_mut};

use pyo3::prelude::*;
use pyo3::types::PyCapsule;

const REQUIRED: i64 = 0;
const NULLABLE: i64 = 2;

#[repr(C)]
pub(super) struct ArrowSchema {
    format: *const c_char,
    name: *const c_char,
    metadata: *const c_char,
    flags: i64,
    n_children: i64,
    children: *mut *mut ArrowSchema,
    dictionary: *mut ArrowSchema,
    release: Option<extern "C" fn(&mut ArrowSchema)>,
    private_data: *mut Owned,
}

// SAFETY: it points only to constants and to memory that it owns.
unsafe impl Send for ArrowSchema {}

struct Owned {
    _children: Vec<ArrowSchema>,
    _pointers: Vec<*mut ArrowSchema>,
}

extern "C" fn release(schema: &mut ArrowSchema) {
    if schema.release.take().is_some() {
        // SAFETY: it is the box from `field`, and the schema was neither released nor moved.
        drop(unsafe { Box::from_raw(schema.private_data) });
    }
}

impl Drop for ArrowSchema {
    fn drop(&mut self) {
        release(self);
    }
}

fn field(
    name: &'static CStr,
    format: &'static CStr,
    flags: i64,
    mut children: Vec<ArrowSchema>,
) -> ArrowSchema {
    let mut pointers = Vec::from_iter(children.iter_mut().map(from_mut));
    ArrowSchema {
        format: format.as_ptr(),
        name: name.as_ptr(),
        metadata: null(),
        flags,
        n_children: pointers.len() as i64,
        children: pointers.as_mut_ptr(),
        dictionary: null_mut(),
        release: Some(release),
        private_data: Box::into_raw(Box::new(Owned { _children: children, _pointers: pointers })),
    }
}

/// Headers are a list and not a map, because a name may repeat.
pub(super) fn schema() -> ArrowSchema {
    let binary = |name, flags| field(name, c"z", flags, Vec::new());
    let header = field(c"item", c"+s", REQUIRED, vec![binary(c"name", REQUIRED), binary(c"value", NULLABLE)]);
    let columns = vec![
        field(c"offset", c"l", REQUIRED, Vec::new()),
        field(c"timestamp", c"tsm:UTC", REQUIRED, Vec::new()),
        binary(c"key", NULLABLE),
        binary(c"value", NULLABLE),
        field(c"headers", c"+l", REQUIRED, vec![header]),
    ];
    field(c"", c"+s", REQUIRED, columns)
}

#[pyfunction]
pub(crate) fn schema_capsule(py: Python<'_>) -> PyResult<Bound<'_, PyCapsule>> {
    PyCapsule::new_with_value(py, schema(), c"arrow_schema")
}
