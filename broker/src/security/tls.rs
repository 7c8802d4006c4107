//! TLS for a listener: its certificate, read again when it is renewed, and what clients' certificates say.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant, SystemTime};

use rustls_pki_types::pem::{self, PemObject};
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::crypto::{CryptoProvider, ring};
use tokio_rustls::rustls::server::WebPkiClientVerifier;
use tokio_rustls::rustls::{self, RootCertStore, ServerConfig, ServerConnection};
use x509_cert::Certificate;
use x509_cert::der::Decode;

use crate::config::TlsConfig;
use crate::session::Principal;

/// How often the files are looked at, while there are new connections.
const CHECK_EVERY: Duration = Duration::from_secs(5);

/// Why a listener can't speak TLS.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// A file is missing, or is no PEM of the kind it should be.
    #[error("tls.{key}={file:?}: {reason}")]
    File {
        /// Which setting names it.
        key: &'static str,
        /// The file.
        file: PathBuf,
        /// What is wrong with it.
        reason: String,
    },
    /// They can be read, and don't go together.
    #[error("cannot use tls.certificate={certificate:?} with tls.key={key:?}: {source}")]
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
    loaded: Mutex<Loaded>,
}

struct Loaded {
    acceptor: TlsAcceptor,
    /// The files when they were read.
    stamps: Vec<Stamp>,
    checked: Instant,
    /// Why newer files can't be used, as it was logged.
    trouble: Option<String>,
}

/// Changes whenever a file is written or replaced. None: there is none.
type Stamp = Option<(SystemTime, u64)>;

impl Tls {
    /// Reads the files of a listener.
    ///
    /// # Errors
    /// [`TlsError`].
    pub fn open(config: &TlsConfig) -> Result<Tls, TlsError> {
        // The stamps first: a file that changes while it is read is read again.
        let stamps = stamps(config);
        let acceptor = acceptor(config)?;
        let loaded = Loaded { acceptor, stamps, checked: Instant::now(), trouble: None };
        Ok(Tls { config: config.clone(), loaded: Mutex::new(loaded) })
    }

    /// What the next connection begins with: the certificate as it is in its file, a few seconds late at
    /// most. If new files can't be used the last good ones stay, and the log says why.
    #[must_use]
    pub fn acceptor(&self) -> TlsAcceptor {
        let mut loaded = self.loaded.lock().unwrap_or_else(PoisonError::into_inner);
        if loaded.checked.elapsed() >= CHECK_EVERY {
            loaded.checked = Instant::now();
            loaded.refresh(&self.config);
        }
        loaded.acceptor.clone()
    }
}

impl Loaded {
    /// Reads the files again if one has changed.
    fn refresh(&mut self, config: &TlsConfig) {
        let stamps = stamps(config);
        if stamps == self.stamps {
            return;
        }
        match acceptor(config) {
            Ok(acceptor) => {
                tracing::info!(certificate = ?config.certificate, "reloaded the TLS certificate");
                *self = Loaded { acceptor, stamps, checked: self.checked, trouble: None };
            }
            // Tried again at the next check: a certificate may be written before its key.
            Err(error) => {
                let trouble = Some(error.to_string());
                if trouble != self.trouble {
                    tracing::warn!(%error, "cannot load the new TLS certificate; still using the old one");
                    self.trouble = trouble;
                }
            }
        }
    }
}

fn stamps(config: &TlsConfig) -> Vec<Stamp> {
    let files = [Some(&config.certificate), Some(&config.key), config.client_roots.as_ref()];
    let stamp = |file: &PathBuf| fs::metadata(file).and_then(|meta| Ok((meta.modified()?, meta.len()))).ok();
    files.into_iter().flatten().map(stamp).collect()
}

fn acceptor(config: &TlsConfig) -> Result<TlsAcceptor, TlsError> {
    let certificates = certificates("certificate", &config.certificate)?;
    let key = PrivateKeyDer::from_pem_file(&config.key)
        .map_err(|error| unreadable("key", &config.key, "private key", &error))?;
    let provider = provider();
    let builder = ServerConfig::builder_with_provider(provider.clone());
    let pair =
        |source| TlsError::Pair { certificate: config.certificate.clone(), key: config.key.clone(), source };
    let builder = builder.with_safe_default_protocol_versions().map_err(pair)?;
    let builder = match &config.client_roots {
        Some(file) => builder.with_client_cert_verifier(verifier(file, provider)?),
        None => builder.with_no_client_auth(),
    };
    let server = builder.with_single_cert(certificates, key).map_err(pair)?;
    Ok(TlsAcceptor::from(Arc::new(server)))
}

/// The cryptography below TLS, by name: another part of the program may bring a second one.
#[expect(deprecated, reason = "it lacks post-quantum key exchange; what has it is a large build in C")]
fn provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}

fn verifier(
    file: &Path,
    provider: Arc<CryptoProvider>,
) -> Result<Arc<dyn rustls::server::danger::ClientCertVerifier>, TlsError> {
    let refused = |reason: String| TlsError::File { key: "client_roots", file: file.to_owned(), reason };
    let mut roots = RootCertStore::empty();
    for root in certificates("client_roots", file)? {
        roots.add(root).map_err(|error| refused(error.to_string()))?;
    }
    let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider);
    verifier.build().map_err(|error| refused(error.to_string()))
}

fn certificates(key: &'static str, file: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let refused = |error| unreadable(key, file, "certificate", &error);
    let found = CertificateDer::pem_file_iter(file).map_err(refused)?;
    let found = found.collect::<Result<Vec<_>, _>>().map_err(refused)?;
    if found.is_empty() { Err(refused(pem::Error::NoItemsFound)) } else { Ok(found) }
}

fn unreadable(key: &'static str, file: &Path, what: &str, error: &pem::Error) -> TlsError {
    let reason = match error {
        pem::Error::Io(error) => error.to_string(),
        pem::Error::NoItemsFound => format!("contains no {what} in PEM format (-----BEGIN ...)"),
        error => format!("invalid PEM: {error}"),
    };
    TlsError::File { key, file: file.to_owned(), reason }
}

/// Who a client's certificate says he is, if he has one: its subject, written as RFC 4514 has it, last part
/// first, as `User:CN=billing,O=Example`. Kafka's default does the same, but writes kinds of parts that
/// RFC 4514 has no name for by their number.
#[must_use]
pub fn certificate_principal(connection: &ServerConnection) -> Option<Principal> {
    let certificate = Certificate::from_der(connection.peer_certificates()?.first()?).ok()?;
    let subject = certificate.tbs_certificate().subject();
    (!subject.is_empty()).then(|| Principal::user(&subject.to_string()))
}

#[cfg(test)]
mod tests;
