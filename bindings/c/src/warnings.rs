//! The callback for the engine's warnings.

use std::ffi::{c_char, c_void};
use std::ptr::null_mut;
use std::sync::atomic::{AtomicPtr, Ordering};

use thalweg_io::fork::ProcessMutex;

use crate::events::{self, Severity};
use crate::status::{Status, guard, refusing_calls, to_c_string};

/// Receives a message, which is valid until it returns. It runs on any thread, one call at a time, and delays
/// appends while it runs. It must not throw, jump, exit or call this library.
pub type ThalwegWarningCallback =
    Option<extern "C" fn(context: *mut c_void, severity: Severity, message: *const c_char)>;

struct Handler(ThalwegWarningCallback, *mut c_void);

/// Null or a box. It is outside its lock, because a forked child keeps the handler but gets a new lock.
static HANDLER: AtomicPtr<Handler> = AtomicPtr::new(null_mut());
static HANDLER_LOCK: ProcessMutex<()> = ProcessMutex::new();

fn deliver(severity: Severity, message: String) {
    let (message, _locked) = (to_c_string(&message), HANDLER_LOCK.lock());
    // SAFETY: a handler is freed only under the lock.
    if let Some(Handler(Some(callback), context)) = unsafe { HANDLER.load(Ordering::Acquire).as_ref() } {
        refusing_calls(|| callback(*context, severity, message.as_ptr()));
    }
}

/// Sets the callback for the warnings and errors of all logs in this process, such as a full disk. Null
/// discards them, which is the default. When this returns, the previous callback is no longer running.
#[unsafe(no_mangle)]
pub extern "C" fn thalweg_on_warning(callback: ThalwegWarningCallback, context: *mut c_void) -> Status {
    guard(|| {
        let _locked = HANDLER_LOCK.lock();
        events::forward_to(deliver)?;
        let previous = HANDLER.swap(Box::into_raw(Box::new(Handler(callback, context))), Ordering::AcqRel);
        if !previous.is_null() {
            // SAFETY: it is a box, and is used only under the lock.
            drop(unsafe { Box::from_raw(previous) });
        }
        Ok(Status::Ok)
    })
}
