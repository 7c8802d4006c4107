//! The wall clock.

/// Milliseconds since the Unix epoch.
#[must_use]
pub fn now_ms() -> i64 {
    thalweg_io::wall_ms().max(0)
}
