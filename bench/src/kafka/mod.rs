//! Benchmarks of an in-process broker with clients on loopback. The same trials measure the engine and the
//! device as baselines.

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
pub(crate) use delivery::Consumer;
pub use frames::batch_of;
#[cfg(feature = "librdkafka")]
pub use librdkafka::DefaultProducer;
pub use run::run;
pub(crate) use sender::send_all;
pub(crate) use served::Served;
