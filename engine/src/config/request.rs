//! A request to create, open or configure a partition, and the table of the settings that it can state.

use std::cmp::Ordering::{self, Greater, Less};

use serde::{Deserialize, Deserializer};

use crate::config::{PartitionSettings, Retention};

/// The settings to create, open or configure a partition with. What it states is applied, and what it omits
/// stays. The default states nothing, and each `with_` method states one of the [`PartitionSettings`].
///
/// ```
/// # use thalweg::*;
/// # let engine = Engine::open_in_memory(Config::small("unused"))?;
/// let config = PartitionConfig::default().with_compact(true).with_retention_bytes_max(Some(1 << 30));
/// let prices = engine.open_or_create("prices", config)?;
///
/// prices.configure(PartitionConfig::default().with_retention_bytes_max(None)).wait()?;
/// assert!(prices.info().wait()?.config.compact);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
///
/// It has no public fields, because an assigned default could not be told from an omitted one:
///
/// ```compile_fail,E0616
/// let mut config = thalweg::PartitionConfig::default();
/// config.retention.bytes_max = None;
/// ```
///
/// It deserializes from the fields of `PartitionSettings`, and states each one that is present.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct PartitionConfig {
    retention: Limits,
    store_retention: Limits,
    #[serde(deserialize_with = "present")]
    expire_by_timestamp: Option<bool>,
    #[serde(deserialize_with = "present")]
    compact: Option<bool>,
    #[serde(deserialize_with = "present")]
    tombstone_age_ms: Option<u64>,
    #[serde(deserialize_with = "present")]
    compact_lag_ms: Option<u64>,
    #[serde(deserialize_with = "present")]
    segment_age_max_ms: Option<Limit>,
    #[serde(deserialize_with = "present")]
    segment_bytes_max: Option<Limit>,
    #[serde(deserialize_with = "present")]
    tiered: Option<bool>,
    #[serde(deserialize_with = "present")]
    compress: Option<bool>,
    #[serde(skip)]
    shard: Option<usize>,
}

/// None is no limit.
type Limit = Option<u64>;

/// The stated limits of a [`Retention`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Limits {
    #[serde(deserialize_with = "present")]
    bytes_max: Option<Limit>,
    #[serde(deserialize_with = "present")]
    age_max_ms: Option<Limit>,
}

/// Without this, serde would take a limit of `null` for an omitted one.
fn present<'de, D: Deserializer<'de>, T: Deserialize<'de>>(from: D) -> Result<Option<T>, D::Error> {
    T::deserialize(from).map(Some)
}

/// The type of a setting.
trait Value: Copy {
    /// Its stored form, in which no limit is the highest number.
    fn number(self) -> u64;

    /// Its form in the settings of C and Python.
    fn text(self) -> String;
}

impl Value for Limit {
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
pub(super) struct Setting {
    pub name: &'static str,
    /// How a number that keeps less compares with one that keeps more. None if all keep the same.
    pub less_if: Option<Ordering>,
    pub number: fn(&PartitionSettings) -> u64,
    text: fn(&PartitionSettings) -> String,
    is_stated: fn(&PartitionConfig) -> bool,
    /// Copies the value of a request, if that states one.
    pub apply: fn(&PartitionConfig, &mut PartitionSettings),
    /// Makes a request state the value that the settings have.
    state: fn(&PartitionSettings, &mut PartitionConfig),
}

impl Setting {
    pub(super) fn keeps_less(&self, settings: &PartitionSettings, than: &PartitionSettings) -> bool {
        self.less_if == Some((self.number)(settings).cmp(&(self.number)(than)))
    }

    fn differs(&self, one: &PartitionSettings, other: &PartitionSettings) -> bool {
        (self.number)(one) != (self.number)(other)
    }
}

/// Defines [`SETTINGS`], and the method that states each of them.
macro_rules! settings {
    ($($method:ident($type:ty): $first:ident $(.$second:ident)?, $less_if:expr;)*) => {
        /// All settings, in their stored order.
        pub(super) const SETTINGS: [Setting; COUNT] = [$(Setting {
            name: concat!(stringify!($first) $(, ".", stringify!($second))?),
            less_if: $less_if,
            number: |settings| settings.$first$(.$second)?.number(),
            text: |settings| settings.$first$(.$second)?.text(),
            is_stated: |config| config.$first$(.$second)?.is_some(),
            apply: |config, settings| {
                if let Some(value) = config.$first$(.$second)? {
                    settings.$first$(.$second)? = value;
                }
            },
            state: |settings, config| config.$first$(.$second)? = Some(settings.$first$(.$second)?),
        }),*];

        impl PartitionConfig {$(
            #[doc = concat!(
                "States [`", stringify!($first), $(".", stringify!($second),)?
                "`](PartitionSettings::", stringify!($first), ")."
            )]
            #[must_use]
            pub fn $method(mut self, value: $type) -> PartitionConfig {
                self.$first$(.$second)? = Some(value);
                self
            }
        )*}
    };
}

