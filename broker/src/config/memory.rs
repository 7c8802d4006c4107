//! The broker's own bounds under a memory limit: its `auto` settings, and the bounds that have no setting.

use std::fmt;

use thalweg::internal::auto::Auto;
use thalweg::internal::memory::{Fit, MIB, Memory};

use crate::batch::records_bytes_max;
use crate::config::{BATCH_BYTES_DEFAULT, BrokerConfig, LimitsConfig};
use crate::protocol::FETCH_PARTITION_BYTES;

/// Kafka's `socket.request.max.bytes`. A smaller limit would disconnect a producer that Kafka tells
/// MESSAGE_TOO_LARGE.
pub(crate) const FRAME_BYTES_DEFAULT: u32 = 100 << 20;
/// What a connection takes on average: 10 KiB while it is idle, and more for its unreserved buffers.
pub(crate) const CONNECTION_BYTES: u64 = 32 << 10;
/// What an idempotent producer takes in a leader's two tables and their snapshot.
pub(crate) const PRODUCER_BYTES: u64 = 256;
/// What a partition takes in the engine, the catalog and its leader.
pub(crate) const PARTITION_BYTES: u64 = 4 << 10;
/// The part of the budget that allows one partition.
const PARTITION_BUDGET_BYTES: u64 = 9 << 10;

impl BrokerConfig {
    /// Replaces the `auto` sizes of the tables `limits`, `groups` and `transactions`, and the batch limit.
    pub(crate) fn fit(&mut self, fit: &mut Fit, limit: Memory) {
        // Settings that are fitted a second time keep their sizes, and so their limit too.
        self.fitted_to = Memory(self.fitted_to.0.min(limit.0));
        let BrokerConfig { limits, groups, transactions, topic_defaults, engine, .. } = self;
        // The producers get their fraction of the whole limit, however little the explicit settings leave.
        let mut of_limit = Fit::new(limit);
        let producers = &mut limits.producers_max;
        of_limit.count("limits.producers_max", producers, 32 * PRODUCER_BYTES, 10_000..=1_000_000);
        fit.lowered.append(&mut of_limit.lowered);
        let batch_limit = engine.limits.batch_bytes_max.explicit();
        limits.fit_requests(fit, topic_defaults.batch_bytes_max().max(batch_limit.unwrap_or(0)));
        engine.limits.batch_bytes_max = batch_limit.unwrap_or(BATCH_BYTES_DEFAULT);
        if limit != Memory::UNLIMITED {
            // Consumers fetch into the pool of responses, which needs the memory more.
            engine.read.ahead_bytes_max = engine.read.ahead_bytes_max.explicit().unwrap_or(0);
        }
        fit.bytes("limits.responses_bytes_max", &mut limits.responses_bytes_max, 8, 4 * MIB..=512 * MIB);
        fit.count("limits.connections_max", &mut limits.connections_max, 8 * CONNECTION_BYTES, 128..=20_000);
        fit.bytes("groups.bytes_max", &mut groups.bytes_max, 16, 2 * MIB..=512 * MIB);
        fit.bytes("transactions.bytes_max", &mut transactions.bytes_max, 32, MIB..=512 * MIB);
        let most = limit.share(6 * PARTITION_BYTES, 1000, u32::MAX.into()) as u32;
        fit.count("limits.partitions_max", &mut limits.partitions_max, PARTITION_BUDGET_BYTES, 1000..=most);
    }

    /// The shares of the limit to which the settings were fitted.
    pub(crate) fn shares(&self) -> Shares {
        Shares(self.fitted_to)
    }
}

impl LimitsConfig {
    /// Leaves room for one request of an explicit `frame_bytes_max`, or else for one with a batch of this
    /// size.
    fn fit_requests(&mut self, fit: &mut Fit, batch_bytes: u32) {
        let for_batch = batch_bytes.saturating_add(1 << 20).min(FRAME_BYTES_DEFAULT);
        let largest = self.frame_bytes_max.explicit().unwrap_or(for_batch);
        // A request's length takes 4 bytes.
        let min = (u64::from(largest.max(self.unauthenticated_frame_bytes_max)) + 4).max(4 * MIB);
        fit.bytes("limits.requests_bytes_max", &mut self.requests_bytes_max, 4, min..=512 * MIB);
        let fitting = self.requests_bytes_max.saturating_sub(4).clamp(1024, FRAME_BYTES_DEFAULT.into());
        self.frame_bytes_max = self.frame_bytes_max.explicit().unwrap_or(fitting as u32);
    }
}

/// Shares of a memory limit.
#[derive(Clone, Copy)]
pub(crate) struct Shares(pub Memory);

impl fmt::Display for Shares {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the broker's memory limit of {} MiB", self.0.0 / MIB)
    }
}

impl Shares {
    pub(crate) fn is_limited(self) -> bool {
        self.0 != Memory::UNLIMITED
    }

    /// The memory for handling requests: enough for one fetch of all partitions.
    pub(crate) fn working_bytes(self, limits: &LimitsConfig) -> u64 {
        self.0.share(16, MIB, (u64::from(limits.partitions_max) * FETCH_PARTITION_BYTES as u64).max(MIB))
    }

    /// The most working memory of one request. One that needs more than the pool has is handled alone.
    pub(crate) fn request_working_bytes_max(self) -> u64 {
        self.0.0 / 4
    }

    /// How many partitions one request reads at once without a reservation, at most `usual`.
    pub(crate) fn reads_at_once(self, usual: usize) -> usize {
        self.0.share(64 * MIB, 2, usual as u64) as usize
    }

    /// Whether there is no room for each connection to have large socket buffers.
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
        self.0.share(64 * FETCH_PARTITION_BYTES as u64, 1000, usual as u64) as usize
    }

    /// Their sum, given the usual number of session partitions.
    pub(crate) fn bytes(self, limits: &LimitsConfig, session_partitions: usize) -> u64 {
        (self.validators() * records_bytes_max(self.0)) as u64
            + self.session_partitions(session_partitions) as u64 * FETCH_PARTITION_BYTES as u64
            + self.working_bytes(limits)
    }
}
