//! Idempotent producers (KIP-98): whoever sends a batch twice finds it once in the log, and batches of one
//! producer stand there in the order it gave them.

mod aborts;
mod batches;
mod committed;
mod encoding;
mod fences;
mod partition;
mod silence;
mod snapshot;
mod transactions;

pub(crate) use aborts::{AbortScans, Excerpt, Lookup};
pub(crate) use batches::after as sequence_after;
pub(crate) use encoding::split_snapshot;
pub(crate) use fences::{Fences, Marker, ProducerEpoch, Stamp};
pub use partition::{BATCHES_KEPT, IDLE_MS_MAX, PRODUCERS_MAX, Producers, Ticket, Verdict};
pub use silence::{PRODUCERS_IN_ALL_MAX, Silent};
pub use snapshot::{ProducerSnapshot, ProducersSnapshot};
pub(crate) use transactions::ActiveProducer;

#[cfg(test)]
mod tests;
