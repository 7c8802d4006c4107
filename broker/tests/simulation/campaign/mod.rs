//! The seeded campaign: random deployments under random clients and faults.
//!
//! | Module | Job |
//! |---|---|
//! | `plan` | What a seed chooses in advance. |
//! | `phases` | The course of one run. |
//! | `workloads` | The clients. |
//! | `faults`, `links`, `drill` | Failures and operators' actions. |
//! | `space` | Small disks and what holds retention back, and the rule that both pass. |
//! | `history` | What the clients saw, and the rules for it. |
//! | `audit` | The reads after the faults, and after `recover`. |
//! | `seeds` | The tests, which run each seed in a process of its own. |

/// Fails the run because clients saw something that the product rules out.
macro_rules! promise {
    ($holds:expr, $($message:tt)+) => {
        assert!($holds, "{}: {}", $crate::campaign::VIOLATION, format_args!($($message)+))
    };
}

mod audit;
mod drill;
mod faults;
mod history;
mod links;
mod phases;
mod plan;
mod seeds;
mod space;
mod workloads;

const VIOLATION: &str = "violation";

fn chance(percent: u32) -> bool {
    fastrand::u32(..100) < percent
}
