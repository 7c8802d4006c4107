//! Makes the certificates for mutual TLS between nodes.

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer,
    KeyPair, KeyUsagePurpose,
};

use crate::image::NodeId;
use crate::peer::tls::dns_name;

/// Why a certificate could not be made.
#[derive(Debug, thiserror::Error)]
#[error("cannot make a certificate: {0}")]
pub struct CertificateError(rcgen::Error);

/// A cluster's certificate authority. Its certificates do not expire.
pub struct Authority(KeyPair);

/// A node's certificate and private key, in PEM format.
#[non_exhaustive]
pub struct NodeCertificate {
    /// The certificate.
    pub certificate: String,
    /// The key.
    pub key: String,
}

fn named(common_name: &str) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, common_name);
    params
}

fn authority_params() -> CertificateParams {
    let mut params = named("Thalweg cluster CA");
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    params
}

impl Authority {
    /// An authority with a new key.
    ///
    /// # Errors
    /// [`CertificateError`].
    pub fn generate() -> Result<Authority, CertificateError> {
        KeyPair::generate().map(Authority).map_err(CertificateError)
    }

    /// The authority whose [`key`](Self::key) this is.
    ///
    /// # Errors
    /// [`CertificateError`] if it is not a private key in PEM format.
    pub fn from_key(pem: &str) -> Result<Authority, CertificateError> {
        // The parser's error may quote the key.
        KeyPair::from_pem(pem)
            .map(Authority)
            .map_err(|_| CertificateError(rcgen::Error::CouldNotParseKeyPair))
    }

    /// Its private key, in PEM format.
    #[must_use]
    pub fn key(&self) -> String {
        self.0.serialize_pem()
    }

    /// Its certificate, in PEM format.
    ///
    /// # Errors
    /// [`CertificateError`].
    pub fn certificate(&self) -> Result<String, CertificateError> {
        Ok(authority_params().self_signed(&self.0).map_err(CertificateError)?.pem())
    }

    /// A certificate that names a node. It names no host, so the node can change its address.
    ///
    /// # Errors
    /// [`CertificateError`].
    pub fn issue(&self, node: NodeId) -> Result<NodeCertificate, CertificateError> {
        let issue = || {
            let (mut params, key) = (named(&dns_name(node)), KeyPair::generate()?);
            params.subject_alt_names = vec![rcgen::SanType::DnsName(dns_name(node).try_into()?)];
            params.extended_key_usages =
                vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
            let certificate = params.signed_by(&key, &Issuer::new(authority_params(), &self.0))?;
            Ok(NodeCertificate { certificate: certificate.pem(), key: key.serialize_pem() })
        };
        issue().map_err(CertificateError)
    }
}
