//! Every topic setting of Kafka 3.x and 4.x: its name, its values and its default.

use Values::{Boolean, Int, ListOf, Long, OneOf, Ratio, Replicas, Version};

/// What a value of a setting is, for tools that ask (DescribeConfigs v3, KIP-569).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Text out of a few words.
    Text,
    /// A whole number of 32 bits.
    Int,
    /// A whole number of 64 bits.
    Long,
    /// Words, separated by commas.
    List,
}

impl Kind {
    /// The kind's number in DescribeConfigs.
    #[must_use]
    pub fn code(self) -> i8 {
        match self {
            Kind::Text => 2,
            Kind::Int => 3,
            Kind::Long => 5,
            Kind::List => 7,
        }
    }
}

/// One setting that topics have.
pub struct Setting {
    /// Kafka's name.
    pub name: &'static str,
    /// What its values are.
    pub kind: Kind,
    /// Its value unless it is set.
    pub default: &'static str,
    /// What it does, in a sentence.
    pub what: &'static str,
}

/// Every setting that a topic has.
pub fn all_settings() -> impl Iterator<Item = Setting> {
    DEFINITIONS.iter().map(Definition::setting)
}

/// The topic settings that can have a broker-wide default, each with Kafka's name for that default.
pub fn defaultable_settings() -> impl Iterator<Item = (&'static str, &'static str)> {
    DEFINITIONS.iter().filter_map(|setting| Some((setting.name, setting.broker_name?)))
}

/// The values that a setting takes.
#[derive(Clone, Copy, Debug)]
enum Values {
    Boolean,
    /// With the least and the greatest.
    Int(i32, i32),
    /// With the least.
    Long(i64),
    /// From 0 to 1.
    Ratio,
    OneOf(&'static [&'static str]),
    ListOf(&'static [&'static str]),
    /// `*`, or a list of `partition:broker`.
    Replicas,
    /// A Kafka release, such as `2.8` or `3.0-IV1`.
    Version,
}

/// A topic setting.
#[derive(Debug)]
pub(crate) struct Definition {
    pub name: &'static str,
    values: Values,
    pub default: &'static str,
    /// The broker setting that is its default in Kafka, if any.
    pub broker_name: Option<&'static str>,
    pub what: &'static str,
}

const fn define(
    name: &'static str,
    values: Values,
    default: &'static str,
    broker_name: &'static str,
    what: &'static str,
) -> Definition {
    let broker_name = if broker_name.is_empty() { None } else { Some(broker_name) };
    Definition { name, values, default, broker_name, what }
}

const NEVER: &str = "9223372036854775807";

