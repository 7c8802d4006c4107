//! Authentication and authorization: TLS, SASL, users and ACLs.

mod access;
mod acl;
mod authority;
pub(crate) mod commands;
mod credential;
mod denials;
mod exchange;
mod hash;
mod login;
mod mapping;
mod oauth;
pub(crate) mod requests;
mod scram;
mod tls;
mod users;

pub(crate) use access::{Access, Operation, Resource};
pub(crate) use authority::secret_if_missing;
pub(crate) use authority::{Security, SecurityError};
pub(crate) use credential::ITERATIONS_DEFAULT;
pub(crate) use exchange::Step;
pub use hash::Hash;
pub use login::Login;
pub(crate) use login::Peer;
pub(crate) use mapping::mapping_rules;
pub use tls::Tls;
pub(crate) use tls::TlsError;
pub(crate) use tls::version_hint;
