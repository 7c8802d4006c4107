//! Everything around the brokers: time, machines, the network and the object store.

mod deployment;
mod disk;
pub(crate) mod network;
mod operator;
mod run;
mod scheduler;
mod setup;
pub(crate) mod store;

pub(crate) use deployment::Sim;
pub(crate) use run::{TIMEOUT, pass, simulate, until};
pub(crate) use setup::Setup;
