//! The client's side of SASL/OAUTHBEARER.

use std::fmt;

use kafka_protocol::messages::{SaslAuthenticateRequest, SaslHandshakeRequest};
use kafka_protocol::protocol::StrBytes;

use crate::client::{ClientError, Connection};

/// An OAuth 2 access token. `Debug` does not show it.
#[derive(Clone)]
pub struct Token(String);

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Token")
    }
}

impl Token {
    /// A token as its issuer wrote it.
    #[must_use]
    pub fn new(token: &str) -> Token {
        Token(token.to_owned())
    }

    /// Authenticates a connection, or re-authenticates it.
    ///
    /// # Errors
    /// [`ClientError::Refused`] with the broker's reason, or an error of the connection.
    pub(crate) async fn authenticate(&self, connection: &mut Connection) -> Result<(), ClientError> {
        let what = format!("{}, login with a token", connection.address());
        let handshake =
            SaslHandshakeRequest::default().with_mechanism(StrBytes::from_static_str("OAUTHBEARER"));
        ClientError::check(connection.call(&handshake).await?.error_code, None, || what.clone())?;
        let request = |message: String| SaslAuthenticateRequest::default().with_auth_bytes(message.into());
        let mut response =
            connection.call(&request(format!("n,,\x01auth=Bearer {}\x01\x01", self.0))).await?;
        if response.error_code == 0 && !response.auth_bytes.is_empty() {
            // The token is rejected. The error follows once the client has acknowledged that.
            response = connection.call(&request("\x01".to_owned())).await?;
        }
        ClientError::check(response.error_code, response.error_message.as_deref(), || what)
    }
}
