//! Verifies a server's certificate as rustls does, but also accepts a trusted self-signed one that is marked
//! as a CA. That is what `openssl req -x509` makes, and the clients of Kafka, etcd and the clouds accept it.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WantsClientCert, verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{self, CryptoProvider, WebPkiSupportedAlgorithms, ring};
use rustls::server::ParsedCertificate;
use rustls::{
    CertificateError, ClientConfig, ConfigBuilder, DigitallySignedStruct, Error, RootCertStore,
    SignatureScheme,
};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};
use x509_cert::Certificate;
use x509_cert::der::oid::db::rfc5280::ID_KP_SERVER_AUTH;
use x509_cert::der::{Decode, Encode};
use x509_cert::ext::pkix::ExtendedKeyUsage;

/// The certificates that a client trusts.
#[derive(Debug)]
pub struct Verifier {
    roots: RootCertStore,
    trusted: Vec<CertificateDer<'static>>,
    algorithms: WebPkiSupportedAlgorithms,
}

/// The cryptography provider. It is named explicitly, because the program may link a second one.
#[expect(deprecated, reason = "it lacks post-quantum key exchange; what has it is a large build in C")]
fn provider() -> CryptoProvider {
    ring::default_provider()
}

impl Default for Verifier {
    fn default() -> Verifier {
        let algorithms = provider().signature_verification_algorithms;
        Verifier { roots: RootCertStore::empty(), trusted: Vec::new(), algorithms }
    }
}

impl Verifier {
    /// Trusts the valid ones of these certificates too, and returns their number.
    pub fn trust(&mut self, certificates: Vec<CertificateDer<'static>>) -> usize {
        let (valid, _) = self.roots.add_parsable_certificates(certificates.iter().cloned());
        self.trusted.extend(certificates);
        valid
    }

    /// The settings of a client that uses this verifier.
    pub fn into_config(self) -> ConfigBuilder<ClientConfig, WantsClientCert> {
        ClientConfig::builder_with_provider(Arc::new(provider()))
            .with_safe_default_protocol_versions()
            .expect("ring knows TLS 1.2 and 1.3")
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(self))
    }

    /// What the standard verifier checks, apart from the name and the mark of a CA.
    fn check_self_signed(&self, der: &[u8], now: UnixTime) -> Result<(), CertificateError> {
        let malformed = |_| CertificateError::BadEncoding;
        let certificate = Certificate::from_der(der).map_err(malformed)?;
        let (fields, signature) = (certificate.tbs_certificate(), certificate.signature().raw_bytes());
        let key = fields.subject_public_key_info().subject_public_key.raw_bytes();
        let signed = fields.to_der().map_err(malformed)?;
        let usage = fields.get_extension::<ExtendedKeyUsage>().map_err(malformed)?;
        if !self.algorithms.all.iter().any(|it| it.verify_signature(key, &signed, signature).is_ok()) {
            Err(CertificateError::BadSignature)
        } else if now.as_secs() < fields.validity().not_before.to_unix_duration().as_secs() {
            Err(CertificateError::NotValidYet)
        } else if now.as_secs() > fields.validity().not_after.to_unix_duration().as_secs() {
            Err(CertificateError::Expired)
        } else if usage.is_some_and(|(_, purposes)| !purposes.0.contains(&ID_KP_SERVER_AUTH)) {
            Err(CertificateError::InvalidPurpose)
        } else {
            Ok(())
        }
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let (parsed, algorithms) = (ParsedCertificate::try_from(certificate)?, self.algorithms.all);
        match verify_server_cert_signed_by_trust_anchor(&parsed, &self.roots, intermediates, now, algorithms)
        {
            // rustls has no variant for a CA's certificate in a server's place.
            Err(Error::InvalidCertificate(CertificateError::Other(_)))
                if self.trusted.iter().any(|it| it[..] == certificate[..]) =>
            {
                self.check_self_signed(certificate, now)?;
            }
            verdict => verdict?,
        }
        verify_server_name(&parsed, name)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        crypto::verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        crypto::verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
