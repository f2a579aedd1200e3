//! Reading one segment, frame by frame.
//!
//! The last frame is followed by unused space: zeros, or data from before the file was recycled.

use std::fs::File;
use std::io::Read as _;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};

use bytes::Bytes;

use crate::error::{Error, io_error};
use crate::frame::{self, HEADER_BYTES, Header};
use crate::record::Record;
use crate::sector::{self, Payload};
use crate::tail;

const CHUNK_BYTES: usize = 256 << 10;

/// How the frames of a segment ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SegmentEnd {
    /// The data after the last frame is not the next frame.
    Clean,
    /// The next frame has a header, but its payload is incomplete.
    Torn,
}

pub(crate) struct Reader {
    path: PathBuf,
    segment: Payload,
    file_bytes: u64,
    offset: usize,
    salt: u64,
    /// The initial size of the file.
    created_bytes: u64,
}

impl Reader {
    pub fn open(path: PathBuf) -> Result<Reader, Error> {
        let mut file = File::open(&path).map_err(io_error("open", &path))?;
        let file_bytes = file.metadata().map_err(io_error("read", &path))?.len();
        let length = usize::try_from(file_bytes).expect("a segment fits memory");
        let mut segment = Payload::default();
        segment.payload.reserve_exact(sector::capacity(length));
        let mut chunk = Vec::with_capacity(CHUNK_BYTES);
        loop {
            let limit = u64::try_from(CHUNK_BYTES).expect("a small constant");
            let read = (&mut file).take(limit).read_to_end(&mut chunk).map_err(io_error("read", &path))?;
            if read == 0 {
                return Ok(Reader { path, segment, file_bytes, offset: 0, salt: frame::NO_SALT, created_bytes: 0 });
            }
            segment.extend(&chunk);
            chunk.clear();
        }
    }

    /// Returns the payload offset after the last frame that was read.
    pub fn offset(&self) -> usize {
        self.offset
    }

    pub fn salt(&self) -> u64 {
        self.salt
    }

    /// Returns whether the file is shorter than it was created. A crash cannot cause that, so it is corruption.
    pub fn is_truncated(&self) -> bool {
        self.file_bytes < self.created_bytes
    }

    /// Passes every record to `visit`. `next` is the expected number of the first frame, and is advanced for each
    /// frame.
    pub fn read(
        &mut self,
        next: &mut u64,
        mut visit: impl FnMut(Record) -> Result<(), &'static str>,
    ) -> Result<SegmentEnd, Error> {
        loop {
            let Some(header) = self.header(self.offset, *next..=*next) else { return Ok(SegmentEnd::Clean) };
            let Some(payload) = self.payload(self.offset, &header) else { return Ok(SegmentEnd::Torn) };
            let length = HEADER_BYTES + payload.len();
            let mut payload = Bytes::copy_from_slice(payload);
            while !payload.is_empty() {
                let record = Record::decode(&mut payload).ok_or("a record is malformed");
                record
                    .and_then(|record| self.handle_record(record, &mut visit))
                    .map_err(|what| self.corruption_error(what))?;
            }
            self.offset += length;
            *next += 1;
        }
    }

    fn handle_record(
        &mut self,
        record: Record,
        visit: &mut impl FnMut(Record) -> Result<(), &'static str>,
    ) -> Result<(), &'static str> {
        match record {
            Record::SegmentHeader { salt, bytes } if self.offset == 0 => {
                (self.salt, self.created_bytes) = (salt, bytes)
            }
            Record::SegmentHeader { .. } => return Err("unexpected segment header in the middle of the segment"),
            other => return visit(other),
        }
        Ok(())
    }

    /// Returns the frame header at `at`, if there is one with one of these numbers.
    fn header(&self, at: usize, numbers: RangeInclusive<u64>) -> Option<Header> {
        Header::parse(&self.segment.payload[at..], self.salt).filter(|header| numbers.contains(&header.number))
    }

    /// Returns a frame's payload, if its checksum matches.
    fn payload(&self, at: usize, header: &Header) -> Option<&[u8]> {
        let payload = self.segment.payload[at + HEADER_BYTES..].get(..header.len)?;
        header.matches_checksum(payload, self.salt).then_some(payload)
    }

    /// Returns whether a sector at the position of the frame `next` is corrupt. A torn write does not count, because it
    /// leaves a mix of old and new sectors that are all intact.
    pub fn next_is_corrupt(&self, next: u64) -> bool {
        let length = self.header(self.offset, next..=next).map_or(0, |header| header.len);
        self.segment.is_corrupt(self.offset, HEADER_BYTES + length)
    }

    /// Returns whether an intact frame numbered `after` or higher follows anywhere after the frames that were read.
    pub fn has_later_frame(&self, after: u64) -> bool {
        let magic = frame::magic(self.salt);
        let finder = memchr::memmem::Finder::new(&magic);
        let find = |from: usize| finder.find(&self.segment.payload[from..]).map(|at| from + at);
        // Matches may overlap, so each search resumes after one byte.
        let mut starts = std::iter::successors(find(self.offset), |at| find(at + 1));
        starts.any(|at| self.header(at, after..=u64::MAX).is_some_and(|header| self.payload(at, &header).is_some()))
    }

    /// Returns the used part of the last block.
    pub fn last_block(&self) -> &[u8] {
        &self.segment.payload[tail::block_start(self.offset)..self.offset]
    }

    pub fn corruption_error(&self, what: &'static str) -> Error {
        Error::Damaged { path: self.path.clone(), offset: sector::file_offset(self.offset), what }
    }
}

/// Returns the number of a segment's first batch. A segment gets its final name only once that batch is durable, so its
/// absence is corruption.
pub(crate) fn first_batch_number(path: &Path) -> Result<u64, Error> {
    let mut sector = Vec::new();
    let file = File::open(path).map_err(io_error("open", path))?;
    file.take(sector::file_offset(HEADER_BYTES).next_multiple_of(tail::BLOCK))
        .read_to_end(&mut sector)
        .map_err(io_error("read", path))?;
    let mut begin = Payload::default();
    begin.extend(&sector);
    let header = Header::parse(&begin.payload, frame::NO_SALT).ok_or_else(|| Error::Damaged {
        path: path.to_owned(),
        offset: 0,
        what: "the first batch header is invalid or has an unsupported version",
    })?;
    Ok(header.number)
}
