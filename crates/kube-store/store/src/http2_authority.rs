//! Rewrites the invalid `:authority` header that etcd clients up to 3.4 send.
//!
//! They send the whole URL of the endpoint, such as `http://127.0.0.1:2379`. Go's server accepts that, but a strict
//! server resets the stream. This module replaces the scheme in a connection's first request before it is parsed. Later
//! requests refer to that header through HPACK's table.
//!
//! Invariants
//! - No length changes, Huffman-coded or not. `httpx--127.0.0.1:2379` is a valid authority with the same number of
//!   bits, so the HPACK tables of both sides keep the same size.
//! - Only the first HEADERS frame is changed or buffered, and only until it is complete.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf, BytesMut};
use tokio::io::{AsyncRead, ReadBuf};

const PREFACE: &[u8; 24] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const FRAME_HEADER: usize = 9;
const HEADERS: u8 = 1;
/// A first HEADERS frame that is larger than this passes through unchanged.
const MAX_FRAME_BYTES: usize = 32 << 10;
const READ_BYTES: usize = 4 << 10;

/// HPACK's prefix for a literal with incremental indexing whose name is static table entry 1, `:authority`.
const AUTHORITY: u8 = 0x41;
const HUFFMAN_FLAG: u8 = 0x80;
/// The length of both `http://` and `httpx--` in HPACK's Huffman code.
const SCHEME_BITS: u32 = 41;
const HUFFMAN_HTTP_SCHEME: u64 = code(&[(0x27, 6), (0x09, 5), (0x09, 5), (0x2b, 6), (0x5c, 7), (0x18, 6), (0x18, 6)]);
const HUFFMAN_REPLACEMENT: u64 = code(&[(0x27, 6), (0x09, 5), (0x09, 5), (0x2b, 6), (0x79, 7), (0x16, 6), (0x16, 6)]);
const PLAIN_HTTP_SCHEME: &[u8; 7] = b"http://";
const PLAIN_REPLACEMENT: &[u8; 7] = b"httpx--";

/// Concatenates Huffman codes, given as `(code, length)`, starting at the highest bit.
const fn code(codes: &[(u64, u32)]) -> u64 {
    let (mut bits, mut used, mut n) = (0, 0, 0);
    while n < codes.len() {
        let (code, length) = codes[n];
        used += length;
        bits |= code << (64 - used);
        n += 1;
    }
    assert!(used == SCHEME_BITS, "seven characters of the code");
    bits
}

/// Reads from a plaintext client connection, with the `:authority` of its first request rewritten.
pub struct AuthorityRewriter<T> {
    inner: T,
    /// Bytes that were read but not passed on yet. Unused after the first request.
    buffered: BytesMut,
    /// The number of bytes at the start of `buffered` that may be passed on.
    forwardable: usize,
    /// The number of bytes of the HTTP/2 preface that have arrived.
    preface: usize,
    /// The number of bytes until the next frame begins.
    skip: usize,
    done: bool,
}

impl<T: AsyncRead + Unpin> AuthorityRewriter<T> {
    pub fn new(inner: T) -> AuthorityRewriter<T> {
        AuthorityRewriter { inner, buffered: BytesMut::new(), forwardable: 0, preface: 0, skip: 0, done: false }
    }

    /// Parses the buffered bytes, and advances `forwardable` over those that may be passed on.
    fn parse_buffered(&mut self) {
        let matched =
            self.buffered[self.forwardable..].iter().zip(&PREFACE[self.preface..]).take_while(|(a, b)| a == b).count();
        self.preface += matched;
        self.forwardable += matched;
        // A connection without the preface is not HTTP/2.
        self.done |= self.preface < PREFACE.len() && self.forwardable < self.buffered.len();
        while !self.done && self.preface == PREFACE.len() {
            let passed = self.skip.min(self.buffered.len() - self.forwardable);
            self.forwardable += passed;
            self.skip -= passed;
            let rest = &mut self.buffered[self.forwardable..];
            if self.skip > 0 || rest.len() < FRAME_HEADER {
                return;
            }
            let length = FRAME_HEADER + (&rest[..3]).get_uint(3) as usize;
            if rest[3] != HEADERS {
                self.skip = length;
            } else if length > MAX_FRAME_BYTES {
                self.done = true;
            } else if rest.len() < length {
                return;
            } else {
                replace_scheme(&mut rest[FRAME_HEADER..length]);
                self.done = true;
            }
        }
        self.forwardable = self.buffered.len();
    }
}

fn replace_scheme(headers: &mut [u8]) {
    let found = |window: &[u8]| {
        let url = &window[2..];
        window[0] == AUTHORITY
            && if window[1] & HUFFMAN_FLAG == 0 {
                url.starts_with(PLAIN_HTTP_SCHEME)
            } else {
                (read_u64(url) ^ HUFFMAN_HTTP_SCHEME) >> (64 - SCHEME_BITS) == 0
            }
    };
    let Some(at) = headers.windows(2 + 8).position(found) else { return };
    let (is_huffman, url) = (headers[at + 1] & HUFFMAN_FLAG != 0, &mut headers[at + 2..at + 10]);
    if is_huffman {
        let rest = read_u64(url) << SCHEME_BITS >> SCHEME_BITS;
        url.copy_from_slice(&(HUFFMAN_REPLACEMENT | rest).to_be_bytes());
    } else {
        url[..PLAIN_REPLACEMENT.len()].copy_from_slice(PLAIN_REPLACEMENT);
    }
}

