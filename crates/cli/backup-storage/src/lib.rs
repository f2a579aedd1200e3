//! Where kubeadm's backups are kept: their names and retention ([`series`]), the host's [`settings`], and copies in
//! [`s3`] with their [`encryption`]. Nothing here reads the contents of a backup.

#![deny(missing_docs)]

pub mod encryption;
pub mod s3;
pub mod series;
pub mod settings;

use std::io::{BufRead as _, BufReader, Read};

use ring::digest;

/// Returns the SHA-256 of everything that `all` yields.
pub fn sha256(all: impl Read) -> anyhow::Result<digest::Digest> {
    let (mut all, mut sum) = (BufReader::new(all), digest::Context::new(&digest::SHA256));
    while let part @ [_, ..] = all.fill_buf()? {
        let length = part.len();
        sum.update(part);
        all.consume(length);
    }
    Ok(sum.finish())
}
