//! The encoding of a Raft snapshot for a peer: the whole state as of one entry.
//!
//! ```text
//! head  record  record ...  0  sha256 of all before
//! ```
//!
//! Head and records are length-delimited messages; the zero length ends them.
//!
//! Unlike a backup, it includes the Raft configuration.

use anyhow::{Context, Result, ensure};
use bytes::{Buf, Bytes, BytesMut};
use mvcc::{KeyValue, Revision, StoredVersion};
use prost::Message;
use sha2::{Digest, Sha256};

use crate::convert;
use crate::pb::kvraft;
use crate::state::State;

const HASH_BYTES: usize = 32;
const CHUNK_BYTES: usize = 32 << 10;

/// Encodes a snapshot in chunks. It holds the records, but never the whole encoding.
pub struct Writer {
    records: std::vec::IntoIter<(Revision, StoredVersion)>,
    buf: BytesMut,
    hasher: Sha256,
    ended: bool,
}

fn record_to_wire((at, kv): &(Revision, StoredVersion)) -> kvraft::Record {
    kvraft::Record { main: at.main, sub: at.sub, kv: Some(convert::key_value(&kv.load())) }
}

impl Writer {
    /// `head`, from [`State::checkpoint_header`], and `records` must be of the same revision.
    pub fn new(head: &kvraft::Head, records: Vec<(Revision, StoredVersion)>) -> Writer {
        let mut buf = BytesMut::new();
        head.encode_length_delimited(&mut buf).expect("a growing buffer has room");
        Writer { records: records.into_iter(), buf, hasher: Sha256::new(), ended: false }
    }

    fn fill_chunk(&mut self) {
        while self.buf.len() < CHUNK_BYTES && !self.ended {
            if let Some(next) = self.records.next() {
                record_to_wire(&next).encode_length_delimited(&mut self.buf).expect("a growing buffer has room");
                continue;
            }
            self.ended = true;
            self.buf.extend_from_slice(&[0]);
            self.hasher.update(&self.buf);
            let hash = self.hasher.finalize_reset();
            self.buf.extend_from_slice(&hash);
        }
    }
}

impl Iterator for Writer {
    type Item = Bytes;

    fn next(&mut self) -> Option<Bytes> {
        self.fill_chunk();
        let piece = self.buf.split().freeze();
        if !self.ended {
            self.hasher.update(&piece);
        }
        (!piece.is_empty()).then_some(piece)
    }
}

/// Decodes a snapshot as it arrives. It holds the records, but never the whole encoding.
#[derive(Default)]
pub struct Reader {
    /// Bytes that are not decoded yet. The last ones may be the checksum.
    buf: BytesMut,
    hasher: Sha256,
    head: Option<kvraft::Head>,
    records: Vec<(Revision, KeyValue)>,
    ended: bool,
}

impl Reader {
    pub fn push_chunk(&mut self, piece: &[u8]) -> Result<()> {
        self.buf.extend_from_slice(piece);
        while !self.ended && self.decode_message()? {}
        Ok(())
    }

    /// Removes decoded bytes from the buffer, and adds them to the checksum.
    fn consume(&mut self, len: usize) -> BytesMut {
        let part = self.buf.split_to(len);
        self.hasher.update(&part);
        part
    }

    /// Decodes one message if it is complete and followed by at least the checksum's length, so that the checksum is
    /// never read as a message.
    fn decode_message(&mut self) -> Result<bool> {
        let mut ahead = &self.buf[..];
        if ahead.len() < HASH_BYTES {
            return Ok(false);
        }
        let len = prost::decode_length_delimiter(&mut ahead).context("a snapshot record is malformed")?;
        let prefix = self.buf.len() - ahead.len();
        if len == 0 {
            self.consume(prefix);
            self.ended = true;
            return Ok(false);
        }
        if self.buf.len() < prefix + len + HASH_BYTES {
            return Ok(false);
        }
        let mut message = self.consume(prefix + len).freeze();
        message.advance(prefix);
        if self.head.is_none() {
            self.head = Some(kvraft::Head::decode(message).context("the snapshot header is malformed")?);
            return Ok(true);
        }
        let record = kvraft::Record::decode(message).context("a snapshot record is malformed")?;
        let kv = convert::key_value_from_wire(record.kv.context("a snapshot record is empty")?);
        // Copy the key and the value, so that they do not keep the chunk alive.
        let kv = KeyValue { key: Bytes::copy_from_slice(&kv.key), value: Bytes::copy_from_slice(&kv.value), ..kv };
        self.records.push((Revision { main: record.main, sub: record.sub }, kv));
        Ok(true)
    }

    pub fn finish(mut self) -> Result<State> {
        ensure!(self.ended && self.buf.len() == HASH_BYTES, "the snapshot is truncated");
        let hash = self.hasher.finalize_reset();
        ensure!(hash[..] == self.buf[..], "the snapshot's checksum does not match");
        let head = self.head.take().context("the snapshot has no header")?;
        Ok(State::restore(head, std::mem::take(&mut self.records))?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_snapshot_round_trips_and_corruption_is_detected() {
        let mut state = State { cluster_id: 7, ..State::default() };
        for n in 0..500_u32 {
            let key = Bytes::from(n.to_string());
            let put = mvcc::Put { value: Bytes::from(vec![1; 200]), key, ..mvcc::Put::default() };
            state.kv.put(put).expect("a plain put");
        }
        let file: Vec<u8> = Writer::new(&state.checkpoint_header(), state.kv.snapshot()).flatten().collect();
        let read = |file: &[u8]| {
            let mut reader = Reader::default();
            file.chunks(777).try_for_each(|piece| reader.push_chunk(piece))?;
            reader.finish()
        };
        let restored = read(&file).expect("intact");
        assert_eq!(restored.kv.records(), state.kv.records());
        assert_eq!((restored.kv.revision(), restored.cluster_id), (501, 7));
        for at in [0, 20, file.len() / 2, file.len() - 1] {
            let mut flipped = file.clone();
            flipped[at] ^= 1;
            assert!(read(&flipped).is_err(), "flipped at {at}");
        }
        assert!(read(&file[..file.len() - 1]).is_err());
    }
}
