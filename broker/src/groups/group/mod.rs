//! One group as a state machine: calls and the time go in, answers come out. It knows no clock, no
//! runtime and no disk.
//!
//! Whoever waits is answered through a channel that needs no runtime; what must be durable before an answer
//! is asked for with [`Group::take_save`] and confirmed with [`Group::saved`].

mod join;
mod machine;
mod member;
mod membership;
mod migration;
mod rebalance;
mod snapshot;
mod subscription;
mod sync;
mod timeouts;

#[cfg(test)]
mod lives;
#[cfg(test)]
mod stage;
#[cfg(test)]
mod tests;

pub(crate) use machine::Group;
pub(crate) use machine::State;
pub(crate) use member::{Joined, Joining, Member, Protocol, Refused, Synced, Syncing, owned};
pub(crate) use snapshot::{Save, Snapshot};
