//! A metadata store in etcd, shared by many machines.
//!
//! Requests are retried across members (`request.rs`). Each write is one transaction that records its
//! outcome, so a lost response never causes a second write (`attempt.rs`). A watch resumes after any
//! interruption (`watch.rs`).

mod attempt;
mod member;
mod options;
mod request;
mod store;
mod watch;

pub use options::EtcdOptions;
pub use store::Etcd;