/// The defaults are those of Kafka 3.9.
#[rustfmt::skip]
pub(crate) const DEFINITIONS: &[Definition] = &[
    define("cleanup.policy", ListOf(&["compact", "delete"]), "delete", "log.cleanup.policy",
        "delete old records, compact by key, or both"),
    define("compression.type", OneOf(&["producer", "uncompressed", "gzip", "snappy", "lz4", "zstd"]),
        "producer", "compression.type", "the codec of stored batches; producer keeps the producer's"),
    define("delete.retention.ms", Long(0), "86400000", "log.cleaner.delete.retention.ms",
        "how long a compacted topic keeps tombstones"),
    define("local.retention.bytes", Long(-2), "-2", "log.local.retention.bytes",
        "bytes kept on local disk with remote.storage.enable; -2 uses retention.bytes"),
    define("local.retention.ms", Long(-2), "-2", "log.local.retention.ms",
        "how long records stay on local disk with remote.storage.enable; -2 uses retention.ms"),
    define("max.message.bytes", Int(0, i32::MAX), "1048588", "message.max.bytes",
        "largest record batch"),
    define("message.timestamp.after.max.ms", Long(0), NEVER, "log.message.timestamp.after.max.ms",
        "how far a record's timestamp may be ahead of the broker's clock"),
    define("message.timestamp.before.max.ms", Long(0), NEVER, "log.message.timestamp.before.max.ms",
        "how far a record's timestamp may be behind the broker's clock"),
    define("message.timestamp.type", OneOf(&["CreateTime", "LogAppendTime"]), "CreateTime",
        "log.message.timestamp.type", "whether records carry the producer's time or the broker's"),
    define("min.compaction.lag.ms", Long(0), "0", "log.cleaner.min.compaction.lag.ms",
        "records younger than this are not compacted"),
    define("min.insync.replicas", Int(1, i32::MAX), "1", "min.insync.replicas",
        "in-sync replicas that acks=all needs; as in Kafka, at most the replication factor"),
    define("remote.storage.enable", Boolean, "false", "",
        "tiered storage: upload records to the object store, and remove old ones from local disk"),
    define("retention.bytes", Long(i64::MIN), "-1", "log.retention.bytes",
        "bytes that each partition keeps; -1 keeps all"),
    define("retention.ms", Long(-1), "604800000", "log.retention.ms",
        "how long records are kept; -1 keeps them forever"),
    define("segment.bytes", Int(14, i32::MAX), "1073741824", "log.segment.bytes",
        "bytes that retention and compaction act on at once"),
    define("segment.ms", Long(1), "604800000", "log.roll.ms",
        "age at which records are sealed, so that retention and compaction can act on them"),
    define("unclean.leader.election.enable", Boolean, "false", "unclean.leader.election.enable",
        "no effect: an unclean election needs a command"),
    define("compression.gzip.level", Int(-1, 9), "-1", "compression.gzip.level",
        "level for compression.type=gzip"),
    define("compression.lz4.level", Int(1, 17), "9", "compression.lz4.level",
        "no effect: the LZ4 encoder has one level"),
    define("compression.zstd.level", Int(-131_072, 22), "3", "compression.zstd.level",
        "level for compression.type=zstd"),
    define("errors.deadletterqueue.group.enable", Boolean, "false", "",
        "no effect: there are no share groups"),
    define("file.delete.delay.ms", Long(0), "60000", "log.segment.delete.delay.ms",
        "no effect: a segment is deleted at once, and open readers finish"),
    define("flush.messages", Long(1), NEVER, "log.flush.interval.messages",
        "no effect: every append is flushed before it is acknowledged"),
    define("flush.ms", Long(0), NEVER, "log.flush.interval.ms",
        "no effect: every append is flushed before it is acknowledged"),
    define("follower.replication.throttled.replicas", Replicas, "", "",
        "no effect: every replica that a reassignment adds is throttled"),
    define("index.interval.bytes", Int(0, i32::MAX), "4096", "log.index.interval.bytes",
        "no effect: the engine sizes its own indexes"),
    define("internal.segment.bytes", Int(i32::MIN, i32::MAX), "1073741824", "",
        "no effect: segment.bytes takes small values too"),
    define("leader.replication.throttled.replicas", Replicas, "", "",
        "no effect: every replica that a reassignment adds is throttled"),
    define("max.compaction.lag.ms", Long(1), NEVER, "log.cleaner.max.compaction.lag.ms",
        "longest time that a record waits for compaction"),
    define("message.downconversion.enable", Boolean, "true", "log.message.downconversion.enable",
        "no effect: clients that need an older record format are not supported"),
    define("message.format.version", Version, "3.0-IV1", "log.message.format.version",
        "no effect: batches are always in record format 2, as in Kafka 3"),
    define("message.timestamp.difference.max.ms", Long(0), NEVER, "log.message.timestamp.difference.max.ms",
        "the default of message.timestamp.before.max.ms and message.timestamp.after.max.ms"),
    define("min.cleanable.dirty.ratio", Ratio, "0.5", "log.cleaner.min.cleanable.ratio",
        "share of a partition that must be uncompacted before compaction runs"),
    define("preallocate", Boolean, "false", "log.preallocate",
        "no effect: WAL files are always preallocated"),
    define("remote.copy.lag.bytes", Long(-1), "-1", "log.remote.copy.lag.bytes",
        "no effect: tier.upload_bytes_min decides when records are uploaded"),
    define("remote.copy.lag.ms", Long(-1), "0", "log.remote.copy.lag.ms",
        "no effect: tier.upload_age_max_ms decides when records are uploaded"),
    define("remote.log.copy.disable", Boolean, "false", "",
        "no effect: remote.storage.enable=false stops uploads"),
    define("remote.log.delete.on.disable", Boolean, "false", "",
        "no effect: only retention and deletion remove records from the object store"),
    define("remote.storage.batch.size", Int(1, 32 << 20), "1048576", "log.remote.storage.batch.size",
        "hybrid and diskless: bytes at which buffered records are uploaded"),
    define("remote.storage.batch.timeout.ms", Int(0, 10_000), "100", "log.remote.storage.batch.timeout.ms",
        "hybrid and diskless: how long records are buffered before their upload"),
    define("remote.storage.producer.connections", Int(1, 1000), "12",
        "log.remote.storage.producer.connections",
        "hybrid and diskless: connections over which an idempotent librdkafka producer may be spread"),
    define("remote.storage.read.cache.size", Long(0), "104857600", "log.remote.storage.read.cache.size",
        "diskless: bytes of recent records that stay in memory; 0 keeps none once they are in a segment"),
    define("remote.storage.upload.parallelism", Int(1, 16), "4", "log.remote.storage.upload.parallelism",
        "hybrid and diskless: uploads of buffered records that may be in flight"),
    define("segment.index.bytes", Int(4, i32::MAX), "10485760", "log.index.size.max.bytes",
        "no effect: the engine sizes its own indexes"),
    define("segment.jitter.ms", Long(0), "0", "log.roll.jitter.ms",
        "no effect: all partitions of a shard are sealed together"),
    define("storage.mode", OneOf(&["local", "hybrid", "diskless"]), "local", "log.storage.mode",
        "where records are committed: on the replicas' disks, on the leader's and in the object store, or \
         only there"),
];

