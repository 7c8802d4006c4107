//! The tests of Raft storage. Each layer's tests use no layer above it.
//!
//! | variable | what | default |
//! |---|---|---|
//! | `THALWEG_RAFT_SEEDS` | seeded cluster runs; `from..to` for others than the first | 5 |

#![forbid(unsafe_code)]

#[cfg(feature = "raft-rs")]
mod catch_up;
#[cfg(feature = "raft-rs")]
mod cluster;
mod example;
mod exit;
mod frames;
mod handles;
mod hosts;
mod log;
mod manual;
#[cfg(feature = "raft-rs")]
mod node;
mod openraft;
mod other_group;
mod own_types;
#[cfg(feature = "raft-rs")]
mod raw_node;
mod recovery;
#[cfg(feature = "raft-rs")]
mod released;
mod restored;
#[cfg(feature = "raft-rs")]
mod seeded;
mod storage;
