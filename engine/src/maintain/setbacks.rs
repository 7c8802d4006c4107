//! Segments that could not be rewritten rest, longer after each try: they hold up no others.

use std::collections::BTreeMap;

use thalweg_io::Nanos;

use crate::ids::FileNumber;

/// The first rest, µs. It doubles with each failure.
const REST_US: u64 = 1_000_000;
/// The longest rest, µs.
const REST_US_MAX: u64 = 3600 * 1_000_000;

#[derive(Clone)]
struct Setback {
    rest_us: u64,
    until: Nanos,
}

/// The segments that rest, and for how long.
#[derive(Clone, Default)]
pub(super) struct Setbacks(BTreeMap<FileNumber, Setback>);

impl Setbacks {
    /// Takes note of a failure with `files`.
    pub(super) fn note(&mut self, files: &[FileNumber], now: Nanos) {
        // Whoever has rested for long and was not noted again is gone, or well.
        self.0.retain(|_, setback| setback.until.plus_us(2 * REST_US_MAX) > now);
        for file in files {
            let before = self.0.get(file).map(|setback| setback.rest_us * 2);
            let rest_us = before.unwrap_or(REST_US).min(REST_US_MAX);
            self.0.insert(*file, Setback { rest_us, until: now.plus_us(rest_us) });
        }
    }

    /// Whether any segment waits for a retry.
    pub(super) fn any_rests(&self, now: Nanos) -> bool {
        self.0.values().any(|setback| setback.until > now)
    }

    /// Whether `file` is to be left alone.
    pub(super) fn rests(&self, file: FileNumber, now: Nanos) -> bool {
        self.0.get(&file).is_some_and(|setback| setback.until > now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rests_double_up_to_the_longest() {
        let (mut setbacks, mut now) = (Setbacks::default(), Nanos(0));
        let (bad, good) = (FileNumber(1), FileNumber(2));
        for seconds in [1, 2, 4, 8, 16, 32, 64, 128, 256, 512, 1024, 2048, 3600, 3600] {
            setbacks.note(&[bad], now);
            now = now.plus_us(seconds * 1_000_000 - 1);
            assert!(setbacks.rests(bad, now) && !setbacks.rests(good, now), "{seconds} s");
            now = now.plus_us(1);
            assert!(!setbacks.rests(bad, now), "{seconds} s");
        }
        // After a long time without a failure it begins anew.
        now = now.plus_us(3 * REST_US_MAX);
        setbacks.note(&[bad], now);
        assert!(!setbacks.rests(bad, now.plus_us(REST_US)));
    }
}
