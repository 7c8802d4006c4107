//! The settings for tokens and client certificates.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use super::mapping::MappingRules;
use crate::config::ConfigError;

/// The settings of the table `security` that [`SecurityConfig`](crate::config::SecurityConfig) lacks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct AuthenticationConfig {
    /// Kafka's `ssl.principal.mapping.rules`, which turn a client certificate's subject into a user name.
    pub principal_mapping_rules: Option<String>,
    /// SASL/OAUTHBEARER.
    pub oauth: OAuthConfig,
}

/// Which JSON Web Tokens SASL/OAUTHBEARER accepts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct OAuthConfig {
    /// The issuer's public keys, at an `https:`, `http:` or `file:` URL. It enables SASL/OAUTHBEARER.
    ///
    /// HTTP needs the feature `remote` of `thalweg-remote`.
    pub jwks_url: Option<String>,
    /// A PEM file with CA certificates to trust for that URL, besides the system's.
    pub jwks_ca: Option<PathBuf>,
    /// A file with a bearer token to send to that URL. It is read for each request.
    pub jwks_token_file: Option<PathBuf>,
    /// How often the keys are fetched, ms.
    pub jwks_refresh_ms: u64,
    /// The tokens' exact `iss`. It is required, because some providers sign for all tenants with the same
    /// keys.
    pub issuer: Option<String>,
    /// The claim `aud` must have one of these. If there are none, a token must not have that claim.
    pub audience: Vec<String>,
    /// The claim that has the user name.
    pub principal_claim: String,
    /// How long a token is valid before `nbf` and after `exp`, ms.
    pub clock_skew_ms: u32,
}

impl Default for OAuthConfig {
    fn default() -> OAuthConfig {
        OAuthConfig {
            jwks_url: None,
            jwks_ca: None,
            jwks_token_file: None,
            jwks_refresh_ms: 300_000,
            issuer: None,
            audience: Vec::new(),
            principal_claim: "sub".to_owned(),
            clock_skew_ms: 30_000,
        }
    }
}

/// The shortest time between two fetches of the keys. Any client can cause one with a made-up token.
pub(super) const FETCH_INTERVAL_MIN_MS: u64 = 5000;

/// Where the issuer's keys are.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Location<'a> {
    File(PathBuf),
    Http(&'a str),
}

impl AuthenticationConfig {
    /// Checks the settings, without reading a file or contacting the issuer.
    ///
    /// # Errors
    /// [`ConfigError`] naming the first setting that cannot work.
    pub fn validate(&self) -> Result<(), ConfigError> {
        self.mapping_rules()?;
        self.oauth.validate()
    }

    pub(super) fn mapping_rules(&self) -> Result<MappingRules, ConfigError> {
        let Some(text) = &self.principal_mapping_rules else { return Ok(MappingRules::default()) };
        let rules = MappingRules::parse(text);
        rules.map_err(|reason| ConfigError::new("security.principal_mapping_rules", text, reason))
    }
}

impl OAuthConfig {
    fn validate(&self) -> Result<(), ConfigError> {
        if self.jwks_refresh_ms < FETCH_INTERVAL_MIN_MS {
            let rule = format!("must be at least {FETCH_INTERVAL_MIN_MS}");
            return Err(invalid("jwks_refresh_ms", self.jwks_refresh_ms, &rule));
        }
        if self.principal_claim.is_empty() {
            return Err(invalid("principal_claim", "\"\"", "must name a claim, such as sub"));
        }
        self.location()?;
        match (&self.jwks_url, &self.issuer) {
            (Some(url), None) => {
                Err(invalid("jwks_url", url, "also set security.oauth.issuer to the tokens' `iss` claim"))
            }
            (None, Some(issuer)) => {
                Err(invalid("issuer", issuer, "also set security.oauth.jwks_url to the issuer's `jwks_uri`"))
            }
            _ => Ok(()),
        }
    }

    pub(super) fn location(&self) -> Result<Option<Location<'_>>, ConfigError> {
        let Some(url) = &self.jwks_url else { return Ok(None) };
        let location = match url.split_once(':') {
            Some(("http" | "https", rest)) if rest.starts_with("//") => Some(Location::Http(url)),
            // Java writes `file:/path`.
            Some(("file", rest)) => {
                thalweg_remote::store::folder_of(&format!("file://{}", rest.trim_start_matches("//")))
                    .filter(|path| path.is_absolute())
                    .map(Location::File)
            }
            _ => None,
        };
        let rule = "must start with https://, http:// or file:///";
        location.map(Some).ok_or_else(|| invalid("jwks_url", url, rule))
    }
}

pub(super) fn invalid(key: &str, value: impl ToString, rule: &str) -> ConfigError {
    ConfigError::new(format!("security.oauth.{key}"), value, rule)
}
