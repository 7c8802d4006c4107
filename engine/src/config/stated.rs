//! Which settings a [`PartitionConfig`] states, and what it therefore changes: pure decisions.
//!
//! What is stated is applied, and what is omitted stays. `configure` always applies it. An opening applies a
//! value only if it differs from the one that the program last stated, which the partition stores. So a
//! restart does not undo an operator's `configure`.
//!
//! Releases before 0.3.0 ignored a stated value that keeps less, and programs may still state such values.
//! The first statement to a partition of theirs is therefore stored without applying those.

use std::cmp::Ordering::{self, Greater, Less};
use std::hash::{Hash, Hasher};

use crate::config::{PartitionConfig, Retention};

/// The type of a setting.
trait Value: Copy {
    /// Its stored form, in which no limit is the highest number.
    fn number(self) -> u64;

    /// Its form in the settings of C and Python.
    fn text(self) -> String;
}

impl Value for Option<u64> {
    fn number(self) -> u64 {
        self.unwrap_or(u64::MAX)
    }

    fn text(self) -> String {
        self.map_or_else(|| "null".to_owned(), u64::text)
    }
}

impl Value for u64 {
    fn number(self) -> u64 {
        self
    }

    fn text(self) -> String {
        self.to_string()
    }
}

impl Value for bool {
    fn number(self) -> u64 {
        self.into()
    }

    fn text(self) -> String {
        self.to_string()
    }
}

/// One setting of a partition.
struct Setting {
    name: &'static str,
    /// How a number that keeps less compares with one that keeps more. None if all keep the same.
    less_if: Option<Ordering>,
    number: fn(&PartitionConfig) -> u64,
    differs: fn(&PartitionConfig, &PartitionConfig) -> bool,
    copy: fn(from: &PartitionConfig, to: &mut PartitionConfig),
    text: fn(&PartitionConfig) -> String,
}

impl Setting {
    fn keeps_less(&self, config: &PartitionConfig, than: &PartitionConfig) -> bool {
        self.less_if == Some((self.number)(config).cmp(&(self.number)(than)))
    }
}

/// Defines [`SETTINGS`], and the method that states each of them.
macro_rules! settings {
    ($($method:ident($type:ty): $first:ident $(.$second:ident)?, $less_if:expr;)*) => {
        /// All settings, in their stored order.
        const SETTINGS: [Setting; COUNT] = [$(Setting {
            name: concat!(stringify!($first) $(, ".", stringify!($second))?),
            less_if: $less_if,
            number: |config| config.$first$(.$second)?.number(),
            differs: |one, other| one.$first$(.$second)? != other.$first$(.$second)?,
            copy: |from, to| to.$first$(.$second)? = from.$first$(.$second)?,
            text: |config| config.$first$(.$second)?.text(),
        }),*];

        impl PartitionConfig {$(
            #[doc = concat!("States `", stringify!($first), $(".", stringify!($second),)? "`.")]
            #[must_use]
            pub fn $method(mut self, value: $type) -> PartitionConfig {
                self.$first$(.$second)? = value;
                stating(self, [concat!(stringify!($first) $(, ".", stringify!($second))?)])
            }
        )*}
    };
}

/// The number of settings.
pub(super) const COUNT: usize = 12;
/// How many of them the statements of release 0.2.0 have.
pub(super) const COUNT_0_2_0: usize = 7;
const _: () = assert!(COUNT <= u16::BITS as usize);

settings! {
    with_retention_bytes_max(Option<u64>): retention.bytes_max, Some(Less);
    with_retention_age_max_ms(Option<u64>): retention.age_max_ms, Some(Less);
    with_tombstone_age_ms(u64): tombstone_age_ms, Some(Less);
    with_compact_lag_ms(u64): compact_lag_ms, Some(Less);
    with_store_retention_bytes_max(Option<u64>): store_retention.bytes_max, Some(Less);
    with_store_retention_age_max_ms(Option<u64>): store_retention.age_max_ms, Some(Less);
    with_tiered(bool): tiered, Some(Less);
    with_compact(bool): compact, Some(Greater);
    with_expire_by_timestamp(bool): expire_by_timestamp, Some(Greater);
    with_segment_age_max_ms(Option<u64>): segment_age_max_ms, Some(Less);
    with_segment_bytes_max(Option<u64>): segment_bytes_max, Some(Less);
    with_compress(bool): compress, None;
}

