//! TLS for a listener: its certificate, read again when it is renewed, and what clients' certificates say.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use rustls_pki_types::CertificateDer;
use thalweg_cluster::peer::Reloading;
use thalweg_io::mutex::lock;
use thalweg_remote::internal::{pem, redact};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::crypto::{CryptoProvider, ring};
use tokio_rustls::rustls::server::WebPkiClientVerifier;
use tokio_rustls::rustls::{self, RootCertStore, ServerConfig};

use crate::config::TlsConfig;

/// Why a listener cannot use TLS.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// A file is missing, or lacks the expected PEM section.
    #[error("tls.{key}={file:?}: {reason}")]
    File {
        /// Which setting names it.
        key: &'static str,
        /// The file.
        file: PathBuf,
        /// What is wrong with it.
        reason: String,
    },
    /// The certificate is unusable, or does not match the key.
    #[error(
        "cannot use tls.certificate={certificate:?} with tls.key={key:?}: {source}{}",
        version_hint(.source)
    )]
    Pair {
        /// The certificate.
        certificate: PathBuf,
        /// The key.
        key: PathBuf,
        /// What is wrong with them.
        source: rustls::Error,
    },
}

/// TLS of one listener.
pub struct Tls {
    config: TlsConfig,
    loaded: Mutex<Reloading<TlsAcceptor>>,
}

impl Tls {
    /// Reads the files of a listener.
    ///
    /// # Errors
    /// [`TlsError`].
    pub(crate) fn open(config: &TlsConfig) -> Result<Tls, TlsError> {
        let files = [&config.certificate, &config.key].into_iter().chain(&config.client_ca);
        let loaded = Reloading::new(files.cloned().collect(), || acceptor(config))?;
        Ok(Tls { config: config.clone(), loaded: Mutex::new(loaded) })
    }

    /// The acceptor for the next connection. Changed files are reloaded within a few seconds. If they are
    /// invalid, the previous ones stay in use and the log says why.
    #[must_use]
    pub(crate) fn acceptor(&self) -> TlsAcceptor {
        lock(&self.loaded).get(|| acceptor(&self.config))
    }
}

fn acceptor(config: &TlsConfig) -> Result<TlsAcceptor, TlsError> {
    let certificates = certificates("certificate", &config.certificate)?;
    let key = pem::private_key(&config.key).map_err(|reason| unreadable("key", &config.key, reason))?;
    let provider = provider();
    let builder = ServerConfig::builder_with_provider(provider.clone());
    let pair =
        |source| TlsError::Pair { certificate: config.certificate.clone(), key: config.key.clone(), source };
    let builder = builder.with_safe_default_protocol_versions().map_err(pair)?;
    let builder = match &config.client_ca {
        Some(file) => builder.with_client_cert_verifier(verifier(file, provider)?),
        None => builder.with_no_client_auth(),
    };
    let server = builder.with_single_cert(certificates, key).map_err(pair)?;
    Ok(TlsAcceptor::from(Arc::new(server)))
}

/// Chosen explicitly, because rustls has no default if a program links two providers.
#[expect(deprecated, reason = "it lacks post-quantum key exchange; what has it is a large build in C")]
fn provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}

fn verifier(
    file: &Path,
    provider: Arc<CryptoProvider>,
) -> Result<Arc<dyn rustls::server::danger::ClientCertVerifier>, TlsError> {
    let refused = |reason| unreadable("client_ca", file, reason);
    let mut roots = RootCertStore::empty();
    for root in certificates("client_ca", file)? {
        roots.add(root).map_err(|error| refused(error.to_string()))?;
    }
    let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider);
    verifier.build().map_err(|error| refused(error.to_string()))
}

fn certificates(key: &'static str, file: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    pem::certificates(file).map_err(|reason| unreadable(key, file, reason))
}

/// Kafka takes the key itself as a setting, so `file` may be one.
fn unreadable(key: &'static str, file: &Path, reason: String) -> TlsError {
    TlsError::File {
        key,
        file: file.to_str().map_or(file.to_owned(), |name| redact::text(name).into()),
        reason,
    }
}

/// What to append to an error of rustls, which has no variant for a certificate's version.
pub(crate) fn version_hint(error: &impl ToString) -> &'static str {
    if !error.to_string().contains("UnsupportedCertVersion") {
        return "";
    }
    "; X.509 version 1 is not supported: issue the certificate again with an extension, such as \
     subjectAltName, which makes it version 3"
}

#[cfg(test)]
mod tests;
