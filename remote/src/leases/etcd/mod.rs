//! Metadata in etcd, which many machines share.
//!
//! A request goes to whichever member answers, again and again for a while (`request.rs`). A write is one
//! transaction that leaves a mark, so that an answer that was lost is found there and nothing is written
//! twice (`attempt.rs`). A watch goes on where it was after any interruption (`watch.rs`).

mod attempt;
mod member;
mod options;
mod request;
mod store;
mod watch;

pub use options::EtcdOptions;
pub use store::Etcd;
