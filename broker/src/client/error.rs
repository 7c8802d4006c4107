//! Why a broker was not reached, or did not do what it was asked.

use std::io;
use std::time::Duration;

use kafka_protocol::error::ResponseError;

use crate::client::{Mechanism, ScramError};

/// Why a request has no answer, or one that says no.
#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    /// No `host:port`.
    #[error("invalid address {0:?}: use host:port, such as 127.0.0.1:9092")]
    Address(String),
    /// Nobody answers there.
    #[error("cannot connect to {address}: {source}")]
    Connect {
        /// Where to.
        address: String,
        /// What the host said.
        source: io::Error,
    },
    /// The other side speaks no TLS, or can't prove who it is.
    #[error("the TLS handshake with {address} failed: {source}")]
    Tls {
        /// Who.
        address: String,
        /// What is wrong.
        source: io::Error,
    },
    /// No answer in time. The connection is closed: the answer may still come, and is not that of the next
    /// request.
    #[error("{address} did not respond to {api} within {after:?}")]
    Late {
        /// Who.
        address: String,
        /// What was asked.
        api: String,
        /// The time it had.
        after: Duration,
    },
    /// The connection ended instead of an answer.
    #[error("{address} closed the connection before responding to {api}: {source}")]
    Closed {
        /// Who.
        address: String,
        /// What was asked.
        api: String,
        /// What the host said.
        source: io::Error,
    },
    /// What came is no answer to what was asked.
    #[error("{address} sent an invalid {api} response: {reason}; is it a Kafka broker?")]
    Malformed {
        /// Who.
        address: String,
        /// What was asked.
        api: String,
        /// What is wrong.
        reason: String,
    },
    /// A request that can't be put into bytes.
    #[error("cannot encode the request as {api} version {version}: {reason}")]
    Request {
        /// What was to be asked.
        api: String,
        /// The version both sides know.
        version: i16,
        /// What does not fit.
        reason: String,
    },
    /// The broker does not have this request, or only versions that we do not know.
    #[error("no common version of {api}: {address} supports {theirs}, and this client supports {ours}")]
    Unsupported {
        /// Who.
        address: String,
        /// The request.
        api: String,
        /// Its versions, or that there are none.
        theirs: String,
        /// Our versions.
        ours: String,
    },
    /// The broker takes other ways of saying who one is.
    #[error("{address} does not support the SASL mechanism {mechanism}; it offers {offered}")]
    Mechanism {
        /// Who.
        address: String,
        /// What was tried.
        mechanism: Mechanism,
        /// What it takes.
        offered: String,
    },
    /// The broker does not believe us.
    #[error("{address} refused user {user:?}: {reason}")]
    Login {
        /// Who refused.
        address: String,
        /// Who was refused.
        user: String,
        /// What it says.
        reason: String,
    },
    /// The broker could not prove that it knows the password, or asks for something unreasonable.
    #[error("{address} failed SCRAM server authentication for user {user:?}: {source}")]
    Impostor {
        /// Who.
        address: String,
        /// The user.
        user: String,
        /// What is wrong.
        source: ScramError,
    },
    /// The broker understood, and says no.
    #[error("{what}: {}", said(*code, message.as_deref()))]
    Refused {
        /// What was asked for.
        what: String,
        /// Kafka's error code.
        code: ResponseError,
        /// What the broker says about it, if anything.
        message: Option<String>,
    },
}

impl ClientError {
    /// Turns an error code of an answer into a result. `what` says what was asked for.
    ///
    /// # Errors
    /// [`ClientError::Refused`] for every code but 0.
    pub fn check(code: i16, message: Option<&str>, what: impl FnOnce() -> String) -> Result<(), ClientError> {
        let Some(code) = ResponseError::try_from_code(code) else { return Ok(()) };
        let message = message.filter(|message| !message.is_empty()).map(str::to_owned);
        Err(ClientError::Refused { what: what(), code, message })
    }

    /// Kafka's error code, where the broker gave one.
    #[must_use]
    pub fn code(&self) -> Option<ResponseError> {
        match self {
            ClientError::Refused { code, .. } => Some(*code),
            _ => None,
        }
    }

    /// Whether TLS or a login has been refused, by either side. Renewed credentials may end that.
    #[must_use]
    pub fn is_authentication(&self) -> bool {
        match self {
            // A connection that only ends during the handshake is an outage.
            ClientError::Tls { source, .. } => source.kind() == io::ErrorKind::InvalidData,
            ClientError::Login { .. } => true,
            _ => self.code() == Some(ResponseError::SaslAuthenticationFailed),
        }
    }
}

/// The broker's own words, and the name of the error, by which it is found in Kafka's documentation.
fn said(code: ResponseError, message: Option<&str>) -> String {
    match message {
        Some(message) => format!("{} ({code}, error {})", message.trim_end_matches('.'), code.code()),
        None => format!("{code} (error {})", code.code()),
    }
}