/// What the log notes about a [`PartitionConfig`]: which of its settings are stated.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, serde::Serialize, serde::Deserialize)]
pub struct Stated {
    asked: Asked,
    /// In a partition's settings, what its program last stated. In a request, the statement of an opening.
    pub(crate) last: Statement,
}

/// What a caller has asked for through methods. It is not stored, and does not count in comparisons: settings
/// with the same values are equal.
#[derive(Clone, Copy, Debug, Default, Eq, serde::Serialize, serde::Deserialize)]
struct Asked {
    /// The settings that it has named, one bit for each. None if it has only assigned fields.
    named: Option<u16>,
    shard: Option<usize>,
}

impl PartialEq for Asked {
    fn eq(&self, _: &Asked) -> bool {
        true
    }
}

impl Hash for Asked {
    fn hash<H: Hasher>(&self, _: &mut H) {}
}

/// The values that a program has stated for a partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, serde::Serialize, serde::Deserialize)]
pub struct Statement {
    /// Whether the program has made it under the present rule. Otherwise it is empty, or from release 0.2.0.
    pub is_current: bool,
    /// The settings that have a value, one bit for each.
    known: u16,
    numbers: [u64; COUNT],
}

impl Statement {
    /// The value of a setting, by its place in the stored order.
    #[must_use]
    pub fn get(&self, at: usize) -> Option<u64> {
        (self.known & 1 << at != 0).then(|| self.numbers[at])
    }

    pub(super) fn set(&mut self, at: usize, number: u64) {
        self.known |= 1 << at;
        self.numbers[at] = number;
    }
}

/// The stored form of a setting's default.
pub(super) fn default_number(at: usize) -> u64 {
    (SETTINGS[at].number)(&PartitionConfig::default())
}

/// These settings, which also state those of the given names. Other names are ignored.
#[must_use]
pub fn stating<'a>(mut config: PartitionConfig, names: impl IntoIterator<Item = &'a str>) -> PartitionConfig {
    let places = names.into_iter().filter_map(|name| SETTINGS.iter().position(|it| it.name == name));
    let named = config.stated.asked.named.unwrap_or(0);
    config.stated.asked.named = Some(places.fold(named, |named, at| named | 1 << at));
    config
}

/// What a partition with these stored settings remembers of its program's statements.
#[must_use]
pub fn last_statement(config: &PartitionConfig) -> Statement {
    config.stated.last
}

/// These settings as a new partition stores them, or as release 0.2.0 did unless `is_current`.
#[must_use]
pub fn with_own_statement(config: PartitionConfig, is_current: bool) -> PartitionConfig {
    let mut config = config.for_opening();
    if !is_current {
        let current = std::mem::take(&mut config.stated.last);
        let numbers = (0..COUNT_0_2_0).filter_map(|at| Some((at, current.get(at)?)));
        numbers.for_each(|(at, number)| config.stated.last.set(at, number));
    }
    config
}

/// The stated settings that differ from `present`, as `name=value`.
#[must_use]
pub fn unapplied(stated: &PartitionConfig, present: &PartitionConfig) -> Vec<String> {
    stated.shown_if(|setting| (setting.differs)(stated, present))
}

impl PartitionConfig {
    /// States every setting, so that [`configure`](crate::Partition::configure) replaces them all.
    #[must_use]
    pub fn with_all_stated(mut self) -> PartitionConfig {
        self.stated.asked.named = Some(u16::MAX);
        self
    }

    /// Chooses the shard of a new partition, counted from 0. By default, it is the one with the fewest
    /// partitions. A partition never moves, so a call that finds it on another shard fails. In a log with a
    /// store, `open_or_create` only warns, because a recovery from the store chooses the shards again.
    #[must_use]
    pub fn with_shard(mut self, shard: usize) -> PartitionConfig {
        self.stated.asked.shard = Some(shard);
        self
    }

    pub(crate) fn shard(&self) -> Option<usize> {
        self.stated.asked.shard
    }

