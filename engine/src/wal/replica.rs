//! The control batches of format version 2.
//!
//! | first byte | change    | what follows             |
//! |------------|-----------|--------------------------|
//! | 6          | replicate | nothing                  |
//! | 7          | truncate  | the new end offset: 8 B  |

use crate::ids::{Offset, PartitionId};
use crate::record::{BATCH_HEADER_BYTES, BatchHeader};
use crate::wal::control::{Control, control_batch};
use crate::wire::{Fields, Malformed};

/// The most bytes that a `ReplicaControl` takes in a group.
pub(crate) const REPLICA_CONTROL_BYTES: u64 = BATCH_HEADER_BYTES as u64 + 16;

/// A change to a replica. Like all controls, it precedes the batches of its group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReplicaControl {
    /// The partition becomes a replica.
    Replicate { partition: PartitionId },
    /// The batches of earlier groups that end after `end` are removed.
    Truncate { partition: PartitionId, end: Offset },
}

impl ReplicaControl {
    pub(crate) fn encode(self) -> Vec<u8> {
        match self {
            ReplicaControl::Replicate { partition } => control_batch(partition, &[6]),
            ReplicaControl::Truncate { partition, end } => {
                control_batch(partition, &[&[7][..], &end.0.to_le_bytes()].concat())
            }
        }
    }
}

/// A control of either format version.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::large_enum_variant, reason = "each is decoded and applied at once")]
pub(crate) enum AnyControl {
    Catalog(Control),
    Replica(ReplicaControl),
}

impl AnyControl {
    /// Reads the control in a checked control batch.
    pub(crate) fn decode(header: &BatchHeader, batch: &[u8]) -> Result<AnyControl, Malformed> {
        let partition = header.partition;
        let mut fields = Fields::new(&batch[BATCH_HEADER_BYTES..header.len as usize]);
        let control = match fields.u8("control kind")? {
            6 => ReplicaControl::Replicate { partition },
            7 => ReplicaControl::Truncate { partition, end: Offset(fields.u64("truncation end")?) },
            _ => return Control::decode(header, batch).map(AnyControl::Catalog),
        };
        match fields.remaining() as u64 {
            0 => Ok(AnyControl::Replica(control)),
            value => Err(Malformed::Impossible { field: "bytes after the control change", value }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::check_batch;

    #[test]
    fn replica_controls_round_trip_and_version_1_refuses_them() {
        let partition = PartitionId(3);
        let truncate = ReplicaControl::Truncate { partition, end: Offset(9) };
        for control in [ReplicaControl::Replicate { partition }, truncate] {
            let batch = control.encode();
            assert!(batch.len().next_multiple_of(8) as u64 <= REPLICA_CONTROL_BYTES);
            let header = check_batch(&batch).unwrap();
            assert_eq!(AnyControl::decode(&header, &batch), Ok(AnyControl::Replica(control)));
            assert!(Control::decode(&header, &batch).is_err());
        }
    }
}
