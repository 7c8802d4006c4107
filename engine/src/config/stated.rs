//! What a program's `open_or_create` changes in an existing partition: a pure decision.
//!
//! It only ever keeps more, and only by a limit that the program has changed since it last stated one. So a
//! restart of the same program does not undo an operator's `configure`.

use crate::config::partition::TOMBSTONE_AGE_MS_DEFAULT;
use crate::config::{PartitionConfig, Retention};

const NAMES: [&str; 7] = [
    "retention.bytes_max",
    "retention.age_max_ms",
    "tombstone_age_ms",
    "compact_lag_ms",
    "store_retention.bytes_max",
    "store_retention.age_max_ms",
    "tiered",
];
const NO_LIMIT: u64 = u64::MAX;

/// The settings for which a higher value keeps more, as a program has stated them. The default states
/// nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Stated(pub(crate) [u64; 7]);

/// What these settings state.
#[must_use]
pub fn stated_of(config: &PartitionConfig) -> Stated {
    Stated::of(config)
}

/// The limits that a partition's settings remember, in their stored order.
#[must_use]
pub fn stated_limits(config: &PartitionConfig) -> [u64; 7] {
    config.stated.0
}

impl Default for Stated {
    fn default() -> Stated {
        Stated([NO_LIMIT, NO_LIMIT, TOMBSTONE_AGE_MS_DEFAULT, 0, NO_LIMIT, NO_LIMIT, 0])
    }
}

impl Stated {
    pub(crate) fn of(config: &PartitionConfig) -> Stated {
        let limits = |it: Retention| [it.bytes_max, it.age_max_ms].map(|it| it.unwrap_or(NO_LIMIT));
        let [[bytes, age], [all_bytes, all_age]] = [config.retention, config.store_retention].map(limits);
        let PartitionConfig { tombstone_age_ms, compact_lag_ms, tiered, .. } = *config;
        Stated([bytes, age, tombstone_age_ms, compact_lag_ms, all_bytes, all_age, tiered.into()])
    }

    pub(crate) fn is_nothing(self) -> bool {
        self == Stated::default()
    }

    /// The settings of a partition after this statement.
    pub(crate) fn apply(self, mut config: PartitionConfig) -> PartitionConfig {
        let (present, last, omitted) = (Stated::of(&config).0, config.stated.0, Stated::default().0);
        let is_new = |at: usize| ![last[at], omitted[at]].contains(&self.0[at]);
        let raised = |at: usize| Some(self.0[at]).filter(|it| is_new(at) && *it > present[at]);
        config.retention.bytes_max = raised(0).or(config.retention.bytes_max);
        config.retention.age_max_ms = raised(1).or(config.retention.age_max_ms);
        config.tombstone_age_ms = raised(2).unwrap_or(config.tombstone_age_ms);
        config.compact_lag_ms = raised(3).unwrap_or(config.compact_lag_ms);
        // Until it is tiered, a partition keeps in all what it keeps on disk.
        let starts_tiering = raised(6).is_some();
        let in_all = |at: usize, on_disk: usize| {
            let keeps_as_much = starts_tiering && is_new(at) && self.0[at] >= present[on_disk];
            raised(at).or((keeps_as_much && present[at] == NO_LIMIT).then_some(self.0[at]))
        };
        config.store_retention.bytes_max = in_all(4, 0).or(config.store_retention.bytes_max);
        config.store_retention.age_max_ms = in_all(5, 1).or(config.store_retention.age_max_ms);
        PartitionConfig { tiered: config.tiered || starts_tiering, stated: self, ..config }
    }

    /// The names and values of the stated settings that keep less than `config` does.
    pub(crate) fn shorter_than(
        self,
        config: &PartitionConfig,
    ) -> impl Iterator<Item = (&'static str, u64)> + use<> {
        let (present, omitted) = (Stated::of(config).0, Stated::default().0);
        let is_shorter = move |at: &usize| self.0[*at] < present[*at] && self.0[*at] != omitted[*at];
        (0..NAMES.len()).filter(is_shorter).map(move |at| (NAMES[at], self.0[at]))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keeping(bytes_max: Option<u64>, age_max_ms: Option<u64>) -> PartitionConfig {
        PartitionConfig { retention: Retention { bytes_max, age_max_ms }, ..PartitionConfig::default() }
    }

    #[track_caller]
    fn check(present: PartitionConfig, last: PartitionConfig, now: PartitionConfig, want: PartitionConfig) {
        let stated = Stated::of(&now);
        let applied = stated.apply(PartitionConfig { stated: Stated::of(&last), ..present });
        assert_eq!(applied, PartitionConfig { stated, ..want });
    }

    #[test]
    fn only_a_limit_that_is_both_new_and_longer_applies() {
        let (age, nothing) = (|ms| keeping(None, Some(ms)), PartitionConfig::default());
        assert!(Stated::of(&nothing).is_nothing());
        check(age(5), age(5), age(30), age(30));
        check(age(5), nothing, age(30), age(30));
        check(age(5), age(30), age(30), age(5));
        check(age(30), age(30), age(5), age(30));
        check(keeping(Some(9), Some(5)), age(5), age(30), keeping(Some(9), Some(30)));
        // Otherwise a change from one kind of limit to the other would leave none.
        check(age(5), age(5), keeping(Some(9), None), age(5));
        let patient = PartitionConfig { tombstone_age_ms: u64::MAX, compact_lag_ms: 7, ..nothing };
        check(nothing, nothing, patient, patient);
        check(patient, patient, age(5), patient);
    }

    #[test]
    fn tiering_starts_and_keeps_at_least_as_much_as_before() {
        let (local, nothing) = (keeping(None, Some(5)), PartitionConfig::default());
        let tiered = |bytes_max, age_max_ms| PartitionConfig {
            tiered: true,
            store_retention: Retention { bytes_max, age_max_ms },
            ..local
        };
        let (days, forever) = (|age| tiered(None, Some(age)), tiered(None, None));
        check(local, local, days(30), days(30));
        check(local, local, days(3), forever);
        check(local, local, tiered(Some(9), None), forever);
        check(local, days(30), days(30), local);
        check(days(30), days(30), days(60), days(60));
        check(days(30), days(30), days(7), days(30));
        check(days(30), days(30), forever, days(30));
        check(forever, nothing, local, forever);
    }

    #[test]
    fn a_shorter_limit_is_named_unless_it_is_omitted() {
        let present = PartitionConfig { compact_lag_ms: 7, ..keeping(Some(9), None) };
        let shorter = Vec::from_iter(Stated::of(&keeping(None, Some(5))).shorter_than(&present));
        assert_eq!(shorter, [("retention.age_max_ms", 5)]);
    }
}
