//! A shard's state in memory, which appends, reads and background tasks share on the shard's thread.

pub(crate) mod appenders;
pub(crate) mod backup;
pub(crate) mod blocks;
pub(crate) mod cache;
mod cell;
pub(crate) mod core;
pub(crate) mod derived;
pub(crate) mod early;
pub(crate) mod ending;
pub(crate) mod erasure;
pub(crate) mod failures;
pub(crate) mod grace;
pub(crate) mod lifetime;
pub(crate) mod partitions;
pub(crate) mod polling;
pub(crate) mod preparation;
pub(crate) mod read_faults;
mod remote;
pub(crate) mod removal;
pub(crate) mod replica;
pub(crate) mod runs;
pub(crate) mod scattered;
pub(crate) mod segments;
mod shard;
pub(crate) mod summary;
mod tail_times;
pub(crate) mod view;
mod waiting;

pub(crate) use core::Core;

pub(crate) use cell::StateCell;
pub(crate) use shard::{Leftover, State};
pub(crate) use summary::{Rewrite, SegmentState};
