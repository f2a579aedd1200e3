//! The layout of records in redb: protobuf messages, split into pieces.
//!
//! redb's pages are 4 KiB and hold only whole entries, and an entry that does not fit gets a power of two of pages.
//! Objects of 2 KiB would therefore take twice their size. So a record is split into pieces, eight of which fill a
//! page. Every piece but the last has [`PIECE_BYTES`]. The last is shorter, so it can be recognized without reading
//! ahead.
//!
//! ```text
//! (revision, 0)  [ 489 bytes ]
//! (revision, 1)  [ 489 bytes ]      a record of 1,000 bytes
//! (revision, 2)  [  22 bytes ]
//! ```

use anyhow::{Context, Result, bail, ensure};
use mvcc::{KeyValue, Revision};
use prost::bytes::Bytes;
use prost::encoding::{WireType, bytes, decode_key, decode_varint, int64};

/// The size of one piece of a record: an eighth of a page, minus redb's overhead per entry.
pub const PIECE_BYTES: usize = 489;

/// The main revision, the sub revision and the number of the piece. Keys sort in revision order.
pub type Key = (i64, i64, u32);

/// Replaces the content of `buf` with the record, encoded as etcd's `KeyValue`. It encodes from borrowed fields,
/// because cloning the value's `Bytes` would allocate a reference count that lives as long as the value.
pub fn encode(kv: &KeyValue, buf: &mut Vec<u8>) {
    buf.clear();
    bytes::encode(1, &kv.key, buf);
    int64::encode(2, &kv.create_revision, buf);
    int64::encode(3, &kv.mod_revision, buf);
    int64::encode(4, &kv.version, buf);
    bytes::encode(5, &kv.value, buf);
    int64::encode(6, &kv.lease, buf);
}

/// Returns the record without its value, and the value, which is not copied.
fn decode(mut encoded: &[u8]) -> Result<(KeyValue, &[u8])> {
    let (mut kv, mut value) = (KeyValue::default(), &[][..]);
    while !encoded.is_empty() {
        match decode_key(&mut encoded)? {
            (1, WireType::LengthDelimited) => kv.key = Bytes::copy_from_slice(take_length_delimited(&mut encoded)?),
            (2, WireType::Varint) => kv.create_revision = decode_varint(&mut encoded)?.cast_signed(),
            (3, WireType::Varint) => kv.mod_revision = decode_varint(&mut encoded)?.cast_signed(),
            (4, WireType::Varint) => kv.version = decode_varint(&mut encoded)?.cast_signed(),
            (5, WireType::LengthDelimited) => value = take_length_delimited(&mut encoded)?,
            (6, WireType::Varint) => kv.lease = decode_varint(&mut encoded)?.cast_signed(),
            (field, _) => bail!("unknown protobuf field {field}"),
        }
    }
    Ok((kv, value))
}

fn take_length_delimited<'a>(encoded: &mut &'a [u8]) -> Result<&'a [u8]> {
    let length = usize::try_from(decode_varint(encoded)?)?;
    let (taken, rest) = encoded.split_at_checked(length).context("the record is truncated")?;
    *encoded = rest;
    Ok(taken)
}

/// Splits an encoded record into pieces. The last piece is always shorter than the others.
pub fn split_into_pieces(revision: Revision, encoded: &[u8]) -> impl Iterator<Item = (Key, &[u8])> {
    let (full, last) = encoded.as_chunks::<PIECE_BYTES>();
    let number = (0_u32..).map(move |n| (revision.main, revision.sub, n));
    number.zip(full.iter().map(|piece| &piece[..]).chain([last]))
}

/// Reassembles records from their pieces, one record at a time.
#[derive(Default)]
pub struct Reassembler {
    encoded: Vec<u8>,
    next: u32,
}

impl Reassembler {
    /// Takes the next piece and returns the record that it completes. `build` gets the record and its value separately.
    pub fn push_piece<T>(
        &mut self,
        (main, sub, number): Key,
        piece: &[u8],
        build: impl FnOnce(KeyValue, &[u8]) -> T,
    ) -> Result<Option<(Revision, T)>> {
        ensure!(number == self.next, "the checkpoint is corrupt: part of the record at revision {main} is missing");
        self.encoded.extend_from_slice(piece);
        self.next += 1;
        if piece.len() >= PIECE_BYTES {
            return Ok(None);
        }
        let revision = Revision { main, sub };
        let (kv, value) =
            decode(&self.encoded).context("the checkpoint is corrupt: cannot decode a key-value record")?;
        let built = build(kv, value);
        self.encoded.clear();
        self.next = 0;
        Ok(Some((revision, built)))
    }
}

#[cfg(test)]
mod tests {
    use prost::Message as _;

    use super::*;
    use crate::convert;

    #[test]
    fn records_of_every_length_round_trip() {
        let at = Revision { main: 7, sub: 3 };
        let mut encoded = Vec::new();
        let mut reassembler = Reassembler::default();
        for length in (0..3 * PIECE_BYTES).step_by(7).chain(PIECE_BYTES - 40..PIECE_BYTES + 1) {
            let value = vec![1; length].into();
            let kv = KeyValue { key: "k".into(), value, mod_revision: 7, version: 1, ..KeyValue::default() };
            encode(&kv, &mut encoded);
            let mut joined = None;
            for (key, piece) in split_into_pieces(at, &encoded) {
                assert!(joined.is_none(), "complete before its last piece");
                joined = reassembler
                    .push_piece(key, piece, |kv, value| KeyValue { value: Bytes::copy_from_slice(value), ..kv })
                    .expect("undamaged");
            }
            assert_eq!(joined, Some((at, kv)), "{length}");
        }
        assert!(reassembler.push_piece((7, 3, 1), &[], |_, _| ()).is_err(), "the first piece is missing");
    }

    #[test]
    fn a_record_is_encoded_as_etcds_key_value() {
        let (create_revision, mod_revision, version, lease) = (1, 2, 3, 4);
        let kv = KeyValue { key: "k".into(), value: "v".into(), create_revision, mod_revision, version, lease };
        let mut encoded = Vec::new();
        encode(&kv, &mut encoded);
        assert_eq!(encoded, convert::key_value(&kv).encode_to_vec());
    }
}
