//! The broker's bounds that have no setting, under a memory limit.

use thalweg::config::memory::{MIB, Memory};

use crate::batch::records_bytes_max;

/// What a partition of a fetch session takes.
const SESSION_PARTITION_BYTES: u64 = 1536;

/// Shares of a memory limit.
#[derive(Clone, Copy)]
pub(crate) struct Shares(pub Memory);

impl Shares {
    pub(crate) fn of_process() -> Shares {
        Shares(Memory::limit())
    }

    /// Whether there is no room for each connection to hold a batch or large socket buffers of its own.
    pub(crate) fn is_tight(self) -> bool {
        self.0.0 < 1024 * MIB
    }

    /// How many large batches may be decompressed at once.
    pub(crate) fn validators(self) -> usize {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        self.0.share(16 * records_bytes_max(self.0) as u64, 1, cores as u64) as usize
    }

    /// The partitions of all fetch sessions, at most `usual`.
    pub(crate) fn session_partitions(self, usual: usize) -> usize {
        self.0.share(64 * SESSION_PARTITION_BYTES, 1000, usual as u64) as usize
    }

    /// Their sum, given the usual number of session partitions.
    pub(crate) fn bytes(self, session_partitions: usize) -> u64 {
        (self.validators() * records_bytes_max(self.0)) as u64
            + self.session_partitions(session_partitions) as u64 * SESSION_PARTITION_BYTES
    }
}
