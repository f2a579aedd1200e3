//! A frame is one batch on disk: `magic, length, number, checksum, payload`.
//!
//! Batches are numbered without a gap through all segments. An incomplete frame counts as a torn write only if no
//! intact frame with the same or a higher number follows it. That rule needs one frame per sync: a disk may write the
//! pages of a batch in any order, so with a frame per record, a crash could look like corruption.
//!
//! Each segment has a random salt, which goes into the magic and the checksum of its frames. A recycled segment still
//! contains old frames and values that clients chose, and neither may parse as a frame. The checksum also covers the
//! length, number and payload, so it rejects a frame that was moved, repeated or partly written. The first frame of a
//! segment records the salt, and is itself unsalted.

use bytes::Buf;

pub(crate) const HEADER_BYTES: usize = 20;
/// No batch is nearly this large, so a greater length is treated as corruption and not allocated.
pub(crate) const MAX_PAYLOAD_BYTES: usize = 256 << 20;
pub(crate) const MAGIC_BYTES: usize = 4;
/// The salt of a segment's first frame.
pub(crate) const NO_SALT: u64 = 0;

pub(crate) fn magic(salt: u64) -> [u8; MAGIC_BYTES] {
    if salt == NO_SALT {
        return *b"CXW2";
    }
    // Set one bit, so that zeroed space never matches the magic.
    (u32::try_from(salt >> 32).expect("half of it") | 1).to_le_bytes()
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Header {
    pub len: usize,
    pub number: u64,
    checksum: u32,
}

fn checksum(salt: u64, len: u32, number: u64, payload: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    if salt != NO_SALT {
        hasher.update(&salt.to_le_bytes());
    }
    hasher.update(&len.to_le_bytes());
    hasher.update(&number.to_le_bytes());
    hasher.update(payload);
    hasher.finalize()
}

/// Clears `buf` and reserves space for the header. The caller appends the payload.
pub(crate) fn begin_frame(buf: &mut Vec<u8>) {
    buf.clear();
    buf.resize(HEADER_BYTES, 0);
}

/// Fills in the header of the frame that `buf` holds.
pub(crate) fn fill_header(buf: &mut [u8], number: u64, salt: u64) {
    let (header, payload) = buf.split_at_mut(HEADER_BYTES);
    assert!(payload.len() <= MAX_PAYLOAD_BYTES, "a frame is bounded");
    let len = u32::try_from(payload.len()).expect("bounded above");
    header[..4].copy_from_slice(&magic(salt));
    header[4..8].copy_from_slice(&len.to_le_bytes());
    header[8..16].copy_from_slice(&number.to_le_bytes());
    header[16..].copy_from_slice(&checksum(salt, len, number, payload).to_le_bytes());
}

impl Header {
    pub fn parse(mut bytes: &[u8], salt: u64) -> Option<Header> {
        if bytes.len() < HEADER_BYTES || bytes[..4] != magic(salt) {
            return None;
        }
        bytes.advance(4);
        let len = usize::try_from(bytes.get_u32_le()).ok()?;
        let number = bytes.get_u64_le();
        let checksum = bytes.get_u32_le();
        (len <= MAX_PAYLOAD_BYTES).then_some(Header { len, number, checksum })
    }

    pub fn matches_checksum(&self, payload: &[u8], salt: u64) -> bool {
        let len = u32::try_from(self.len).expect("parsed from 32 bits");
        payload.len() == self.len && self.checksum == checksum(salt, len, self.number, payload)
    }
}
