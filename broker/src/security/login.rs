//! The authentication state of one connection: its principal, and when its session ends.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use thalweg_io::mutex::lock;

use super::authority::{Security, random};
use super::exchange::{Exchange, Mechanism, Step};
use super::oauth::{self, Validator};
use crate::session::Principal;

/// Longest message of SCRAM or PLAIN, bytes. SCRAM keeps several copies of one while it waits for the next.
const TOKEN_BYTES_MAX: usize = 16 << 10;

/// What is known of a client before its first request.
#[derive(Clone, Debug)]
pub(crate) struct Peer {
    /// Its address.
    pub address: SocketAddr,
    /// Whether the connection is encrypted.
    pub tls: bool,
    /// The principal of its certificate, if it has one.
    pub certificate: Option<Principal>,
}

/// The login of one connection. Requests that arrive during the first exchange are unauthenticated.
pub struct Login {
    security: Arc<Security>,
    peer: Peer,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The principal without SASL; none if the listener requires SASL.
    given: Option<Principal>,
    /// The principal that SASL has established.
    proven: Option<Principal>,
    /// The length and the end of the session, if the client has to re-authenticate.
    lifetime: Option<Duration>,
    expires: Option<Instant>,
    /// The exchange in progress, and whether its messages come without Kafka's header.
    exchange: Option<(Pending, bool)>,
    /// Why a token was rejected. The client's next message is refused with that reason.
    rejection: Option<&'static str>,
    refused: bool,
}

/// A mechanism that a client may choose.
pub(super) enum Offer {
    Password(Mechanism),
    Token(Arc<Validator>),
}

/// What takes the client's next message.
enum Pending {
    Password(Box<Exchange>),
    Token(Arc<Validator>),
}

impl State {
    fn principal(&self, now: Instant) -> Option<&Principal> {
        let is_over = self.refused || self.rejection.is_some() || self.has_expired(now);
        if is_over { None } else { self.proven.as_ref().or(self.given.as_ref()) }
    }

    fn has_expired(&self, now: Instant) -> bool {
        self.expires.is_some_and(|expires| expires <= now)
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
    /// With `authentication`, the client has no principal until it logs in. Otherwise it has that of its
    /// certificate or is anonymous, and may still log in.
    #[must_use]
    pub(crate) fn new(security: Arc<Security>, peer: Peer, authentication: bool) -> Login {
        let given = peer.certificate.clone().unwrap_or_else(Principal::anonymous);
        let given = (!authentication).then_some(given);
        let state = State { given, ..State::default() };
        Login { security, peer, state: Mutex::new(state) }
    }

    /// The principal; none before a required login, and after the session has expired. Only ApiVersions,
    /// SaslHandshake and SaslAuthenticate may be answered then.
    #[must_use]
    pub(crate) fn principal(&self, now: Instant) -> Option<Principal> {
        self.state().principal(now).cloned()
    }

    /// Whether the client has a [principal](Self::principal).
    pub(crate) fn has_principal(&self, now: Instant) -> bool {
        self.state().principal(now).is_some()
    }

    /// Whether the next frame is a SASL message without Kafka's header, as after SaslHandshake 0.
    #[must_use]
    pub(crate) fn wants_token(&self) -> bool {
        matches!(self.state().exchange, Some((_, true)))
    }

    /// Whether a SaslHandshake has begun an exchange that is not over yet.
    pub(super) fn is_exchanging(&self) -> bool {
        self.state().exchange.is_some()
    }

    /// Whether the client was refused: the connection ends after the response.
    #[must_use]
    pub(crate) fn is_refused(&self) -> bool {
        self.state().refused
    }

    /// Why the broker could not check the client's token. The connection then ends without a response.
    pub(crate) fn outage(&self) -> Option<&'static str> {
        self.state().rejection.filter(|reason| *reason == oauth::UNAVAILABLE)
    }

    pub(crate) fn has_expired(&self, now: Instant) -> bool {
        self.state().has_expired(now)
    }

