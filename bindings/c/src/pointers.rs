//! Checks the pointers that come from C.

use std::ffi::{CStr, OsStr, c_char};
use std::mem::MaybeUninit;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use crate::status::{Failure, Status, guard};

/// Out of line, so that the checks cost an appender only their comparisons.
#[cold]
fn invalid(message: impl FnOnce() -> String) -> Failure {
    Failure::new(Status::Invalid, message())
}

#[inline]
pub(crate) fn required<T>(value: Option<T>, name: &str) -> Result<T, Failure> {
    value.ok_or_else(|| invalid(move || format!("{name} is null")))
}

/// Where a function stores a result. C's null is none.
pub(crate) type Out<'a, T> = Option<&'a mut MaybeUninit<T>>;

/// Makes a handle, or stores null if that fails.
pub(crate) fn create<T>(out: Out<'_, *mut T>, make: impl FnOnce() -> Result<T, Failure>) -> Status {
    guard(|| {
        let out = required(out, "the result pointer")?.write(std::ptr::null_mut());
        // Every reader and read-only log is made here, and has to reach its log's store.
        thalweg_remote::read_archives();
        *out = Box::into_raw(Box::new(make()?));
        Ok(Status::Ok)
    })
}

/// Frees a handle, if there is one.
pub(crate) fn free<T>(handle: Option<Box<T>>) {
    guard(|| {
        drop(handle);
        Ok(Status::Ok)
    });
}

/// # Safety
/// `text` is null, or a C string that outlives `'a`.
pub(crate) unsafe fn path<'a>(text: *const c_char, name: &str) -> Result<&'a Path, Failure> {
    required((!text.is_null()).then_some(()), name)?;
    // SAFETY: it is not null, so it is a C string.
    Ok(Path::new(OsStr::from_bytes(unsafe { CStr::from_ptr(text) }.to_bytes())))
}

/// # Safety
/// As for [`path`].
pub(crate) unsafe fn name<'a>(text: *const c_char) -> Result<&'a str, Failure> {
    // SAFETY: as the caller promises.
    unsafe { self::text(text, "the partition's name") }
}

/// # Safety
/// As for [`path`].
pub(crate) unsafe fn text<'a>(text: *const c_char, name: &str) -> Result<&'a str, Failure> {
    // SAFETY: as the caller promises.
    let text = unsafe { path(text, name) }?.to_str();
    text.ok_or_else(|| Failure::new(Status::Invalid, format!("{name} is not UTF-8")))
}

/// None for a null pointer without a length.
///
/// # Safety
/// `start` is null, or points to `len` values that outlive `'a`.
#[inline]
pub(crate) unsafe fn slice<'a, T>(start: *const T, len: usize) -> Result<Option<&'a [T]>, Failure> {
    match (start.is_null(), len) {
        (true, 0) => Ok(None),
        (true, _) => Err(invalid(move || format!("a null pointer has the length {len}"))),
        _ if len > u32::MAX as usize => Err(invalid(move || format!("{len} is too long"))),
        // SAFETY: it is not null, so it points to so many values.
        _ => Ok(Some(unsafe { std::slice::from_raw_parts(start, len) })),
    }
}
