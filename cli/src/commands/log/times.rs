//! The options with which `log read` and `log export` select records by time.

use anyhow::ensure;

use crate::commands::log::origin::Origin;
use crate::records::reading::{Place, Start};
use crate::values::time;

#[derive(Debug, clap::Args)]
pub(super) struct TimeArgs {
    /// Start at the first record with this time or later: RFC 3339, the output of `date`, @SECONDS, "2h ago",
    /// or milliseconds since 1970
    #[arg(
        long, value_name = "TIME", allow_hyphen_values = true,
        value_parser = time::timestamp_ms, conflicts_with = "from"
    )]
    from_timestamp: Option<i64>,
    /// Take exactly the records that are before this time and not before --from-timestamp, wherever they are
    /// in the log
    #[arg(long, value_name = "TIME", allow_hyphen_values = true, value_parser = time::timestamp_ms)]
    to_timestamp: Option<i64>,
}

impl TimeArgs {
    pub(super) fn is_given(&self) -> bool {
        self.from_timestamp.is_some() || self.to_timestamp.is_some()
    }

    /// Gives `origin` its end time, and returns where to start: at the start time, or else at `from`.
    pub(super) fn apply(&self, origin: &mut Origin, from: Place) -> anyhow::Result<Start> {
        origin.end_ms = self.to_timestamp;
        let Some(start_ms) = self.from_timestamp else { return Ok(Start::Offset(origin.resolve(from)?)) };
        let is_ordered = self.to_timestamp.is_none_or(|end_ms| start_ms <= end_ms);
        ensure!(is_ordered, "--from-timestamp is after --to-timestamp");
        Ok(Start::Timestamp(start_ms))
    }
}
