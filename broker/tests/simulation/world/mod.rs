//! Everything around the brokers: time, machines, the network and the object store.

mod admission;
mod backups;
mod deployment;
mod disk;
mod half_dead;
mod links;
pub(crate) mod network;
mod operator;
mod run;
mod scheduler;
mod setup;
pub(crate) mod store;

pub(crate) use admission::begin_store;
pub(crate) use backups::Backup;
pub(crate) use deployment::{Sim, State};
pub(crate) use disk::Disk;
pub(crate) use half_dead::Defect;
pub(crate) use links::{LinkFault, RESUME_WITHIN, SLOW_LOOKUP_MS};
pub(crate) use operator::{accept, recover, try_recover};
pub(crate) use run::{TIMEOUT, number_from_env, pass, run, simulate, until};
pub(crate) use setup::{Kind, Setup};
