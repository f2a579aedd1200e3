//! A body frame made of several shared buffers, which are written together without copying. With one frame per object,
//! a list would need an HTTP/2 frame and a TLS record for each.

use std::collections::VecDeque;
use std::io::IoSlice;

use bytes::{Buf, Bytes};

/// Enough for HTTP/2 to fill its frames.
const MAX_BYTES: usize = 256 << 10;
const MAX_PARTS: usize = 1024;

pub enum Rope {
    One(Bytes),
    Many { parts: VecDeque<Bytes>, left: usize },
}

impl Rope {
    /// Takes as many chunks as fit into one frame. Returns `None` if none are left.
    pub fn gather(pieces: &mut impl Iterator<Item = Bytes>) -> Option<Self> {
        let mut parts = VecDeque::new();
        let mut left = 0;
        while left < MAX_BYTES
            && parts.len() < MAX_PARTS
            && let Some(piece) = pieces.next()
        {
            left += piece.len();
            if !piece.is_empty() {
                parts.push_back(piece);
            }
        }
        (!parts.is_empty()).then_some(Self::Many { parts, left })
    }

    /// Removes the last byte and returns a copy of it.
    pub fn pop(&mut self) -> Option<Self> {
        let last = match self {
            Self::One(bytes) => bytes,
            Self::Many { parts, left } => {
                *left = left.checked_sub(1)?;
                if parts.back()?.len() == 1 {
                    return parts.pop_back().map(|byte| Bytes::copy_from_slice(&byte).into());
                }
                parts.back_mut()?
            }
        };
        Some(Bytes::copy_from_slice(&last.split_off(last.len().checked_sub(1)?)).into())
    }
}

impl From<Bytes> for Rope {
    fn from(bytes: Bytes) -> Self {
        Self::One(bytes)
    }
}

impl Buf for Rope {
    fn remaining(&self) -> usize {
        match self {
            Self::One(bytes) => bytes.len(),
            Self::Many { left, .. } => *left,
        }
    }

    fn chunk(&self) -> &[u8] {
        match self {
            Self::One(bytes) => bytes,
            Self::Many { parts, .. } => parts.front().map_or(&[], |part| part),
        }
    }

    fn chunks_vectored<'a>(&'a self, slices: &mut [IoSlice<'a>]) -> usize {
        match self {
            Self::One(bytes) => bytes.chunks_vectored(slices),
            Self::Many { parts, .. } => {
                let pairs = slices.iter_mut().zip(parts);
                pairs.map(|(slice, part)| *slice = IoSlice::new(part)).count()
            }
        }
    }

    fn advance(&mut self, mut count: usize) {
        match self {
            Self::One(bytes) => bytes.advance(count),
            Self::Many { parts, left } => {
                *left -= count;
                while let Some(part) = parts.front_mut().filter(|_| count > 0) {
                    let here = count.min(part.len());
                    part.advance(here);
                    count -= here;
                    if part.is_empty() {
                        parts.pop_front();
                    }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_read_as_one() {
        let mut pieces = ["ab", "", "cde", "f"].into_iter().map(|text| Bytes::from_static(text.as_bytes()));
        let mut rope = Rope::gather(&mut pieces).expect("there is something");
        let mut slices = [IoSlice::new(&[]); 2];
        assert_eq!((rope.remaining(), rope.chunks_vectored(&mut slices)), (6, 2));
        assert_eq!((&*slices[0], &*slices[1]), (&b"ab"[..], &b"cde"[..]));
        rope.advance(3);
        assert_eq!((rope.remaining(), rope.chunk()), (3, &b"de"[..]));
        assert_eq!(rope.copy_to_bytes(3), "def");
        assert!(!rope.has_remaining() && Rope::gather(&mut pieces).is_none());
    }

    #[test]
    fn pop_removes_the_last_byte() {
        let mut rope = Rope::gather(&mut ["abc", "d"].into_iter().map(Bytes::from)).expect("there is something");
        let popped = [(); 2].map(|()| rope.pop().expect("a byte").get_u8());
        assert_eq!((&popped, rope.copy_to_bytes(rope.remaining())), (b"dc", Bytes::from("ab")));
        assert!(Rope::from(Bytes::new()).pop().is_none());
    }
}
