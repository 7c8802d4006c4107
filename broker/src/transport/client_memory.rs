//! The pools from which requests and responses take their memory.
//!
//! A request waits for them in the order of [`ClientMemory`]'s fields, and never for a pool that it holds, so
//! no two requests can wait for each other. There are two exceptions, which end without any later pool:
//!
//! - A pipelined request waits for its frame while the earlier ones of its connection go on.
//! - A lookup by time that is rebuilt reads while it holds its response's memory. No fetch waits for that.

use std::sync::Arc;

use thalweg_remote::internal::LogThrottle;
use tokio::sync::Semaphore;

use crate::config::{BrokerConfig, Shares};
use crate::transport::fetch_memory::FetchPools;
use crate::transport::pool::{Held, Pool};

/// What all connections of a broker share.
pub(crate) struct ClientMemory {
    /// A second reservation for the requests that slow clients are still sending. Under a memory limit it has
    /// half the size of `frames`, so that they leave the other half to fast clients.
    pub slow_frames: Pool,
    /// The requests as they were received.
    pub frames: Pool,
    /// What handling them takes for each topic and partition that they name. None without a memory limit.
    pub working: Option<Pool>,
    pub fetch: FetchPools,
    /// Permits to decompress a batch on a blocking thread, which may take `RECORDS_BYTES_MAX` of memory.
    pub validators: Arc<Semaphore>,
    /// Responses other than those to Fetch, which must not wait for slow consumers.
    pub answers: Pool,
    pub shares: Shares,
    too_large: LogThrottle,
}

/// What a request holds until its response is ready.
#[derive(Default)]
pub(crate) struct Reserved {
    pub frame: Held,
    pub working: Held,
}

impl ClientMemory {
    pub(crate) fn new(config: &BrokerConfig) -> ClientMemory {
        let (limits, shares) = (&config.limits, config.shares());
        ClientMemory {
            slow_frames: Pool::new(limits.requests_bytes_max / if shares.is_limited() { 2 } else { 1 }),
            frames: Pool::new(limits.requests_bytes_max),
            working: shares.is_limited().then(|| Pool::new(shares.working_bytes(limits))),
            fetch: FetchPools::new(config),
            validators: Arc::new(Semaphore::new(shares.validators())),
            // However little it is, one response goes at a time.
            answers: Pool::new((limits.responses_bytes_max / 4).max(1)),
            shares,
            too_large: LogThrottle::default(),
        }
    }

    /// Whether over half of a pool for requests is reserved.
    pub(crate) fn is_short(&self) -> bool {
        self.frames.is_short() || self.working.as_ref().is_some_and(Pool::is_short)
    }

    /// Whether a request or a response waits for the pool of this reservation.
    pub(crate) fn is_wanted(&self, held: &Held) -> bool {
        self.pools().any(|pool| pool.owns(held) && pool.is_wanted())
    }

    /// Whether others may wait for anything that a request in flight can hold, except for a fetch.
    pub(crate) fn is_any_wanted(&self) -> bool {
        self.pools().any(Pool::is_wanted) || self.validators.available_permits() == 0
    }

    fn pools(&self) -> impl Iterator<Item = &Pool> {
        [&self.frames, &self.answers].into_iter().chain(&self.working)
    }

    /// Logs that a batch was too large, if the memory limit may be the cause.
    pub(crate) fn report_too_large(&self, topic: &str, reason: impl std::fmt::Display) {
        if self.shares.is_limited() && self.too_large.allows() {
            tracing::warn!(topic, %reason, "refused a record batch, under {}", self.shares);
        }
    }
}
