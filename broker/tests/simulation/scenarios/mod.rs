//! Scripted scenarios, one file for each area.

mod metadata;
mod recovery;
mod replicas;
mod restarts;
