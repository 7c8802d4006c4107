//! A leader sends a consumer to the in-sync follower in its rack (KIP-392).
//!
//! The leader knows neither where that follower's log starts, nor whether the consumer can reach it. So it
//! serves a consumer itself that keeps coming back without having advanced.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::time::Duration;

use thalweg_cluster::image::NodeId;
use thalweg_io::mutex::lock;
use tokio::time::Instant;

use crate::partition::{Deployment, Leader};

/// Redirects of one consumer at one offset, and for how long the leader serves it after those.
const ATTEMPTS_MAX: u32 = 5;
const FALLBACK: Duration = Duration::from_secs(60);
/// The consumers that a partition remembers.
const CONSUMERS_MAX: usize = 256;

struct Redirect {
    consumer: SocketAddr,
    offset: i64,
    attempts: u32,
    at: Instant,
}

#[derive(Default)]
pub(super) struct Redirects(VecDeque<Redirect>);

impl Redirects {
    fn admit(&mut self, consumer: SocketAddr, offset: i64) -> bool {
        let known = self.0.iter().rposition(|it| it.consumer == consumer).and_then(|at| self.0.remove(at));
        let first = Redirect { consumer, offset, attempts: 1, at: Instant::now() };
        let next = match known {
            Some(it) if it.attempts > ATTEMPTS_MAX && it.at.elapsed() < FALLBACK => it,
            Some(it) if it.attempts <= ATTEMPTS_MAX && it.offset == offset => {
                Redirect { attempts: it.attempts + 1, ..first }
            }
            _ => first,
        };
        let is_admitted = next.attempts <= ATTEMPTS_MAX;
        self.0.drain(..self.0.len().saturating_sub(CONSUMERS_MAX - 1));
        self.0.push_back(next);
        is_admitted
    }
}

impl Leader {
    /// An in-sync follower in `rack`, unless the leader is there too.
    pub(crate) fn follower_in(&self, rack: &str) -> Option<NodeId> {
        let Deployment::Cluster { node, key, .. } = &self.deployment else { return None };
        let is_near = rack.is_empty() || node.config().rack.as_deref() == Some(rack);
        if is_near || self.holds_groups() {
            return None;
        }
        let image = &node.metadata().image;
        // The followers of a hybrid or diskless partition store nothing.
        let assignment = image.partitions.get(key).filter(|it| !it.is_external)?;
        let mut near =
            assignment.final_replicas().iter().copied().filter(|id| {
                image.nodes.get(id).is_some_and(|it| it.registration.rack.as_deref() == Some(rack))
            });
        near.find(|id| assignment.isr.contains(id) && image.is_alive(*id))
    }

    /// The follower that a consumer should fetch from instead.
    pub(crate) fn redirect(&self, consumer: SocketAddr, rack: &str, offset: i64) -> Option<NodeId> {
        let follower = self.follower_in(rack).filter(|_| offset <= self.high_watermark())?;
        lock(&self.redirects).admit(consumer, offset).then_some(follower)
    }
}
