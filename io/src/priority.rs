//! How a background thread yields to latency-sensitive threads.

use std::cell::Cell;
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{LazyLock, OnceLock};
use std::time::Instant;

use crate::Nanos;

/// The nice increment of a background thread. It reduces its share of a contended core to a tenth.
const NICE: i32 = 10;
/// A background thread's time slice, ns. It is longer than any default slice (3 ms at most), but not so long
/// that a thread which has used up its share waits too long for the core.
const TURN_NS: u64 = 10_000_000;
/// How long a background thread works between two yields, ns: a tenth of a commit.
const STRETCH_NS: u64 = 15_000;
/// The bytes that take about one interval between yields (15 µs) to check, copy or encrypt.
pub const STRETCH_BYTES: usize = 64 << 10;
/// A yield that takes at least this long, ns, gave the core to a CPU-bound thread, and counts as lost time.
const LOST_NS_MIN: u64 = 1_000_000;
/// Yields may lose at most one part in this many of the elapsed time.
const LOST_ONE_IN: u64 = 10;
/// The burst allowance for lost time, ns, so that a brief pause of the machine does not disable yielding.
const LOST_AT_ONCE_NS: u64 = 50_000_000;
/// How long threads keep yielding after a call to `ask_for_way`, ns: longer than a commit takes.
const ASKED_FOR_NS: u64 = 50_000_000;

static DEMAND: Demand = Demand::new();
/// Shared by all threads: if one stopped yielding alone, the others would lose their time to it.
static LOSSES: Losses = Losses::new();

thread_local! {
    /// When this thread last resumed after a yield. `None` if it does not yield.
    static RESUMED: Cell<Option<Nanos>> = const { Cell::new(None) };
}

/// Gives the calling thread, and the threads that it starts from now on, a lower priority and a long time
/// slice. The thread also [yields](make_way) to commits.
///
/// # Errors
/// The kernel refuses either change, as it may in a container. The other change is still applied.
pub fn give_way() -> io::Result<()> {
    let share = lower_share();
    yield_to_commits().and(share)
}

