//! The server's side of SCRAM and PLAIN.

use super::hash::Hash;
use super::scram::{self, ClientFinal, ClientFirst};
use super::users::Challenge;
use crate::session::Principal;

/// The same for a wrong name and a wrong password, so that it does not reveal which users exist.
pub(crate) const REFUSED: &str = "authentication failed: invalid user name or password";

/// A SASL mechanism for passwords.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mechanism {
    /// With a proof that the client knows the password (RFC 5802).
    Scram(Hash),
    /// With the password itself (RFC 4616).
    Plain,
}

impl Mechanism {
    /// All mechanisms, in order of preference.
    pub(crate) const ALL: [Mechanism; 3] =
        [Mechanism::Scram(Hash::Sha512), Mechanism::Scram(Hash::Sha256), Mechanism::Plain];

    /// Its registered name.
    #[must_use]
    pub(crate) fn name(self) -> &'static str {
        match self {
            Mechanism::Scram(Hash::Sha256) => "SCRAM-SHA-256",
            Mechanism::Scram(Hash::Sha512) => "SCRAM-SHA-512",
            Mechanism::Plain => "PLAIN",
        }
    }
}

/// The result of a client's SASL message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Send this, and wait for more.
    Continue(Vec<u8>),
    /// The client is this principal; send these final bytes.
    Authenticated(Principal, Vec<u8>),
    /// The authentication has failed, with a reason for the client.
    Refused(&'static str),
}

/// One authentication. Pure: it does no I/O, and the nonce is given to it.
#[derive(Debug)]
pub(crate) struct Exchange {
    mechanism: Mechanism,
    state: State,
}

#[derive(Debug)]
enum State {
    Begun { nonce: String },
    Challenged { name: String, challenge: Challenge, header: String, nonce: String, signed: String },
    Over,
}

impl Exchange {
    /// Starts an exchange. `nonce` is the server's part of the SCRAM nonce: printable, without commas, and
    /// unique.
    #[must_use]
    pub(crate) fn new(mechanism: Mechanism, nonce: String) -> Exchange {
        Exchange { mechanism, state: State::Begun { nonce } }
    }

    /// Whether the next step hashes a password, which takes too long for a client thread.
    #[must_use]
    pub(crate) fn is_slow(&self) -> bool {
        self.mechanism == Mechanism::Plain
    }

    /// Takes what the client sent. `find` gives the challenge for a name and, with SCRAM, its hash.
    pub(crate) fn step(&mut self, token: &[u8], find: impl FnOnce(&str, Option<Hash>) -> Challenge) -> Step {
        let state = std::mem::replace(&mut self.state, State::Over);
        let Ok(text) = std::str::from_utf8(token) else {
            return Step::Refused("the SASL message is not UTF-8");
        };
        let step = match (self.mechanism, state) {
            (Mechanism::Plain, State::Begun { .. }) => plain(text, find),
            (Mechanism::Scram(hash), State::Begun { nonce }) => ClientFirst::read(text)
                .map(|first| self.challenge(&first, &nonce, find(&first.name, Some(hash)))),
            (_, State::Challenged { name, challenge, header, nonce, signed }) => {
                prove(text, &challenge, &header, &nonce, &signed)
                    .map(|proof| Step::Authenticated(Principal::user(&name), proof))
            }
            (_, State::Over) => Err("this SASL exchange has ended: send a new SaslHandshake"),
        };
        step.unwrap_or_else(Step::Refused)
    }

    fn challenge(&mut self, first: &ClientFirst<'_>, nonce: &str, challenge: Challenge) -> Step {
        let nonce = format!("{}{nonce}", first.nonce);
        let message = scram::server_first(&nonce, &challenge);
        let signed = format!("{},{message},", first.bare);
        let (name, header) = (first.name.clone(), first.header.to_owned());
        self.state = State::Challenged { name, challenge, header, nonce, signed };
        Step::Continue(message.into())
    }
}

fn prove(
    text: &str,
    challenge: &Challenge,
    header: &str,
    nonce: &str,
    signed: &str,
) -> Result<Vec<u8>, &'static str> {
    let last = ClientFinal::read(text)?;
    // librdkafka before 2.6.1 puts its own nonce in front once more, and Kafka accepts that. The proof still
    // covers the whole message, and with it the server's nonce.
    if last.header != header.as_bytes() || !last.nonce.ends_with(nonce) {
        return Err("the final SCRAM message belongs to another exchange");
    }
    let signed = format!("{signed}{}", last.unproven);
    scram::server_final(challenge, signed.as_bytes(), &last.proof).map(String::into_bytes).ok_or(REFUSED)
}

/// PLAIN's only message has the authorization id, the user name and the password, separated by NUL.
fn plain(text: &str, find: impl FnOnce(&str, Option<Hash>) -> Challenge) -> Result<Step, &'static str> {
    let mut parts = text.split('\0');
    let (Some(acts_as), Some(name), Some(password), None) =
        (parts.next(), parts.next(), parts.next(), parts.next())
    else {
        return Err("the SASL/PLAIN message is malformed: it must have three fields separated by NUL");
    };
    if name.is_empty() || password.is_empty() {
        return Err("SASL/PLAIN requires a user name and a password");
    }
    if !acts_as.is_empty() && acts_as != name {
        return Err("the authorization id must be empty or equal to the user name");
    }
    let Challenge { hash, credential, real } = find(name, None);
    if credential.is_of(hash, password.as_bytes()) && real {
        Ok(Step::Authenticated(Principal::user(name), Vec::new()))
    } else {
        Err(REFUSED)
    }
}

#[cfg(test)]
mod tests;