/// The number of settings.
pub(super) const COUNT: usize = 12;
/// The places of some settings in the stored order.
pub(super) const RETENTION: [usize; 2] = [0, 1];
pub(super) const TIERED: usize = 6;
pub(super) const COMPRESS: usize = 11;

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

impl PartitionConfig {
    /// States both limits of [`retention`](PartitionSettings::retention).
    #[must_use]
    pub fn with_retention(self, retention: Retention) -> PartitionConfig {
        self.with_retention_bytes_max(retention.bytes_max).with_retention_age_max_ms(retention.age_max_ms)
    }

    /// States both limits of [`store_retention`](PartitionSettings::store_retention).
    #[must_use]
    pub fn with_store_retention(self, retention: Retention) -> PartitionConfig {
        self.with_store_retention_bytes_max(retention.bytes_max)
            .with_store_retention_age_max_ms(retention.age_max_ms)
    }

    /// Chooses the shard of a new partition, counted from 0. By default, it is the one with the fewest
    /// partitions. A partition never moves, so a call that finds it on another shard fails. In a log with a
    /// store, `open_or_create` only warns, because a recovery from the store chooses the shards again.
    #[must_use]
    pub fn with_shard(mut self, shard: usize) -> PartitionConfig {
        self.shard = Some(shard);
        self
    }

    pub(crate) fn shard(&self) -> Option<usize> {
        self.shard
    }

    /// The settings that it states, each with its place in the stored order.
    pub(super) fn stated(&self) -> impl Iterator<Item = (usize, &'static Setting)> {
        SETTINGS.iter().enumerate().filter(|(_, setting)| (setting.is_stated)(self))
    }

    pub(crate) fn stated_names(&self) -> impl Iterator<Item = &'static str> {
        self.stated().map(|(_, setting)| setting.name)
    }

    pub(crate) fn states_nothing(&self) -> bool {
        self.stated().next().is_none()
    }

    pub(crate) fn states_tiered(&self) -> bool {
        self.tiered.is_some()
    }

    /// The stated settings that keep less than `present`, as `name=value`.
    pub(crate) fn keeping_less(&self, present: &PartitionSettings) -> Vec<String> {
        self.shown_if(|setting, values| setting.keeps_less(values, present))
    }

    fn shown_if(&self, is_wanted: impl Fn(&Setting, &PartitionSettings) -> bool) -> Vec<String> {
        let values = PartitionSettings::from(*self);
        let wanted = self.stated().filter(|(_, setting)| is_wanted(setting, &values));
        wanted.map(|(_, setting)| format!("{}={}", setting.name, (setting.text)(&values))).collect()
    }
}

/// The stated values, and the defaults of the other settings.
impl From<PartitionConfig> for PartitionSettings {
    fn from(config: PartitionConfig) -> PartitionSettings {
        let mut settings = PartitionSettings::default();
        for setting in &SETTINGS {
            (setting.apply)(&config, &mut settings);
        }
        settings
    }
}

fn stating_if(values: &PartitionSettings, is_wanted: impl Fn(&Setting) -> bool) -> PartitionConfig {
    let mut config = PartitionConfig::default();
    for setting in SETTINGS.iter().filter(|setting| is_wanted(setting)) {
        (setting.state)(values, &mut config);
    }
    config
}

/// The request that states the named settings, with these values. Other names are ignored.
#[must_use]
pub fn stating(values: &PartitionSettings, names: &[impl AsRef<str>]) -> PartitionConfig {
    stating_if(values, |setting| names.iter().any(|name| name.as_ref() == setting.name))
}

/// The request that creates a partition with these values. It omits the defaults, because a partition stores
/// what was stated.
#[must_use]
pub fn creating(values: PartitionSettings) -> PartitionConfig {
    stating_if(&values, |setting| setting.differs(&values, &PartitionSettings::default()))
}

/// The request that replaces all settings of a partition with these values.
#[must_use]
pub fn replacing(values: impl Into<PartitionSettings>) -> PartitionConfig {
    stating_if(&values.into(), |_| true)
}

/// The stated settings that differ from `present`, as `name=value`.
#[must_use]
pub fn unapplied(config: &PartitionConfig, present: &PartitionSettings) -> Vec<String> {
    config.shown_if(|setting, values| setting.differs(values, present))
}
