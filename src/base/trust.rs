//! Reads certificates, and decides which servers a client trusts. Both the server and the shell use this.

mod provider;
mod version_1;

use std::fmt::Display;
use std::io;
use std::sync::Arc;

use tokio_rustls::rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use tokio_rustls::rustls::client::{VerifierBuilderError, WebPkiServerVerifier, verify_server_name};
use tokio_rustls::rustls::crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature};
use tokio_rustls::rustls::pki_types::pem::{self, PemObject};
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use tokio_rustls::rustls::server::ParsedCertificate;
use tokio_rustls::rustls::sign::{CertifiedKey, SingleCertAndKey};
use tokio_rustls::rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, Error, InconsistentKeys, InvalidMessage, RootCertStore,
    SignatureScheme,
};
use x509_parser::prelude::{ASN1Time, FromDer, X509Certificate};

pub use provider::provider;
pub use version_1::as_version_3;

/// What to do about a certificate whose signature can't be verified here.
const UNSUPPORTED_SIGNATURE: &str = "the certificate is signed with SHA-1, or by an authority whose kind of key isn't supported, such as \
                                     P-224; sign it again with `openssl x509 -req -sha256 -in its.csr -CA ca.crt -CAkey ca.key`, by an \
                                     authority with an RSA key";

/// What to do about a certificate whose extensions webpki refuses. Go accepts more of them.
const UNSUPPORTED_EXTENSIONS: &str = "an extension of the certificate or of its authority forbids this use, or isn't supported: CA:TRUE in a \
                                      server's or client's own certificate, anyExtendedKeyUsage alone, a critical certificatePolicies, or \
                                      a constraint on other names than hosts and addresses. Make a plain one with `openssl x509 -req -in \
                                      its.csr -CA ca.crt -CAkey ca.key -extfile <(echo subjectAltName=DNS:HOST)`";

