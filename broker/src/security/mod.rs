//! Authentication and authorization: TLS, SASL, users and ACLs.

mod access;
mod acl;
mod authority;
pub(crate) mod commands;
mod config;
mod credential;
mod denials;
mod exchange;
mod hash;
mod login;
mod mapping;
mod oauth;
pub mod requests;
mod scram;
mod tls;
mod users;

pub use access::{Access, Operation, Resource};
pub(crate) use authority::secret_if_missing;
pub use authority::{Security, SecurityError};
pub use config::{AuthenticationConfig, OAuthConfig};
pub(crate) use credential::ITERATIONS_DEFAULT;
pub use exchange::Step;
pub use hash::Hash;
pub use login::{Login, Peer};
pub(crate) use tls::version_hint;
pub use tls::{Tls, TlsError, certificate_principal};