    fn stated_settings(&self) -> impl Iterator<Item = (usize, &'static Setting)> {
        let is_named = |at: usize| self.stated.asked.named.is_some_and(|named| named & 1 << at != 0);
        let is_set = |setting: &Setting| (setting.differs)(self, &PartitionConfig::default());
        SETTINGS.iter().enumerate().filter(move |(at, setting)| is_named(*at) || is_set(setting))
    }

    pub(crate) fn states_nothing(&self) -> bool {
        self.stated_settings().next().is_none()
    }

    /// The request with which a program creates or opens a partition.
    pub(crate) fn for_opening(mut self) -> PartitionConfig {
        let mut statement = Statement { is_current: true, ..Statement::default() };
        self.stated_settings().for_each(|(at, setting)| statement.set(at, (setting.number)(&self)));
        self.stated.last = statement;
        self
    }

    /// These settings for a new partition of a log that has a store. None if they have a `retention`, and
    /// leave open whether it frees the disk or deletes records.
    pub(crate) fn with_default_tiering(self) -> Option<PartitionConfig> {
        if self.stated_settings().any(|(_, setting)| setting.name == "tiered") {
            return Some(self);
        }
        let is_clear = self.retention == Retention::default() || self.store_retention != Retention::default();
        is_clear.then_some(PartitionConfig { tiered: true, ..self })
    }

    /// The request with which `configure` changes a partition, or its settings without a statement.
    pub(crate) fn without_statement(mut self) -> PartitionConfig {
        self.stated.last = Statement::default();
        self
    }

    /// The values alone, as callers see those of a partition. They state every setting, so that a caller can
    /// assign a default to any of them.
    pub(crate) fn values(&self) -> PartitionConfig {
        PartitionConfig { stated: Stated::default(), ..*self }.with_all_stated()
    }

    /// A partition's settings after a request from `configure`, or [from an opening](Self::for_opening).
    pub(crate) fn after(&self, request: &PartitionConfig) -> PartitionConfig {
        let (last, is_opening) = (self.stated.last, request.stated.last.is_current);
        let mut next = *self;
        for (at, setting) in request.stated_settings() {
            let number = (setting.number)(request);
            let is_withheld = !last.is_current && setting.keeps_less(request, self);
            if !is_opening || (last.get(at) != Some(number) && !is_withheld) {
                (setting.copy)(request, &mut next);
            }
            if is_opening {
                next.stated.last.set(at, number);
            }
        }
        next.stated.last.is_current |= is_opening;
        next
    }

    /// The stated settings that keep less than `present`, as `name=value`.
    pub(crate) fn keeping_less(&self, present: &PartitionConfig) -> Vec<String> {
        self.shown_if(|setting| setting.keeps_less(self, present))
    }

    fn shown_if(&self, is_wanted: impl Fn(&Setting) -> bool) -> Vec<String> {
        let wanted = self.stated_settings().filter(|(_, setting)| is_wanted(setting));
        wanted.map(|(_, setting)| format!("{}={}", setting.name, (setting.text)(self))).collect()
    }

    /// A setting that a caller of `configure` may have meant to reset: a field at its default looks the same
    /// whether it was assigned or omitted. Keeping the setting is no safe answer if it deletes records, or if
    /// the call would then do nothing.
    pub(crate) fn unclear_setting(&self, present: &PartitionConfig) -> Option<&'static str> {
        if self.stated.asked.named.is_some() || self.stated.last.is_current {
            return None;
        }
        let next = present.after(self);
        let is_unclear = |it: &&Setting| {
            it.keeps_less(&next, self) || (self.states_nothing() && (it.differs)(&next, self))
        };
        SETTINGS.iter().find(is_unclear).map(|setting| setting.name)
    }
}

/// Reads the name of a setting.
pub(crate) fn deserialize_name<'de, D: serde::Deserializer<'de>>(from: D) -> Result<&'static str, D::Error> {
    let name = <String as serde::Deserialize>::deserialize(from)?;
    let known = SETTINGS.iter().map(|setting| setting.name).find(|known| *known == name);
    known.ok_or_else(|| serde::de::Error::custom("unknown setting"))
}

#[cfg(test)]
mod tests;
