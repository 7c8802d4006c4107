//! One module for each command.

pub(crate) mod acl;
pub(crate) mod backup;
pub(crate) mod bench;
pub(crate) mod cluster;
pub(crate) mod config;
pub(crate) mod doctor;
pub(crate) mod dump;
pub(crate) mod group;
pub(crate) mod log;
pub(crate) mod meta;
pub(crate) mod probe;
pub(crate) mod quota;
pub(crate) mod recover;
pub(crate) mod repair;
pub(crate) mod restore;
pub(crate) mod serve;
pub(crate) mod shell;
pub(crate) mod soak;
pub(crate) mod tier;
pub(crate) mod topic;
pub(crate) mod txn;
pub(crate) mod user;
pub(crate) mod verify;
