//! Mutual TLS. Each side checks that the other's certificate names the node that it claims to be.

use std::path::Path;
use std::sync::Arc;

use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use tokio_rustls::rustls::client::verify_server_name;
use tokio_rustls::rustls::crypto::{CryptoProvider, ring};
use tokio_rustls::rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use tokio_rustls::rustls::{self, ClientConfig, RootCertStore, ServerConfig};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use crate::config::PeerTlsConfig;
use crate::image::NodeId;
use crate::node::NodeError;

pub(crate) struct Tls {
    pub acceptor: TlsAcceptor,
    pub connector: TlsConnector,
}

pub(super) fn dns_name(node: NodeId) -> String {
    format!("node-{node}.thalweg")
}

pub(super) fn server_name(node: NodeId) -> Option<ServerName<'static>> {
    ServerName::try_from(dns_name(node)).ok()
}

pub(super) fn names_node(certificate: &CertificateDer<'_>, node: NodeId) -> bool {
    let both = ParsedCertificate::try_from(certificate).ok().zip(server_name(node));
    both.is_some_and(|(parsed, name)| verify_server_name(&parsed, &name).is_ok())
}

#[expect(deprecated, reason = "it lacks post-quantum key exchange; what has it is a large build in C")]
fn provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}

fn invalid(key: &'static str, file: &Path, reason: impl ToString) -> NodeError {
    NodeError::setting(key, file.display(), reason.to_string())
}

fn certificates(key: &'static str, file: &Path) -> Result<Vec<CertificateDer<'static>>, NodeError> {
    let found = CertificateDer::pem_file_iter(file).and_then(Iterator::collect::<Result<Vec<_>, _>>);
    match found.map_err(|error| invalid(key, file, error))? {
        found if found.is_empty() => Err(invalid(key, file, "contains no certificate in PEM format")),
        found => Ok(found),
    }
}

impl Tls {
    pub(crate) fn open(config: &PeerTlsConfig, node: NodeId) -> Result<Tls, NodeError> {
        let mut roots = RootCertStore::empty();
        for root in certificates("tls.ca", &config.ca)? {
            roots.add(root).map_err(|error| invalid("tls.ca", &config.ca, error))?;
        }
        let chain = certificates("tls.certificate", &config.certificate)?;
        if !names_node(&chain[0], node) {
            let reason = format!("is not that of node {node}: it lacks the DNS name {}", dns_name(node));
            return Err(invalid("tls.certificate", &config.certificate, reason));
        }
        let key = PrivateKeyDer::from_pem_file(&config.key);
        let key = key.map_err(|error| invalid("tls.key", &config.key, error))?;
        let (roots, provider) = (Arc::new(roots), provider());
        let verifier = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone()).build();
        let verifier = verifier.map_err(|error| invalid("tls.ca", &config.ca, error))?;
        let build = || {
            let server = ServerConfig::builder_with_provider(provider.clone())
                .with_protocol_versions(&[&rustls::version::TLS13])?
                .with_client_cert_verifier(verifier)
                .with_single_cert(chain.clone(), key.clone_key())?;
            let client = ClientConfig::builder_with_provider(provider)
                .with_protocol_versions(&[&rustls::version::TLS13])?
                .with_root_certificates(roots)
                .with_client_auth_cert(chain, key)?;
            Ok(Tls { acceptor: Arc::new(server).into(), connector: Arc::new(client).into() })
        };
        build().map_err(|error: rustls::Error| invalid("tls.key", &config.key, error))
    }
}
