//! Decides which certificates of clients are accepted.

use std::sync::Arc;

use tokio_rustls::rustls::client::danger::HandshakeSignatureValid;
use tokio_rustls::rustls::pki_types::{CertificateDer, UnixTime};
use tokio_rustls::rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use tokio_rustls::rustls::{DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};

use rqlite_base::trust::{as_version_3, common_names, is_valid_at, refusal};

/// Accepts certificates that one of the `trusted` certificates has signed, and also the `trusted` certificates
/// themselves.
#[derive(Debug)]
pub(crate) struct ClientVerifier {
    /// Checks certificates that an authority has signed.
    pub signed: Arc<dyn ClientCertVerifier>,
    pub trusted: Vec<CertificateDer<'static>>,
    /// The common name that a certificate must have.
    pub common_name: Option<String>,
}

impl ClientCertVerifier for ClientVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.signed.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let is_trusted = self.trusted.iter().any(|one| one == certificate) && is_valid_at(certificate, now)?;
        if !is_trusted {
            self.signed
                .verify_client_cert(&as_version_3(certificate), chain, now)
                .map_err(|error| refusal(certificate, error))?;
        }
        match &self.common_name {
            Some(wanted) if !common_names(certificate)?.contains(wanted) => {
                Err(Error::General(format!("client did not provide any valid certificate that matches CN {wanted:?}")))
            }
            _ => Ok(ClientCertVerified::assertion()),
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.signed.verify_tls12_signature(message, &as_version_3(certificate), signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.signed.verify_tls13_signature(message, &as_version_3(certificate), signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.signed.supported_verify_schemes()
    }
}
