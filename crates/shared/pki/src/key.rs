//! Generates keys, and reads them in the PEM encodings that Go and OpenSSL write: PKCS #1, SEC 1 and PKCS #8.

mod algorithm;
mod private;

use rcgen::PublicKeyData as _;
use x509_parser::pem::Pem;
use x509_parser::prelude::{FromDer as _, SubjectPublicKeyInfo};

pub use self::algorithm::Algorithm;
pub use self::private::PrivateKey;
use crate::error::Error;

/// Returns the first private key of a file as PKCS #8 in PEM. RSA keys need at least 2048 bits.
pub fn pkcs8(pem: &[u8]) -> Result<String, Error> {
    private_key(pem).map(|key| to_pem("PRIVATE KEY", key.pkcs8()))
}

/// Returns the `SubjectPublicKeyInfo` of each public key, certificate and private key of a file.
/// Like upstream, it ignores PEM labels and skips blocks that hold none of these.
pub fn public(pem: &[u8]) -> Result<Vec<Vec<u8>>, Error> {
    let public = |der: Vec<u8>| {
        if matches!(SubjectPublicKeyInfo::from_der(&der), Ok(([], _))) {
            return Some(der);
        }
        let certified = x509_parser::parse_x509_certificate(&der).map(|(_, parsed)| parsed.public_key().raw.to_vec());
        certified.ok().or_else(|| Some(PrivateKey::from_der(&der)?.subject_public_key_info()))
    };
    let all: Vec<_> = blocks(pem)?.into_iter().filter_map(public).collect();
    if all.is_empty() { Err(Error::Key) } else { Ok(all) }
}

/// Returns the first private key of a file, if it is strong enough for certificates.
pub(crate) fn private_key(pem: &[u8]) -> Result<PrivateKey, Error> {
    first_private(pem).and_then(|key| if key.is_weak() { Err(Error::Key) } else { Ok(key) })
}

pub(crate) fn first_private(pem: &[u8]) -> Result<PrivateKey, Error> {
    let text = encoding_rs::UTF_8.decode(pem).0;
    let mut blocks = Pem::iter_from_buffer(text.as_bytes()).map_while(Result::ok);
    blocks.find_map(|block| PrivateKey::from_der(&block.contents)).ok_or(Error::Key)
}

/// Fails on a truncated block, so that a half-written file is not mistaken for a shorter list of keys.
fn blocks(pem: &[u8]) -> Result<Vec<Vec<u8>>, Error> {
    let text = encoding_rs::UTF_8.decode(pem).0;
    Pem::iter_from_buffer(text.as_bytes()).map(|block| Ok(block.map_err(|_| Error::Key)?.contents)).collect()
}

pub(crate) fn to_pem(label: &str, der: &[u8]) -> String {
    use base64::Engine as _;
    let lines: String = der.chunks(48).map(|line| base64::prelude::BASE64_STANDARD.encode(line) + "\n").collect();
    format!("-----BEGIN {label}-----\n{lines}-----END {label}-----\n")
}
