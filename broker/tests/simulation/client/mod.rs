//! A Kafka client.
//!
//! A method that takes a node sends one request there, and returns its error. The others find the leader or
//! the coordinator, and retry as real clients do. A missing response is `NetworkException`.

mod admin;
mod connection;
mod consumer;
mod fetch_session;
mod member;
mod producer;
mod progress;
mod routing;
mod security;

pub(crate) use admin::{BROKER_RESOURCE, TOPIC_RESOURCE};
pub(crate) use connection::Connection;
pub(crate) use consumer::{EARLIEST, EARLIEST_LOCAL, Fetched, Isolation, LATEST_TIERED};
pub(crate) use fetch_session::FetchSession;
pub(crate) use member::Member;
pub(crate) use producer::{Batch, Producer};
pub(crate) use routing::{
    Client, LIBRDKAFKA, LOGIN_PORT, PORT, Result, To, check, is_retriable, retry, text,
};
