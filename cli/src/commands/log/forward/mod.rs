//! `thalweg log forward`: copies an embedded log's partitions to topics, each record once.
//!
//! Each *route* leads from a partition of the log to a partition of a topic. A Kafka transaction holds some
//! records together with the route's position after them, which is an offset commit of a consumer group. So
//! whatever is killed, the committed position matches the committed records. The group and the transactional
//! id are named after the destination, so two forwarders of a route always fence each other.

mod command;
mod forwarder;
mod loss;
mod options;
mod outage;
mod pace;
mod position;
mod route;
mod shared;
mod source;

pub(super) use command::{ForwardArgs, run};
