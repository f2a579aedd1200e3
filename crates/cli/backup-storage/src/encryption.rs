//! Encrypts copies of backups in the age format (<https://age-encryption.org>). Hosts need only the public keys.

#![expect(deprecated, reason = "`age-keygen` makes X25519 keys by default")]

use std::io::{Read, Write};

use age::x25519::Recipient;
use anyhow::{Context as _, anyhow, ensure};

/// Parses the public keys of `s3.recipients`.
pub fn recipients(keys: &[String]) -> anyhow::Result<Vec<Recipient>> {
    ensure!(!keys.is_empty(), "s3.recipients is required: create a key with `age-keygen`");
    let parse = |(index, key): (usize, &String)| {
        key.parse().map_err(|_| anyhow!("s3.recipients[{index}] is not an age public key (age1...)"))
    };
    keys.iter().enumerate().map(parse).collect()
}

/// Encrypts so that each recipient can decrypt.
pub fn encrypt(recipients: &[Recipient], from: &mut dyn Read, to: &mut dyn Write) -> anyhow::Result<()> {
    let recipients = recipients.iter().map(|one| one as &dyn age::Recipient);
    let mut writer = age::Encryptor::with_recipients(recipients)?.wrap_output(to)?;
    std::io::copy(from, &mut writer)?;
    writer.finish()?;
    Ok(())
}

/// Decrypts with the text of an identity file. Fails on a truncated or modified copy, possibly after writing a part.
pub fn decrypt(identities: &str, from: &mut dyn Read, to: &mut dyn Write) -> anyhow::Result<()> {
    let identities = age::IdentityFile::from_buffer(identities.as_bytes())?.into_identities()?;
    let reader = age::Decryptor::new(from)?.decrypt(identities.iter().map(|one| &**one as &dyn age::Identity));
    std::io::copy(&mut reader.context("cannot decrypt the backup with this identity")?, to)?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use age::secrecy::ExposeSecret as _;
    use age::x25519::Identity;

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