    /// The largest request before authentication: `configured`, or more if a bearer token comes next.
    pub(crate) fn frame_bytes_max(&self, configured: u32) -> u32 {
        match self.state().exchange {
            Some((Pending::Token(_), _)) => configured.max(oauth::FRAME_BYTES_MAX),
            _ => configured,
        }
    }

    /// The mechanisms for this client, by name. Those that send a reusable secret need a private connection.
    pub(super) fn mechanisms(&self) -> impl Iterator<Item = (&'static str, Offer)> {
        let is_local = self.peer.address.ip().to_canonical().is_loopback();
        let plain = self.peer.tls || is_local || self.security.config.plain_without_tls;
        let passwords = Mechanism::ALL.into_iter().filter(move |it| plain || *it != Mechanism::Plain);
        let token =
            self.security.tokens().filter(|_| plain).map(|it| ("OAUTHBEARER", Offer::Token(it.clone())));
        passwords.map(|it| (it.name(), Offer::Password(it))).chain(token)
    }

    pub(super) fn begin(&self, mechanism: &str, raw: bool) -> Result<(), NoExchange> {
        let Some((_, offer)) = self.mechanisms().find(|(name, _)| *name == mechanism) else {
            tracing::info!(peer = %self.peer.address, "authentication failed: unsupported SASL mechanism");
            self.state().refused = true;
            return Err(NoExchange::Mechanism);
        };
        let pending = match offer {
            Offer::Password(mechanism) => {
                let nonce = random().map_err(|_| NoExchange::Random)?;
                Pending::Password(Box::new(Exchange::new(mechanism, STANDARD.encode(nonce))))
            }
            Offer::Token(validator) => Pending::Token(validator),
        };
        self.state().exchange = Some((pending, raw));
        Ok(())
    }

    /// Takes a message of SASL: one that came without a header, or what was in SaslAuthenticate.
    /// A client that sends more before it has the response is refused.
    pub async fn token(&self, token: Bytes, now: Instant) -> Step {
        // Taken out, so that a cancelled call leaves no exchange to continue.
        let exchange = self.state().exchange.take();
        let rejection = self.state().rejection;
        if let Some(reason) = rejection {
            self.state().refused = true;
            return Step::Refused(reason);
        }
        let lifetime_ms = self.security.config.session_lifetime_ms;
        let mut lifetime = (lifetime_ms > 0).then(|| Duration::from_millis(lifetime_ms));
        let began = Instant::now();
        let (exchange, mut step) = match exchange {
            Some((Pending::Token(validator), raw)) => {
                let verdict = validator.authenticate(&token).await;
                let step = match verdict {
                    Ok((principal, left)) => {
                        lifetime = Some(lifetime.map_or(left, |limit| limit.min(left)));
                        Step::Authenticated(principal, Vec::new())
                    }
                    Err(oauth::UNAVAILABLE) => {
                        self.state().rejection = Some(oauth::UNAVAILABLE);
                        Step::Refused(oauth::UNAVAILABLE)
                    }
                    Err(reason) => {
                        tracing::info!(peer = %self.peer.address, reason, "authentication failed");
                        self.state().rejection = Some(reason);
                        Step::Continue(oauth::ERROR_CHALLENGE.to_vec())
                    }
                };
                (Some((Pending::Token(validator), raw)), step)
            }
            _ if token.len() > TOKEN_BYTES_MAX => {
                (None, Step::Refused("the SASL message is over the limit of 16384 bytes"))
            }
            Some((Pending::Password(exchange), raw)) => {
                let (exchange, step) = self.security.step(*exchange, token).await;
                (exchange.map(|exchange| (Pending::Password(Box::new(exchange)), raw)), step)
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
                state.lifetime = lifetime;
                // The client counts from the response, which may have waited for the issuer.
                state.expires = lifetime.map(|lifetime| now + began.elapsed() + lifetime);
            }
            Step::Refused(reason) => {
                tracing::info!(peer = %self.peer.address, reason, "authentication failed");
                state.refused = true;
            }
        }
        step
    }

    /// The length of the current session; none if it lasts as long as the connection.
    pub(super) fn lifetime(&self) -> Option<Duration> {
        self.state().lifetime
    }

    fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }
}

#[cfg(test)]
mod tests;
