//! What callers and a shard share across threads: the bounded queue, and the requests, responses and errors
//! that pass through it.

pub(crate) mod ahead;
pub(crate) mod append;
pub(crate) mod appender;
pub(crate) mod atomic;
pub(crate) mod backup;
pub(crate) mod burst;
pub(crate) mod callers;
pub(crate) mod chain;
pub(crate) mod closing;
pub(crate) mod content;
pub(crate) mod directory;
pub(crate) mod doorbell;
#[cfg(test)]
#[path = "doorbell/tests.rs"]
mod doorbell_model;
pub(crate) mod erase;
pub(crate) mod feed;
pub(crate) mod fetch;
pub(crate) mod forecast;
mod format;
pub(crate) mod gate;
pub(crate) mod hold;
mod lane;
pub(crate) mod linger;
pub(crate) mod loss;
pub(crate) mod prepare;
pub(crate) mod priority;
pub(crate) mod progress;
pub(crate) mod query;
mod queue;
pub(crate) mod refusal;
pub(crate) mod relay;
pub(crate) mod remote;
pub(crate) mod request;
pub(crate) mod slot;
pub(crate) mod watermarks;
pub(crate) mod write;

// `doorbell` takes these from here, so that its model can compile it with shuttle's.
use std::sync::atomic::{AtomicBool, AtomicU64, fence};

pub(crate) use lane::Waiting;
pub(crate) use queue::{Mailbox, Refused};
pub(crate) use request::Request;
