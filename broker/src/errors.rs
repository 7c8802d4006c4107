//! Engine errors as Kafka error codes: the only place where one becomes the other.

use kafka_protocol::ResponseError;
use thalweg::{AppendError, ControlError, FetchError, ReplicaError};

use thalweg_remote::modes::WalError;

use crate::metadata::JournalError;

/// What a client is told when an append failed. Never success, and only errors that its library retries
/// where trying again can help.
#[must_use]
pub(crate) fn of_append(error: &AppendError) -> ResponseError {
    match error {
        AppendError::NoSuchPartition(_) => ResponseError::UnknownTopicOrPartition,
        AppendError::BatchTooLarge { .. } => ResponseError::MessageTooLarge,
        AppendError::EmptyBatch(_) | AppendError::KeyRequired(_) => ResponseError::InvalidRecord,
        // Full disks and stopped shards: clients try again, and a person has to act.
        _ => ResponseError::KafkaStorageError,
    }
}

/// What a client is told when a leader's append failed.
pub(crate) fn of_replica(error: &ReplicaError) -> ResponseError {
    match error {
        // A replica is deleted when its partition has moved.
        ReplicaError::Fenced { .. } | ReplicaError::Append(AppendError::NoSuchPartition(_)) => {
            ResponseError::NotLeaderOrFollower
        }
        ReplicaError::Append(error) => of_append(error),
        _ => ResponseError::KafkaStorageError,
    }
}

/// What a client is told when the object WAL has failed. Clients retry all of these.
pub(crate) fn of_wal(error: &WalError) -> ResponseError {
    match error {
        WalError::Fenced | WalError::Closed => ResponseError::NotLeaderOrFollower,
        WalError::Timeout => ResponseError::RequestTimedOut,
        _ => ResponseError::KafkaStorageError,
    }
}

/// What a client is told when a fetch failed.
#[must_use]
pub(crate) fn of_fetch(error: &FetchError) -> ResponseError {
    match error {
        FetchError::NoSuchPartition(_) => ResponseError::UnknownTopicOrPartition,
        FetchError::BelowLogStart { .. } | FetchError::BeyondEnd { .. } => ResponseError::OffsetOutOfRange,
        // Clients report this error to the application, whereas they retry a storage error forever.
        _ if error.is_corrupt() => ResponseError::CorruptMessage,
        _ => ResponseError::KafkaStorageError,
    }
}

/// What a client is told when a partition could not be made, trimmed or changed.
#[must_use]
pub(crate) fn of_control(error: &ControlError) -> ResponseError {
    match error {
        ControlError::NameTaken(_) => ResponseError::TopicAlreadyExists,
        ControlError::BadName { .. } => ResponseError::InvalidTopicException,
        ControlError::NoSuchPartition(_) => ResponseError::UnknownTopicOrPartition,
        ControlError::BeyondEnd { .. } => ResponseError::OffsetOutOfRange,
        ControlError::TooMany(_) | ControlError::NoIdsLeft => ResponseError::PolicyViolation,
        // Both pass soon after a start.
        ControlError::HistoryUnknown(_) | ControlError::StateNotSaved(_) => ResponseError::KafkaStorageError,
        ControlError::Append(error) => of_append(error),
        _ => ResponseError::UnknownServerError,
    }
}

/// What a client is told when metadata could not be changed.
#[must_use]
pub(crate) fn of_journal(error: &JournalError) -> ResponseError {
    match error {
        // The change was not confirmed, and may still take effect.
        JournalError::Unconfirmed(_) | JournalError::Append(AppendError::Closed) => {
            ResponseError::RequestTimedOut
        }
        _ => ResponseError::KafkaStorageError,
    }
}

#[cfg(test)]
mod tests {
    use thalweg::detail::ShardId;
    use thalweg::{Offset, PartitionId};

    use super::*;

    #[test]
    fn clients_hear_of_every_failed_append_and_try_again_only_what_may_pass() {
        let (partition, shard, reason) = (PartitionId(1), ShardId(0), "gone".into());
        let too_large = AppendError::BatchTooLarge { partition, size: 2, limit: 1 };
        for (error, code, again) in [
            (AppendError::NoSuchPartition(partition), 3, true),
            (too_large, 10, false),
            (AppendError::EmptyBatch(partition), 87, false),
            (AppendError::KeyRequired(partition), 87, false),
            (AppendError::OutOfSpace { shard, backlog: None }, 56, true),
            (AppendError::Halted { shard, reason }, 56, true),
            (AppendError::Closed, 56, true),
        ] {
            let told = of_append(&error);
            assert_eq!((told.code(), told.is_retriable()), (code, again), "{error}");
        }
    }

    #[test]
    fn corruption_in_the_store_and_an_outage_have_different_codes() {
        let (partition, offset) = (PartitionId(1), Offset(0));
        let corrupt = FetchError::CorruptHistory { partition, offset, reason: "wrong checksum".into() };
        assert_eq!(of_fetch(&corrupt), ResponseError::CorruptMessage);
        let outage = FetchError::History { partition, offset, reason: "timed out".into() };
        assert_eq!(of_fetch(&outage), ResponseError::KafkaStorageError);
    }
}
