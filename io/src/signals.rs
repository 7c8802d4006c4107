//! Keeps the host program's signals away from the library's threads.
//!
//! The kernel delivers a process's signal to any thread that does not block it. A host program that waits
//! with `sigwait` or `signalfd` would be killed if the signal reached one of the library's threads instead.

use libc::{SIGABRT, SIGBUS, SIGFPE, SIGILL, SIGPROF, SIGSEGV, SIGSYS, SIGTRAP, c_int, sigset_t};

/// Crash reporters and profilers need these on the thread that caused them.
const NEVER_BLOCKED: [c_int; 8] = [SIGABRT, SIGBUS, SIGFPE, SIGILL, SIGPROF, SIGSEGV, SIGSYS, SIGTRAP];

fn empty_set() -> sigset_t {
    // SAFETY: on Linux the empty set is all zeros.
    unsafe { std::mem::zeroed() }
}

pub(crate) fn set_of(signals: &[c_int]) -> sigset_t {
    let mut set = empty_set();
    for signal in signals {
        // SAFETY: the set is valid. The call fails only for an unknown signal.
        unsafe { libc::sigaddset(&raw mut set, *signal) };
    }
    set
}

/// Returns the thread's previous mask.
fn change_mask(how: c_int, set: &sigset_t) -> sigset_t {
    let mut previous = empty_set();
    // SAFETY: both sets are valid. The call fails only for an unknown `how`.
    unsafe { libc::pthread_sigmask(how, set, &raw mut previous) };
    previous
}

struct RestoreMask(sigset_t);

impl Drop for RestoreMask {
    fn drop(&mut self) {
        change_mask(libc::SIG_SETMASK, &self.0);
    }
}

/// Runs `spawn` with the host's signals blocked. The threads that it starts inherit the mask, and so never
/// run without it. `spawn` should not wait for them.
pub fn blocked<T>(spawn: impl FnOnce() -> T) -> T {
    let mut set = empty_set();
    // SAFETY: the set and the signals are valid.
    unsafe {
        libc::sigfillset(&raw mut set);
        for signal in NEVER_BLOCKED {
            libc::sigdelset(&raw mut set, signal);
        }
    }
    let _restore = RestoreMask(change_mask(libc::SIG_BLOCK, &set));
    spawn()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_blocked(signal: c_int) -> bool {
        // SAFETY: the set is valid.
        unsafe { libc::sigismember(&change_mask(libc::SIG_BLOCK, &empty_set()), signal) == 1 }
    }

    #[test]
    fn a_new_thread_blocks_signals_but_its_creator_does_not() {
        let work = || {
            assert!(is_blocked(libc::SIGTERM) && is_blocked(libc::SIGRTMAX()) && !is_blocked(SIGSEGV));
        };
        blocked(|| std::thread::spawn(work)).join().unwrap();
        assert!(!is_blocked(libc::SIGTERM));
    }
}
