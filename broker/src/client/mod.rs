//! A small client of the Kafka protocol: what the command line and the tests talk to a broker with. It asks
//! one thing at a time, and knows which broker of a cluster to ask.

mod cluster;
mod connection;
mod error;
mod login;
mod scram;
mod tls;
mod token;
mod versions;

pub use cluster::{Cluster, To};
pub use connection::{Connection, Settings};
pub use error::ClientError;
pub use login::{Login, Mechanism};
pub use scram::{Credential, ScramError};
pub use tls::{Tls, TlsError};
pub use token::Token;
