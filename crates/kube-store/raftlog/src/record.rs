//! The records in a batch, and their encoding.

use bytes::{Buf, BufMut, Bytes};
// Numbers are encoded as protobuf varints, because most are small.
use prost::encoding::{decode_varint, encode_varint};

/// One Raft log entry. The WAL does not interpret `kind` and `context`.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Entry {
    pub index: u64,
    pub term: u64,
    pub kind: u8,
    pub context: Bytes,
    pub data: Bytes,
}

/// Raft's persistent state, apart from its entries.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct HardState {
    pub term: u64,
    pub vote: u64,
    pub commit: u64,
}

/// Identifies a log entry, such as the last one that a checkpoint includes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct EntryId {
    pub index: u64,
    pub term: u64,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Record {
    /// The caller's bytes that identify the log. They are set once, and repeated in every segment.
    Metadata(Bytes),
    HardState(HardState),
    /// The last entry that a durable checkpoint includes.
    Checkpointed(EntryId),
    Entry(Entry),
    /// In a segment's header: the index of the last entry before the segment.
    Position(u64),
    /// The first record of a segment: the salt of its later frames, and the file's initial size, which reveals a
    /// truncated file.
    SegmentHeader {
        salt: u64,
        bytes: u64,
    },
}

const METADATA: u8 = 1;
const HARD_STATE: u8 = 2;
const MARK: u8 = 3;
const ENTRY: u8 = 4;
const POSITION: u8 = 5;
const SEGMENT_HEADER: u8 = 6;

impl Record {
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Record::Metadata(bytes) => {
                out.put_u8(METADATA);
                put_bytes(out, bytes);
            }
            Record::HardState(state) => {
                out.put_u8(HARD_STATE);
                encode_varint(state.term, out);
                encode_varint(state.vote, out);
                encode_varint(state.commit, out);
            }
            Record::Checkpointed(checkpointed) => {
                out.put_u8(MARK);
                encode_varint(checkpointed.index, out);
                encode_varint(checkpointed.term, out);
            }
            Record::Position(index) => {
                out.put_u8(POSITION);
                encode_varint(*index, out);
            }
            Record::SegmentHeader { salt, bytes } => {
                out.put_u8(SEGMENT_HEADER);
                out.put_u64_le(*salt);
                encode_varint(*bytes, out);
            }
            Record::Entry(entry) => {
                out.put_u8(ENTRY);
                encode_varint(entry.index, out);
                encode_varint(entry.term, out);
                out.put_u8(entry.kind);
                put_bytes(out, &entry.context);
                put_bytes(out, &entry.data);
            }
        }
    }

    /// Decodes the next record of a payload whose checksum was verified. Returns `None` if it is malformed.
    pub(crate) fn decode(buf: &mut Bytes) -> Option<Record> {
        Some(match buf.try_get_u8().ok()? {
            METADATA => Record::Metadata(get_bytes(buf)?),
            HARD_STATE => Record::HardState(HardState {
                term: decode_varint(buf).ok()?,
                vote: decode_varint(buf).ok()?,
                commit: decode_varint(buf).ok()?,
            }),
            MARK => Record::Checkpointed(EntryId { index: decode_varint(buf).ok()?, term: decode_varint(buf).ok()? }),
            ENTRY => Record::Entry(Entry {
                index: decode_varint(buf).ok()?,
                term: decode_varint(buf).ok()?,
                kind: buf.try_get_u8().ok()?,
                context: get_bytes(buf)?,
                data: get_bytes(buf)?,
            }),
            POSITION => Record::Position(decode_varint(buf).ok()?),
            SEGMENT_HEADER => {
                Record::SegmentHeader { salt: buf.try_get_u64_le().ok()?, bytes: decode_varint(buf).ok()? }
            }
            _ => return None,
        })
    }
}

fn put_bytes(out: &mut Vec<u8>, bytes: &Bytes) {
    encode_varint(u64::try_from(bytes.len()).expect("usize fits u64"), out);
    out.extend_from_slice(bytes);
}

fn get_bytes(buf: &mut Bytes) -> Option<Bytes> {
    let len = usize::try_from(decode_varint(buf).ok()?).ok()?;
    (buf.len() >= len).then(|| buf.split_to(len))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_survive_the_round_trip_and_no_prefix_is_mistaken_for_one() {
        let records = [
            Record::Metadata(Bytes::from_static(b"whose")),
            Record::HardState(HardState { term: 3, vote: 1, commit: 9 }),
            Record::Checkpointed(EntryId { index: 7, term: 2 }),
            Record::Position(6),
            Record::SegmentHeader { salt: 5, bytes: 4 },
            Record::Entry(Entry {
                index: 8,
                term: 3,
                kind: 1,
                context: Bytes::from_static(b"c"),
                data: Bytes::from_static(b"data"),
            }),
        ];
        for record in records {
            let mut out = Vec::new();
            record.encode(&mut out);
            let bytes = Bytes::from(out);
            for cut in 0..bytes.len() {
                assert_eq!(Record::decode(&mut bytes.slice(..cut)), None);
            }
            assert_eq!(Record::decode(&mut bytes.clone()), Some(record));
        }
    }
}
