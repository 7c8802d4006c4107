//! The message of each thread's last error.
//!
//! It is under a pthread key, because `exit` destroys Rust's thread-locals before it runs the exit handlers.

use std::cell::Cell;
use std::ffi::{CStr, c_char};
use std::sync::LazyLock;

/// None if the process has used up its keys.
static KEY: LazyLock<Option<libc::pthread_key_t>> = LazyLock::new(|| {
    let mut key = 0;
    // SAFETY: the pointer is valid, and every value comes from `strdup`.
    (unsafe { libc::pthread_key_create(&raw mut key, Some(libc::free)) } == 0).then_some(key)
});

thread_local! {
    /// Takes precedence over the key's message. It has no destructor, so it also works during `exit`.
    static STATIC_MESSAGE: Cell<Option<&'static CStr>> = const { Cell::new(None) };
}

/// Unlike [`set`], it neither allocates nor frees.
pub(crate) fn set_static(message: &'static CStr) {
    STATIC_MESSAGE.set(Some(message));
}

pub(crate) fn set(message: &CStr) {
    STATIC_MESSAGE.set(None);
    let Some(key) = *KEY else { return };
    // SAFETY: the key exists. Both pointers are null or from `strdup`, and the one not stored is freed.
    unsafe {
        let old = libc::pthread_getspecific(key);
        let new = libc::strdup(message.as_ptr()).cast::<libc::c_void>();
        libc::free(if libc::pthread_setspecific(key, new) == 0 { old } else { new });
    }
}

/// The message of this thread's last error. It is valid until the thread's next call.
#[unsafe(no_mangle)]
pub extern "C" fn thalweg_error_message() -> *const c_char {
    if let Some(message) = STATIC_MESSAGE.get() {
        return message.as_ptr();
    }
    // SAFETY: the key exists.
    let message = KEY.map(|key| unsafe { libc::pthread_getspecific(key) });
    message.filter(|message| !message.is_null()).map_or(c"".as_ptr(), |message| message.cast_const().cast())
}
