//! The journey of an append, one file per step:
//! [`admit`] → [`assign`] → [`group`] → [`persist`] → [`complete`] → [`publish`].
//!
//! [`form`] decides when a commit group starts, and [`committer`] holds the state between the steps.

pub(crate) mod admit;
mod assign;
mod capacity;
pub(crate) mod committer;
mod complete;
mod control;
mod derive;
mod feed;
mod form;
pub(crate) mod formed;
pub(crate) mod group;
mod marker;
mod persist;
mod planted;
mod precheck;
mod publish;
mod reject;
mod replica;
mod share;
mod vote;
pub(crate) mod watchdog;
