//! Who is at the other end of a connection.

use std::net::SocketAddr;
use std::sync::Arc;

/// A user, as access lists name him: `User:alice`.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Principal(pub Arc<str>);

impl Principal {
    /// Who has not said who he is.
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
    /// Who it is.
    pub principal: Principal,
    /// Where he is.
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