const fn rate(name: &'static str, what: &'static str) -> Definition {
    define(name, Long(0), NEVER, name, what)
}

/// The settings that a broker has, and a topic has not.
pub(super) const RATES: &[Definition] = &[
    rate("leader.replication.throttled.rate", "bytes/s that each node sends for reassignments"),
    rate("follower.replication.throttled.rate", "as leader.replication.throttled.rate; the lower applies"),
    rate("replica.alter.log.dirs.io.max.bytes.per.second", "no effect: a broker has one data directory"),
];

/// The settings that can be changed on a running broker, each with its name there.
pub(crate) fn broker_settings() -> impl Iterator<Item = (&'static str, &'static Definition)> {
    DEFINITIONS.iter().chain(RATES).filter_map(|setting| Some((setting.broker_name?, setting)))
}

impl Definition {
    pub(crate) fn find(name: &str) -> Option<&'static Definition> {
        DEFINITIONS.iter().find(|definition| definition.name == name)
    }

    const fn setting(&self) -> Setting {
        Setting { name: self.name, kind: self.kind(), default: self.default, what: self.what }
    }

    pub(crate) const fn kind(&self) -> Kind {
        match self.values {
            Int(..) => Kind::Int,
            Long(_) => Kind::Long,
            ListOf(_) | Replicas => Kind::List,
            Boolean | Ratio | OneOf(_) | Version => Kind::Text,
        }
    }

    /// The number of its type in DescribeConfigs.
    pub(crate) fn type_code(&self) -> i8 {
        match self.values {
            Boolean => 1,
            Ratio => 6,
            _ => self.kind().code(),
        }
    }

    /// The value as Kafka describes it: without blanks around it, and in its usual letter case.
    ///
    /// # Errors
    /// What the value must be.
    pub(super) fn normalise(&self, value: &str) -> Result<String, String> {
        let value = value.trim();
        let items = || value.split(',').map(str::trim).filter(|item| !item.is_empty());
        match self.values {
            Boolean => word(value, &["true", "false"]).map(str::to_owned),
            Int(least, most) => number(value, least.into(), most.into()),
            Long(least) => number(value, least, i64::MAX),
            Ratio => match value.parse::<f64>() {
                Ok(ratio) if (0.0..=1.0).contains(&ratio) => Ok(format!("{ratio:?}")),
                _ => Err("must be a number from 0 to 1".into()),
            },
            OneOf(words) => word(value, words).map(str::to_owned),
            ListOf(words) => match items().map(|item| word(item, words)).collect::<Result<Vec<_>, _>>() {
                Ok(items) => Ok(items.join(",")),
                Err(rule) => Err(format!("{rule}, or both separated by a comma")),
            },
            Replicas if items().eq(["*"]) || items().all(is_replica) => {
                Ok(items().collect::<Vec<_>>().join(","))
            }
            Replicas => Err("must be * or a list of partition:broker".into()),
            Version if is_version(value) => Ok(value.to_owned()),
            Version => Err("must be a Kafka version, such as 3.0-IV1".into()),
        }
    }
}

