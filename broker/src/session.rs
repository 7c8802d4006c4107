//! Who is at the other end of a connection.

use std::net::SocketAddr;
use std::sync::Arc;

/// A user's name in ACLs: `User:alice`.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Principal(pub Arc<str>);

impl Principal {
    /// The principal of an unauthenticated client.
    #[must_use]
    pub(crate) fn anonymous() -> Principal {
        Principal("User:ANONYMOUS".into())
    }

    /// The user of this name.
    #[must_use]
    pub(crate) fn user(name: &str) -> Principal {
        Principal(format!("User:{name}").into())
    }
}

/// The names by which ACLs, super users and quotas know a client.
#[derive(Clone, Debug)]
pub(crate) struct Identity {
    pub principal: Principal,
    /// How earlier releases spelled the subject of its certificate, if that differs.
    pub former: Option<Principal>,
}

impl Identity {
    pub(crate) fn names(&self) -> impl Iterator<Item = &str> {
        std::iter::once(&self.principal).chain(&self.former).map(|name| &*name.0)
    }
}

impl From<Principal> for Identity {
    fn from(principal: Principal) -> Identity {
        Identity { principal, former: None }
    }
}

/// What the broker knows of a connection while it answers a request.
#[derive(Clone, Debug)]
pub(crate) struct Session {
    /// The client's principal.
    pub principal: Principal,
    /// The client's address.
    pub peer: SocketAddr,
    /// `client.id` of the request.
    pub client_id: Arc<str>,
    /// Host and port that this listener's clients use.
    pub advertised: Arc<(String, u16)>,
}

const USER_NAME_BYTES_MAX: usize = 255;

/// Whether a user can have this name.
#[must_use]
pub(crate) fn is_user_name(name: &str) -> bool {
    (1..=USER_NAME_BYTES_MAX).contains(&name.len()) && !name.chars().any(char::is_control)
}
