//! The checksum of a backup.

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
