//! `ArrowArrayStream`: batches that the consumer pulls, on any thread.

use std::ffi::{CString, c_char, c_int};
use std::mem::MaybeUninit;
use std::sync::Arc;

use pyo3::prelude::*;
use pyo3::types::PyCapsule;
use thalweg_c::columns::Columns;
use thalweg_c::status::{Failure, catch_panic, to_c_string};

use super::array::{ArrowArray, array};
use super::huge_pages::HugePages;
use super::schema::{ArrowSchema, schema};

const EIO: c_int = 5;

/// None at the end.
type Next = Result<Option<Arc<Columns>>, Failure>;

#[repr(C)]
struct ArrowArrayStream {
    get_schema: Option<extern "C" fn(&mut ArrowArrayStream, &mut MaybeUninit<ArrowSchema>) -> c_int>,
    get_next: Option<extern "C" fn(&mut ArrowArrayStream, &mut MaybeUninit<ArrowArray>) -> c_int>,
    get_last_error: Option<extern "C" fn(&mut ArrowArrayStream) -> *const c_char>,
    release: Option<extern "C" fn(&mut ArrowArrayStream)>,
    private_data: *mut Owned,
}

struct Owned {
    next: Box<dyn FnMut() -> Next + Send>,
    error: CString,
    pages: HugePages,
}

// SAFETY: it points only to an `Owned`, which it owns and which is `Send`.
unsafe impl Send for ArrowArrayStream {}

impl ArrowArrayStream {
    fn owned(&mut self) -> &mut Owned {
        assert!(self.release.is_some(), "the Arrow stream was used after its release");
        // SAFETY: it is the box from `stream_capsule`, and the stream was neither released nor moved.
        unsafe { &mut *self.private_data }
    }
}

extern "C" fn get_schema(_: &mut ArrowArrayStream, out: &mut MaybeUninit<ArrowSchema>) -> c_int {
    out.write(schema());
    0
}

extern "C" fn get_next(stream: &mut ArrowArrayStream, out: &mut MaybeUninit<ArrowArray>) -> c_int {
    let Owned { next, error, pages } = stream.owned();
    match catch_panic(next) {
        Ok(columns) => {
            out.write(columns.map(|columns| array(&columns, Some(pages))).unwrap_or_default());
            0
        }
        Err(failure) => {
            *error = to_c_string(&failure.message);
            EIO
        }
    }
}

extern "C" fn get_last_error(stream: &mut ArrowArrayStream) -> *const c_char {
    stream.owned().error.as_ptr()
}

extern "C" fn release(stream: &mut ArrowArrayStream) {
    if stream.release.take().is_some() {
        // SAFETY: it is the box from `stream_capsule`, and the stream was neither released nor moved.
        drop(unsafe { Box::from_raw(stream.private_data) });
    }
}

impl Drop for ArrowArrayStream {
    fn drop(&mut self) {
        release(self);
    }
}

pub(crate) fn stream_capsule(
    py: Python<'_>,
    next: impl FnMut() -> Next + Send + 'static,
) -> PyResult<Bound<'_, PyCapsule>> {
    let stream = ArrowArrayStream {
        get_schema: Some(get_schema),
        get_next: Some(get_next),
        get_last_error: Some(get_last_error),
        release: Some(release),
        private_data: Box::into_raw(Box::new(Owned {
            next: Box::new(next),
            error: CString::default(),
            pages: HugePages::default(),
        })),
    };
    PyCapsule::new_with_value(py, stream, c"arrow_array_stream")
}
