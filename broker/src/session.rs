//! Who is at the other end of a connection.

use std::net::SocketAddr;
use std::sync::Arc;

/// A user's name in ACLs: `User:alice`.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Principal(pub Arc<str>);

impl Principal {
    /// The principal of an unauthenticated client.
    #[must_use]
    pub fn anonymous() -> Principal {
        Principal("User:ANONYMOUS".into())
    }

    /// The user of this name.
    #[must_use]
    pub fn user(name: &str) -> Principal {
        Principal(format!("User:{name}").into())
    }
}

/// What the broker knows of a connection while it answers a request.
#[derive(Clone, Debug)]
pub struct Session {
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
