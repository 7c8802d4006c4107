//! Scripted scenarios, one file for each area.

mod metadata;
mod producers;
mod recovery;
mod replicas;
mod restarts;
