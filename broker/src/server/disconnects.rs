//! Logs why connections end. A client that reconnects in a loop must not flood the log.

use std::net::SocketAddr;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use thalweg_io::mutex::lock;

use crate::server::connection::End;
use crate::transport::frame::FrameError;

/// Each kind of line is logged at most `LINES_MAX` times per `WINDOW`.
const LINES_MAX: u32 = 10;
const WINDOW: Duration = Duration::from_secs(10);

/// The log of one listener's ended connections.
#[derive(Default)]
pub(super) struct DisconnectLog {
    errors: Mutex<RateLimit>,
    /// Limited separately, so that idle connections cannot hide errors.
    idle: Mutex<RateLimit>,
}

impl DisconnectLog {
    /// Logs a connection that the broker closed at a visible level, and any other at debug level.
    pub(super) fn record(&self, peer: SocketAddr, end: &End) {
        let admit = |limit: &Mutex<RateLimit>| lock(limit).admit(Instant::now());
        match end {
            End::Refused(_)
            | End::Slow(_)
            | End::HoldsMemory
            | End::Changed(_)
            | End::Frame(FrameError::Length { .. }) => {
                if let Some(suppressed) = admit(&self.errors) {
                    tracing::warn!(%peer, reason = end.to_string(), suppressed, "closed a connection");
                    return;
                }
            }
            End::Idle(_) | End::Stalled => {
                if let Some(suppressed) = admit(&self.idle) {
                    tracing::info!(%peer, reason = end.to_string(), suppressed, "closed an idle connection");
                    return;
                }
            }
            _ => {}
        }
        tracing::debug!(%peer, reason = end.to_string(), "connection ended");
    }
}

#[derive(Default)]
struct RateLimit {
    window_start: Option<Instant>,
    lines: u32,
    suppressed: u64,
}

impl RateLimit {
    /// If a line may be logged now: how many were suppressed since the last one.
    fn admit(&mut self, now: Instant) -> Option<u64> {
        if self.window_start.is_none_or(|start| now.duration_since(start) >= WINDOW) {
            (self.window_start, self.lines) = (Some(now), 0);
        }
        if self.lines == LINES_MAX {
            self.suppressed += 1;
            return None;
        }
        self.lines += 1;
        Some(std::mem::take(&mut self.suppressed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_burst_is_limited_and_the_next_line_counts_what_was_suppressed() {
        let (mut limit, start) = (RateLimit::default(), Instant::now());
        assert_eq!((0..25).filter_map(|_| limit.admit(start)).collect::<Vec<_>>(), [0; 10]);
        assert_eq!(limit.admit(start + WINDOW), Some(15));
        assert_eq!(limit.admit(start + WINDOW), Some(0));
    }
}
