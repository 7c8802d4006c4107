//! Timestamps and durations for display. `values` parses them.

use std::time::{Duration, UNIX_EPOCH};

/// The last millisecond of the year 9999, where RFC 3339 ends.
const RFC3339_MS_MAX: i64 = 253_402_300_799_999;

/// A timestamp as RFC 3339 in UTC; `None` before 1970 and after 9999.
pub(crate) fn rfc3339(timestamp_ms: i64) -> Option<String> {
    let ms = u64::try_from(timestamp_ms).ok().filter(|_| timestamp_ms <= RFC3339_MS_MAX)?;
    Some(humantime::format_rfc3339_millis(UNIX_EPOCH + Duration::from_millis(ms)).to_string())
}

/// A duration as people write it.
pub(crate) fn duration(ms: u64) -> String {
    humantime::format_duration(Duration::from_millis(ms)).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timestamp_outside_the_calendar_has_no_name() {
        assert_eq!(rfc3339(1_747_470_600_250).as_deref(), Some("2025-05-17T08:30:00.250Z"));
        assert_eq!(rfc3339(RFC3339_MS_MAX).as_deref(), Some("9999-12-31T23:59:59.999Z"));
        assert_eq!((rfc3339(-1), rfc3339(i64::MAX)), (None, None));
    }
}