/// As [`give_way`], but the thread keeps its priority, and so its share of a contended core.
///
/// Since Linux 6.12, a waking thread with a shorter time slice preempts the running one at once. Otherwise it
/// may wait some milliseconds for that slice to end, and this includes the kernel thread that completes a
/// commit. A thread that has just had more than its share still waits until the kernel reschedules, which
/// [`make_way`] triggers.
///
/// # Errors
/// The kernel refuses the time slice. The thread still yields.
pub fn yield_to_commits() -> io::Result<()> {
    RESUMED.set(Some(now()));
    let mut attributes = attributes()?;
    attributes.sched_runtime = TURN_NS;
    // SAFETY: the kernel only reads `attributes`, which is of the size that it states.
    let answer = unsafe { libc::syscall(libc::SYS_sched_setattr, 0, &raw const attributes, 0) };
    if answer == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// Gives the calling thread the shortest time slice, so that from Linux 6.12 on it preempts the running
/// thread when it wakes. Its share of the core stays the same. A refusal is harmless, and is ignored.
pub(crate) fn preempt_on_waking() {
    const SLICE_NS_MIN: u64 = 100_000;
    let Ok(mut attributes) = attributes() else { return };
    if attributes.sched_policy.cast_signed() == libc::SCHED_OTHER {
        attributes.sched_runtime = SLICE_NS_MIN;
        // SAFETY: the kernel only reads `attributes`, which is of the size that it states.
        unsafe { libc::syscall(libc::SYS_sched_setattr, 0, &raw const attributes, 0) };
    }
}

/// Whether the calling thread has a real-time policy, under which its equals never preempt it.
pub(crate) fn is_real_time() -> bool {
    attributes().is_ok_and(|it| matches!(it.sched_policy.cast_signed(), libc::SCHED_FIFO | libc::SCHED_RR))
}

/// A new thread inherits its nice value, so adding [`NICE`] at each call would starve the threads that
/// background threads start. The first caller's value is the base for all.
fn lower_share() -> io::Result<()> {
    static LOWERED: OnceLock<i32> = OnceLock::new();
    let current = rustix::process::getpriority_process(None)?;
    let lowered = *LOWERED.get_or_init(|| current + NICE);
    Ok(rustix::process::setpriority_process(None, lowered.max(current))?)
}

/// The scheduling priority of the calling thread: higher is stronger. A thread that [yields](make_way) is one
/// step weaker. `None` if the kernel does not report the priority.
#[must_use]
pub fn rank() -> Option<i32> {
    let found = attributes().ok()?;
    let rank = match found.sched_policy.cast_signed() {
        libc::SCHED_IDLE => -20,
        // Such a thread preempts no other when it wakes.
        libc::SCHED_BATCH => -found.sched_nice - 1,
        libc::SCHED_FIFO | libc::SCHED_RR => 20 + found.sched_priority.cast_signed(),
        libc::SCHED_DEADLINE => i32::MAX,
        _ => -found.sched_nice,
    };
    Some(rank - i32::from(RESUMED.get().is_some()))
}

/// Signals that latency-sensitive work has begun. Background threads then [yield](make_way) for a while.
pub fn ask_for_way() {
    DEMAND.ask();
}

/// Yields the core, if the calling thread has called [`give_way`], has worked for a while, and another thread
/// [has requested it](ask_for_way). Call this every few microseconds during long work.
///
/// A yield costs the thread the rest of its time slice, so next to a CPU-bound thread it would make almost no
/// progress. Yielding is therefore suspended while it loses more than a tenth of the time.
pub fn make_way() {
    let Some(resumed) = RESUMED.get() else { return };
    let before = now();
    if before.since(resumed) >= STRETCH_NS && DEMAND.holds(before) && LOSSES.are_bearable(before) {
        std::thread::yield_now();
        let after = now();
        LOSSES.note(before, after);
        RESUMED.set(Some(after));
    }
}

/// Splits `bytes` into chunks, and [yields](make_way) if needed before each one.
pub fn stretches(bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
    bytes.chunks(STRETCH_BYTES).inspect(|_| make_way())
}

fn now() -> Nanos {
    static FIRST: LazyLock<Instant> = LazyLock::new(Instant::now);
    Nanos(FIRST.elapsed().as_nanos() as u64)
}

/// Whether any thread needs the yields. Without demand, background threads would only yield to each other.
struct Demand {
    asked: AtomicBool,
    /// When the current demand expires, ns. `asked` is not cleared before then, so callers rarely write it.
    until: AtomicU64,
}

impl Demand {
    const fn new() -> Demand {
        Demand { asked: AtomicBool::new(false), until: AtomicU64::new(0) }
    }

    fn ask(&self) {
        if !self.asked.load(Ordering::Relaxed) {
            self.asked.store(true, Ordering::Relaxed);
        }
    }

    fn holds(&self, now: Nanos) -> bool {
        let lasts = || now.0 < self.until.load(Ordering::Relaxed);
        if !lasts() && self.asked.swap(false, Ordering::Relaxed) {
            self.until.store(now.0 + ASKED_FOR_NS, Ordering::Relaxed);
        }
        lasts()
    }
}

/// A leaky bucket of the time lost to yields.
struct Losses {
    /// When the bucket will be empty, ns.
    until: AtomicU64,
}

impl Losses {
    const fn new() -> Losses {
        Losses { until: AtomicU64::new(0) }
    }

    fn are_bearable(&self, now: Nanos) -> bool {
        self.until.load(Ordering::Relaxed) <= now.0 + LOST_AT_ONCE_NS * LOST_ONE_IN
    }

    /// Records a yield that lasted from `before` to `after`.
    fn note(&self, before: Nanos, after: Nanos) {
        // No time slice is this long, so a longer yield means that the process was stopped.
        const LOST_NS_MAX: u64 = 1_000_000_000;
        let lost = after.since(before).min(LOST_NS_MAX);
        if lost >= LOST_NS_MIN {
            self.until.fetch_max(before.0, Ordering::Relaxed);
            self.until.fetch_add(lost * LOST_ONE_IN, Ordering::Relaxed);
        }
    }
}

/// The scheduling attributes of the calling thread.
fn attributes() -> io::Result<libc::sched_attr> {
    // SAFETY: all fields are integers, for which zero is valid.
    let mut found: libc::sched_attr = unsafe { std::mem::zeroed() };
    let size = size_of::<libc::sched_attr>();
    // SAFETY: the kernel writes at most `size` bytes to `found`.
    let answer = unsafe { libc::syscall(libc::SYS_sched_getattr, 0, &raw mut found, size, 0) };
    if answer == 0 { Ok(found) } else { Err(io::Error::last_os_error()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The nice value and time slice of the calling thread.
    fn granted() -> (i32, u64) {
        let found = attributes().unwrap();
        (found.sched_nice, found.sched_runtime)
    }

    /// Simulates a minute of work in which yield `n` takes `offer_ns(n)`. Counts work intervals and yields.
    fn work(offer_ns: impl Fn(u64) -> u64) -> (u64, u64) {
        let (losses, mut now, mut stretches, mut offers) = (Losses::new(), 0, 0, 0);
        while now < 60_000_000_000 {
            (now, stretches) = (now + STRETCH_NS, stretches + 1);
            if losses.are_bearable(Nanos(now)) {
                let after = now + offer_ns(offers);
                losses.note(Nanos(now), Nanos(after));
                (now, offers) = (after, offers + 1);
            }
        }
        (stretches, offers)
    }

    #[test]
    fn work_goes_on_beside_a_thread_that_never_sleeps() {
        let (alone, _) = work(|_| 0);
        for lost_ns in [2_000_000, 90_000_000] {
            let (beside, offers) = work(|_| lost_ns);
            assert!(beside > alone * 85 / 100 && offers > 50, "{beside} of {alone}, {offers} offers");
        }
    }

    #[test]
    fn cores_are_offered_for_a_while_after_somebody_has_asked() {
        let demand = Demand::new();
        assert!(!demand.holds(Nanos(0)));
        demand.ask();
        assert!(demand.holds(Nanos(0)) && demand.holds(Nanos(ASKED_FOR_NS - 1)));
        demand.ask();
        assert!(demand.holds(Nanos(ASKED_FOR_NS)) && !demand.holds(Nanos(2 * ASKED_FOR_NS)));
    }

    #[test]
    fn short_waits_and_a_rare_stall_end_no_offers() {
        let (stretches, offers) = work(|n| if n % 10_000 == 0 { 20_000_000 } else { 30_000 });
        assert_eq!(stretches, offers);
    }

    #[test]
    fn a_thread_that_only_yields_keeps_its_share_and_ranks_lower() {
        let (nice, before) = (granted().0, rank());
        let after = std::thread::spawn(move || yield_to_commits().map(|()| (granted().0, rank() < before)));
        assert_eq!(after.join().unwrap().unwrap(), (nice, true));
    }

    #[test]
    fn a_thread_gives_way_and_so_do_those_it_starts() {
        let before = granted();
        std::thread::spawn(move || {
            give_way().unwrap();
            let (nice, turn_ns) = std::thread::spawn(granted).join().unwrap();
            assert_eq!(nice, (before.0 + NICE).min(19));
            let again = std::thread::spawn(|| give_way().map(|()| granted().0));
            assert_eq!(again.join().unwrap().unwrap(), nice, "it does not add up");
            // Kernels before 6.12 have no per-thread time slice.
            assert!([0, TURN_NS].contains(&turn_ns), "{turn_ns} ns");
        })
        .join()
        .unwrap();
        assert_eq!(granted(), before, "the others go on as they were");
    }
}
