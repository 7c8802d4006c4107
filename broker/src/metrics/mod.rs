//! What the broker counts while it serves, and how long its answers take. Counting costs a client's request
//! a few atomic additions; whoever looks pays for the rest.

mod history;
mod outcomes;
mod requests;
mod store_waits;
mod traffic;

use std::sync::Arc;

pub(crate) use history::{Moment, SAMPLES_MAX};
pub(crate) use requests::ApiFigures;
pub(crate) use requests::{ANSWER_BOUNDS_NS, Timed, latency};
pub(crate) use store_waits::{StoreWaits, Waits};
pub(crate) use traffic::{Connected, Load};
pub(crate) use traffic::{Counter, Totals, Traffic};

use history::History;
use requests::Requests;

/// All that is counted.
#[derive(Debug, Default)]
pub struct Metrics {
    /// Connections, bytes and records.
    pub traffic: Traffic,
    /// Requests by API, and errors.
    pub(crate) requests: Requests,
    /// The last minutes.
    pub(crate) history: History,
}

impl Metrics {
    /// Counts a connection for as long as what it returns is kept.
    pub(crate) fn connect(self: &Arc<Self>) -> Connected {
        Connected::new(self.clone())
    }
}
