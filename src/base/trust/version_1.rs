//! Lets webpki check certificates of X.509 version 1.
//!
//! `openssl x509 -req` made such certificates before OpenSSL 3.2, unless it was given extensions, and rqlite accepts
//! them. webpki parses only version 3. But a certificate of version 1 differs from one of version 3 without extensions
//! only in the version field.
//!
//! That field is therefore inserted before webpki sees the certificate ([`as_version_3`]), and removed again when the
//! issuer's signature is verified ([`EitherVersion`]). webpki still makes all decisions about the chain, the validity,
//! names and usage. Because it has no extensions, such a certificate can't sign others, and has no host names.

use std::borrow::Cow;

use tokio_rustls::rustls::pki_types::{
    AlgorithmIdentifier, CertificateDer, InvalidSignature, SignatureVerificationAlgorithm,
};
use x509_parser::asn1_rs::{FromDer, Sequence, ToDer};

/// The field with which the signed part of a certificate of version 3 begins, in DER.
const VERSION_3: &[u8] = &[0xa0, 0x03, 0x02, 0x01, 0x02];

/// The DER tag of an integer. In version 1, the signed part begins with an integer, the serial number.
const INTEGER: u8 = 0x02;

/// Returns `certificate` in a form that webpki parses. Only a certificate of version 1 is changed.
pub fn as_version_3<'a>(certificate: &'a CertificateDer<'_>) -> CertificateDer<'a> {
    let convert = || {
        let (after, whole) = Sequence::from_der(certificate).ok()?;
        let (signature, signed) = Sequence::from_der(&whole.content).ok()?;
        if !after.is_empty() || signed.content.first() != Some(&INTEGER) {
            return None;
        }
        sequence(&[&sequence(&[VERSION_3, &signed.content])?, signature])
    };
    convert().map_or_else(|| CertificateDer::from(&certificate[..]), CertificateDer::from)
}

/// Verifies the signature of a certificate, even if [`as_version_3`] has changed the certificate.
#[derive(Debug)]
pub(super) struct EitherVersion(pub &'static dyn SignatureVerificationAlgorithm);

impl SignatureVerificationAlgorithm for EitherVersion {
    fn verify_signature(&self, key: &[u8], signed: &[u8], signature: &[u8]) -> Result<(), InvalidSignature> {
        self.0.verify_signature(key, signed, signature).or_else(|invalid| {
            let original = without_version(signed).ok_or(invalid)?;
            self.0.verify_signature(key, &original, signature)
        })
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.0.public_key_alg_id()
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.0.signature_alg_id()
    }
}

/// Returns the signed part of a certificate as it was in version 1.
fn without_version(signed: &[u8]) -> Option<Vec<u8>> {
    let (_, signed) = Sequence::from_der(signed).ok()?;
    sequence(&[signed.content.strip_prefix(VERSION_3)?])
}

fn sequence(parts: &[&[u8]]) -> Option<Vec<u8>> {
    Sequence::new(Cow::Owned(parts.concat())).to_der_vec().ok()
}
