//! Idempotent producers (KIP-98): a retried batch is stored once, and a producer's batches keep their order.
//!
//! If a producer never resends a refused batch, its next batch gets `OUT_OF_ORDER_SEQUENCE_NUMBER` at the
//! fourth attempt. A broker remembers at least its last 200,000 refusals.
//!
//! The new leader of a tiered partition normally takes writes without reading the store. It has to read the
//! store first if no replica has a snapshot, which can happen after a repair or an unclean election.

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
