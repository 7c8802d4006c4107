//! The binary from outside: what it prints, what it leaves on the disk, how it ends.

#![forbid(unsafe_code)]

mod backup;
mod bench;
mod config;
mod connecting;
mod cores;
mod crash;
mod crowd;
mod damage;
mod doctor;
mod dumps;
mod embedding;
mod errors;
mod escapes;
#[cfg(feature = "etcd")]
mod etcd;
mod experiment;
mod files;
mod formats;
mod forward;
mod groups;
mod home;
mod log_store;
mod manual;
mod meta;
mod port;
mod probe;
mod produce;
mod read_only;
mod records;
mod recover;
mod renamed;
mod repair_indexed;
mod secrets;
mod served;
mod settings;
mod sinks;
mod soak;
mod stateless;
mod store;
mod tail;
mod this_host;
mod tier;
mod topic_records;
mod txn;
#[allow(unreachable_pub)]
#[path = "../../../tests/src/unpacked.rs"]
#[expect(unreachable_pub, reason = "it is public in its own crate")]
mod unpacked;
mod values;
mod version;
mod wire;