fn word(value: &str, words: &[&'static str]) -> Result<&'static str, String> {
    let found = words.iter().copied().find(|word| word.eq_ignore_ascii_case(value));
    found.ok_or_else(|| format!("must be {}", words.join(" or ")))
}

fn number(value: &str, least: i64, most: i64) -> Result<String, String> {
    match value.parse::<i64>() {
        Ok(number) if (least..=most).contains(&number) => Ok(number.to_string()),
        _ => Err(format!("must be a whole number from {least} to {most}")),
    }
}

fn is_digits(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

fn is_replica(item: &str) -> bool {
    item.split_once(':').is_some_and(|(partition, broker)| is_digits(partition) && is_digits(broker))
}

/// Kafka ignores what follows the release's numbers.
fn is_version(value: &str) -> bool {
    value.len() <= 64 && value.split(['.', '-']).take_while(|part| is_digits(part)).count() >= 2
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_default_is_a_valid_value() {
        for definition in DEFINITIONS {
            let Definition { name, default, .. } = definition;
            assert_eq!(definition.normalise(default).as_deref(), Ok(*default), "{name}");
        }
    }

    #[test]
    fn values_are_normalised_as_in_kafka() {
        for (name, given, stored) in [
            ("remote.storage.enable", "True", "true"),
            ("preallocate", " FALSE ", "false"),
            ("retention.ms", " +060 ", "60"),
            ("retention.bytes", "-7", "-7"),
            ("cleanup.policy", "compact, Delete", "compact,delete"),
            ("cleanup.policy", "", ""),
            ("compression.type", "ZSTD", "zstd"),
            ("min.cleanable.dirty.ratio", "1", "1.0"),
            ("min.cleanable.dirty.ratio", ".010", "0.01"),
            ("min.cleanable.dirty.ratio", "1.0E-4", "0.0001"),
            ("leader.replication.throttled.replicas", "*,", "*"),
            ("leader.replication.throttled.replicas", "0:1, 1:1", "0:1,1:1"),
            ("message.format.version", "0.10.2-IV0", "0.10.2-IV0"),
        ] {
            assert_eq!(Definition::find(name).unwrap().normalise(given).as_deref(), Ok(stored));
        }
    }

    #[test]
    fn the_manual_lists_every_setting() {
        let manual =
            std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/reference/kafka.md"));
        let manual = manual.unwrap();
        for Definition { name, broker_name, .. } in DEFINITIONS.iter().chain(RATES) {
            for name in broker_name.iter().chain([name]) {
                assert!(manual.contains(&format!("`{name}`")), "{name}");
            }
        }
    }
}
