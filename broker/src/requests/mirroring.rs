//! What lets MirrorMaker 2 copy a topic's settings from Kafka and back.
//!
//! If one setting is refused, MirrorMaker only logs that. Its producer then auto-creates the topic with the
//! defaults, which delete records after a week.

use crate::requests::Call;
use crate::settings::{MODE, TIERED};

/// The least `segment.bytes` of Kafka 4.
const SEGMENT_BYTES_MIN: u32 = 1 << 20;

/// Whether every Kafka cluster of 3.9 or later accepts this. A topic's other settings are described as
/// read-only, although they can be changed, because MirrorMaker skips those. That includes their defaults,
/// which it would otherwise copy as deletions.
pub(super) fn is_portable(name: &str, value: &str) -> bool {
    match name {
        // Kafka refuses it without a storage plugin, and for a compacted topic.
        TIERED => value == "false",
        "segment.bytes" => value.parse().is_ok_and(|bytes: u32| bytes >= SEGMENT_BYTES_MIN),
        "compression.gzip.level" => value != "0",
        // Kafka 4 has removed the first three, and Kafka 3.9 lacks the rest.
        "message.downconversion.enable"
        | "message.format.version"
        | "message.timestamp.difference.max.ms"
        | "errors.deadletterqueue.group.enable"
        | "internal.segment.bytes"
        | "remote.copy.lag.bytes"
        | "remote.copy.lag.ms" => false,
        _ => name != MODE && !name.starts_with("remote.storage."),
    }
}

/// Whether a setting asks a broker without a store for tiered storage, and is left out with a warning. The
/// topic then keeps on disk all that its retention covers.
pub(super) fn ignores_tiering(call: &Call, topic: &str, key: &str, value: &str) -> bool {
    let wants_tiering = key == TIERED && value.trim().eq_ignore_ascii_case("true");
    let is_ignored = wants_tiering && !call.broker.topics.current_policy().has_store;
    if is_ignored && call.warned_of_tiering.set(()).is_ok() {
        tracing::warn!(
            topic,
            "ignoring {TIERED}=true, also for this client's other topics: the broker has no object store \
             (store.url), so all records stay on disk"
        );
    }
    is_ignored
}