/// Certificates or keys can't be used. Where Go has the same error, the message is Go's.
#[derive(Debug, thiserror::Error)]
pub enum CertificatesError {
    #[error("tls: failed to find any PEM data in key input")]
    NoKey(#[source] pem::Error),
    #[error("tls: failed to find any PEM data in certificate input")]
    NoCertificate,
    #[error("tls: invalid certificate: {0}")]
    Pem(#[from] pem::Error),
    #[error("{}", describe(.0))]
    Tls(#[from] Error),
    #[error("{0}")]
    Verifier(#[from] VerifierBuilderError),
    /// `origin` names the file or the setting at fault.
    #[error("{source} ({origin})")]
    In { origin: String, source: Box<Self> },
}

impl CertificatesError {
    /// Adds the name of the file or the setting at fault.
    pub fn within(self, origin: impl Display) -> Self {
        Self::In { origin: origin.to_string(), source: Box::new(self) }
    }
}

/// A certificate chain and its private key.
pub struct Identity {
    pub chain: Vec<CertificateDer<'static>>,
    pub key: PrivateKeyDer<'static>,
}

impl Identity {
    /// Reads a certificate and a key, both in PEM.
    pub fn parse(certificate: &[u8], key: &[u8]) -> Result<Self, CertificatesError> {
        let key = PrivateKeyDer::from_pem_slice(key).map_err(CertificatesError::NoKey)?;
        Ok(Self { chain: certificates(certificate)?, key })
    }

    /// Like [`Identity::parse`], but an error names the origin of the certificate or the key, whichever is at fault.
    pub fn parse_from(
        certificate: &[u8],
        certificate_origin: impl Display,
        key: &[u8],
        key_origin: impl Display,
    ) -> Result<Self, CertificatesError> {
        Self::parse(certificate, key).map_err(|error| match error {
            CertificatesError::NoKey(_) => error.within(key_origin),
            _ => error.within(certificate_origin),
        })
    }

    /// Returns the resolver that presents this identity in handshakes. Fails if the key can't be used, or doesn't match
    /// the certificate.
    pub fn resolver(&self) -> Result<Arc<SingleCertAndKey>, Error> {
        let own = self.chain.iter().take(1).map(|certificate| as_version_3(certificate).into_owned()).collect();
        let checked = CertifiedKey::from_der(own, self.key.clone_key(), &provider())?;
        Ok(Arc::new(CertifiedKey::new(self.chain.clone(), checked.key).into()))
    }
}

/// Returns the certificates in a PEM file.
pub fn certificates(pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, CertificatesError> {
    let found = CertificateDer::pem_slice_iter(pem).collect::<Result<Vec<_>, _>>()?;
    if found.is_empty() { Err(CertificatesError::NoCertificate) } else { Ok(found) }
}

/// Returns the TLS configuration of a client. The client accepts a server whose certificate is in `trusted`, or is
/// signed by a certificate in `trusted`. With `no_verify` it accepts any server. It presents `identity` to servers that
/// ask for a client certificate.
pub fn client(
    trusted: Vec<CertificateDer<'static>>,
    no_verify: bool,
    identity: Option<Identity>,
) -> Result<ClientConfig, CertificatesError> {
    let servers = ServerVerifier::new(trusted, no_verify)?;
    let config = ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .expect("ring supports the default versions")
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(servers));
    match identity {
        Some(identity) => Ok(config.with_client_cert_resolver(identity.resolver()?)),
        None => Ok(config.with_no_client_auth()),
    }
}

/// Fails if a client that trusts `trusted` would refuse a server with the certificates in `chain`, whatever the
/// server's name.
pub fn check_server(
    trusted: Vec<CertificateDer<'static>>,
    chain: &[CertificateDer<'_>],
    now: UnixTime,
) -> Result<(), Error> {
    let (Ok(servers), Some((own, others))) = (ServerVerifier::new(trusted, false), chain.split_first()) else {
        return Ok(());
    };
    // The name is checked last, so an error about this dummy name means that all other checks have passed.
    let any = ServerName::IpAddress(std::net::Ipv4Addr::UNSPECIFIED.into());
    match servers.verify_server_cert(own, others, &any, &[], now) {
        Err(Error::InvalidCertificate(
            CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
        )) => Ok(()),
        verified => verified.map(drop),
    }
}

/// Returns `trusted` as a set of authorities. Certificates that can't be parsed are left out.
pub fn roots(trusted: &[CertificateDer<'static>]) -> RootCertStore {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(trusted.iter().cloned());
    roots
}

/// Returns a message for an error. If Go has the same error, the message is Go's.
pub fn describe(error: &Error) -> String {
    match error {
        Error::InconsistentKeys(InconsistentKeys::KeyMismatch) => "tls: private key does not match public key".into(),
        Error::InvalidCertificate(CertificateError::UnknownIssuer) => {
            format!("{error} (it isn't signed by a trusted authority)")
        }
        Error::InvalidCertificate(CertificateError::BadSignature) => format!(
            "{error} (it isn't signed by a trusted authority, or one of the two has an RSA key of fewer than 2048 bits; \
             `openssl req -newkey rsa:2048` makes a longer one)"
        ),
        Error::InvalidCertificate(
            CertificateError::UnsupportedSignatureAlgorithmContext { .. }
            | CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. },
        ) => UNSUPPORTED_SIGNATURE.into(),
        Error::InvalidCertificate(
            CertificateError::Other(_)
            | CertificateError::InvalidPurposeContext { .. }
            | CertificateError::UnhandledCriticalExtension,
        ) => format!("{error} ({UNSUPPORTED_EXTENSIONS})"),
        Error::InvalidMessage(InvalidMessage::InvalidContentType) => "the other side doesn't use TLS".into(),
        other => other.to_string(),
    }
}

/// Replaces the message of a handshake's error with that of [`describe`].
pub fn described(error: io::Error) -> io::Error {
    match error.get_ref().and_then(|inner| inner.downcast_ref()) {
        Some(inner) => io::Error::new(error.kind(), describe(inner)),
        None => error,
    }
}

/// Corrects the reason why a self-signed certificate is refused. webpki complains that it is a CA certificate before it
/// looks for the issuer. That is misleading, because such a certificate is accepted here if it is trusted. The real
/// reason is the unknown issuer.
pub fn refusal(certificate: &CertificateDer<'_>, error: Error) -> Error {
    let is_self_signed = || parsed(certificate).is_ok_and(|parsed| parsed.subject() == parsed.issuer());
    match error {
        Error::InvalidCertificate(CertificateError::Other(_)) if is_self_signed() => {
            CertificateError::UnknownIssuer.into()
        }
        other => other,
    }
}

/// Whether a certificate is valid at a time.
pub fn is_valid_at(certificate: &CertificateDer<'_>, time: UnixTime) -> Result<bool, Error> {
    let time = ASN1Time::from_timestamp(time.as_secs() as i64).map_err(|_| Error::General("invalid time".into()))?;
    Ok(parsed(certificate)?.validity().is_valid_at(time))
}

/// Returns the common names of a certificate's subject.
pub fn common_names(certificate: &CertificateDer<'_>) -> Result<Vec<String>, Error> {
    let parsed = parsed(certificate)?;
    Ok(parsed.subject().iter_common_name().filter_map(|name| name.as_str().ok()).map(String::from).collect())
}

fn parsed<'a>(certificate: &'a CertificateDer<'_>) -> Result<X509Certificate<'a>, Error> {
    let parsed = X509Certificate::from_der(certificate);
    parsed.map(|(_, parsed)| parsed).map_err(|_| Error::InvalidCertificate(CertificateError::BadEncoding))
}

/// Decides which certificates of servers are accepted.
#[derive(Debug)]
struct ServerVerifier {
    /// Checks certificates that an authority has signed. `None` if no authority is trusted, or if any certificate is
    /// accepted.
    signed: Option<Arc<WebPkiServerVerifier>>,
    trusted: Vec<CertificateDer<'static>>,
    no_verify: bool,
    provider: Arc<CryptoProvider>,
}

impl ServerVerifier {
    fn new(trusted: Vec<CertificateDer<'static>>, no_verify: bool) -> Result<Self, CertificatesError> {
        let provider = provider();
        let roots = roots(&trusted);
        let signed = if no_verify || roots.is_empty() {
            None
        } else {
            Some(WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider.clone()).build()?)
        };
        Ok(Self { signed, trusted, no_verify, provider })
    }
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        // Accept a certificate that is itself trusted without asking webpki, which refuses a server's certificate that
        // is also a CA certificate. `openssl req -x509` makes such certificates, and they work with rqlite.
        if self.no_verify
            || (self.trusted.iter().any(|one| one == certificate) && is_valid_for(certificate, name, now)?)
        {
            return Ok(ServerCertVerified::assertion());
        }
        match &self.signed {
            Some(signed) => signed
                .verify_server_cert(&as_version_3(certificate), chain, name, ocsp, now)
                .map_err(|error| refusal(certificate, error)),
            None => Err(Error::InvalidCertificate(CertificateError::UnknownIssuer)),
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(
            message,
            &as_version_3(certificate),
            signature,
            &self.provider.signature_verification_algorithms,
        )
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(
            message,
            &as_version_3(certificate),
            signature,
            &self.provider.signature_verification_algorithms,
        )
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}

/// Whether a trusted certificate is valid now and belongs to `name`.
fn is_valid_for(certificate: &CertificateDer<'_>, name: &ServerName<'_>, now: UnixTime) -> Result<bool, Error> {
    verify_server_name(&ParsedCertificate::try_from(&as_version_3(certificate))?, name)?;
    is_valid_at(certificate, now)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rcgen::{CertificateParams, KeyPair};

    use super::*;

    /// `openssl req -x509` makes certificates that sign themselves and may sign others. They work with rqlite.
    #[test]
    fn a_trusted_certificate_fits_its_names_while_it_is_valid() {
        let mut params = CertificateParams::new(vec!["example.com".into()]).unwrap();
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        params.not_before = rcgen::date_time_ymd(2020, 1, 1);
        params.not_after = rcgen::date_time_ymd(2030, 1, 1);
        let own = params.self_signed(&KeyPair::generate().unwrap()).unwrap().der().clone();
        let other = params.self_signed(&KeyPair::generate().unwrap()).unwrap().der().clone();
        let in_year = |year: u64| UnixTime::since_unix_epoch(Duration::from_secs((year - 1970) * 31_557_600));
        let check = |trusted: &CertificateDer<'static>, no_verify, name: &'static str, year| {
            let servers = ServerVerifier::new(vec![trusted.clone()], no_verify).unwrap();
            let name = ServerName::try_from(name).unwrap();
            servers.verify_server_cert(&own, &[], &name, &[], in_year(year)).is_ok()
        };
        assert!(check(&own, false, "example.com", 2025));
        assert!(!check(&own, false, "example.org", 2025));
        assert!(!check(&own, false, "example.com", 2031));
        assert!(!check(&other, false, "example.com", 2025));
        assert!(check(&other, true, "example.org", 2031));
    }
}
