//! The flags that each route's forwarder follows.

use std::time::Duration;

use crate::records::reading::Place;
use crate::values::duration;

#[derive(Clone, Copy, Debug, clap::Args)]
pub(super) struct Options {
    /// Where to start if the broker has no position: earliest, latest, an offset, or -N [default: earliest if
    /// the topic's partition is new]
    #[arg(long, value_name = "OFFSET", allow_hyphen_values = true, value_parser = Place::parse)]
    pub from: Option<Place>,
    /// With --once, send the records again that a topic has lost
    #[arg(long, requires = "once")]
    pub resend: bool,
    /// Give each record the header thalweg-offset, with its offset in the log
    #[arg(long)]
    pub offset_header: bool,
    /// The least time between two commits of records, unless there is a backlog
    #[arg(long, value_name = "DURATION", default_value = "100ms", value_parser = duration::parse)]
    pub commit_interval: Duration,
    /// Exit with an error when a route has failed for this long; with --once, --timeout applies
    #[arg(long, value_name = "DURATION", default_value = "1h", value_parser = duration::parse)]
    pub retry_for: Duration,
}
