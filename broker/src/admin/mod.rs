//! The admin port: health checks, metrics and the status page. It is read-only, and has no authentication.

mod bounded;
mod cluster;
mod disk;
mod exposition;
mod families;
mod guard;
mod headline;
mod health;
mod latencies;
mod limits;
mod manifests;
mod modes;
mod outage;
mod overview;
mod page;
mod peers;
mod quotas;
mod remote;
mod retention;
mod rows;
mod server;
mod survey;
mod transactions;

pub(crate) use outage::refused_writes;
pub(crate) use peers::Reporter;
pub(crate) use server::Admin;
