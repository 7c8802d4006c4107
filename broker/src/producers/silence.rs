//! Which producers have been silent for so long that they may be forgotten.

use thalweg::detail::Clock;

use crate::producers::partition::{IDLE_MS_MAX, Producer, Producers};

/// The producers to forget, in all partitions together.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Silent {
    /// Those that were last seen before this time, ms since the Unix epoch.
    before_ms: i64,
    /// And so many of those that were last seen at that time.
    also: usize,
}

impl Silent {
    /// Chooses the `count` oldest of the candidates, or all if they are fewer. None if that is nobody.
    pub(crate) fn among(mut seen_ms: Vec<i64>, count: usize) -> Option<Silent> {
        let last = count.min(seen_ms.len()).checked_sub(1)?;
        let (silent, &mut before_ms, _) = seen_ms.select_nth_unstable(last);
        Some(Silent { before_ms, also: 1 + silent.iter().filter(|seen_ms| **seen_ms == before_ms).count() })
    }

    pub(crate) fn takes(&mut self, seen_ms: i64) -> bool {
        let is_tied = seen_ms == self.before_ms && self.also > 0;
        self.also -= usize::from(is_tied);
        is_tied || seen_ms < self.before_ms
    }
}

/// The times up to which producers were last seen, if they may be forgotten. In ms since the Unix epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Cutoffs {
    /// These expire.
    pub expired_ms: i64,
    /// These no longer retry, and may make room for others.
    pub idle_ms: i64,
}

/// Measures silence. A clock that jumps ahead would make every producer look silent at once, so a jump counts
/// only when clients have had the time to retry.
#[derive(Debug, Default)]
pub(crate) struct SilenceClock {
    /// The wall clock less the uptime, without a jump that does not count yet.
    offset_ms: Option<i64>,
    /// That offset after the jump, and the uptime at which it was first seen.
    jump: Option<(i64, i64)>,
}

impl SilenceClock {
    /// `now_ms` and `expiry_ms` are those of the broker's [`Clock`].
    pub(crate) fn cutoffs(
        &mut self,
        uptime_ms: i64,
        (now_ms, expiry_ms): (i64, i64),
        idle_min_ms: i64,
    ) -> Cutoffs {
        let (offset_ms, tolerance_ms) = (now_ms - uptime_ms, Clock::TOLERANCE_MS.cast_signed());
        let is_ahead_of = |earlier_ms: i64| offset_ms > earlier_ms + tolerance_ms;
        let steady_ms = *self.offset_ms.get_or_insert(offset_ms);
        self.jump.take_if(|(jumped_ms, _)| is_ahead_of(*jumped_ms));
        let (_, since_ms) = *self.jump.get_or_insert((offset_ms, uptime_ms));
        let is_held = is_ahead_of(steady_ms) && uptime_ms - since_ms < idle_min_ms;
        if !is_held {
            (self.offset_ms, self.jump) = (Some(offset_ms), None);
        }
        let now_ms = if is_held { steady_ms + uptime_ms } else { now_ms };
        if uptime_ms < idle_min_ms {
            // Clients could not retry while the broker was down, and its clock may have jumped meanwhile.
            return Cutoffs { expired_ms: i64::MIN, idle_ms: now_ms.min(expiry_ms) - idle_min_ms };
        }
        // A clock that stays in doubt must not keep new producers out.
        Cutoffs { expired_ms: now_ms.min(expiry_ms) - IDLE_MS_MAX, idle_ms: now_ms - idle_min_ms }
    }
}

impl Producers {
    /// How many are remembered.
    #[must_use]
    pub(crate) fn count(&self) -> usize {
        self.producers.len()
    }

    /// When each producer was last seen, except those with an append in flight or an open transaction.
    pub(crate) fn seen_ms(&self) -> impl Iterator<Item = i64> {
        let idle = self.producers.iter().filter(|(id, it)| !it.batches.in_flight() && !self.has_open(**id));
        idle.map(|(_, known)| known.seen_ms)
    }

    /// Forgets those of the same producers that `is_silent` picks by that time. They may go on with any
    /// sequence.
    pub(crate) fn forget(&mut self, mut is_silent: impl FnMut(i64) -> bool) {
        self.producers.retain(|id, Producer { batches, seen_ms, .. }| {
            let is_open = self.transactions.as_ref().is_some_and(|it| it.open.contains_key(id));
            is_open || batches.in_flight() || !is_silent(*seen_ms)
        });
    }
}
