//! How the client of one connection becomes somebody, and for how long he stays it.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;

use super::authority::{Security, random};
use super::exchange::{Exchange, Mechanism, Step};
use crate::session::Principal;

/// Longest message of SASL, bytes; an honest one takes a few hundred. What SCRAM begins with is kept, several
/// times, for as long as the client takes to go on.
const TOKEN_BYTES_MAX: usize = 16 << 10;

/// What is known of a client before he says anything.
#[derive(Clone, Debug)]
pub struct Peer {
    /// Where he is.
    pub address: SocketAddr,
    /// Whether nobody between can listen.
    pub tls: bool,
    /// Who his certificate says he is, if he has one.
    pub certificate: Option<Principal>,
}

/// The login of one connection. It can be shared: requests that arrive while it goes on find him unknown.
pub struct Login {
    security: Arc<Security>,
    peer: Peer,
    state: Mutex<State>,
}

struct State {
    /// Who he is if he does not log in; none: he has to.
    given: Option<Principal>,
    /// Who he has proven to be.
    proven: Option<Principal>,
    /// Until when, if he has to say it again.
    expires: Option<Instant>,
    /// An authentication that goes on, and whether its messages come without a header of Kafka's.
    exchange: Option<(Exchange, bool)>,
    refused: bool,
}

impl State {
    fn principal(&self, now: Instant) -> Option<&Principal> {
        let is_over = self.refused || self.expires.is_some_and(|expires| expires <= now);
        if is_over { None } else { self.proven.as_ref().or(self.given.as_ref()) }
    }
}

/// Why an authentication does not begin.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NoExchange {
    /// There is no such mechanism, or not for this client.
    Mechanism,
    /// The system gives no random bytes.
    Random,
}

impl Login {
    /// Begins with a connection. If `authentication` is set he is nobody until he has proven who he is;
    /// else he is who his certificate says, or anonymous, and may still log in.
    #[must_use]
    pub fn new(security: Arc<Security>, peer: Peer, authentication: bool) -> Login {
        let given = peer.certificate.clone().unwrap_or_else(Principal::anonymous);
        let given = (!authentication).then_some(given);
        let state = State { given, proven: None, expires: None, exchange: None, refused: false };
        Login { security, peer, state: Mutex::new(state) }
    }

    /// Who he is; none while he has to log in, also again because his time is over. Only ApiVersions,
    /// SaslHandshake and SaslAuthenticate may be answered then.
    #[must_use]
    pub fn principal(&self, now: Instant) -> Option<Principal> {
        self.state().principal(now).cloned()
    }

    /// Whether he has a [principal](Self::principal).
    pub(crate) fn is_somebody(&self, now: Instant) -> bool {
        self.state().principal(now).is_some()
    }

    /// Whether the next frame is a message of SASL and nothing else: so it is after SaslHandshake 0.
    #[must_use]
    pub fn wants_token(&self) -> bool {
        matches!(self.state().exchange, Some((_, true)))
    }

    /// Whether a SaslHandshake has begun an exchange that is not over yet.
    pub(super) fn is_exchanging(&self) -> bool {
        self.state().exchange.is_some()
    }

    /// Whether he was refused: the connection ends when he has been told.
    #[must_use]
    pub fn is_refused(&self) -> bool {
        self.state().refused
    }

    /// What he may log in with. A password in clear text goes only where nobody can listen.
    pub(super) fn mechanisms(&self) -> impl Iterator<Item = Mechanism> {
        let is_local = self.peer.address.ip().to_canonical().is_loopback();
        let plain = self.peer.tls || is_local || self.security.config.plain_without_tls;
        Mechanism::ALL.into_iter().filter(move |mechanism| plain || *mechanism != Mechanism::Plain)
    }

    pub(super) fn begin(&self, mechanism: &str, raw: bool) -> Result<(), NoExchange> {
        let mechanism = self.mechanisms().find(|known| known.name() == mechanism);
        let Some(mechanism) = mechanism else {
            tracing::info!(peer = %self.peer.address, "authentication failed: unsupported SASL mechanism");
            self.state().refused = true;
            return Err(NoExchange::Mechanism);
        };
        let nonce = random().map_err(|_| NoExchange::Random)?;
        self.state().exchange = Some((Exchange::new(mechanism, STANDARD.encode(nonce)), raw));
        Ok(())
    }

    /// Takes a message of SASL: one that came without a header, or what was in SaslAuthenticate.
    /// A client that sends more before he has the answer is refused.
    pub async fn token(&self, token: Bytes, now: Instant) -> Step {
        // It is taken out: if this is given up half-way, no exchange is left to go on with.
        let exchange = self.state().exchange.take();
        let (exchange, mut step) = match exchange {
            _ if token.len() > TOKEN_BYTES_MAX => {
                (None, Step::Refused("the SASL message is over the limit of 16384 bytes"))
            }
            Some((exchange, raw)) => {
                let (exchange, step) = self.security.step(exchange, token).await;
                (exchange.map(|exchange| (exchange, raw)), step)
            }
            None => (None, Step::Refused("SaslAuthenticate must follow a SaslHandshake")),
        };
        let mut state = self.state();
        if let Step::Authenticated(principal, _) = &step
            && state.proven.as_ref().is_some_and(|before| before != principal)
        {
            step = Step::Refused("the user cannot change during re-authentication");
        }
        match &step {
            Step::Continue(_) => state.exchange = exchange,
            Step::Authenticated(principal, _) => {
                state.proven = Some(principal.clone());
                state.expires = self.lifetime().map(|lifetime| now + lifetime);
            }
            Step::Refused(reason) => {
                tracing::info!(peer = %self.peer.address, reason, "authentication failed");
                state.refused = true;
            }
        }
        step
    }

    /// How long a login is good for; none: as long as the connection.
    pub(super) fn lifetime(&self) -> Option<Duration> {
        let lifetime_ms = self.security.config.session_lifetime_ms;
        (lifetime_ms > 0).then(|| Duration::from_millis(lifetime_ms))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests;
