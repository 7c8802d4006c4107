//! A shared log: one process owns the engine, and serves the others, its guests, over a Unix socket.
//!
//! A guest has an ordinary [`Log`](crate::Log) whose mailboxes have no shards. They put each request into one
//! queue (`guest.rs`), from which the link (`link.rs`) sends it to the owner as a call (`protocol.rs`). The
//! owner's server (`server.rs`) makes that call on its own log (`execute.rs`).
//!
//! One thread in each process drives the link or the server (`member.rs`). When the owner ends, the guests
//! race for the directory's lock. The winner opens an ordinary engine, makes its queued calls on that, and
//! from then on its handles lead there.
//!
//! Each process tracks its own losses, so one guest's refusal fences no other. `mailbox/chain.rs` keeps a
//! guest's appends in order around a refusal.

pub(super) mod backup;
mod channel;
mod execute;
pub(super) mod guest;
mod link;
pub(crate) mod member;
pub(crate) mod opening;
pub(super) mod protocol;
mod server;
mod task;
#[cfg(test)]
mod tests;
