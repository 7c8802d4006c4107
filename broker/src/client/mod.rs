//! A small client of the Kafka protocol: what the command line and the tests talk to a broker with. It knows
//! which broker of a cluster to ask, and has a producer and a consumer that follow a topic's leaders.

mod cluster;
mod connection;
mod consumer;
mod error;
mod login;
mod offsets;
mod partitioner;
mod producer;
mod scram;
mod tls;
mod token;
mod topic;
mod versions;

pub use cluster::{Cluster, To};
pub use connection::{Connection, Settings};
pub use consumer::{Consumer, Fetched};
pub use error::ClientError;
pub use login::{Login, Mechanism};
pub use offsets::{Isolation, Lookup, PartitionKey, PerPartition};
pub use partitioner::partition_for_key;
pub use producer::{NewRecord, Producer, ProducerOptions};
pub use scram::Credential;
pub(crate) use scram::ScramError;
pub use tls::Tls;
pub use token::Token;
pub use topic::{TopicClient, is_transient};
