//! Replaces the `:authority` of HTTP/2 requests. gRPC clients often send the socket's path, which `h2` rejects.
//!
//! The replacement is never longer than the original. The server's HPACK table therefore keeps every entry that the
//! client's has, and since indexes count from the newest entry, they stay valid.

use std::io;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream};
use tokio::net::unix::OwnedReadHalf;

const PREFACE_BYTES: usize = 24;
const MAX_FRAME_BYTES: usize = 16 * 1024;
const HEADERS: u8 = 1;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;
/// The index of `:authority` in HPACK's static table.
const AUTHORITY: usize = 1;

/// Copies a client's frames until it disconnects. Headers with padding, priority or continuations are not changed.
pub async fn copy_rewriting_authority(mut from: OwnedReadHalf, mut to: DuplexStream) -> io::Result<()> {
    let mut preface = [0; PREFACE_BYTES];
    from.read_exact(&mut preface).await?;
    to.write_all(&preface).await?;
    loop {
        let mut head = [0; 9];
        from.read_exact(&mut head).await?;
        let [a, b, c, kind, flags, ..] = head;
        let length = u32::from_be_bytes([0, a, b, c]) as usize;
        if length > MAX_FRAME_BYTES {
            return Err(io::ErrorKind::InvalidData.into());
        }
        let mut payload = vec![0; length];
        from.read_exact(&mut payload).await?;
        if kind == HEADERS && flags & !END_STREAM == END_HEADERS {
            payload = rewrite(&payload).unwrap_or(payload);
            head[..3].copy_from_slice(&(payload.len() as u32).to_be_bytes()[1..]);
        }
        to.write_all(&[&head[..], &payload].concat()).await?;
    }
}

/// Reads an HPACK integer whose first byte holds the bits of `prefix`.
fn read_hpack_integer(input: &mut &[u8], prefix: u8) -> Option<usize> {
    let mut value = usize::from(input.split_off_first()? & prefix);
    if value < usize::from(prefix) {
        return Some(value);
    }
    for shift in [0, 7, 14, 21] {
        let byte = input.split_off_first()?;
        value += usize::from(byte & 0x7f) << shift;
        if byte & 0x80 == 0 {
            return Some(value);
        }
    }
    None
}

fn string<'a>(input: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = read_hpack_integer(input, 0x7f)?;
    input.split_off(..length)
}

/// Returns `None` if the header block has no literal authority.
fn rewrite(block: &[u8]) -> Option<Vec<u8>> {
    let mut rest = block;
    loop {
        let (prefix, is_literal) = match rest.first()? {
            0x80.. => (0x7f, false),
            0x40..0x80 => (0x3f, true),
            0x20..0x40 => (0x1f, false),
            0..0x20 => (0x0f, true),
        };
        let index = read_hpack_integer(&mut rest, prefix)?;
        if is_literal {
            let is_authority = if index == 0 { string(&mut rest)? == b":authority" } else { index == AUTHORITY };
            let before = &block[..block.len() - rest.len()];
            if !string(&mut rest)?.is_empty() && is_authority {
                return Some([before, b"\x01k", rest].concat());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;

    #[test]
    fn only_the_authority_changes() {
        let long = [&b"\x83\x44\x02/m\x41\xff\x01"[..], &[7; 128], b"\xbe"].concat();
        assert_eq!(rewrite(&long).expect("an indexed name"), b"\x83\x44\x02/m\x41\x01k\xbe");
        assert_eq!(rewrite(b"\x20\x40\x0a:authority\x02/s").expect("a literal name"), b"\x20\x40\x0a:authority\x01k");
        assert_eq!(rewrite(b"\x83\xbe"), None);
    }

    #[test]
    fn rewriting_is_idempotent_and_never_grows_a_block() {
        const BYTES: [u8; 10] = [0, 1, 2, 0x0f, 0x3f, 0x40, 0x41, 0x7f, 0x82, 0xff];
        let mut rng = StdRng::seed_from_u64(1);
        for _ in 0..10_000 {
            let block = Vec::from_iter((0..rng.random_range(0..12)).map(|_| BYTES[rng.random_range(0..BYTES.len())]));
            if let Some(rewritten) = rewrite(&block) {
                assert!(rewritten.len() <= block.len());
                assert_eq!(rewrite(&rewritten), Some(rewritten));
            }
        }
    }
}
