//! What the engine is told about topics: how to read their batches, and when their records may go.

use thalweg::{Clock, OpaqueFormat};

use crate::batch::{KafkaRecords, TOPICS_PREFIX};
use crate::config::BrokerConfig;
use crate::producers::Producers;

impl KafkaRecords {
    /// The format for a broker's data directory. While no broker runs there, retention and compaction skip
    /// its topics, because nothing would snapshot their producers.
    #[must_use]
    pub fn of_broker() -> OpaqueFormat {
        OpaqueFormat::new(KafkaRecords)
            .with_derived_state(TOPICS_PREFIX)
            .with_age_from_arrival()
            .with_open_transactions(|snapshot| Producers::decode(snapshot).ok()?.first_open())
    }
}

pub(crate) fn engine_config(config: &BrokerConfig, clock: Clock) -> thalweg::Config {
    thalweg::Config { opaque: Some(KafkaRecords::of_broker().with_clock(clock)), ..config.engine.clone() }
}
