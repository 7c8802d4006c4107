//! A Kafka-compatible broker on the Thalweg log engine.
//!
//! Standard clients talk to it unchanged. A producer's record batch is stored as it came, as one batch of
//! the engine, and goes out again as it was stored: only its base offset and leader epoch are set on the
//! way. `acks=1` and `acks=all` both mean that the batch survives a power cut.
//!
//! `ARCHITECTURE.md` follows a produce request and a fetch request through the files.

#![forbid(unsafe_code)]

pub mod admin;
pub mod batch;
pub mod broker;
pub mod client;
pub mod cluster;
pub mod config;
pub mod errors;
pub mod groups;
pub mod history;
pub mod metadata;
pub mod metrics;
mod modes;
pub mod producers;
pub mod protocol;
mod quotas;
mod requests;
pub mod security;
pub mod server;
pub mod session;
pub mod topics;
pub mod transactions;
