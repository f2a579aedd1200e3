//! The key of the backups that leave their host by default. Pure.
//!
//! It is derived from a private key that every control-plane node and every cluster backup has, so it needs no storage of
//! its own and cannot be deleted. Its public key is as secret as the key itself: workers therefore cannot forge a file
//! that it decrypts.

use age::x25519::Identity;
use anyhow::{Context as _, anyhow};
use bech32::{Bech32, Hrp};
use ring::digest::{SHA256, digest};

use crate::encryption;

/// An age identity, from which the passwords of the volumes' restic repositories are derived in turn.
#[derive(Clone)]
pub struct BackupKey {
    text: String,
    identity: Identity,
}

impl BackupKey {
    /// Derives the key from the PEM text of a private key. Line breaks have no effect.
    pub fn derive(private_key: &str) -> anyhow::Result<Self> {
        let input = String::from_iter(["coxswain backup key"].into_iter().chain(private_key.split_whitespace()));
        let secret = digest(&SHA256, input.as_bytes());
        let text = bech32::encode_upper::<Bech32>(Hrp::parse_unchecked("age-secret-key-"), secret.as_ref());
        let text = text.map_err(|error| anyhow!("{error}"))?;
        Ok(Self { identity: text.parse().map_err(|error: &str| anyhow!(error))?, text })
    }

    /// Returns the key as the line of an age identity file.
    pub fn export(&self) -> &str {
        &self.text
    }

    /// Returns the name of the directory with this key's backups, which keeps clusters apart that share a bucket or a host.
    pub fn directory(&self) -> String {
        self.password("")[..12].to_owned()
    }

    /// Returns the password of a PV's repository. It reveals neither the key nor another password.
    pub fn password(&self, volume: &str) -> String {
        hex::encode(digest(&SHA256, format!("{}/{volume}", self.text).as_bytes()))
    }

    /// Encrypts in the age format.
    pub fn encrypt(&self, from: &mut dyn std::io::Read) -> anyhow::Result<Vec<u8>> {
        let mut encrypted = Vec::new();
        encryption::encrypt(&[self.identity.to_public()], from, &mut encrypted).map(|()| encrypted)
    }

    /// Fails on a file that was damaged or encrypted with another key.
    pub fn decrypt(&self, mut encrypted: &[u8]) -> anyhow::Result<Vec<u8>> {
        let mut plain = Vec::new();
        encryption::decrypt(&self.text, &mut encrypted, &mut plain).context("it is damaged, or has another key")?;
        Ok(plain)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Stored backups depend on these values.
    #[test]
    fn the_derivation_never_changes() {
        let [key, other] = ["a\r\nb\n", "c"].map(|text| BackupKey::derive(text).expect("derived"));
        assert_eq!(key.export(), "AGE-SECRET-KEY-1DW248558RDC4S094VTJKQ3JGUMREUMVCAM96S4J7X9DEADDD67DSZ5L28G");
        assert_eq!(
            (&*key.directory(), &*key.password("pvc-1")),
            ("6f23ca6145d9", "4248b931989401d0c2804ae101ae5a0dd8e66eacbb46ccc7e873a4c01e05a733")
        );
        let encrypted = key.encrypt(&mut &b"plain"[..]).expect("encrypted");
        assert!(key.decrypt(&encrypted).is_ok_and(|plain| plain == b"plain") && other.decrypt(&encrypted).is_err());
    }
}
