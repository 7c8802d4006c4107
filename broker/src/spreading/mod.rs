//! Spreads an idempotent librdkafka producer over several connections.
//!
//! Such a producer sends one partition per request, and five requests at a time to each broker. If each waits
//! for an object store, that is about 40 partitions a second. When many partitions queue for one connection,
//! the broker refuses batches, so that the producer asks for metadata. The response then names *aliases* of
//! the brokers as leaders. To the producer this is an ordinary change of leader.
//!
//! A transactional producer gets no aliases. When a response lacks one, librdkafka closes that connection
//! with its batches in flight, and an abort at that moment makes it reuse their sequence numbers.
//!
//! Only this module looks at a client's software, and no guarantee depends on it. It can be deleted, with its
//! calls in ApiVersions, Produce and Metadata, once librdkafka sends several partitions per request.
//!
//! The broker could instead store a batch, return a retriable error at once and acknowledge the retry. But
//! librdkafka would duplicate such a batch whenever it starts a new epoch.

mod aliases;
mod connection;

pub(crate) use aliases::Aliases;
pub(crate) use connection::{InFlight, Spreading};
