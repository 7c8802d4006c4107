//! What clients send and get, byte for byte: of the codec alone, and of a running broker.

mod answered;
mod backups;
mod configs;
mod differences;
mod epochs;
mod fetch;
mod golden;
mod mutated;
mod offsets_topic;
mod pipelining;
mod produce;
mod quotas;
mod records;
mod topics;
mod transactions;
mod traps;
mod validation;
mod world;
