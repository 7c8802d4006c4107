//! Step 1: reject invalid appends. They have no offsets yet, so there is nothing to undo.

use crate::config::LimitsConfig;
use crate::ids::PartitionId;
use crate::mailbox::Mailbox;
use crate::mailbox::append::AppendError;
use crate::mailbox::content::Content;
use crate::mailbox::request::{AppendReply, AppendRequest, Part};
use crate::planted::{Planted, planted};
use crate::record::Batch;
use crate::state::partitions::Partitions;

/// The checks that need no shard state, run on the caller's thread. Returns the batch's maximum encoded size.
pub(crate) fn check_batch_shape(
    limits: &LimitsConfig,
    partition: PartitionId,
    batch: &Batch,
) -> Result<u64, AppendError> {
    check_shape(limits, partition, batch.count(), batch.encoded_len_max())
}

/// As [`check_batch_shape`], for a batch of `count` records that takes at most `size` bytes.
pub(crate) fn check_shape(
    limits: &LimitsConfig,
    partition: PartitionId,
    count: u32,
    size: u64,
) -> Result<u64, AppendError> {
    if count == 0 {
        return Err(AppendError::EmptyBatch(partition));
    }
    if size > u64::from(limits.batch_bytes_max) {
        return Err(AppendError::BatchTooLarge { partition, size, limit: limits.batch_bytes_max });
    }
    Ok(size)
}

/// Checks an append against the current state of its partitions. `keyed_opaque` says that compaction can read
/// opaque batches. The caller that appends them is then responsible for their keys.
pub(crate) fn admit(
    mailbox: &Mailbox,
    partitions: &Partitions,
    request: &AppendRequest,
    keyed_opaque: bool,
) -> Result<(), AppendError> {
    for (index, part) in request.parts.iter().enumerate() {
        let Some(partition) = partitions.get_open(part.partition) else {
            return Err(AppendError::NoSuchPartition(part.partition));
        };
        mailbox.check_owner(partition.config.tiered)?;
        if partition.has_appender && !matches!(request.reply, AppendReply::Appender(_)) {
            return Err(AppendError::HasAppender(part.partition));
        }
        if partition.config.compact && !all_keyed(part, keyed_opaque) {
            return Err(AppendError::KeyRequired(part.partition));
        }
        let Some(expected) = part.expected else { continue };
        let before = request.parts[..index].iter().filter(|earlier| earlier.partition == part.partition);
        let actual = partition.log_end.plus(before.map(|earlier| u64::from(earlier.batch.count())).sum());
        let leaves_gap = planted(Planted::AppenderLeavesGap) && partition.has_appender;
        if actual != expected && !planted(Planted::ExpectationIgnored) && !leaves_gap {
            return Err(AppendError::UnexpectedOffset { partition: part.partition, expected, actual });
        }
    }
    Ok(())
}

pub(crate) fn all_keyed(part: &Part, keyed_opaque: bool) -> bool {
    match &part.batch {
        Content::Entries(entries) => entries.are_all_keyed,
        Content::Batch(Batch::Opaque { .. }) => keyed_opaque,
        batch => batch.records().iter().all(|record| record.key.is_some()),
    }
}
