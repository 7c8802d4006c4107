//! A deterministic disk in memory, which simulates every effect of a power cut.
//!
//! A [`SimDisk`] outlives the processes that use it. Each process (an incarnation) takes one [`SimBackend`]
//! per shard from [`SimDisk::backend`]; [`SimDisk::crash`] is a power cut, after which the backends of the
//! earlier incarnation fail every operation with an error and the next incarnation takes new ones. Everything
//! is drawn from the disk's seed: the same seed and the same calls give the same bytes, the same times and
//! the same [`SimDisk::trace_hash`].
//!
//! # The model
//! * **Content.** A file consists of 4,096 B pages, which are kept or lost in atomic 512 B sectors. It has
//!   stored content and a list of later changes, in order of completion. A volatile write adds a change, and
//!   a durable write adds a *certain* one, which always survives. A power cut goes through the list in
//!   order, and keeps, loses or tears each other change independently.
//! * **Length** changes separately from content. Growth by a write, an allocation or a truncation can be lost
//!   while the bytes are kept (they are then unreachable), or kept while the bytes are lost (they then read
//!   as zeros). A durable write also makes the length certain, up to the end of that write.
//! * **Sync** makes certain the changes that had completed when it was *submitted*. A failed sync loses them
//!   for ever: they stay readable until the power cut, and the next sync succeeds.
//! * **Names** belong to their directory, and only [`Op::SyncDir`] makes them certain; see [`names`]. If a
//!   directory's own name is lost, its files are lost too.
//! * **In flight.** At a power cut an operation in flight may have happened, or not, or, for a
//!   write, in any subset of its sectors. A read of a range with a write in flight gets old or new
//!   bytes, sector by sector.
//! * **Time** is virtual. Every operation takes a latency drawn from the seed, so completions come
//!   in another order than submissions. `park` jumps to the next completion; `poll` costs
//!   [`POLL_NS`].
//!
//! A caller that violates the backend contract panics here, where a real backend would silently misbehave.
//!
//! [`Op::SyncDir`]: crate::Op::SyncDir

mod backend;
mod client;
mod crash;
mod disk;
mod execute;
mod fault;
mod file;
mod limits;
pub mod names;
mod options;
mod pages;
mod process;
mod random;
mod state;
pub mod system;
mod trace;

#[cfg(test)]
mod tests;

pub use backend::{POLL_NS, SimBackend};
pub use crash::Undecided;
pub use disk::SimDisk;
pub use fault::{Effect, FaultRule, OpKind};
pub use options::SimOptions;
pub use pages::SECTOR;
pub use process::{Process, Step};
pub use random::SimRandom;
pub use trace::Event;
