//! Scripted scenarios, one file for each area.

mod corruption;
mod metadata;
mod producers;
mod recovery;
mod replicas;
mod restarts;
