//! A topic's setting, from a flag or from `topic_defaults`.

use crate::values::{boolean, duration, number, size};

/// Parses `KEY=VALUE`. Kafka's protocol has no units, so `retention.ms=7d` becomes a plain number here.
pub(crate) fn parse(text: &str) -> Result<(String, String), String> {
    let pair = text.split_once('=').map(|(key, value)| (key.trim(), value.trim()));
    let (key, value) =
        pair.filter(|(key, _)| !key.is_empty()).ok_or("expected KEY=VALUE, such as retention.ms=7d")?;
    let plain = match key.rsplit('.').next().unwrap_or(key) {
        // The broker knows which settings take -1 and -2.
        _ if value.parse::<i64>().is_ok_and(i64::is_negative) => value.to_owned(),
        "ms" | "bytes"
            if key.trim_start_matches("local.").starts_with("retention.") && number::is_unlimited(value) =>
        {
            "-1".to_owned()
        }
        "ms" => duration::count_of(duration::MILLISECOND, value)?.to_string(),
        "bytes" | "size" => size::bytes(value)?.to_string(),
        "messages" => number::integer(value)?.to_string(),
        "ratio" => number::real(value)?.to_string(),
        "enable" | "disable" | "preallocate" => boolean::parse(value)?.to_string(),
        _ => value.to_owned(),
    };
    Ok((key.to_owned(), plain))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_with_units_become_what_the_protocol_takes() {
        for (given, want) in [
            ("retention.ms=7d", "604800000"),
            ("retention.ms = 86_400_000", "86400000"),
            ("retention.ms=forever", "-1"),
            ("local.retention.bytes=-2", "-2"),
            ("max.message.bytes=10MiB", "10485760"),
            ("min.cleanable.dirty.ratio=10%", "0.1"),
            ("remote.storage.enable=Yes", "true"),
            ("cleanup.policy=compact,delete", "compact,delete"),
            ("leader.replication.throttled.replicas=0:1", "0:1"),
        ] {
            assert_eq!(parse(given).unwrap().1, want, "{given}");
        }
        assert!(parse("segment.ms=30M").unwrap_err().contains("ambiguous"));
    }
}
