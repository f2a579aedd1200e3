//! Keys in whichever PEM others have written them. Go's programs and OpenSSL write RSA as PKCS #1 and ECDSA as SEC 1; our
//! libraries read PKCS #8 (RFC 5208), which is the same bytes behind the name of their algorithm.

use rcgen::{KeyPair, PublicKeyData as _};
use rustls_pki_types::pem::PemObject as _;
use rustls_pki_types::{CertificateDer, PrivateKeyDer, SubjectPublicKeyInfoDer};
use yasna::models::ObjectIdentifier;

use crate::Error;

const RSA: &[u64] = &[1, 2, 840, 113_549, 1, 1, 1];
const ECDSA: &[u64] = &[1, 2, 840, 10_045, 2, 1];
/// P-256 and P-384.
const CURVES: [&[u64]; 2] = [&[1, 2, 840, 10_045, 3, 1, 7], &[1, 3, 132, 0, 34]];

/// The first private key of a file, as PKCS #8 in PEM.
pub fn pkcs8(pem: &[u8]) -> Result<String, Error> {
    private(pem).map(|key| key.serialize_pem())
}

/// The `SubjectPublicKeyInfo` of each public key, certificate and private key of a file.
pub fn public(pem: &[u8]) -> Result<Vec<Vec<u8>>, Error> {
    let of_certificate = |der: CertificateDer<'_>| {
        x509_parser::parse_x509_certificate(&der).ok().map(|(_, parsed)| parsed.public_key().raw.to_vec())
    };
    let bare = SubjectPublicKeyInfoDer::pem_slice_iter(pem).map(|der| Some(der.ok()?.to_vec()));
    let certified = CertificateDer::pem_slice_iter(pem).map(|der| of_certificate(der.ok()?));
    let paired = PrivateKeyDer::pem_slice_iter(pem).map(|der| Some(pair(&der.ok()?)?.subject_public_key_info()));
    let all: Option<Vec<_>> = bare.chain(certified).chain(paired).collect();
    all.filter(|all| !all.is_empty()).ok_or(Error::Key)
}

pub(crate) fn private(pem: &[u8]) -> Result<KeyPair, Error> {
    PrivateKeyDer::from_pem_slice(pem).ok().as_ref().and_then(pair).ok_or(Error::Key)
}

fn pair(key: &PrivateKeyDer<'_>) -> Option<KeyPair> {
    match key {
        PrivateKeyDer::Pkcs1(_) => named(RSA, None, key.secret_der()),
        PrivateKeyDer::Sec1(_) => CURVES.iter().find_map(|curve| named(ECDSA, Some(curve), key.secret_der())),
        _ => KeyPair::try_from(key).ok(),
    }
}

fn named(algorithm: &[u64], curve: Option<&[u64]>, key: &[u8]) -> Option<KeyPair> {
    let der = yasna::construct_der(|out| {
        out.write_sequence(|out| {
            out.next().write_u8(0);
            out.next().write_sequence(|out| {
                out.next().write_oid(&ObjectIdentifier::from_slice(algorithm));
                match curve {
                    Some(curve) => out.next().write_oid(&ObjectIdentifier::from_slice(curve)),
                    None => out.next().write_null(),
                }
            });
            out.next().write_bytes(key);
        });
    });
    KeyPair::try_from(der).ok()
}
