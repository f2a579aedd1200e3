//! The checksums of a backup.

use std::io::{self, BufRead as _, BufReader, Read};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use md5::{Digest as _, Md5};
use ring::digest;

/// Returns the SHA-256 of everything that `all` yields.
pub fn sha256(all: impl Read) -> anyhow::Result<digest::Digest> {
    let mut sum = digest::Context::new(&digest::SHA256);
    for_each_chunk(all, |part| sum.update(part))?;
    Ok(sum.finish())
}

/// Returns the value of a `Content-MD5` header.
pub(crate) fn content_md5(all: impl Read) -> io::Result<String> {
    let mut sum = Md5::new();
    for_each_chunk(all, |part| sum.update(part))?;
    Ok(STANDARD.encode(sum.finalize()))
}

fn for_each_chunk(all: impl Read, mut visit: impl FnMut(&[u8])) -> io::Result<()> {
    let mut all = BufReader::new(all);
    while let part @ [_, ..] = all.fill_buf()? {
        let length = part.len();
        visit(part);
        all.consume(length);
    }
    Ok(())
}
