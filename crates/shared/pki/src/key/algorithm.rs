//! The types of key that can be generated.

use rand::rngs::SysRng;
use rcgen::KeyPair;
use rsa::pkcs8::EncodePrivateKey as _;

use crate::error::Error;

/// A value of kubeadm's `encryptionAlgorithm`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Algorithm {
    #[default]
    EcdsaP256,
    EcdsaP384,
    Rsa2048,
    Rsa3072,
    Rsa4096,
}

impl Algorithm {
    pub const ALL: &[Self] = &[Self::EcdsaP256, Self::EcdsaP384, Self::Rsa2048, Self::Rsa3072, Self::Rsa4096];

    /// Returns kubeadm's name, such as `RSA-2048`.
    pub fn name(self) -> &'static str {
        match self {
            Self::EcdsaP256 => "ECDSA-P256",
            Self::EcdsaP384 => "ECDSA-P384",
            Self::Rsa2048 => "RSA-2048",
            Self::Rsa3072 => "RSA-3072",
            Self::Rsa4096 => "RSA-4096",
        }
    }

    /// Parses kubeadm's name.
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|algorithm| algorithm.name() == name)
    }

    pub(crate) fn generate(self) -> Result<KeyPair, Error> {
        let bits = match self {
            Self::EcdsaP256 => return Ok(KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?),
            Self::EcdsaP384 => return Ok(KeyPair::generate_for(&rcgen::PKCS_ECDSA_P384_SHA384)?),
            Self::Rsa2048 => 2048,
            Self::Rsa3072 => 3072,
            Self::Rsa4096 => 4096,
        };
        let der = rsa::PrivateKey::new(&mut SysRng, bits).ok().and_then(|key| key.to_pkcs8_der().ok());
        Ok(KeyPair::try_from(der.ok_or(rcgen::Error::KeyGenerationUnavailable)?.as_bytes())?)
    }
}
