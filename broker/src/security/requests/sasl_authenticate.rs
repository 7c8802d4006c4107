//! SaslAuthenticate: one message of a login.

use std::time::Instant;

use kafka_protocol::ResponseError;
use kafka_protocol::messages::{SaslAuthenticateRequest, SaslAuthenticateResponse};

use crate::refusal::Refusal;
use crate::security::exchange::Step;
use crate::security::login::Login;

/// Takes a login one message further. If it is refused the connection ends after this response
/// ([`Login::is_refused`]).
pub(crate) async fn sasl_authenticate(
    login: &Login,
    version: i16,
    request: SaslAuthenticateRequest,
) -> SaslAuthenticateResponse {
    let response = SaslAuthenticateResponse::default();
    let in_order = login.is_exchanging();
    if !in_order && login.has_principal(Instant::now()) {
        // The client keeps its connection and its identity.
        let reason = "SaslAuthenticate must follow a SaslHandshake";
        let (code, message) = Refusal::new(ResponseError::IllegalSaslState, reason).into_parts();
        return response.with_error_code(code).with_error_message(message);
    }
    match login.token(request.auth_bytes, Instant::now()).await {
        Step::Continue(bytes) => response.with_auth_bytes(bytes.into()),
        Step::Authenticated(_, bytes) => {
            // Version 0 lacks the field: such a client is disconnected when its session ends (KIP-368).
            let lifetime = login.lifetime().filter(|_| version > 0);
            let lifetime_ms = lifetime.map_or(0, |lifetime| lifetime.as_millis() as i64);
            response.with_auth_bytes(bytes.into()).with_session_lifetime_ms(lifetime_ms)
        }
        Step::Refused(reason) => {
            let error = if in_order {
                ResponseError::SaslAuthenticationFailed
            } else {
                ResponseError::IllegalSaslState
            };
            let (code, message) = Refusal::new(error, reason).into_parts();
            response.with_error_code(code).with_error_message(message)
        }
    }
}