fn read_u64(mut bytes: &[u8]) -> u64 {
    bytes.get_u64()
}

impl<T: AsyncRead + Unpin> AsyncRead for AuthorityRewriter<T> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, out: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = &mut *self;
        while !this.done && this.forwardable == 0 {
            let mut room = [0; READ_BYTES];
            let mut read = ReadBuf::new(&mut room);
            ready!(Pin::new(&mut this.inner).poll_read(cx, &mut read))?;
            this.buffered.extend_from_slice(read.filled());
            this.parse_buffered();
            if read.filled().is_empty() {
                // End of stream: pass on whatever is buffered.
                this.done = true;
                this.forwardable = this.buffered.len();
            }
        }
        if this.forwardable == 0 {
            return Pin::new(&mut this.inner).poll_read(cx, out);
        }
        let taken = this.forwardable.min(out.remaining());
        out.put_slice(&this.buffered.split_to(taken));
        this.forwardable -= taken;
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

    use super::*;

    fn frame(kind: u8, payload: &[u8]) -> Vec<u8> {
        let mut frame = (payload.len() as u32).to_be_bytes()[1..].to_vec();
        frame.extend([kind, 0, 0, 0, 0, 1]);
        frame.extend(payload);
        frame
    }

    /// Returns what the server reads if `sent` arrives in chunks of `piece` bytes.
    async fn through(sent: &[u8], piece: usize) -> Vec<u8> {
        let (mut client, server) = duplex(1 << 20);
        for piece in sent.chunks(piece) {
            client.write_all(piece).await.expect("there is room");
        }
        drop(client);
        let mut seen = Vec::new();
        AuthorityRewriter::new(server).read_to_end(&mut seen).await.expect("reads to the end");
        seen
    }

    fn connection(authority: &[u8]) -> Vec<u8> {
        let literal = [&[AUTHORITY, authority.len() as u8], authority].concat();
        let request = frame(HEADERS, &[&[0x83, 0x86], &literal[..], &[0x40, 1, b'a', 1, b'b']].concat());
        // The same bytes in other frames must not be changed.
        [&PREFACE[..], &frame(4, &[0; 6])[..], &request, &frame(0, &literal), &frame(HEADERS, &literal)].concat()
    }

    #[tokio::test]
    async fn only_the_scheme_of_the_first_request_is_rewritten() {
        for piece in [1, 7, 1000] {
            let sent = connection(b"http://127.0.0.1:2379");
            let mut expected = sent.clone();
            let at = sent.windows(7).position(|w| w == PLAIN_HTTP_SCHEME).expect("in the first request");
            expected[at..at + 7].copy_from_slice(PLAIN_REPLACEMENT);
            assert_eq!(through(&sent, piece).await, expected, "in pieces of {piece}");
            let sent = connection(b"127.0.0.1:2379");
            assert_eq!(through(&sent, piece).await, sent, "an authority, in pieces of {piece}");
        }
    }

    #[test]
    fn a_huffman_coded_url_keeps_its_length_and_host() {
        let mut headers = vec![0x83, AUTHORITY, HUFFMAN_FLAG | 16];
        headers.extend((HUFFMAN_HTTP_SCHEME | 0x2a_aaaa).to_be_bytes());
        headers.extend([0xaa; 8]);
        let mut expected = headers.clone();
        expected[3..11].copy_from_slice(&(HUFFMAN_REPLACEMENT | 0x2a_aaaa).to_be_bytes());
        replace_scheme(&mut headers);
        assert_eq!(headers, expected);
        replace_scheme(&mut headers[..4]);
    }

    #[tokio::test]
    async fn other_protocols_pass_through_immediately() {
        for sent in [&b"GET /health HTTP/1.1\r\n\r\n"[..], b"PUT /health HTTP/1.1\r\nhost: a\r\n\r\n"] {
            for piece in [1, 7, 1000] {
                let (mut client, server) = duplex(1 << 10);
                let mut server = AuthorityRewriter::new(server);
                let mut seen = vec![0; sent.len()];
                for piece in sent.chunks(piece) {
                    client.write_all(piece).await.expect("there is room");
                }
                // The client waits for its answer.
                server.read_exact(&mut seen).await.expect("all of it");
                assert_eq!(seen, sent, "in pieces of {piece}");
            }
        }
    }

    #[tokio::test]
    async fn truncated_input_passes_through() {
        let sent = connection(b"http://127.0.0.1:2379");
        let cut = &sent[..PREFACE.len() + 15 + 12];
        assert_eq!(through(cut, 5).await, cut);
    }
}
