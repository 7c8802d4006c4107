//! The oldest time of a batch, an index entry, a run or a page, by which a read of a range of times skips it.
//!
//! Each stores its newest time and a [`Spread`]. Only the commit path asks for the format version: whatever
//! is built from batches has a spread exactly if one of them has, so old records keep their old format.

use std::ops::Range;

/// The bits of a spread that are significant, after the leading one.
const MANTISSA_BITS: u32 = 10;

/// The most by which a record is older than the newest time that is stored beside it.
///
/// It is a floating-point number of milliseconds, rounded up by at most 0.1%, so that it fits in bytes that
/// the formats had to spare. Source: `docs/internals/format.md`, "Spreads".
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Spread(pub u16);

impl Spread {
    /// That of records from before format version 4, which may be of any age.
    pub const UNKNOWN: Spread = Spread(0);

    /// The least spread that reaches from `newest_ms` back to `oldest_ms`.
    #[must_use]
    pub fn between(oldest_ms: i64, newest_ms: i64) -> Spread {
        let ms = newest_ms.abs_diff(oldest_ms.min(newest_ms));
        let shift = (ms >> MANTISSA_BITS).checked_ilog2().unwrap_or(0);
        let spread = Spread(1 + (shift << MANTISSA_BITS) as u16 + ms.div_ceil(1 << shift) as u16);
        debug_assert!(spread.oldest_ms(newest_ms) <= oldest_ms);
        spread
    }

    /// Whether it is stored, which needs format version 4.
    #[must_use]
    pub fn is_known(self) -> bool {
        self != Spread::UNKNOWN
    }

    /// A time that no record is before.
    #[must_use]
    pub fn oldest_ms(self, newest_ms: i64) -> i64 {
        let Some(code) = self.0.checked_sub(1) else { return i64::MIN };
        let shift = (code >> MANTISSA_BITS).saturating_sub(1);
        let mantissa = u64::from(code - (shift << MANTISSA_BITS));
        newest_ms.saturating_sub_unsigned(mantissa.saturating_mul(1 << shift))
    }
}

/// Collects the spread of a whole from those of its parts.
#[derive(Clone, Copy, Debug, Default)]
pub struct Oldest {
    ms: Option<i64>,
    has_spread: bool,
}

impl Oldest {
    /// Adds a part that has records.
    pub fn add(&mut self, newest_ms: i64, spread: Spread) {
        self.ms = Some(spread.oldest_ms(newest_ms).min(self.ms.unwrap_or(i64::MAX)));
        self.has_spread |= spread.is_known();
    }

    /// The spread of all parts, for a whole that stores `newest_ms`.
    #[must_use]
    pub fn spread(self, newest_ms: i64) -> Spread {
        self.ms.filter(|_| self.has_spread).map_or(Spread::UNKNOWN, |ms| Spread::between(ms, newest_ms))
    }
}

/// The times of the records that a fetch wants. By default it wants all.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TimeRange {
    start_ms: i64,
    /// `i64::MAX` stands for no end.
    end_ms: i64,
}

impl Default for TimeRange {
    fn default() -> TimeRange {
        TimeRange::from(i64::MIN..i64::MAX)
    }
}

impl From<Range<i64>> for TimeRange {
    fn from(times: Range<i64>) -> TimeRange {
        TimeRange { start_ms: times.start, end_ms: times.end }
    }
}

impl TimeRange {
    /// None if it has all times.
    #[must_use]
    pub fn limits(self) -> Option<Range<i64>> {
        (self != TimeRange::default()).then_some(self.start_ms..self.end_ms)
    }

    pub(crate) fn contains(self, timestamp_ms: i64) -> bool {
        self.may_overlap(timestamp_ms, Spread::between(timestamp_ms, timestamp_ms))
    }

    /// Whether records with this newest time and spread may include a wanted one.
    #[inline]
    #[must_use]
    pub fn may_overlap(self, newest_ms: i64, spread: Spread) -> bool {
        newest_ms >= self.start_ms
            && (self.end_ms == i64::MAX || spread.oldest_ms(newest_ms).max(self.start_ms) < self.end_ms)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_spread_reaches_the_oldest_time_and_little_further(a: i64, b: i64, shift in 0..64) {
            let (oldest_ms, newest_ms) = (a.min(b) >> shift, a.max(b) >> shift);
            let found_ms = Spread::between(oldest_ms, newest_ms).oldest_ms(newest_ms);
            prop_assert!(found_ms <= oldest_ms);
            prop_assert!(found_ms.abs_diff(oldest_ms) <= newest_ms.abs_diff(oldest_ms) / 1024);
        }
    }

    #[test]
    fn spreads_have_the_documented_codes() {
        assert_eq!([0, 1, 2047, 2048, 2049].map(|ms| Spread::between(0, ms).0), [1, 2, 2048, 2049, 2050]);
        assert_eq!(Spread(2050).oldest_ms(2050), 0);
        assert_eq!(Spread::between(i64::MIN, i64::MAX).oldest_ms(i64::MAX), i64::MIN);
        assert_eq!([Spread::UNKNOWN, Spread(u16::MAX)].map(|it| it.oldest_ms(i64::MAX)), [i64::MIN; 2]);
    }

    #[test]
    fn a_whole_has_a_spread_if_a_part_has_and_covers_the_parts_without() {
        let of = |parts: &[(i64, Spread)]| {
            let mut oldest = Oldest::default();
            parts.iter().for_each(|&(newest_ms, spread)| oldest.add(newest_ms, spread));
            Some(oldest.spread(100)).filter(|it| it.is_known()).map(|it| it.oldest_ms(100))
        };
        let (old, new) = ((50, Spread::UNKNOWN), (90, Spread::between(70, 90)));
        assert_eq!(
            [of(&[]), of(&[old]), of(&[new]), of(&[new, old])],
            [None, None, Some(70), Some(i64::MIN)]
        );
    }

    #[test]
    fn a_range_includes_its_start_but_not_its_end() {
        let overlaps = |times: Range<i64>| TimeRange::from(times).may_overlap(20, Spread::between(10, 20));
        assert_eq!([0..10, 0..11, 20..21, 21..30, 15..15].map(overlaps), [false, true, true, false, false]);
        assert!([i64::MIN, i64::MAX].iter().all(|it| TimeRange::default().contains(*it)));
    }
}
