//! A group of the consumer protocol (KIP-848) as a state machine. It uses no clock, runtime or disk.
//!
//! The coordinator computes a *target* assignment for each group epoch. Each member then *reconciles* in its
//! own heartbeats: it revokes the partitions that it loses, moves to the new epoch, and gets its new
//! partitions as their previous owners release them. Members of the classic protocol can take part, so that
//! a running group can migrate.

mod assignor;
mod classic;
mod embedded;
mod heartbeat;
mod machine;
mod member;
mod migration;
mod pattern;
mod records;
mod target;

#[cfg(test)]
mod model;
#[cfg(test)]
pub(super) mod tests;

pub(super) use assignor::Assignor;
pub(super) use embedded::read_assignment;
pub(super) use heartbeat::{Heartbeat, LEAVE_STATIC, Reply};
pub(super) use machine::{ConsumerGroup, PROTOCOL_TYPE, Rejection};
pub(super) use member::{Member, Partitions, by_topic};
pub(super) use pattern::{Matches, Pattern};
pub(super) use records::{Stored, group_of_key, take_records};
pub(crate) use target::Topics;
pub(super) use target::{NoTopics, PARTITIONS_MAX, TOPICS_MAX};
