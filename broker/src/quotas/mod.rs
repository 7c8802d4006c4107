//! Client quotas: the byte rates at which users and client ids may produce and fetch (KIP-13, KIP-55).
//!
//! `table.rs` has what was set, `bucket.rs` what was used, and `meter.rs` joins the two for one connection.

mod bucket;
mod command;
mod entity;
mod meter;
mod requests;
mod table;

pub(crate) use command::{AlterQuotas, ENTITIES_MAX};
pub(crate) use entity::Rate;
pub(crate) use meter::Meter;
pub(crate) use requests::{alter_client_quotas, describe_client_quotas};
pub(crate) use table::Quotas;

#[cfg(test)]
mod tests;
