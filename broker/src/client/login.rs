//! The client's SASL authentication.

use std::fmt;

use bytes::Bytes;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::{SaslAuthenticateRequest, SaslHandshakeRequest};
use kafka_protocol::protocol::StrBytes;

use crate::client::scram::Begun;
use crate::client::{ClientError, Connection};
use crate::security::Hash;

/// A SASL mechanism.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mechanism {
    /// The client proves that it knows the password without sending it, and authenticates the broker too.
    Scram(Hash),
    /// The client sends the password, which only TLS protects from eavesdroppers.
    Plain,
}

impl fmt::Display for Mechanism {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Mechanism::Scram(Hash::Sha256) => "SCRAM-SHA-256",
            Mechanism::Scram(Hash::Sha512) => "SCRAM-SHA-512",
            Mechanism::Plain => "PLAIN",
        })
    }
}

/// A user's credentials.
#[derive(Clone)]
pub struct Login {
    /// The SASL mechanism.
    pub mechanism: Mechanism,
    /// The user's name.
    pub user: String,
    /// The user's password.
    pub password: String,
}

impl fmt::Debug for Login {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} as {:?}", self.mechanism, self.user)
    }
}

impl Login {
    /// Authenticates the connection. With SCRAM, it also verifies the broker's signature.
    pub(super) async fn run(&self, connection: &mut Connection) -> Result<(), ClientError> {
        let request =
            SaslHandshakeRequest::default().with_mechanism(StrBytes::from_string(self.mechanism.to_string()));
        let answer = connection.call(&request).await?;
        let address = connection.address().to_owned();
        if ResponseError::try_from_code(answer.error_code) == Some(ResponseError::UnsupportedSaslMechanism) {
            let offered = answer.mechanisms.iter().map(|name| name.to_string()).collect::<Vec<_>>();
            let offered = if offered.is_empty() { "none".to_owned() } else { offered.join(", ") };
            return Err(ClientError::Mechanism { address, mechanism: self.mechanism, offered });
        }
        ClientError::check(answer.error_code, None, || format!("{address}, login of {:?}", self.user))?;
        let hash = match self.mechanism {
            Mechanism::Scram(hash) => hash,
            Mechanism::Plain => {
                let message = format!("\0{}\0{}", self.user, self.password);
                return self.send(connection, message).await.map(drop);
            }
        };
        let begun = Begun::new(hash, &self.user);
        let challenge = self.send(connection, begun.message()).await?;
        let impostor =
            |source| ClientError::Impostor { address: address.clone(), user: self.user.clone(), source };
        let proved = begun.prove(&self.password, &challenge).map_err(impostor)?;
        let answer = self.send(connection, proved.message.clone()).await?;
        proved.check(&answer).map_err(impostor)
    }

    async fn send(&self, connection: &mut Connection, message: String) -> Result<String, ClientError> {
        let request = SaslAuthenticateRequest::default().with_auth_bytes(Bytes::from(message));
        let answer = connection.call(&request).await?;
        if let Some(code) = ResponseError::try_from_code(answer.error_code) {
            let reason = answer.error_message.map_or_else(|| code.to_string(), |message| message.to_string());
            let (address, user) = (connection.address().to_owned(), self.user.clone());
            return Err(ClientError::Login { address, user, reason });
        }
        Ok(String::from_utf8_lossy(&answer.auth_bytes).into_owned())
    }
}
