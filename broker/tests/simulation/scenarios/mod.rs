//! Scripted scenarios, one file for each area.

mod metadata;
mod replicas;
mod restarts;
