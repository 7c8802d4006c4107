//! A wall clock for programs that do not fully trust the host's time.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicI64};
use std::time::Instant;

use crate::real_files::wall_ms;

/// The host's clock, checked against a *reference*: a time that the program trusts, advanced by the monotonic
/// clock. If the two disagree, the later one is stored and the earlier one expires data, so a wrong clock
/// only keeps data longer. Readers ignore a stored time that turns out to lie ahead of the clock.
///
/// The default has no reference, and trusts the host. Clones share their state. All times are in milliseconds
/// since the Unix epoch.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Clock(Option<Arc<Reference>>);

#[derive(Debug)]
struct Reference {
    /// None if the reference moves only when it is set.
    origin: Option<Instant>,
    origin_ms: AtomicI64,
    is_confirmed: AtomicBool,
    expiry_ms_max: AtomicI64,
}

impl Reference {
    fn elapsed_ms(&self) -> i64 {
        self.origin.map_or(0, |origin| origin.elapsed().as_millis() as i64)
    }

    fn now_ms(&self) -> i64 {
        self.origin_ms.load(SeqCst).saturating_add(self.elapsed_ms())
    }
}

impl Clock {
    /// Clocks that differ by no more than this agree.
    pub const TOLERANCE_MS: u64 = 10_000;
    /// A jump of the host's clock is believed once it has lasted this long. That is longer than the 15
    /// minutes that ntpd may wait before it steps a clock back.
    pub const BELIEVE_AFTER_MS: i64 = 20 * 60_000;
    /// A start believes the host's clock at once if that is at most this far past the stored time.
    pub const DOWNTIME_MS_MAX: i64 = 3_600_000;

    /// A clock by which nothing expires until [`limit_expiry`](Self::limit_expiry) allows it.
    #[must_use]
    pub fn with_reference(reference_ms: i64) -> Clock {
        Clock::new(Some(Instant::now()), reference_ms)
    }

    /// As [`with_reference`](Self::with_reference), for an owner that has a monotonic clock of its own: the
    /// reference moves only when it is set.
    #[must_use]
    pub fn stepped(reference_ms: i64) -> Clock {
        Clock::new(None, reference_ms)
    }

    fn new(origin: Option<Instant>, reference_ms: i64) -> Clock {
        Clock(Some(Arc::new(Reference {
            origin,
            origin_ms: reference_ms.into(),
            is_confirmed: false.into(),
            expiry_ms_max: 0.into(),
        })))
    }

    /// The latest time that it may be, from which the age of something new counts. It is not for showing.
    #[must_use]
    pub fn now_ms(&self) -> i64 {
        self.now_at(wall_ms()).max(0)
    }

    /// A time that has certainly passed, and so is safe for expiring data. It is 0 while none is known.
    #[must_use]
    pub fn expiry_ms(&self) -> i64 {
        self.expiry_at(wall_ms()).max(0)
    }

    /// As [`now_ms`](Self::now_ms), for a caller that has read the host's clock.
    #[must_use]
    pub fn now_at(&self, host_ms: i64) -> i64 {
        let Some(reference) = &self.0 else { return host_ms };
        match reference.now_ms() {
            reference_ms if reference_ms.abs_diff(host_ms) <= Clock::TOLERANCE_MS => host_ms,
            reference_ms if reference.is_confirmed.load(SeqCst) => reference_ms,
            reference_ms => reference_ms.max(host_ms),
        }
    }

    /// As [`expiry_ms`](Self::expiry_ms), for a caller that has read the host's clock.
    #[must_use]
    pub fn expiry_at(&self, host_ms: i64) -> i64 {
        self.0.as_ref().map_or(host_ms, |it| host_ms.min(it.now_ms()).min(it.expiry_ms_max.load(SeqCst)))
    }

    /// The reference, or without one the host's time.
    #[must_use]
    pub fn reference_ms(&self) -> i64 {
        self.0.as_ref().map_or_else(wall_ms, |it| it.now_ms())
    }

    /// How far the monotonic clock has moved the reference since its creation.
    #[must_use]
    pub fn elapsed_ms(&self) -> i64 {
        self.0.as_ref().map_or(0, |it| it.elapsed_ms())
    }

    /// Moves the reference.
    pub fn set_reference(&self, reference_ms: i64) {
        if let Some(reference) = &self.0 {
            reference.origin_ms.store(reference_ms.saturating_sub(reference.elapsed_ms()), SeqCst);
        }
    }

    /// Sets whether other machines confirm the reference. If so, it overrides even a fast host clock.
    pub fn set_confirmed(&self, is_confirmed: bool) {
        self.0.iter().for_each(|it| it.is_confirmed.store(is_confirmed, SeqCst));
    }

    /// Keeps [`expiry_ms`](Self::expiry_ms) at or below this time.
    pub fn limit_expiry(&self, expiry_ms_max: i64) {
        self.0.iter().for_each(|it| it.expiry_ms_max.store(expiry_ms_max, SeqCst));
    }
}
