//! The providers whose keys are in the configuration file. A stored value is a random nonce followed by the ciphertext.

use aes::cipher::block_padding::Pkcs7;
use aes::cipher::{BlockModeDecrypt as _, BlockModeEncrypt as _, KeyIvInit as _};
use aes::{Aes128, Aes192, Aes256};
use crypto_secretbox::XSalsa20Poly1305;
use crypto_secretbox::aead::{Aead as _, KeyInit as _};
use ring::aead::{AES_128_GCM, AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::rand::{SecureRandom as _, SystemRandom};
use zeroize::Zeroizing;

const DECRYPTION_FAILED: &str = "wrong encryption key, or the stored value is corrupt";

pub enum Cipher {
    /// Authenticates the etcd key too, so a value cannot be moved to another object.
    Gcm(Box<LessSafeKey>),
    Secretbox(XSalsa20Poly1305),
    /// Not authenticated. Supported for clusters that already use it.
    Cbc(Zeroizing<Vec<u8>>),
}

pub fn random(length: usize) -> Result<Vec<u8>, String> {
    let mut bytes = vec![0; length];
    SystemRandom::new().fill(&mut bytes).map_err(|_| "the system random number generator failed")?;
    Ok(bytes)
}

/// Selects the AES variant by the length of the key.
macro_rules! by_length {
    ($key:expr, $aes:ident => $work:expr) => {
        match $key.len() {
            16 => {
                type $aes = Aes128;
                $work
            }
            24 => {
                type $aes = Aes192;
                $work
            }
            _ => {
                type $aes = Aes256;
                $work
            }
        }
    };
}

impl Cipher {
    pub fn gcm(key: &[u8]) -> Result<Self, String> {
        let key = UnboundKey::new(if key.len() == 16 { &AES_128_GCM } else { &AES_256_GCM }, key);
        Ok(Self::Gcm(Box::new(LessSafeKey::new(key.map_err(|_| "the key must be 16 or 32 bytes long")?))))
    }

    pub fn secretbox(key: &[u8]) -> Result<Self, String> {
        XSalsa20Poly1305::new_from_slice(key)
            .map(Self::Secretbox)
            .map_err(|_| "the key must be 32 bytes long".to_owned())
    }

    pub fn cbc(key: &[u8]) -> Result<Self, String> {
        let fits = matches!(key.len(), 16 | 24 | 32);
        fits.then(|| Self::Cbc(key.to_vec().into())).ok_or_else(|| "the key must be 16, 24 or 32 bytes long".to_owned())
    }

    fn nonce_length(&self) -> usize {
        match self {
            Self::Gcm(_) => NONCE_LEN,
            Self::Secretbox(_) => 24,
            Self::Cbc(_) => 16,
        }
    }

    pub fn encrypt(&self, store_key: &str, plain: &[u8]) -> Result<Vec<u8>, String> {
        let nonce = random(self.nonce_length())?;
        let sealed = match self {
            Self::Gcm(key) => {
                let mut data = plain.to_vec();
                key.seal_in_place_append_tag(gcm_nonce(&nonce), Aad::from(store_key), &mut data).ok().map(|()| data)
            }
            Self::Secretbox(key) => key.encrypt(nonce[..].into(), plain).ok(),
            Self::Cbc(key) => by_length!(key, Aes => {
                cbc::Encryptor::<Aes>::new_from_slices(key, &nonce).ok().map(|cbc| cbc.encrypt_padded_vec::<Pkcs7>(plain))
            }),
        };
        Ok([nonce, sealed.ok_or("the value is too large to encrypt")?].concat())
    }

    pub fn decrypt(&self, store_key: &str, value: &[u8]) -> Result<Vec<u8>, String> {
        let (nonce, sealed) = value.split_at_checked(self.nonce_length()).ok_or(DECRYPTION_FAILED)?;
        let plain = match self {
            Self::Gcm(key) => key
                .open_in_place(gcm_nonce(nonce), Aad::from(store_key), &mut sealed.to_vec())
                .ok()
                .map(|plain| plain.to_vec()),
            Self::Secretbox(key) => key.decrypt(nonce.into(), sealed).ok(),
            Self::Cbc(key) => by_length!(key, Aes => {
                let cbc = cbc::Decryptor::<Aes>::new_from_slices(key, nonce).ok();
                // One wrong key in 256 produces valid padding, so also check that the plaintext looks like an object.
                cbc.and_then(|cbc| cbc.decrypt_padded_vec::<Pkcs7>(sealed).ok()).filter(|plain| is_object(plain))
            }),
        };
        plain.ok_or_else(|| DECRYPTION_FAILED.to_owned())
    }
}

/// Returns whether the bytes look like an object in JSON, or in upstream's protobuf storage format.
fn is_object(plain: &[u8]) -> bool {
    plain.starts_with(b"{\"") || protobuf::envelope(plain).is_ok()
}

fn gcm_nonce(bytes: &[u8]) -> Nonce {
    Nonce::try_assume_unique_for_key(bytes).expect("cut to its length by the callers")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_its_key_decrypts_a_value() {
        for make in [Cipher::gcm, Cipher::secretbox, Cipher::cbc] {
            let [own, other] = [1, 2].map(|byte| make(&[byte; 32]).expect("a key"));
            let sealed = own.encrypt("/k", br#"{"a":1}"#).expect("sealed");
            assert_eq!(own.decrypt("/k", &sealed).as_deref(), Ok(&br#"{"a":1}"#[..]));
            let message = protobuf::wrap_in_envelope("v1", "Secret", &[]);
            assert_eq!(own.decrypt("/k", &own.encrypt("/k", &message).expect("sealed")), Ok(message));
            assert_ne!(sealed, own.encrypt("/k", br#"{"a":1}"#).expect("sealed"));
            assert!(
                other.decrypt("/k", &sealed).is_err()
                    && own.decrypt("/k", &sealed[..5]).is_err()
                    && make(&[0; 5]).is_err()
            );
        }
        let gcm = Cipher::gcm(&[1; 16]).expect("a key");
        assert!(gcm.decrypt("/other", &gcm.encrypt("/k", b"x").expect("sealed")).is_err());
    }
}
