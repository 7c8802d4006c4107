//! Tiered storage, with the real engine on a real disk.

mod afterwards;
mod archive;
mod archive_model;
mod away;
mod completeness;
mod compression;
#[cfg(feature = "remote")]
mod distant;
mod embedded;
mod erasing;
mod faults;
mod format_1;
mod keeping;
mod kills;
#[cfg(feature = "remote")]
mod listings;
mod manifest;
mod misplaced;
mod mistakes;
mod offline;
mod outage;
mod ownership;
pub(crate) mod owning;
mod paged;
mod races;
mod reading;
mod recreated;
#[cfg(feature = "remote")]
mod remote;
mod replaced;
mod sending;
mod shared;
mod single;
mod sizes;
mod slow_link;
mod stored;
mod takeover;
mod times;
mod trouble;
mod truth;
mod undecided;
mod unreadable;
mod untimed;
mod whole;
mod world;
