//! Decides whether a token is valid, for which user and for how long.

use std::sync::Arc;
use std::time::Duration;

use jsonwebtoken::errors::ErrorKind;
use jsonwebtoken::{Algorithm, AlgorithmFamily, Validation};
use serde_json::Value;
use tokio::sync::Semaphore;

use super::jwks::Key;
use super::message::ClientFirst;
use super::refresh::KeyCache;
use super::saved::{SavedKeys, Storage};
use super::signatures::install_provider;
use super::source::fetch_from;
use crate::clock::now_ms;
use crate::config::ConfigError;
use crate::config::security::OAuthConfig;
use crate::session::{Principal, is_user_name};

/// Signatures that are verified at once, so that logins cannot take all cores.
const VERIFICATIONS_MAX: usize = 2;
/// About 24 days, so that a session's lifetime fits a client's 32-bit timer.
const LIFETIME_MS_MAX: f64 = i32::MAX as f64;

const MALFORMED: &str = "the token is not a JWT that is signed with RSA, ES256, ES384 or EdDSA";
const WRONG_SIGNATURE: &str = "the token's signature is invalid";
const WRONG_ISSUER: &str = "the token's `iss` claim does not match security.oauth.issuer";
const WRONG_AUDIENCE: &str = "the token's `aud` claim does not match security.oauth.audience";

/// Validates the tokens of one issuer.
pub(crate) struct Validator {
    config: OAuthConfig,
    keys: KeyCache,
    verifications: Arc<Semaphore>,
}

impl Validator {
    /// Starts to fetch the keys in the background. Returns `None` if no issuer is configured.
    pub(crate) fn start(config: &OAuthConfig, storage: Storage) -> Result<Option<Validator>, ConfigError> {
        let Some(location) = config.location()? else { return Ok(None) };
        let fetch = fetch_from(location, config)?;
        install_provider();
        Ok(Some(Validator {
            config: config.clone(),
            keys: KeyCache::start(
                fetch,
                SavedKeys::new(storage, config),
                Duration::from_millis(config.jwks_refresh_ms),
            ),
            verifications: Arc::new(Semaphore::new(VERIFICATIONS_MAX)),
        }))
    }

    /// The user of a client's first message, and how long its token remains valid.
    pub(crate) async fn authenticate(&self, message: &[u8]) -> Result<(Principal, Duration), &'static str> {
        let ClientFirst { authorization_id, token } = ClientFirst::parse(message)?;
        let header = jsonwebtoken::decode_header(&token).ok();
        let header = header.filter(|it| it.alg.family() != AlgorithmFamily::Hmac).ok_or(MALFORMED)?;
        let keys = self.keys.find(&header, &[]).await?;
        let claims = match self.verify(&token, header.alg, keys.clone()).await {
            Err(WRONG_SIGNATURE) => {
                let keys = self.keys.find(&header, &keys).await.map_err(|_| WRONG_SIGNATURE)?;
                self.verify(&token, header.alg, keys).await?
            }
            verified => verified?,
        };
        let lifetime = lifetime(&claims, now_ms(), self.config.clock_skew_ms)?;
        let name = claims[&self.config.principal_claim].as_str().filter(|name| is_user_name(name));
        let name =
            name.ok_or("the token has no valid user name in the claim security.oauth.principal_claim")?;
        if authorization_id.is_some_and(|id| id != name) {
            return Err("the authorization id must be empty or equal to the user name");
        }
        Ok((Principal::user(name), lifetime))
    }

    pub(crate) fn has_keys(&self) -> bool {
        !self.keys.is_empty()
    }

    async fn verify(&self, token: &str, algorithm: Algorithm, keys: Vec<Key>) -> Result<Value, &'static str> {
        let permit = self.verifications.clone().acquire_owned().await;
        let (token, validation) = (token.to_owned(), self.validation(algorithm));
        let verifying = thalweg_remote::internal::threads::spawn_blocking(move || {
            let _permit = permit;
            verify(&token, &keys, &validation)
        });
        verifying.await.map_err(|_| "the broker could not verify the token")?
    }

    fn validation(&self, algorithm: Algorithm) -> Validation {
        let mut validation = Validation::new(algorithm);
        // `lifetime` checks the times, so that a token and its session end together.
        validation.validate_exp = false;
        validation.set_issuer(self.config.issuer.as_slice());
        validation.set_required_spec_claims(&["iss"]);
        if !self.config.audience.is_empty() {
            validation.set_audience(&self.config.audience);
            validation.set_required_spec_claims(&["iss", "aud"]);
        }
        validation
    }
}

/// The claims of a token whose signature, issuer and audience are right.
fn verify(token: &str, keys: &[Key], validation: &Validation) -> Result<Value, &'static str> {
    for key in keys {
        let error = match jsonwebtoken::decode::<Value>(token, &key.public, validation) {
            Ok(decoded) => return Ok(decoded.claims),
            Err(error) => error,
        };
        return Err(match error.kind() {
            ErrorKind::InvalidSignature | ErrorKind::InvalidEcdsaKey | ErrorKind::InvalidEddsaKey => continue,
            ErrorKind::MissingRequiredClaim(name) if name == "aud" => WRONG_AUDIENCE,
            ErrorKind::InvalidAudience => WRONG_AUDIENCE,
            ErrorKind::InvalidIssuer | ErrorKind::MissingRequiredClaim(_) => WRONG_ISSUER,
            _ => MALFORMED,
        });
    }
    Err(WRONG_SIGNATURE)
}

/// How long a token remains valid. It is at least 1 ms, because a session lifetime of 0 means no limit.
pub(super) fn lifetime(claims: &Value, now_ms: i64, skew_ms: u32) -> Result<Duration, &'static str> {
    let ms_until = |name: &str| claims[name].as_f64().map(|seconds| seconds * 1000.0 - now_ms as f64);
    let left_ms = ms_until("exp").ok_or("the token has no numeric `exp` claim")? + f64::from(skew_ms);
    if left_ms < 1.0 {
        return Err("the token has expired");
    }
    if !claims["nbf"].is_null()
        && ms_until("nbf").ok_or("the token's `nbf` claim is not a number")? > f64::from(skew_ms)
    {
        return Err("the token is not valid yet: check the clocks of the broker and the issuer");
    }
    Ok(Duration::from_millis(left_ms.min(LIFETIME_MS_MAX) as u64))
}
