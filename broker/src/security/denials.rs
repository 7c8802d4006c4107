//! Logs the operations that ACLs deny.
//!
//! The limits are nested, so that a repeated request cannot hide its client's other denials, one host cannot
//! hide its user's other hosts, and one user cannot hide the others.

use std::collections::HashMap;
use std::hash::BuildHasher;
use std::net::IpAddr;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use thalweg_io::mutex::lock;

use super::access::{Operation, Resource};
use super::acl::ResourceKind;
use crate::session::Principal;

const WINDOW: Duration = Duration::from_secs(60);
/// Lines per window: for the same denial, for a user on one host, for a user, and in all.
const LINES_MAX: [u32; 4] = [1, 10, 30, 600];
/// The client chooses the resource's name, so the log has only its start.
const NAME_BYTES_MAX: usize = 255;

#[derive(Default)]
pub(super) struct DenialLog(Mutex<Window>);

#[derive(Default)]
struct Window {
    start: Option<Instant>,
    /// By the hash of what a limit applies to. Only a logged line adds entries, which bounds them.
    lines: HashMap<u64, u32>,
    suppressed: u64,
}

impl DenialLog {
    pub(super) fn record(
        &self,
        principal: &Principal,
        host: IpAddr,
        operation: Operation,
        resource: Resource<'_>,
    ) {
        let (principal, (kind, name)) = (&*principal.0, ResourceKind::of(resource));
        let name = &name[..name.floor_char_boundary(NAME_BYTES_MAX)];
        if let Some(suppressed) = self.admit(principal, host, (operation, kind, name), Instant::now()) {
            // The principal is not quoted, so that it can be copied into an ACL.
            tracing::warn!(
                %principal, %host, ?operation, resource = ?kind, name, suppressed, "access denied"
            );
        }
    }

    /// If a line may be logged now: how many were suppressed since the last one.
    fn admit(&self, user: &str, host: IpAddr, what: impl std::hash::Hash, now: Instant) -> Option<u64> {
        let window = &mut *lock(&self.0);
        if window.start.is_none_or(|start| now.duration_since(start) >= WINDOW) {
            window.start = Some(now);
            window.lines.clear();
        }
        let hasher = window.lines.hasher();
        let keys =
            [hasher.hash_one((user, host, what)), hasher.hash_one((user, host)), hasher.hash_one(user), 0];
        if keys.iter().zip(&LINES_MAX).any(|(key, limit)| window.lines.get(key) >= Some(limit)) {
            window.suppressed += 1;
            return None;
        }
        for key in keys {
            *window.lines.entry(key).or_default() += 1;
        }
        Some(std::mem::take(&mut window.suppressed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_noisy_client_hides_no_other_and_memory_is_bounded() {
        let (log, now) = (DenialLog::default(), Instant::now());
        let admit = |(user, host, topic): (u32, u32, u32), now| {
            log.admit(&user.to_string(), host.to_be_bytes().into(), topic, now)
        };
        let lines =
            |denial: fn(u32) -> (u32, u32, u32)| (0..5000).filter_map(|it| admit(denial(it), now)).count();
        assert_eq!(lines(|_| (0, 0, 0)), 1);
        assert_eq!(lines(|topic| (0, 0, topic)), 9);
        assert_eq!(lines(|host| (0, host, 0)), 20);
        assert_eq!(lines(|user| (user, 0, 0)), 570);
        assert!(log.0.lock().unwrap().lines.len() <= 3 * 600 + 1);
        assert_eq!(admit((0, 0, 0), now + WINDOW), Some(5000 - 571));
    }
}
