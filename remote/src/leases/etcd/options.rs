//! How to secure the connection to etcd: TLS and login.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use etcd_client::{Identity, TlsOptions};
use tonic::transport::Endpoint;

use super::request::Failure;
use crate::tls::Verifier;
use crate::{pem, redact};

/// TLS and login for [`Etcd::connect_with`](super::Etcd::connect_with). TLS is used for `https://` endpoints.
#[derive(Clone, Default)]
#[non_exhaustive]
pub struct EtcdOptions {
    /// A PEM file with the CA certificates to trust. Without it the system's are trusted.
    pub ca_file: Option<PathBuf>,
    /// A PEM file with the client certificate. Needs `key_file`.
    pub cert_file: Option<PathBuf>,
    /// A PEM file with the private key of the client certificate.
    pub key_file: Option<PathBuf>,
    /// The user to log in as. Needs `password`.
    pub user: Option<String>,
    /// The password of the user.
    pub password: Option<String>,
}

impl EtcdOptions {
    /// The options in `etcdctl`'s environment variables: `ETCDCTL_CACERT`, `ETCDCTL_CERT`, `ETCDCTL_KEY`,
    /// `ETCDCTL_USER` (a name, or `name:password`) and `ETCDCTL_PASSWORD`.
    #[must_use]
    pub fn from_env() -> EtcdOptions {
        let get = |name| std::env::var(name).ok().filter(|value| !value.is_empty());
        let (mut user, mut password) = (get("ETCDCTL_USER"), get("ETCDCTL_PASSWORD"));
        if password.is_none()
            && let Some((name, secret)) = user.clone().as_deref().and_then(|user| user.split_once(':'))
        {
            (user, password) = (Some(name.to_owned()), Some(secret.to_owned()));
        }
        let [ca_file, cert_file, key_file] =
            ["ETCDCTL_CACERT", "ETCDCTL_CERT", "ETCDCTL_KEY"].map(|name| get(name).map(PathBuf::from));
        EtcdOptions { ca_file, cert_file, key_file, user, password }
    }

    /// The user and the password, if there is a login.
    pub(super) fn login(&self) -> Result<Option<(String, String)>, String> {
        match (&self.user, &self.password) {
            (None, None) => Ok(None),
            (Some(user), Some(password)) => Ok(Some((user.clone(), password.clone()))),
            _ => Err("a login needs a user and a password: set ETCDCTL_USER and ETCDCTL_PASSWORD".to_owned()),
        }
    }

    /// The member at `url`, with its TLS settings. Without a scheme, a certificate file means TLS.
    pub(super) fn endpoint(&self, url: &str) -> Result<Endpoint, String> {
        let scheme = if self.ca_file.is_some() || self.cert_file.is_some() { "https" } else { "http" };
        let (scheme, host) = url.split_once("://").unwrap_or((scheme, url));
        let endpoint = Endpoint::from_shared(format!("{scheme}://{host}")).ok();
        match (scheme, endpoint) {
            ("http", Some(endpoint)) => Ok(endpoint),
            ("https", Some(endpoint)) => {
                let verifier = Arc::new(self.verifier()?);
                let secured = endpoint.tls_config_with_verifier(self.identity()?, verifier);
                secured.map_err(|error| Failure::of(&error.into()).into_reason())
            }
            _ => Err("an etcd endpoint must be http://host:port or https://host:port".to_owned()),
        }
    }

    fn verifier(&self) -> Result<Verifier, String> {
        let mut verifier = Verifier::default();
        verifier.trust(match &self.ca_file {
            Some(path) => pem::certificates(path).map_err(|reason| unreadable(path, &reason))?,
            None => rustls_native_certs::load_native_certs().certs,
        });
        Ok(verifier)
    }

    fn identity(&self) -> Result<TlsOptions, String> {
        match (&self.cert_file, &self.key_file) {
            (None, None) => Ok(TlsOptions::new()),
            (Some(cert), Some(key)) => {
                let cert =
                    pem::checked(cert, pem::certificates).map_err(|reason| unreadable(cert, &reason))?;
                let key = pem::checked(key, pem::private_key).map_err(|reason| unreadable(key, &reason))?;
                Ok(TlsOptions::new().identity(Identity::from_pem(cert, key)))
            }
            _ => Err("a client certificate needs its key: set both ETCDCTL_CERT and ETCDCTL_KEY".to_owned()),
        }
    }
}

fn unreadable(path: &Path, reason: &str) -> String {
    redact::text(&format!("cannot read {}: {reason}", path.display()))
}

impl fmt::Debug for EtcdOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("EtcdOptions")
            .field("ca_file", &self.ca_file)
            .field("cert_file", &self.cert_file)
            .field("key_file", &self.key_file)
            .field("user", &self.user)
            .finish_non_exhaustive()
    }
}
