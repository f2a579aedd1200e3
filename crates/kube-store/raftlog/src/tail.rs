//! The end of the newest segment, where frames are appended.
//!
//! Whole blocks are written, with `O_DIRECT` where the file system supports it. This avoids read-modify-write cycles,
//! and a page cache that disagrees with the disk after a failed sync.
//!
//! The block in which a frame ends is padded with zeros, and written again with the next frame. A torn write cannot
//! damage the earlier frame: its full sectors get the same bytes again, and its last one is written atomically.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use bytes::Buf as _;
use nix::fcntl::OFlag;

use crate::error::{Error, io_error};
use crate::sector;

/// The alignment for `O_DIRECT`, which is enough for any common disk.
pub(crate) const BLOCK: u64 = 4096;
const BLOCK_LEN: usize = 4096;
const BLOCK_PAYLOAD_BYTES: usize = sector::capacity(BLOCK_LEN);

/// Returns how large a buffer may stay after writing a frame of this size, so that it shrinks once a burst is over.
pub(crate) fn kept_buffer_bytes(frame_bytes: usize) -> usize {
    frame_bytes.saturating_mul(16).clamp(64 << 10, 1 << 20)
}

#[derive(Debug)]
pub(crate) struct SegmentTail {
    path: PathBuf,
    file: File,
    direct: bool,
    salt: u64,
    /// The payload offset of the next frame.
    length: usize,
    /// The used part of the block in which the next frame starts.
    partial_block: Vec<u8>,
    blocks: AlignedBuffer,
}

impl SegmentTail {
    /// Opens a segment whose frames take `length` bytes. `partial_block` is the used part of their last block.
    pub fn open(path: PathBuf, salt: u64, length: usize, partial_block: &[u8]) -> Result<SegmentTail, Error> {
        let (file, direct) = match open_with(&path, OFlag::O_DIRECT) {
            Err(error) if error.kind() == io::ErrorKind::InvalidInput => (open_with(&path, OFlag::empty()), false),
            opened => (opened, true),
        };
        let file = file.map_err(io_error("open", &path))?;
        Ok(SegmentTail {
            path,
            file,
            direct,
            salt,
            length,
            partial_block: partial_block.to_owned(),
            blocks: AlignedBuffer::default(),
        })
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    pub fn file(&self) -> &File {
        &self.file
    }

    pub fn salt(&self) -> u64 {
        self.salt
    }

    pub fn length(&self) -> usize {
        self.length
    }

    /// Writes a frame and makes it durable.
    pub fn append(&mut self, frame: &[u8]) -> Result<(), Error> {
        failpoint!("log-before-write");
        self.write(frame).map_err(io_error("write", &self.path))?;
        failpoint!("log-before-sync");
        self.file.sync_data().map_err(io_error("sync", &self.path))?;
        failpoint!("log-after-sync");
        self.length += frame.len();
        let rest = self.length - block_start(self.length);
        if rest < frame.len() {
            self.partial_block.clear();
        }
        self.partial_block.extend_from_slice(&frame[frame.len().saturating_sub(rest)..]);
        self.blocks.shrink(frame.len());
        Ok(())
    }

    fn write(&mut self, frame: &[u8]) -> io::Result<()> {
        let at = sector::file_offset(block_start(self.length));
        let blocks = self.blocks.fill(&self.partial_block, frame);
        match self.file.write_all_at(blocks, at) {
            // Some file systems reject `O_DIRECT` only on a write, or require larger blocks.
            Err(error) if self.direct && error.kind() == io::ErrorKind::InvalidInput => {
                self.file = open_with(&self.path, OFlag::empty())?;
                self.direct = false;
                self.file.write_all_at(blocks, at)
            }
            written => written,
        }
    }

    pub fn rename(&mut self, path: PathBuf) -> Result<(), Error> {
        fs::rename(&self.path, &path).map_err(io_error("rename", &self.path))?;
        self.path = path;
        Ok(())
    }
}

/// Returns the payload offset of the block that holds the byte at `length`.
pub(crate) fn block_start(length: usize) -> usize {
    length - length % BLOCK_PAYLOAD_BYTES
}

fn open_with(path: &Path, flags: OFlag) -> io::Result<File> {
    OpenOptions::new().write(true).custom_flags(flags.bits()).open(path)
}

/// A block-aligned buffer of whole blocks.
#[derive(Debug, Default)]
struct AlignedBuffer {
    bytes: Vec<u8>,
    /// The offset of the first aligned byte.
    first: usize,
}

impl AlignedBuffer {
    fn fill(&mut self, partial_block: &[u8], frame: &[u8]) -> &[u8] {
        let length = (partial_block.len() + frame.len()).div_ceil(BLOCK_PAYLOAD_BYTES) * BLOCK_LEN;
        if self.bytes.len() < self.first + length {
            // Allocate a new buffer, because growing this one would copy content that is no longer needed.
            self.bytes = vec![0; length + BLOCK_LEN];
            self.first = self.bytes.as_ptr().align_offset(BLOCK_LEN);
        }
        let blocks = &mut self.bytes[self.first..self.first + length];
        sector::encode(partial_block.chain(frame), blocks);
        blocks
    }

    fn shrink(&mut self, frame_bytes: usize) {
        if self.bytes.len() > kept_buffer_bytes(frame_bytes) {
            *self = AlignedBuffer::default();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_buffer_is_kept_until_a_small_frame_follows() {
        let mut blocks = AlignedBuffer::default();
        let kept = [500_000, 100_000, 1_000, 1_000].map(|bytes| {
            blocks.fill(&[], &vec![1; bytes]);
            blocks.shrink(bytes);
            blocks.bytes.len()
        });
        assert!(kept[0] > 500_000);
        assert_eq!(kept[1..], [kept[0], 0, 2 * BLOCK_LEN]);
    }
}
