//! A body made of a sequence of chunks, which are shared bytes or are produced just before they are sent.

use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use http_body::{Frame, SizeHint};

use super::reply::{BoxError, Payload};
use super::rope::Rope;

/// A body up to this size is buffered before it is sent, so that it gets a Content-Length.
const MAX_BUFFERED_BYTES: usize = 128 << 10;

pub struct ChunkedBody {
    pieces: Box<dyn Iterator<Item = Bytes> + Send>,
    /// The number of bytes remaining, if known.
    left: Option<u64>,
}

impl ChunkedBody {
    /// Creates a body whose chunks total `length` bytes.
    pub fn sized(length: usize, pieces: impl Iterator<Item = Bytes> + Send + 'static) -> Self {
        Self { pieces: Box::new(pieces), left: Some(length as u64) }
    }

    /// Creates a payload from chunks of unknown total length.
    pub fn unsized_payload(mut pieces: impl Iterator<Item = Bytes> + Send + 'static) -> Payload {
        let (mut begin, mut length) = (Vec::<Bytes>::new(), 0);
        while length <= MAX_BUFFERED_BYTES {
            let Some(piece) = pieces.next() else { return Payload::Bytes(begin.concat().into()) };
            length += piece.len();
            begin.push(piece);
        }
        Payload::Parts(Self { pieces: Box::new(begin.into_iter().chain(pieces)), left: None })
    }

    pub(crate) fn is_longer_than(&self, bytes: u64) -> bool {
        self.left.is_none_or(|left| left > bytes)
    }
}

impl Iterator for ChunkedBody {
    type Item = Bytes;

    fn next(&mut self) -> Option<Bytes> {
        let piece = self.pieces.next()?;
        self.left = self.left.map(|left| left - piece.len() as u64);
        Some(piece)
    }
}

impl http_body::Body for ChunkedBody {
    type Data = Rope;
    type Error = BoxError;

    fn poll_frame(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Option<Result<Frame<Rope>, BoxError>>> {
        Poll::Ready(Rope::gather(&mut *self).map(|rope| Ok(Frame::data(rope))))
    }

    fn is_end_stream(&self) -> bool {
        self.left == Some(0)
    }

    fn size_hint(&self) -> SizeHint {
        self.left.map_or_else(SizeHint::default, SizeHint::with_exact)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn written(pieces: usize) -> (Payload, usize) {
        let piece = Bytes::from(vec![b'x'; 1000]);
        (ChunkedBody::unsized_payload(std::iter::repeat_n(piece, pieces)), pieces * 1000)
    }

    #[test]
    fn short_bodies_are_buffered_and_long_ones_streamed() {
        let (short, length) = written(100);
        assert!(matches!(short, Payload::Bytes(bytes) if bytes.len() == length));
        let (long, length) = written(1000);
        let Payload::Parts(parts) = long else { panic!("it was written whole") };
        assert_eq!(http_body::Body::size_hint(&parts).exact(), None);
        assert!(parts.is_longer_than(u64::MAX));
        assert_eq!(parts.map(|piece| piece.len()).sum::<usize>(), length);
    }
}
