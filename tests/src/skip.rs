//! How a test reports that it could not run on this host.

use std::fmt::Display;
use std::io::Write as _;

/// Reports that `what` was not tested, and why. `tests/run` counts the calling test as skipped, and CI fails
/// unless `tests/runner/allowed-skips` lists the notice.
pub fn not_run(what: &str, why: &dyn Display) {
    // Not `eprintln!`: the test harness discards what the print macros of a passing test write.
    let _ = writeln!(std::io::stderr(), "!! NOT RUN: {what} ({why})");
}
