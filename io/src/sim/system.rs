//! A virtual clock and seeded randomness for all code on one thread, its dependencies included.
//!
//! [`simulate_system!`](crate::simulate_system) replaces three functions of the C library in a test binary.
//! They act as usual on every thread that has not called [`start`].
//!
//! | Function | Used by | On a simulated thread |
//! |---|---|---|
//! | `clock_gettime` | `Instant`, `SystemTime`, tokio's timers | Reads the virtual clock. |
//! | `getrandom` | `HashMap`, `uuid`, `rand`, `select!` | Draws from the seed. |
//! | `epoll_wait` | An idle tokio runtime | Returns at once, and reports the timeout to [`idle`]. |

use std::cell::{Cell, RefCell};
use std::ffi::{c_int, c_uint, c_void};
use std::future::poll_fn;
use std::sync::atomic::{AtomicI64, Ordering};
use std::task::{Poll, Waker};

use super::SimRandom;
use super::state::WALL_MS_START;
use crate::backend::Nanos;

/// The monotonic clock at the start, so that a program can subtract from its first reading, ns.
const UPTIME_NS: u64 = 1_000_000_000_000_000;

thread_local! {
    static NOW: Cell<Option<Nanos>> = const { Cell::new(None) };
    /// The wall clock skew of the running process, ms.
    pub(super) static WALL_SHIFT_MS: Cell<i64> = const { Cell::new(0) };
    static RANDOM: RefCell<Option<SimRandom>> = const { RefCell::new(None) };
    static IDLE_UNTIL: Cell<Option<Nanos>> = const { Cell::new(None) };
    static ON_IDLE: Cell<Option<Waker>> = const { Cell::new(None) };
}

/// How far the wall clock of the threads that are not simulated is ahead of the host's, s.
static SKIPPED_S: AtomicI64 = AtomicI64::new(0);

/// Advances the wall clock of all threads that are not simulated, as if the machine had been switched off.
pub fn skip_seconds(seconds: i64) {
    SKIPPED_S.fetch_add(seconds, Ordering::Relaxed);
}

/// Simulates the calling thread from here on. Use a new thread, because libraries cache random bits.
pub fn start(seed: u64) {
    NOW.set(Some(Nanos(0)));
    RANDOM.set(Some(SimRandom::new(seed, "system")));
}

/// The virtual time since [`start`].
#[must_use]
pub fn now() -> Nanos {
    NOW.get().unwrap_or_default()
}

/// Advances the clock to `time`, unless it is already later.
pub fn advance_to(time: Nanos) {
    NOW.set(NOW.get().map(|now| now.max(time)));
}

pub(super) fn random() -> u64 {
    RANDOM.with_borrow_mut(|random| random.as_mut().expect("the thread is simulated").draw())
}

/// Resolves when the polling runtime next goes idle, with the time at which its wait would time out.
pub fn idle() -> impl Future<Output = Nanos> {
    IDLE_UNTIL.set(None);
    poll_fn(|context| {
        IDLE_UNTIL.take().map(Poll::Ready).unwrap_or_else(|| {
            ON_IDLE.set(Some(context.waker().clone()));
            Poll::Pending
        })
    })
}

/// # Safety
/// As for `clock_gettime(2)`.
pub unsafe fn clock_gettime(clock: c_int, time: *mut c_void) -> c_int {
    let is_wall = matches!(clock, libc::CLOCK_REALTIME | libc::CLOCK_REALTIME_COARSE);
    let Some(now) = NOW.get() else {
        // SAFETY: the arguments are the caller's, for the same call.
        let result = unsafe { libc::syscall(libc::SYS_clock_gettime, clock, time) } as c_int;
        if result == 0 && is_wall {
            // SAFETY: the kernel has just written a `timespec` there.
            unsafe { (*time.cast::<libc::timespec>()).tv_sec += SKIPPED_S.load(Ordering::Relaxed) };
        }
        return result;
    };
    let start_ms = (WALL_MS_START + WALL_SHIFT_MS.get()).max(0) as u64;
    let nanos = now.0 + if is_wall { start_ms * 1_000_000 } else { UPTIME_NS };
    let value =
        libc::timespec { tv_sec: (nanos / 1_000_000_000) as _, tv_nsec: (nanos % 1_000_000_000) as _ };
    // SAFETY: the caller passes a writable `timespec`.
    unsafe { time.cast::<libc::timespec>().write(value) };
    0
}

/// # Safety
/// As for `getrandom(2)`.
pub unsafe fn getrandom(buffer: *mut u8, len: usize, flags: c_uint) -> isize {
    if NOW.get().is_none() {
        // SAFETY: the arguments are the caller's, for the same call.
        return unsafe { libc::syscall(libc::SYS_getrandom, buffer, len, flags) } as isize;
    }
    for at in 0..len {
        // SAFETY: the caller passes `len` writable bytes.
        unsafe { buffer.add(at).write(random() as u8) };
    }
    len as isize
}

/// # Safety
/// As for `epoll_wait(2)`.
pub unsafe fn epoll_wait(epoll: c_int, events: *mut c_void, events_max: c_int, timeout_ms: c_int) -> c_int {
    let Some(now) = NOW.get() else {
        // SAFETY: the arguments are the caller's, and without a signal mask this is the same call.
        return unsafe { libc::epoll_pwait(epoll, events.cast(), events_max, timeout_ms, std::ptr::null()) };
    };
    IDLE_UNTIL.set(Some(u64::try_from(timeout_ms).map_or(Nanos(u64::MAX), |ms| now.plus_us(ms * 1000))));
    ON_IDLE.take().into_iter().for_each(Waker::wake);
    0
}

/// Makes this binary call the functions of [`sim::system`](crate::sim::system) in place of the C library's.
#[macro_export]
macro_rules! simulate_system {
    () => {
        $crate::simulate_system!(clock_gettime(clock: i32, time: *mut ::std::ffi::c_void) -> i32);
        $crate::simulate_system!(getrandom(buffer: *mut u8, len: usize, flags: u32) -> isize);
        $crate::simulate_system!(epoll_wait(fd: i32, to: *mut ::std::ffi::c_void, max: i32, ms: i32) -> i32);
    };
    ($name:ident($($argument:ident: $type:ty),*) -> $result:ty) => {
        // SAFETY: it has the signature and the contract of the function that it replaces.
        #[unsafe(no_mangle)]
        unsafe extern "C" fn $name($($argument: $type),*) -> $result {
            // SAFETY: the caller keeps that contract.
            unsafe { $crate::sim::system::$name($($argument),*) }
        }
    };
}
