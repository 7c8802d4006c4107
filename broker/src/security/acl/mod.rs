//! ACLs: who may do what, and from where (KIP-11, KIP-290).

mod entry;
mod filter;
mod lists;

pub(crate) use entry::{
    Action, Coded, Entry, EntryError, Matching, Permission, ResourceKind, UnusedOperation,
};
pub(crate) use filter::Filter;
pub(crate) use lists::{ENTRIES_MAX, Lists};
