//! What is on the wire, without any I/O: frames to requests, responses to frames.
//!
//! A frame is an `i32` length and as many bytes. Whoever reads from a socket checks the length against its
//! limit and hands over the bytes behind it.

mod answers;
mod apis;
mod bounds;
mod fetch_response;
mod footprint;
mod layout;
mod legacy;
mod new_leaders;
mod produce_response;
mod quota_shapes;
mod request;
mod response;
mod shapes;
mod transaction_shapes;
mod unserved;

pub(crate) use answers::check as check_answer;
pub(crate) use apis::FEATURES;
pub use apis::{APIS, Api, api_versions};
pub use bounds::{ELEMENTS_MAX, decoded_bytes_max};
pub use fetch_response::{FetchAnswer, FetchedPartition, FetchedTopic, StoredBatch, encode_fetch};
pub(crate) use footprint::{FETCH_PARTITION_BYTES, working_bytes};
pub(crate) use new_leaders::NewLeaders;
pub use produce_response::{ProduceAnswer, ProducedPartition, ProducedTopic, encode_produce};
pub(crate) use produce_response::{RecordErrors, encode_produce_naming};
pub use request::{Refused, Request, decode, read_header};
pub(crate) use response::EncodeError;
pub use response::encode;

#[cfg(test)]
mod tests;
pub(crate) use fetch_response::{FetchExtra, FetchExtras, encode_fetch_with_extras};

/// Thalweg's tagged field in DescribeLogDirs, which otherwise counts only disks. If a request has it, so has
/// each topic of the response: for each led partition with records in an object store, its index as an `i32`
/// and their bytes as a `u64`, both big-endian.
pub const STORE_BYTES_TAG: i32 = 10_000;
