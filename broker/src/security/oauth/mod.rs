//! SASL/OAUTHBEARER (RFC 7628), with JSON Web Tokens that are checked against their issuer's public keys.
//!
//! Every reason for rejecting a token is a constant, so that no part of a token can reach the log.

mod jwks;
mod message;
mod refresh;
mod saved;
mod signatures;
mod source;
#[cfg(test)]
mod tests;
mod validator;

pub(super) use message::{ERROR_CHALLENGE, FRAME_BYTES_MAX};
pub(super) use refresh::UNAVAILABLE;
pub(super) use saved::{ISSUER_KEYS, Storage};
pub(super) use validator::Validator;
