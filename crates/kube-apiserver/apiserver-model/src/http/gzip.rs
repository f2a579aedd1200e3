//! Compresses a response body while it is sent. At most one block of output is held in memory.

use std::io::Write;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use flate2::write::GzEncoder;
use flate2::{Compression, Crc};
use http_body::Frame;

use super::reply::BoxError;

/// The size of each block of output.
const BLOCK_BYTES: usize = 32 << 10;
/// The start of a gzip member without a name or a time.
pub(crate) const HEADER: [u8; 10] = [0x1f, 0x8b, 8, 0, 0, 0, 0, 0, 0, 0xff];

pub(crate) struct GzipBody<I> {
    pieces: I,
    encoder: Option<GzEncoder<Vec<u8>>>,
}

impl<I: Iterator<Item = Bytes> + Unpin> GzipBody<I> {
    pub fn new(pieces: I) -> Self {
        // The fastest level, as in upstream: the network is rarely slower than the CPU here.
        Self { pieces, encoder: Some(GzEncoder::new(Vec::with_capacity(BLOCK_BYTES), Compression::fast())) }
    }

    fn next_block(&mut self) -> std::io::Result<Option<Bytes>> {
        let Some(encoder) = &mut self.encoder else { return Ok(None) };
        for piece in self.pieces.by_ref() {
            encoder.write_all(&piece)?;
            if encoder.get_ref().len() >= BLOCK_BYTES {
                return Ok(Some(Bytes::from(std::mem::take(encoder.get_mut()))));
            }
        }
        let rest = self.encoder.take().map(GzEncoder::finish).transpose()?;
        Ok(rest.map(Bytes::from))
    }
}

impl<I: Iterator<Item = Bytes> + Unpin> http_body::Body for GzipBody<I> {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        Poll::Ready(self.next_block().map_err(BoxError::from).transpose().map(|block| block.map(Frame::data)))
    }
}

/// Compresses one chunk of a stream as a gzip member. Members can be concatenated, and need no state between them.
///
/// Each ends with two empty blocks. If the data were in the last block, Go's reader would hold it back until the next
/// member begins.
///
/// # Errors
/// Fails only if the compressor does.
pub fn gzip_member(chunk: &[u8]) -> std::io::Result<Bytes> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(chunk)?;
    encoder.flush()?;
    encoder.finish().map(Bytes::from)
}

/// Like [`gzip_member`], without compression. Setting up a compressor costs more than sending a small chunk as it is.
pub fn uncompressed_member(chunk: &[u8]) -> Bytes {
    const EMPTY_BLOCKS: [u8; 10] = [0, 0, 0, 0xff, 0xff, 1, 0, 0, 0xff, 0xff];
    const OVERHEAD: usize = 40;
    let (mut member, mut crc) = (Vec::with_capacity(chunk.len() + OVERHEAD), Crc::new());
    member.extend(HEADER);
    for block in chunk.chunks(u16::MAX.into()) {
        let length = u16::try_from(block.len()).expect("cut to this length");
        member.push(0);
        member.extend([length.to_le_bytes(), (!length).to_le_bytes()].as_flattened());
        member.extend_from_slice(block);
    }
    member.extend(EMPTY_BLOCKS);
    crc.update(chunk);
    member.extend([crc.sum().to_le_bytes(), crc.amount().to_le_bytes()].as_flattened());
    member.into()
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use super::*;

    #[test]
    fn compressed_and_stored_members_concatenate() {
        let (long, short) = (vec![7; 70_000], b"event");
        let members = [gzip_member(&long).expect("compresses"), uncompressed_member(&long), uncompressed_member(short)];
        assert!(members[0].len() < 1000);
        let mut unpacked = Vec::new();
        flate2::read::MultiGzDecoder::new(&members.concat()[..]).read_to_end(&mut unpacked).expect("decompresses");
        assert_eq!(unpacked, [&long[..], &long, short].concat());
    }

    #[test]
    fn compression_round_trips() {
        let pieces: Vec<Bytes> =
            (0..20_000_u32).map(|i| Bytes::from(format!("{}", i.wrapping_mul(2_654_435_761)))).collect();
        let mut body = GzipBody::new(pieces.clone().into_iter());
        let mut packed = Vec::new();
        while let Some(block) = body.next_block().expect("compresses") {
            packed.extend_from_slice(&block);
        }
        let mut unpacked = Vec::new();
        flate2::read::GzDecoder::new(&packed[..]).read_to_end(&mut unpacked).expect("decompresses");
        assert_eq!(unpacked, pieces.concat());
    }
}
