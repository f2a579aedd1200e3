//! Extends rustls's `ring` provider with keys that Go accepts: P-521, and ECDSA keys without their public point.

use std::sync::{Arc, LazyLock};

use pki::key::PrivateKey;
use rcgen::PublicKeyData as _;
use ring::digest;
use rustls::crypto::ring::sign::any_supported_type;
use rustls::crypto::{CryptoProvider, KeyProvider, WebPkiSupportedAlgorithms};
use rustls::pki_types::{
    AlgorithmIdentifier, InvalidSignature, PrivateKeyDer, SignatureVerificationAlgorithm, SubjectPublicKeyInfoDer,
    alg_id,
};
use rustls::sign::{Signer, SigningKey};
use rustls::{Error, SignatureAlgorithm, SignatureScheme};

const SCHEME: SignatureScheme = SignatureScheme::ECDSA_NISTP521_SHA512;

/// The first entry verifies handshakes. Certificates can use any of them.
static VERIFIERS: [&dyn SignatureVerificationAlgorithm; 3] = [
    &P521Verifier(alg_id::ECDSA_SHA512, &digest::SHA512),
    &P521Verifier(alg_id::ECDSA_SHA384, &digest::SHA384),
    &P521Verifier(alg_id::ECDSA_SHA256, &digest::SHA256),
];

pub(crate) static PROVIDER: LazyLock<CryptoProvider> = LazyLock::new(|| {
    #[expect(deprecated, reason = "only aws-lc-rs has post-quantum key exchange, and deny.toml allows only ring")]
    let base = rustls::crypto::ring::default_provider();
    let WebPkiSupportedAlgorithms { all, mapping } = base.signature_verification_algorithms;
    let signature_verification_algorithms = WebPkiSupportedAlgorithms {
        all: [all, &VERIFIERS[..]].concat().leak(),
        mapping: Vec::from_iter(mapping.iter().copied().chain([(SCHEME, &VERIFIERS[..1])])).leak(),
    };
    CryptoProvider { signature_verification_algorithms, key_provider: &PrivateKeyLoader, ..base }
});

#[derive(Debug)]
struct P521Verifier(AlgorithmIdentifier, &'static digest::Algorithm);

impl SignatureVerificationAlgorithm for P521Verifier {
    fn verify_signature(&self, key: &[u8], message: &[u8], signature: &[u8]) -> Result<(), InvalidSignature> {
        if pki::signature::verify_p521(key, self.1, message, signature) { Ok(()) } else { Err(InvalidSignature) }
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        alg_id::ECDSA_P521
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.0
    }
}

#[derive(Debug)]
struct PrivateKeyLoader;

impl KeyProvider for PrivateKeyLoader {
    fn load_private_key(&self, der: PrivateKeyDer<'static>) -> Result<Arc<dyn SigningKey>, Error> {
        let key = match any_supported_type(&der) {
            Ok(key) => return Ok(key),
            Err(error) => PrivateKey::from_der(der.secret_der()).ok_or(error)?,
        };
        if key.is_p521() {
            return Ok(Arc::new(P521Key(Arc::new(key))));
        }
        any_supported_type(&PrivateKeyDer::Pkcs8(key.pkcs8().into()))
    }
}

#[derive(Clone, Debug)]
struct P521Key(Arc<PrivateKey>);

impl SigningKey for P521Key {
    fn choose_scheme(&self, offered: &[SignatureScheme]) -> Option<Box<dyn Signer>> {
        if offered.contains(&SCHEME) { Some(Box::new(self.clone())) } else { None }
    }

    fn public_key(&self) -> Option<SubjectPublicKeyInfoDer<'_>> {
        Some(self.0.subject_public_key_info().into())
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        SignatureAlgorithm::ECDSA
    }
}

impl Signer for P521Key {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, Error> {
        rcgen::SigningKey::sign(&*self.0, message).map_err(|error| Error::General(error.to_string()))
    }

    fn scheme(&self) -> SignatureScheme {
        SCHEME
    }
}
