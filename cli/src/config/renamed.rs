//! The former keys of settings, so that an error can name the current one.

/// The innermost table, the former name and the current name.
const RENAMED: [(&str, &str, &str); 11] = [
    ("commit", "stuck_ms", "io_timeout_ms"),
    ("limits", "answers_bytes_max", "responses_bytes_max"),
    ("limits", "slow_ms", "client_timeout_ms"),
    ("requests", "answer_ms", "timeout_ms"),
    ("requests", "pause_ms", "backoff_ms"),
    ("requests", "pause_ms_max", "backoff_max_ms"),
    ("requests", "settle_ms", "visibility_delay_ms"),
    ("segment", "own_bytes_min", "dedicated_bytes_min"),
    ("tier", "linger_ms", "gc_grace_ms"),
    ("tls", "client_roots", "client_ca"),
    ("wal", "witness_after_us", "idle_marker_delay_us"),
];

/// The settings that no longer exist, and why.
pub(super) const REMOVED: [(&str, &str); 2] = [
    (
        "store.requests.bytes_per_second_min",
        "a transfer now fails only when no byte has moved for `store.requests.timeout_ms`",
    ),
    ("tier.backlog_age_max_ms", "only `tier.backlog_bytes_max` limits the upload backlog"),
];

/// The current key of a setting, if `key` is a former one.
pub(super) fn current(key: &str) -> Option<String> {
    let (path, name) = key.rsplit_once('.')?;
    let table = path.rsplit('.').next()?;
    let (.., current) = RENAMED.iter().find(|row| (row.0, row.1) == (table, name))?;
    Some(format!("{path}.{current}"))
}
