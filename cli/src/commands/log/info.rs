//! A partition and its settings as they are shown.

use serde::Serialize;
use thalweg::config::PartitionSettings;
use thalweg::{Offset, PartitionId, PartitionInfo};

use crate::terminal::output::size;
use crate::terminal::times::duration;

/// A partition as `--json` shows it, whatever the command.
#[derive(Serialize)]
pub(crate) struct JsonPartition<'a> {
    partition: &'a str,
    id: PartitionId,
    config: &'a PartitionSettings,
    log_start: Offset,
    local_start: Offset,
    flushed: Offset,
    log_end: Offset,
    bytes: u64,
    unpacked_bytes: u64,
    segments: u64,
    store_end: Option<Offset>,
    store_bytes: u64,
    store_unpacked_bytes: u64,
}

impl<'a> From<&'a PartitionInfo> for JsonPartition<'a> {
    fn from(info: &'a PartitionInfo) -> JsonPartition<'a> {
        let PartitionInfo { id, name, config, log_start, local_start, flushed, log_end, .. } = info;
        JsonPartition {
            partition: name,
            id: *id,
            config,
            log_start: *log_start,
            local_start: *local_start,
            flushed: *flushed,
            log_end: *log_end,
            bytes: info.bytes,
            unpacked_bytes: info.unpacked_bytes,
            segments: info.segments,
            store_end: info.store_end,
            store_bytes: info.store_bytes,
            store_unpacked_bytes: info.store_unpacked_bytes,
        }
    }
}

/// What a partition keeps, in a few words.
pub(crate) fn keeps(config: &PartitionSettings) -> String {
    let age = config.retention.age_max_ms.map(duration);
    let bytes = config.retention.bytes_max.map(size);
    let compact = config.compact.then(|| "last of each key".to_owned());
    let words: Vec<String> = [age, bytes, compact].into_iter().flatten().collect();
    let on_disk = if words.is_empty() { "all".to_owned() } else { words.join(", ") };
    if config.tiered { format!("{on_disk} (tiered)") } else { on_disk }
}

#[cfg(test)]
mod tests {
    use thalweg::Retention;

    use super::*;

    #[test]
    fn what_is_kept_is_said_in_a_few_words() {
        let mut config = PartitionSettings::default();
        assert_eq!(keeps(&config), "all");
        config.retention = Retention { bytes_max: Some(10 << 30), age_max_ms: Some(604_800_000) };
        assert_eq!(keeps(&config), "7days, 10.0 GiB");
        config = PartitionSettings { compact: true, ..PartitionSettings::default() };
        assert_eq!(keeps(&config), "last of each key");
    }
}
