//! Encrypts copies of backups in the age format (<https://age-encryption.org>). Hosts need only the public keys.

#![expect(deprecated, reason = "`age-keygen` makes X25519 keys by default")]

use std::io::{Read, Write};

use age::secrecy::ExposeSecret as _;
use age::x25519::{Identity, Recipient};
use anyhow::{Context as _, anyhow, ensure};

/// Parses the public keys of `s3.recipients`.
pub fn recipients(keys: &[String]) -> anyhow::Result<Vec<Recipient>> {
    ensure!(!keys.is_empty(), "s3.recipients is required: create a key with `age-keygen`");
    let parse = |(index, key): (usize, &String)| {
        key.parse().map_err(|_| anyhow!("s3.recipients[{index}] is not an age public key (age1...)"))
    };
    keys.iter().enumerate().map(parse).collect()
}

/// Returns a new identity and its public key.
pub(crate) fn generate_identity() -> (String, String) {
    let identity = Identity::generate();
    (identity.to_string().expose_secret().to_owned(), identity.to_public().to_string())
}

/// Encrypts so that each recipient can decrypt.
pub fn encrypt(recipients: &[Recipient], from: &mut dyn Read, to: &mut dyn Write) -> anyhow::Result<()> {
    encrypt_with(recipients, to, |plain| Ok(std::io::copy(from, plain).map(drop)?))
}

pub(crate) fn encrypt_with(
    recipients: &[Recipient],
    to: &mut dyn Write,
    write: impl FnOnce(&mut dyn Write) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let recipients = recipients.iter().map(|one| one as &dyn age::Recipient);
    let mut writer = age::Encryptor::with_recipients(recipients)?.wrap_output(to)?;
    write(&mut writer)?;
    writer.finish()?;
    Ok(())
}

/// Decrypts with the text of an identity file. Fails on a truncated or modified copy, possibly after writing a part.
pub fn decrypt(identities: &str, from: &mut dyn Read, to: &mut dyn Write) -> anyhow::Result<()> {
    decrypt_with(identities, from, |plain| Ok(std::io::copy(plain, to).map(drop)?))
}

pub(crate) fn decrypt_with(
    identities: &str,
    from: &mut dyn Read,
    read: impl FnOnce(&mut dyn Read) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let identities = age::IdentityFile::from_buffer(identities.as_bytes())
        .context("the identity file has no valid key")?
        .into_identities()?;
    let reader = age::Decryptor::new(from)?.decrypt(identities.iter().map(|one| &**one as &dyn age::Identity));
    read(&mut reader.context("cannot decrypt the backup with this identity")?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backup_of_an_earlier_release_decrypts() {
        let identity = include_str!("../../../../tests/released-keys/backup.key");
        let (mut copy, mut plain) = (&include_bytes!("../../../../tests/released-keys/backup.age")[..], Vec::new());
        decrypt(identity, &mut copy, &mut plain).expect("decrypted");
        assert!(plain == b"backup\n".repeat(10_000));
    }

    #[test]
    fn only_a_recipient_decrypts_and_only_a_whole_copy() {
        let [first, second, other] = [(); 3].map(|()| Identity::generate());
        let keys = recipients(&[&first, &second].map(|one| one.to_public().to_string())).expect("valid");
        let mut copy = Vec::new();
        encrypt(&keys, &mut &b"keys"[..], &mut copy).expect("encrypted");
        let open = |identity: &Identity, mut copy: &[u8]| {
            let mut plain = Vec::new();
            decrypt(identity.to_string().expose_secret(), &mut copy, &mut plain).ok().map(|()| plain)
        };
        assert_eq!(open(&second, &copy), Some(b"keys".to_vec()));
        assert_eq!([open(&other, &copy), open(&first, &copy[..copy.len() - 1])], [None, None]);
        assert!(recipients(&[]).is_err() && recipients(&[first.to_string().expose_secret().to_owned()]).is_err());
    }
}
