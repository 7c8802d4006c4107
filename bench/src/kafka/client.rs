//! The interface that the benchmarks use for every Kafka client.

use std::time::Duration;

use crate::Result;
use crate::load::Loaded;

/// A closed-loop load with acks=all: records of 1 KiB to each partition of a topic in turn.
pub(super) struct Load<'a> {
    pub(super) topic: &'a str,
    /// The built-in producer asks the broker instead.
    #[cfg_attr(not(feature = "librdkafka"), expect(dead_code))]
    pub(super) partitions: i32,
    /// Batches in flight.
    pub(super) in_flight: usize,
    /// Records in each.
    pub(super) records: u32,
}

/// A way to send records to a broker.
pub(super) trait Client {
    /// The prefix of its figures' ids, and its name in their labels.
    fn name(&self) -> (&'static str, &'static str);

    /// Whether it batches records itself. If so, its target applies to 128 records in flight.
    fn makes_batches(&self) -> bool;

    /// Sends for the given time, and waits for the last response.
    fn send(&mut self, load: &Load<'_>, time: Duration) -> Result<Loaded>;
}
