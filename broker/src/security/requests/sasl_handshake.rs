//! SaslHandshake: the client chooses a mechanism.

use kafka_protocol::ResponseError;
use kafka_protocol::messages::{SaslHandshakeRequest, SaslHandshakeResponse};
use kafka_protocol::protocol::StrBytes;

use crate::security::login::{Login, NoExchange};

/// Begins a login. After version 0 the client's next frames are bare SASL messages, for [`Login::token`];
/// after version 1 they come in SaslAuthenticate (KIP-152).
#[must_use]
pub(crate) fn sasl_handshake(
    login: &Login,
    version: i16,
    request: &SaslHandshakeRequest,
) -> SaslHandshakeResponse {
    let error_code = match login.begin(&request.mechanism, version == 0) {
        Ok(()) => 0,
        Err(NoExchange::Mechanism) => ResponseError::UnsupportedSaslMechanism.code(),
        Err(NoExchange::Random) => ResponseError::UnknownServerError.code(),
    };
    let names = login.mechanisms().map(|(name, _)| StrBytes::from_static_str(name));
    SaslHandshakeResponse::default().with_error_code(error_code).with_mechanisms(names.collect())
}
