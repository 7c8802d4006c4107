//! The broker in this process, under clients that speak to it over loopback, against the engine below it
//! and the device in the same rounds.

mod backends;
mod bare;
mod catch_up;
mod client;
mod delivery;
mod frames;
#[cfg(feature = "librdkafka")]
mod librdkafka;
mod run;
mod sender;
mod served;
mod transactions;
mod validation;

pub(crate) use catch_up::catch_up;
pub use frames::batch_of;
#[cfg(feature = "librdkafka")]
pub use librdkafka::DefaultProducer;
pub use run::run;
