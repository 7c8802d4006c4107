//! The stored and transmitted forms that `docs/internals/format.md` describes. A released form must stay
//! readable.

use serde::Serialize;
use serde::de::DeserializeOwned;

/// Checks that each line of JSON is read as a `T`, and written again as it was.
#[track_caller]
pub(crate) fn check_json<T: Serialize + DeserializeOwned>(lines: &str) {
    assert!(!lines.is_empty());
    for line in lines.lines() {
        let read: T = serde_json::from_str(line).unwrap_or_else(|error| panic!("{line}: {error}"));
        assert_eq!(serde_json::to_string(&read).unwrap(), line);
    }
}
