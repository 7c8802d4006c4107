//! Mutual TLS. Each side checks that the other's certificate names the node that it claims to be.

use std::path::Path;
use std::sync::{Arc, Mutex};

use rustls_pki_types::{CertificateDer, ServerName, UnixTime};
use thalweg_io::mutex::lock;
use thalweg_remote::internal::pem;
use tokio_rustls::rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use tokio_rustls::rustls::client::{
    Resumption, verify_server_cert_signed_by_trust_anchor, verify_server_name,
};
use tokio_rustls::rustls::crypto::{self, CryptoProvider, WebPkiSupportedAlgorithms, ring};
use tokio_rustls::rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use tokio_rustls::rustls::{
    self, ClientConfig, DigitallySignedStruct, RootCertStore, ServerConfig, SignatureScheme,
};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use crate::config::PeerTlsConfig;
use crate::error::NodeError;
use crate::image::NodeId;
use crate::peer::Reloading;

pub(crate) struct Tls {
    config: PeerTlsConfig,
    node: NodeId,
    loaded: Mutex<Reloading<Loaded>>,
}

#[derive(Clone)]
pub(super) struct Loaded {
    pub acceptor: TlsAcceptor,
    pub connector: TlsConnector,
}

pub(super) fn dns_name(node: NodeId) -> String {
    format!("node-{node}.thalweg")
}

fn server_name(node: NodeId) -> Option<ServerName<'static>> {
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
    pem::certificates(file).map_err(|reason| invalid(key, file, reason))
}

impl Tls {
    pub(crate) fn open(config: &PeerTlsConfig, node: NodeId) -> Result<Tls, NodeError> {
        let files = vec![config.certificate.clone(), config.key.clone(), config.ca.clone()];
        let loaded = Reloading::new(files, || Loaded::read(config, node))?;
        if config.optional {
            tracing::warn!("cluster.tls.optional is set, so nodes without a certificate are accepted");
        }
        Ok(Tls { config: config.clone(), node, loaded: Mutex::new(loaded) })
    }

    pub(super) fn is_optional(&self) -> bool {
        self.config.optional
    }

    /// What the next connection uses.
    pub(super) fn current(&self) -> Loaded {
        lock(&self.loaded).get(|| Loaded::read(&self.config, self.node))
    }
}

impl Loaded {
    fn read(config: &PeerTlsConfig, node: NodeId) -> Result<Loaded, NodeError> {
        let mut roots = RootCertStore::empty();
        for root in certificates("tls.ca", &config.ca)? {
            roots.add(root).map_err(|error| invalid("tls.ca", &config.ca, error))?;
        }
        let chain = certificates("tls.certificate", &config.certificate)?;
        if !names_node(&chain[0], node) {
            let reason = format!("is not that of node {node}: it lacks the DNS name {}", dns_name(node));
            return Err(invalid("tls.certificate", &config.certificate, reason));
        }
        let key = pem::private_key(&config.key).map_err(|reason| invalid("tls.key", &config.key, reason))?;
        let (roots, provider) = (Arc::new(roots), provider());
        let verifier = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone()).build();
        let verifier = verifier.map_err(|error| invalid("tls.ca", &config.ca, error))?;
        let build = || {
            let server = ServerConfig::builder_with_provider(provider.clone())
                .with_protocol_versions(&[&rustls::version::TLS13])?
                .with_client_cert_verifier(verifier)
                .with_single_cert(chain.clone(), key.clone_key())?;
            let any_node = AnyNode { roots, algorithms: provider.signature_verification_algorithms };
            let mut client = ClientConfig::builder_with_provider(provider)
                .with_protocol_versions(&[&rustls::version::TLS13])?
                .dangerous()
                .with_custom_certificate_verifier(Arc::new(any_node))
                .with_client_auth_cert(chain, key)?;
            // A resumed session would outlive its certificate.
            client.resumption = Resumption::disabled();
            Ok(Loaded { acceptor: Arc::new(server).into(), connector: Arc::new(client).into() })
        };
        build().map_err(|error: rustls::Error| invalid("tls.key", &config.key, error))
    }
}

