//! The layout on disk: the last four bytes of every 512-byte sector are a CRC of the rest.
//!
//! A disk writes a sector atomically. After a crash, every sector therefore passes its check, whether it holds the last
//! batch, an earlier one, or data from before the file was recycled. A sector that fails was corrupted after it was
//! written. This distinguishes a torn write, which was never acknowledged and can be dropped, from damage to an
//! acknowledged batch, after which the WAL refuses to open.

use bytes::Buf;

/// The smallest unit that any disk writes atomically.
const SECTOR: usize = 512;
const CHECKSUM_BYTES: usize = 4;
pub(crate) const SECTOR_PAYLOAD_BYTES: usize = SECTOR - CHECKSUM_BYTES;
const CRC_OF_ZEROS: u32 = 0x0fbb_6d54;

/// Returns a sector's checksum. It is zero for a payload of zeros, so that space that was never written is valid.
fn checksum_of(payload: &[u8]) -> [u8; CHECKSUM_BYTES] {
    (crc32fast::hash(payload) ^ CRC_OF_ZEROS).to_le_bytes()
}

pub(crate) const fn capacity(bytes: usize) -> usize {
    bytes / SECTOR * SECTOR_PAYLOAD_BYTES
}

/// Converts an offset in the payload to an offset in the file.
pub(crate) fn file_offset(at: usize) -> u64 {
    u64::try_from(at / SECTOR_PAYLOAD_BYTES * SECTOR + at % SECTOR_PAYLOAD_BYTES).expect("usize fits u64")
}

/// Fills `sectors` with `bytes` and their checksums, padded with zeros.
pub(crate) fn encode(mut bytes: impl Buf, sectors: &mut [u8]) {
    for sector in sectors.as_chunks_mut::<SECTOR>().0 {
        let (payload, checksum) = sector.split_at_mut(SECTOR_PAYLOAD_BYTES);
        let filled = bytes.remaining().min(SECTOR_PAYLOAD_BYTES);
        bytes.copy_to_slice(&mut payload[..filled]);
        payload[filled..].fill(0);
        checksum.copy_from_slice(&checksum_of(payload));
    }
    assert!(!bytes.has_remaining(), "the sectors have room for all");
}

/// A file's payload, without the sector checksums.
#[derive(Debug, Default)]
pub(crate) struct Payload {
    pub payload: Vec<u8>,
    /// The numbers of the sectors that fail their check, in order.
    damaged: Vec<usize>,
}

impl Payload {
    pub fn extend(&mut self, sectors: &[u8]) {
        for sector in sectors.as_chunks::<SECTOR>().0 {
            let (payload, checksum) = sector.split_at(SECTOR_PAYLOAD_BYTES);
            if *checksum != checksum_of(payload) {
                self.damaged.push(self.payload.len() / SECTOR_PAYLOAD_BYTES);
            }
            self.payload.extend_from_slice(payload);
        }
    }

    /// Returns whether any sector that holds the `length` bytes at `at` is corrupt.
    pub fn is_corrupt(&self, at: usize, length: usize) -> bool {
        let sectors = at / SECTOR_PAYLOAD_BYTES..(at + length).div_ceil(SECTOR_PAYLOAD_BYTES);
        self.damaged.iter().any(|sector| sectors.contains(sector))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_of_any_byte_is_seen_and_in_its_sector_only() {
        let bytes: Vec<u8> = (0..=250).cycle().take(2 * SECTOR_PAYLOAD_BYTES + 7).collect();
        let mut sectors = vec![9; 4 * SECTOR];
        encode(&bytes[..], &mut sectors);
        let open = |sectors: &[u8]| {
            let mut opened = Payload::default();
            opened.extend(sectors);
            opened
        };
        let intact = open(&sectors);
        assert!(intact.payload.starts_with(&bytes) && !intact.is_corrupt(0, intact.payload.len()));
        for at in 0..sectors.len() {
            sectors[at] ^= 4;
            let (changed, begin) = (open(&sectors), at / SECTOR * SECTOR_PAYLOAD_BYTES);
            assert!(changed.is_corrupt(begin + SECTOR_PAYLOAD_BYTES - 1, 1) && changed.is_corrupt(begin, 1), "{at}");
            assert!(
                !changed.is_corrupt(0, begin)
                    && !changed.is_corrupt(begin + SECTOR_PAYLOAD_BYTES, 4 * SECTOR_PAYLOAD_BYTES),
                "{at}"
            );
            sectors[at] ^= 4;
        }
        assert!(!open(&[0; SECTOR]).is_corrupt(0, SECTOR_PAYLOAD_BYTES), "room that was never written to");
    }
}
