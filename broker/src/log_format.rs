//! What the engine is told about topics: how to read their batches, and when their records may go.

use thalweg::internal::auto::Auto;
use thalweg::internal::{ClockGuard, OpaqueFormat, with_clock, with_full_wal};

use crate::batch::{KafkaRecords, TOPICS_PREFIX};
use crate::config::{BATCH_BYTES_DEFAULT, BrokerConfig};
use crate::producers::Producers;

impl KafkaRecords {
    /// The format for a broker's data directory. While no broker runs there, retention and compaction skip
    /// its topics, because nothing would snapshot their producers.
    #[must_use]
    pub fn of_broker() -> OpaqueFormat {
        OpaqueFormat::new(KafkaRecords)
            .with_derived_state(TOPICS_PREFIX)
            .with_open_transactions(|snapshot| Producers::decode(snapshot).ok()?.first_open())
    }
}

pub(crate) fn engine_config(config: &BrokerConfig, clock: Option<ClockGuard>) -> thalweg::Config {
    let mut engine = with_full_wal(with_clock(config.engine.clone(), clock));
    engine.limits.batch_bytes_max = engine.limits.batch_bytes_max.explicit().unwrap_or(BATCH_BYTES_DEFAULT);
    engine.opaque = Some(KafkaRecords::of_broker());
    engine
}