/// Verifies a server's certificate except for its name, because a caller learns a seed's id only from its
/// response. The transport checks the name of every peer with [`names_node`].
#[derive(Debug)]
struct AnyNode {
    roots: Arc<RootCertStore>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for AnyNode {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let parsed = ParsedCertificate::try_from(certificate)?;
        verify_server_cert_signed_by_trust_anchor(
            &parsed,
            &self.roots,
            intermediates,
            now,
            self.algorithms.all,
        )?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        crypto::verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        crypto::verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::{ClusterId, Member};
    use crate::net::TcpListener;
    use crate::peer::Authority;
    use crate::peer::discovery::{Announcement, Discovered};
    use crate::peer::transport::{Dialer, Purpose, Transport};

    fn write(dir: &Path, authority: &Authority, node: NodeId) -> PeerTlsConfig {
        let issued = authority.issue(node).unwrap();
        let files =
            [("ca", authority.certificate().unwrap()), ("pem", issued.certificate), ("key", issued.key)];
        let [ca, certificate, key] = files.map(|(name, pem)| {
            let path = dir.join(format!("{node}.{name}"));
            std::fs::write(&path, pem).unwrap();
            path
        });
        PeerTlsConfig { ca, certificate, key, optional: false }
    }

    fn transport(config: &PeerTlsConfig, node: NodeId) -> Arc<Transport> {
        let tls = Some(Tls::open(config, node).unwrap());
        Arc::new(Transport {
            node,
            directory: 1,
            tls,
            allow_plaintext: false,
            name: Default::default(),
            hosts: Default::default(),
        })
    }

    /// The errors of a greeting and of an announcement from `from` to a server that claims to be `node`.
    async fn errors(caller: &Arc<Transport>, from: NodeId, server: &Transport, node: NodeId) -> [String; 2] {
        let listener = TcpListener::bind(([127, 0, 0, 1], 0).into()).await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let accept = async || {
            let respond = |_| Ok(Discovered::Member { node, moved: Vec::new(), rival: None });
            loop {
                let _ =
                    server.accept(listener.accept().await.unwrap().0, |_| async { Ok(()) }, respond).await;
            }
        };
        let cluster = ClusterId { id: String::new(), founder: 1, generation: 0 };
        let dialer = Dialer { transport: caller.clone(), cluster, process: None };
        let addresses = Member::new("k:1", "w:1", "r:1");
        let own = Announcement { from, directory: 1, incarnation: 1, cluster: None, addresses, name: None };
        let calling = async {
            let greeted = dialer.dial(node, &address, Purpose::Requests).await.err();
            [greeted, caller.announce(&address, &own).await.err()]
        };
        let errors = tokio::select! { errors = calling => errors, never = accept() => never };
        errors.map(|error| error.map(|it| it.to_string()).unwrap_or_default())
    }

    #[tokio::test]
    async fn optional_tls_connects_to_nodes_with_and_without_it_and_still_checks_certificates() {
        let (dir, authority) = (tempfile::tempdir().unwrap(), Authority::generate().unwrap());
        let optional = |authority: &Authority, node| {
            transport(&PeerTlsConfig { optional: true, ..write(dir.path(), authority, node) }, node)
        };
        let plain = Arc::new(Transport {
            node: 1,
            directory: 1,
            tls: None,
            allow_plaintext: false,
            name: Default::default(),
            hosts: Default::default(),
        });
        let (between, required) = (optional(&authority, 2), transport(&write(dir.path(), &authority, 3), 3));
        let foreign = optional(&Authority::generate().unwrap(), 4);
        let pairs = [
            (&plain, &between, true),
            (&between, &required, true),
            (&plain, &required, false),
            (&between, &foreign, false),
        ];
        for (first, second, connects) in pairs {
            for (from, to) in [(first, second), (second, first)] {
                let errors = errors(from, from.node, to, to.node).await;
                assert!(errors.iter().all(|it| it.is_empty() == connects), "{}: {errors:?}", from.node);
            }
        }
        assert_eq!(errors(&between, 2, &required, 5).await, ["the certificate is not that of node 5"; 2]);
    }

    #[tokio::test]
    async fn both_sides_check_the_name_and_the_authority_and_reload_their_files() {
        let (dir, authority) = (tempfile::tempdir().unwrap(), Authority::generate().unwrap());
        let [one, two] = [1, 2].map(|node| transport(&write(dir.path(), &authority, node), node));
        assert_eq!(errors(&one, 1, &two, 2).await, ["", ""]);
        assert_eq!(errors(&one, 1, &two, 3).await, ["the certificate is not that of node 3"; 2]);
        assert_eq!(errors(&one, 4, &two, 2).await[1], "the certificate is not that of node 4");

        let next = Authority::generate().unwrap();
        let three = transport(&write(dir.path(), &next, 3), 3);
        assert!(errors(&one, 1, &three, 3).await.iter().all(|it| it.contains("invalid peer certificate")));
        write(dir.path(), &next, 1);
        let reloaded = async {
            while errors(&one, 1, &three, 3).await != ["", ""] {
                tokio::time::sleep(std::time::Duration::from_millis(500)).await;
            }
        };
        tokio::time::timeout(std::time::Duration::from_secs(300), reloaded).await.unwrap();
        assert_eq!(errors(&three, 3, &one, 1).await, ["", ""]);
    }
}
