//! The time of day, by which objects are dated and grow old.

use std::time::{SystemTime, UNIX_EPOCH};

/// ms since the Unix epoch; 0 on a clock that is set before it.
pub(crate) fn now_ms() -> i64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() as i64)
}
