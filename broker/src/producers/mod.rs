//! Idempotent producers (KIP-98): a retried batch is stored once, and a producer's batches keep their order.

mod aborts;
mod admission;
mod batches;
mod committed;
mod encoding;
mod fences;
mod origin;
mod partition;
mod room;
mod silence;
mod snapshot;
mod transactions;

pub(crate) use aborts::{AbortScans, Excerpt, Lookup};
pub(crate) use admission::{Arrival, Boundary, Decision, RefusedBatches};
pub(crate) use encoding::split_snapshot;
pub(crate) use fences::{Fences, Marker, ProducerEpoch, Stamp};
pub(crate) use origin::{NewestConnection, Origin};
#[cfg(test)]
pub(crate) use partition::BATCHES_KEPT;
pub(crate) use partition::{IDLE_MS_MAX, Producers, Ticket, Verdict};
pub(crate) use room::{NO_ROOM, Room};
pub(crate) use silence::{Cutoffs, SilenceClock, Silent};
pub use snapshot::{ProducerSnapshot, ProducersSnapshot};
pub(crate) use transactions::ActiveProducer;

#[cfg(test)]
mod tests;
