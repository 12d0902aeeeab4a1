//! The cryptography that TLS uses: that of ring, plus the variants of ECDSA that rqlite supports and ring doesn't.
//! Those are the curve P-521, and SHA-512 on the other curves.

use std::sync::{Arc, LazyLock};

use p521::ecdsa::signature::Signer as _;
use p521::ecdsa::signature::hazmat::PrehashVerifier;
use p521::ecdsa::{self, Signature, VerifyingKey};
use p521::pkcs8::DecodePrivateKey;
use sha2::{Digest, Sha256, Sha384, Sha512};
use tokio_rustls::rustls::crypto::{CryptoProvider, KeyProvider, WebPkiSupportedAlgorithms, ring};
use tokio_rustls::rustls::pki_types::{
    AlgorithmIdentifier, InvalidSignature, PrivateKeyDer, SignatureVerificationAlgorithm, SubjectPublicKeyInfoDer,
    alg_id,
};
use tokio_rustls::rustls::sign::{Signer, SigningKey, public_key_to_spki};
use tokio_rustls::rustls::{Error, SignatureAlgorithm, SignatureScheme};

use super::version_1::EitherVersion;

/// What to do about a key that neither ring nor `p521` accepts.
const UNSUPPORTED_KEY: &str = "the private key isn't supported: it must be RSA with 2048, 3072 or 4096 bits, two primes and an exponent of at \
                               least 65537, or ECDSA on P-256, P-384 or P-521 with its public part, or Ed25519; make a new one with \
                               `openssl req -newkey rsa:2048 -nodes -keyout new.key -out new.csr`, and have new.csr signed";

type Algorithm = &'static dyn SignatureVerificationAlgorithm;

/// Returns the cryptography that TLS uses.
pub fn provider() -> Arc<CryptoProvider> {
    static PROVIDER: LazyLock<Arc<CryptoProvider>> = LazyLock::new(|| {
        let ring = ring_provider();
        let signature_verification_algorithms = algorithms(ring.signature_verification_algorithms);
        Arc::new(CryptoProvider { signature_verification_algorithms, key_provider: &Keys, ..ring })
    });
    PROVIDER.clone()
}

fn ring_provider() -> CryptoProvider {
    #[allow(deprecated, reason = "deprecated because it lacks post-quantum key exchange; see Cargo.toml")]
    ring::default_provider()
}

/// Adds the missing algorithms to those of ring. rustls needs `'static` lists, which are leaked here, so this must be
/// called only once.
fn algorithms(ring: WebPkiSupportedAlgorithms) -> WebPkiSupportedAlgorithms {
    const MORE: [Algorithm; 5] = [
        &Ecdsa(Curve::P521, Hash::Sha512),
        &Ecdsa(Curve::P521, Hash::Sha384),
        &Ecdsa(Curve::P521, Hash::Sha256),
        &Ecdsa(Curve::P384, Hash::Sha512),
        &Ecdsa(Curve::P256, Hash::Sha512),
    ];
    let for_certificates =
        ring.all.iter().chain(&MORE).map(|one| &*Box::leak(Box::new(EitherVersion(*one))) as Algorithm);
    // In TLS 1.2, an ECDSA scheme names only the hash, and the key may be on any curve. TLS 1.3 uses only the first
    // algorithm in a scheme's list.
    let on_all_curves = |(scheme, known): (SignatureScheme, &[Algorithm])| {
        let more = MORE.iter().filter(|one| one.signature_alg_id() == known[0].signature_alg_id());
        (scheme, &*Vec::from_iter(known.iter().chain(more).copied()).leak())
    };
    let for_handshakes =
        ring.mapping.iter().copied().chain([(SignatureScheme::ECDSA_NISTP521_SHA512, &MORE[..1])]).map(on_all_curves);
    WebPkiSupportedAlgorithms {
        all: Vec::from_iter(for_certificates).leak(),
        mapping: Vec::from_iter(for_handshakes).leak(),
    }
}

/// Verifies signatures by a key on this curve, over a hash of this kind.
#[derive(Debug)]
struct Ecdsa(Curve, Hash);

#[derive(Debug)]
enum Curve {
    P256,
    P384,
    P521,
}

#[derive(Debug)]
enum Hash {
    Sha256,
    Sha384,
    Sha512,
}

impl SignatureVerificationAlgorithm for Ecdsa {
    fn verify_signature(&self, key: &[u8], message: &[u8], signature: &[u8]) -> Result<(), InvalidSignature> {
        let hash = match self.1 {
            Hash::Sha256 => Sha256::digest(message).to_vec(),
            Hash::Sha384 => Sha384::digest(message).to_vec(),
            Hash::Sha512 => Sha512::digest(message).to_vec(),
        };
        let verify = || match self.0 {
            Curve::P256 => p256::ecdsa::VerifyingKey::from_sec1_bytes(key)?
                .verify_prehash(&hash, &p256::ecdsa::Signature::from_der(signature)?),
            Curve::P384 => p384::ecdsa::VerifyingKey::from_sec1_bytes(key)?
                .verify_prehash(&hash, &p384::ecdsa::Signature::from_der(signature)?),
            Curve::P521 => VerifyingKey::from_sec1_bytes(key)?.verify_prehash(&hash, &Signature::from_der(signature)?),
        };
        verify().map_err(|_| InvalidSignature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        match self.0 {
            Curve::P256 => alg_id::ECDSA_P256,
            Curve::P384 => alg_id::ECDSA_P384,
            Curve::P521 => alg_id::ECDSA_P521,
        }
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        match self.1 {
            Hash::Sha256 => alg_id::ECDSA_SHA256,
            Hash::Sha384 => alg_id::ECDSA_SHA384,
            Hash::Sha512 => alg_id::ECDSA_SHA512,
        }
    }
}

/// Loads private keys.
#[derive(Debug)]
struct Keys;

impl KeyProvider for Keys {
    fn load_private_key(&self, key: PrivateKeyDer<'static>) -> Result<Arc<dyn SigningKey>, Error> {
        if let Ok(loaded) = ring_provider().key_provider.load_private_key(key.clone_key()) {
            return Ok(loaded);
        }
        let secret = match &key {
            PrivateKeyDer::Pkcs8(key) => p521::SecretKey::from_pkcs8_der(key.secret_pkcs8_der()).ok(),
            PrivateKeyDer::Sec1(key) => p521::SecretKey::from_sec1_der(key.secret_sec1_der()).ok(),
            _ => None,
        };
        Ok(Arc::new(P521Key(secret.ok_or_else(|| Error::General(UNSUPPORTED_KEY.into()))?.into())))
    }
}

#[derive(Clone, Debug)]
struct P521Key(ecdsa::SigningKey);

impl SigningKey for P521Key {
    fn choose_scheme(&self, offered: &[SignatureScheme]) -> Option<Box<dyn Signer>> {
        offered.contains(&self.scheme()).then(|| Box::new(self.clone()) as Box<dyn Signer>)
    }

    fn public_key(&self) -> Option<SubjectPublicKeyInfoDer<'_>> {
        Some(public_key_to_spki(&alg_id::ECDSA_P521, self.0.verifying_key().to_sec1_point(false)))
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        SignatureAlgorithm::ECDSA
    }
}

impl Signer for P521Key {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, Error> {
        let signature: Signature = self.0.try_sign(message).map_err(|error| Error::General(error.to_string()))?;
        Ok(signature.to_der().as_bytes().to_vec())
    }

    fn scheme(&self) -> SignatureScheme {
        SignatureScheme::ECDSA_NISTP521_SHA512
    }
}
