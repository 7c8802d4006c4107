//! The table `security`: authorization, users, sessions, client certificates and tokens.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::config::ConfigError;

/// Authorization, users and sessions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct SecurityConfig {
    /// Whether the broker enforces ACLs. It then denies whatever no ACL allows.
    pub authorization: bool,
    /// The principals that bypass ACLs, such as `User:admin` or `User:CN=billing,O=Example`.
    pub super_users: Vec<String>,
    /// A user to create at startup if there are none.
    pub first_user: Option<FirstUser>,
    /// Whether remote clients may use SASL/PLAIN and OAUTHBEARER without TLS, which exposes their passwords
    /// and tokens. With TLS or on loopback they always may.
    pub plain_without_tls: bool,
    /// The time after which a client must authenticate again, which most do by themselves (KIP-368). With 0,
    /// a session lasts until its connection closes or its token expires.
    pub session_lifetime_ms: u64,
    /// Kafka's `ssl.principal.mapping.rules`, which turn a client certificate's subject into a user name.
    pub principal_mapping_rules: Option<String>,
    /// SASL/OAUTHBEARER.
    pub oauth: OAuthConfig,
}

/// The user that a broker begins with, with which an operator creates the others. It is created at the
/// start if there is no user at all. After that only its stored password counts: change it as any other's,
/// and remove the file. If all passwords are lost, open a listener on loopback without `authentication`, with
/// `User:ANONYMOUS` in `super_users`, and set new ones there.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FirstUser {
    /// A user to create at startup if there are none, without `User:`. It has 1 to 255 bytes. With
    /// `authorization`, it must be in `super_users`.
    pub name: String,
    /// A file whose only line is that user's password.
    pub password_file: PathBuf,
}

impl SecurityConfig {
    pub(super) fn validate(&self) -> Result<(), ConfigError> {
        self.oauth.validate()?;
        for (index, name) in self.super_users.iter().enumerate() {
            if name.strip_prefix("User:").is_none_or(str::is_empty) {
                let rule = "must have the form User:NAME, as in ACLs";
                return Err(ConfigError::new(format!("security.super_users[{index}]"), name, rule));
            }
        }
        let Some(first) = &self.first_user else { return Ok(()) };
        let refused = |rule| Err(ConfigError::new("security.first_user.name", &first.name, rule));
        if !crate::session::is_user_name(&first.name) {
            return refused("must have 1 to 255 bytes and no control characters");
        }
        let is_super =
            self.super_users.iter().any(|name| name.strip_prefix("User:") == Some(first.name.as_str()));
        if self.authorization && !is_super {
            return refused(
                "must also be in security.super_users, or this user could not create other users",
            );
        }
        Ok(())
    }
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
pub(crate) const FETCH_INTERVAL_MIN_MS: u64 = 5000;

/// Where the issuer's keys are.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Location<'a> {
    File(PathBuf),
    Http(&'a str),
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

    pub(crate) fn location(&self) -> Result<Option<Location<'_>>, ConfigError> {
        let Some(url) = &self.jwks_url else { return Ok(None) };
        let location = match url.split_once(':') {
            Some(("http" | "https", rest)) if rest.starts_with("//") => Some(Location::Http(url)),
            // Java writes `file:/path`.
            Some(("file", rest)) => thalweg_remote::internal::store::folder_of(&format!(
                "file://{}",
                rest.trim_start_matches("//")
            ))
            .filter(|path| path.is_absolute())
            .map(Location::File),
            _ => None,
        };
        let rule = "must start with https://, http:// or file:///";
        location.map(Some).ok_or_else(|| invalid("jwks_url", url, rule))
    }
}

pub(crate) fn invalid(key: &str, value: impl ToString, rule: &str) -> ConfigError {
    ConfigError::new(format!("security.oauth.{key}"), value, rule)
}
