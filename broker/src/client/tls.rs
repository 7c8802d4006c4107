//! TLS as a client speaks it.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use thalweg_remote::internal::pem;
use thalweg_remote::internal::tls::Verifier;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::client::WantsClientCert;
use tokio_rustls::rustls::{ClientConfig, ConfigBuilder};

use crate::security::version_hint;

/// Whom to believe.
#[derive(Clone)]
pub struct Tls(pub(super) TlsConnector);

impl std::fmt::Debug for Tls {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Tls")
    }
}

/// Why there is nobody to believe.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// A file with certificates or a key cannot be read or used.
    #[error("{}: {reason}", file.display())]
    Roots {
        /// The file.
        file: PathBuf,
        /// What is wrong.
        reason: String,
    },
    /// The host has no roots.
    #[error("no system CA certificates were found: {0}")]
    Host(String),
}

impl Tls {
    /// Trusts the roots in a PEM file or in a directory of such files, or those of this host.
    ///
    /// # Errors
    /// [`TlsError`] if there are none.
    pub fn new(roots: Option<&Path>) -> Result<Tls, TlsError> {
        Ok(Tls(TlsConnector::from(Arc::new(Tls::trusting(roots)?.with_no_client_auth()))))
    }

    /// As [`new`](Self::new), with a client certificate and its private key, which may be in one PEM file.
    ///
    /// # Errors
    /// [`TlsError`], also if the key is not that of the certificate.
    pub fn with_certificate(roots: Option<&Path>, certificate: &Path, key: &Path) -> Result<Tls, TlsError> {
        let wrong = |file: &Path, reason| TlsError::Roots { file: file.to_owned(), reason };
        let chain = pem::certificates(certificate).map_err(|reason| wrong(certificate, reason))?;
        let secret = pem::private_key(key).map_err(|reason| wrong(key, reason))?;
        let config = Tls::trusting(roots)?.with_client_auth_cert(chain, secret).map_err(|error| {
            let reason = explain(&error).unwrap_or_else(|| error.to_string());
            wrong(certificate, format!("cannot be used with the key in {}: {reason}", key.display()))
        })?;
        Ok(Tls(TlsConnector::from(Arc::new(config))))
    }

    fn trusting(roots: Option<&Path>) -> Result<ConfigBuilder<ClientConfig, WantsClientCert>, TlsError> {
        let mut verifier = Verifier::default();
        match roots {
            Some(path) => {
                let wrong = |reason: String| TlsError::Roots { file: path.to_owned(), reason };
                if path.is_dir() {
                    if verifier.trust(rustls_native_certs::load_certs_from_paths(None, Some(path)).certs) == 0
                    {
                        return Err(wrong(
                            "the directory has no readable certificate in PEM format".to_owned(),
                        ));
                    }
                } else {
                    let found = pem::certificates(path).map_err(wrong)?;
                    if found.len() != verifier.trust(found) {
                        return Err(wrong("it contains an invalid certificate".to_owned()));
                    }
                }
            }
            None => {
                let found = rustls_native_certs::load_native_certs();
                if verifier.trust(found.certs) == 0 {
                    let reasons: Vec<_> = found.errors.iter().map(|error| error.context).collect();
                    return Err(TlsError::Host(reasons.join("; ")));
                }
            }
        }
        Ok(verifier.into_config())
    }
}

/// Words for the usual faults of certificates that rustls has only as debug text.
pub(super) fn explain(error: &impl ToString) -> Option<String> {
    match version_hint(error) {
        "" => error.to_string().contains("CaUsedAsEndEntity").then(|| {
            "the broker's certificate is self-signed or a CA's, and is not itself trusted".to_owned()
        }),
        hint => Some(format!("the certificate is too old{hint}")),
    }
}
