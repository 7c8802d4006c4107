//! Verifies a broker's certificate as rustls does, but also accepts a trusted self-signed one that is marked
//! as a CA. That is what `openssl req -x509` makes, and Kafka's clients accept it.

use std::sync::Arc;

use rustls_pki_types::{CertificateDer, ServerName, SignatureVerificationAlgorithm, UnixTime};
use tokio_rustls::rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use tokio_rustls::rustls::client::{WebPkiServerVerifier, verify_server_name};
use tokio_rustls::rustls::server::ParsedCertificate;
use tokio_rustls::rustls::{CertificateError, DigitallySignedStruct, Error, SignatureScheme};
use x509_cert::Certificate;
use x509_cert::der::oid::db::rfc5280::ID_KP_SERVER_AUTH;
use x509_cert::der::{Decode, Encode};
use x509_cert::ext::pkix::ExtendedKeyUsage;

#[derive(Debug)]
pub(super) struct Verifier {
    pub standard: Arc<WebPkiServerVerifier>,
    pub trusted: Vec<CertificateDer<'static>>,
    pub algorithms: &'static [&'static dyn SignatureVerificationAlgorithm],
}

impl Verifier {
    /// What the standard verifier checks, apart from the name and the mark of a CA.
    fn check_self_signed(&self, der: &[u8], now: UnixTime) -> Result<(), CertificateError> {
        let malformed = |_| CertificateError::BadEncoding;
        let certificate = Certificate::from_der(der).map_err(malformed)?;
        let (fields, signature) = (certificate.tbs_certificate(), certificate.signature().raw_bytes());
        let key = fields.subject_public_key_info().subject_public_key.raw_bytes();
        let signed = fields.to_der().map_err(malformed)?;
        let usage = fields.get_extension::<ExtendedKeyUsage>().map_err(malformed)?;
        if !self.algorithms.iter().any(|it| it.verify_signature(key, &signed, signature).is_ok()) {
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
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        match self.standard.verify_server_cert(certificate, intermediates, name, ocsp_response, now) {
            // rustls has no variant for a CA's certificate in a server's place.
            Err(Error::InvalidCertificate(CertificateError::Other(_)))
                if self.trusted.iter().any(|it| it[..] == certificate[..]) =>
            {
                verify_server_name(&ParsedCertificate::try_from(certificate)?, name)?;
                self.check_self_signed(certificate, now)?;
                Ok(ServerCertVerified::assertion())
            }
            verdict => verdict,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.standard.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.standard.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.standard.supported_verify_schemes()
    }
}
