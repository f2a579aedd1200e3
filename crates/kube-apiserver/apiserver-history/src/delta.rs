//! Encodes an object against the previous one in its segment. Comparing blocks is much cheaper than compressing them.
//!
//! An encoding is the object's length, then a tag for each block. Only a literal block is followed by its bytes.

use bytes::{Buf as _, BufMut as _};

const BLOCK_BYTES: usize = 128;
const LITERAL: u8 = 0;
/// The previous object has the block at the same distance from its start.
const FROM_START: u8 = 1;
/// The previous object has the block at the same distance from its end.
const FROM_END: u8 = 2;

/// Returns the block that `tag` refers to, at `offset` in an object of `length` bytes.
fn referenced_block(previous: &[u8], tag: u8, offset: usize, length: usize) -> Option<&[u8]> {
    let start = match tag {
        FROM_START => offset,
        FROM_END => (previous.len() + offset).checked_sub(length)?,
        _ => return None,
    };
    previous.get(start..start + BLOCK_BYTES.min(length - offset))
}

pub fn encode(out: &mut Vec<u8>, previous: &[u8], body: &[u8]) {
    out.put_u64(body.len() as u64);
    for (number, block) in body.chunks(BLOCK_BYTES).enumerate() {
        let matches = |tag| referenced_block(previous, tag, number * BLOCK_BYTES, body.len()) == Some(block);
        if matches(FROM_END) {
            out.push(FROM_END);
        } else if matches(FROM_START) {
            out.push(FROM_START);
        } else {
            out.push(LITERAL);
            out.extend_from_slice(block);
        }
    }
}

/// Reads one object from `input`. Returns `None` if it is invalid or longer than `limit`.
pub fn decode(input: &mut &[u8], previous: &[u8], limit: usize) -> Option<Vec<u8>> {
    let length = usize::try_from(input.try_get_u64().ok()?).ok().filter(|length| *length <= limit)?;
    let mut body = Vec::with_capacity(length);
    while body.len() < length {
        let block = match input.try_get_u8().ok()? {
            LITERAL => input.split_off(..BLOCK_BYTES.min(length - body.len()))?,
            tag => referenced_block(previous, tag, body.len(), length)?,
        };
        body.extend_from_slice(block);
    }
    Some(body)
}

#[cfg(test)]
mod tests {
    use rand::prelude::*;

    use super::*;

    #[test]
    fn an_edit_round_trips_in_few_bytes_and_invalid_input_is_bounded() {
        let mut rng = StdRng::seed_from_u64(1);
        for _ in 0..300 {
            let mut previous = vec![0; rng.random_range(0..2000)];
            rng.fill_bytes(&mut previous);
            let start = rng.random_range(0..=previous.len());
            let end = rng.random_range(start..=previous.len());
            let body = [&previous[..start], &[7; 50][..rng.random_range(0..50)], &previous[end..]].concat();
            let mut encoded = Vec::new();
            encode(&mut encoded, &previous, &body);
            assert!(encoded.len() < 3 * BLOCK_BYTES);
            assert_eq!(decode(&mut &encoded[..], &previous, 4000), Some(body));
            let at = rng.random_range(0..encoded.len());
            assert_eq!(decode(&mut &encoded[..at], &previous, 4000), None);
            encoded[at] = rng.random();
            assert!(decode(&mut &encoded[..], &previous, 4000).is_none_or(|body| body.len() <= 4000));
        }
    }
}
