//! The public interface of the WAL: create, open, append and truncate.

use std::collections::VecDeque;
use std::fs;
use std::path::{Path, PathBuf};

use bytes::Bytes;

use crate::error::{Error, io_error};
use crate::frame;
use crate::reader::{self, Reader, SegmentEnd};
use crate::record::{Entry, EntryId, HardState, Record};
use crate::sector;
use crate::segment::{self, sync_dir};
use crate::spares::{self, SpareFiles};
use crate::tail::{SegmentTail, kept_buffer_bytes};

#[derive(Debug, Clone, Copy)]
pub struct Options {
    /// The size of a segment. A batch that does not fit starts the next one.
    pub segment_bytes: u64,
}

impl Default for Options {
    fn default() -> Options {
        Options { segment_bytes: 16 << 20 }
    }
}

/// The content of a log when it was opened.
#[derive(Debug, Default)]
pub struct Recovered {
    pub metadata: Bytes,
    pub hard_state: HardState,
    pub checkpointed: EntryId,
    /// The entries after the checkpoint that were not applied yet, without a gap.
    pub entries: Vec<Entry>,
}

/// A segment's number, and the index of the last entry written before it.
#[derive(Debug)]
struct Segment {
    number: u64,
    after_index: u64,
}

#[derive(Debug)]
pub struct Wal {
    dir: PathBuf,
    options: Options,
    segments: VecDeque<Segment>,
    tail: SegmentTail,
    spares: SpareFiles,
    next_batch: u64,
    appended_bytes: u64,
    last_index: u64,
    metadata: Bytes,
    hard_state: HardState,
    checkpointed: EntryId,
    buf: Vec<u8>,
    failed: bool,
}

impl Wal {
    /// Whether a directory holds a log.
    pub fn exists(dir: &Path) -> Result<bool, Error> {
        Ok(dir.is_dir() && !segment::list(dir)?.is_empty())
    }

    /// Creates a log in a directory that has none. It starts after `checkpointed`, which for a restored member is the
    /// snapshot's last entry.
    pub fn create(dir: &Path, metadata: Bytes, checkpointed: EntryId, options: Options) -> Result<Wal, Error> {
        fs::create_dir_all(dir).map_err(io_error("create", dir))?;
        assert!(segment::list(dir)?.is_empty(), "a log is created once");
        if let Some(parent) = dir.parent() {
            // A bare name is relative to the working directory.
            sync_dir(if parent.as_os_str().is_empty() { Path::new(".") } else { parent })?;
        }
        let head = [
            Record::Metadata(metadata.clone()),
            Record::HardState(HardState::default()),
            Record::Checkpointed(checkpointed),
            Record::Position(checkpointed.index),
        ];
        let mut spares = SpareFiles::open(dir, options.segment_bytes)?;
        let tail = segment::begin(dir, 0, 0, &head, &spares.take(0)?)?;
        spares.prepare_in_background(1);
        let first = Segment { number: 0, after_index: checkpointed.index };
        Ok(Wal {
            dir: dir.to_owned(),
            options,
            segments: VecDeque::from([first]),
            tail,
            spares,
            next_batch: 1,
            appended_bytes: 0,
            last_index: checkpointed.index,
            metadata,
            hard_state: HardState::default(),
            checkpointed,
            buf: Vec::new(),
            failed: false,
        })
    }

    /// Opens a log, and returns its entries after the index `checkpoint`. A torn write at the end is overwritten. Any
    /// other corruption is an error.
    /// So that a long log is never in memory as a whole, the committed entries are offered to `apply` after each full
    /// segment, in order and with the metadata. Those that `apply` accepts are left out of the result.
    pub fn open(
        dir: &Path,
        checkpoint: u64,
        options: Options,
        apply: &mut dyn FnMut(&Entry, &Bytes) -> bool,
    ) -> Result<(Wal, Recovered), Error> {
        let mut spares = SpareFiles::open(dir, options.segment_bytes)?;
        let mut replay = Replay { checkpoint, oldest: true, ..Replay::default() };
        let numbers = segment::list(dir)?;
        let mut segments = VecDeque::new();
        for pair in numbers.windows(2) {
            replay.read_closed_segment(segment::path(dir, pair[0]), &segment::path(dir, pair[1]))?;
            segments.push_back(Segment { number: pair[0], after_index: replay.after_index });
            let Recovered { entries, hard_state, metadata, .. } = &mut replay.recovered;
            let applied =
                entries.iter().take_while(|entry| entry.index <= hard_state.commit && apply(entry, metadata)).count();
            entries.drain(..applied);
        }
        let last = *numbers.last().expect("the caller checked that a log exists");
        let path = segment::path(dir, last);
        let reader = replay.read_newest_segment(&path)?;
        segments.push_back(Segment { number: last, after_index: replay.after_index });
        let cut = segments[0].after_index.max(replay.recovered.checkpointed.index);
        if cut > checkpoint {
            return Err(Error::Gap { cut, checkpoint });
        }
        let tail = SegmentTail::open(path, reader.salt(), reader.offset(), reader.last_block())?;
        spares::allocate(tail.file(), tail.path(), options.segment_bytes)?;
        // A crash may have happened between creating the segment and updating the marker.
        segment::update_newest_marker(dir, last)?;
        spares.prepare_in_background(last + 1);
        let wal = Wal {
            dir: dir.to_owned(),
            options,
            segments,
            tail,
            spares,
            next_batch: replay.next_batch,
            appended_bytes: 0,
            last_index: replay.last_index,
            metadata: replay.recovered.metadata.clone(),
            hard_state: replay.recovered.hard_state,
            checkpointed: replay.recovered.checkpointed,
            buf: Vec::new(),
            failed: false,
        };
        Ok((wal, replay.recovered))
    }

    /// Writes a batch and makes it durable.
    pub fn append(&mut self, records: &[Record]) -> Result<(), Error> {
        if self.failed {
            return Err(Error::Failed);
        }
        frame::begin_frame(&mut self.buf);
        for record in records {
            record.encode(&mut self.buf);
        }
        if self.buf.len() > frame::MAX_PAYLOAD_BYTES {
            let bytes = self.buf.len();
            return Err(Error::TooLarge { bytes });
        }
        let written = self.roll_if_full().and_then(|()| {
            frame::fill_header(&mut self.buf, self.next_batch, self.tail.salt());
            for record in records {
                self.track_record(record);
            }
            self.tail.append(&self.buf)?;
            self.next_batch += 1;
            self.appended_bytes += self.buf.len() as u64;
            Ok(())
        });
        self.failed = written.is_err();
        let kept = kept_buffer_bytes(self.buf.len());
        self.buf.clear();
        self.buf.shrink_to(kept);
        written
    }

    /// Returns the number of bytes appended since the log was opened.
    pub fn appended_bytes(&self) -> u64 {
        self.appended_bytes
    }

    fn track_record(&mut self, record: &Record) {
        match record {
            Record::Position(_) | Record::SegmentHeader { .. } => unreachable!("only a segment's head holds them"),
            Record::Metadata(metadata) => self.metadata = metadata.clone(),
            Record::HardState(state) => self.hard_state = *state,
            Record::Checkpointed(checkpointed) => self.checkpointed = *checkpointed,
            Record::Entry(entry) => {
                assert!(
                    entry.index <= self.last_index + 1 && entry.index > self.checkpointed.index,
                    "entry {} after {} would leave a gap or rewrite a checkpoint",
                    entry.index,
                    self.last_index
                );
                self.last_index = entry.index;
            }
        }
    }

    fn roll_if_full(&mut self) -> Result<(), Error> {
        let capacity = sector::capacity(usize::try_from(self.options.segment_bytes).expect("a segment fits memory"));
        if self.tail.length() + self.buf.len() <= capacity { Ok(()) } else { self.begin_segment() }
    }

    /// Starts the next segment, whose header makes it readable without the earlier ones.
    fn begin_segment(&mut self) -> Result<(), Error> {
        let number = self.segments.back().expect("there is always one").number + 1;
        let head = [
            Record::Metadata(self.metadata.clone()),
            Record::HardState(self.hard_state),
            Record::Checkpointed(self.checkpointed),
            Record::Position(self.last_index),
        ];
        let spare = self.spares.take(number)?;
        self.tail = segment::begin(&self.dir, number, self.next_batch, &head, &spare)?;
        self.spares.prepare_in_background(number + 1);
        self.next_batch += 1;
        self.segments.push_back(Segment { number, after_index: self.last_index });
        Ok(())
    }

    /// Resets the log to continue after a durable snapshot from the leader. All earlier entries are either in the
    /// snapshot or were never committed.
    pub fn reset(&mut self, checkpointed: EntryId) -> Result<(), Error> {
        if self.failed {
            return Err(Error::Failed);
        }
        assert!(checkpointed.index >= self.checkpointed.index, "checkpoints only go forward");
        self.checkpointed = checkpointed;
        self.last_index = checkpointed.index;
        let partial_block = self.begin_segment().and_then(|()| self.remove_closed_segments());
        self.failed = partial_block.is_err();
        partial_block
    }

    fn remove_closed_segments(&mut self) -> Result<(), Error> {
        failpoint!("log-jump-before-remove");
        while self.segments.len() > 1 {
            self.remove_oldest_segment()?;
        }
        sync_dir(&self.dir)
    }

    fn remove_oldest_segment(&mut self) -> Result<(), Error> {
        self.spares.recycle(&segment::path(&self.dir, self.segments[0].number))?;
        self.segments.pop_front();
        Ok(())
    }

    /// Records that a durable checkpoint holds all entries up to `checkpointed`, and removes the segments that hold no
    /// later ones. Returns how many it removed.
    pub fn truncate(&mut self, checkpointed: EntryId) -> Result<usize, Error> {
        assert!(checkpointed.index <= self.last_index, "a checkpoint of the future");
        assert!(checkpointed.index >= self.checkpointed.index, "checkpoints only go forward");
        self.append(&[Record::Checkpointed(checkpointed)])?;
        failpoint!("log-cut-before-remove");
        let mut removed = 0;
        while self.segments.get(1).is_some_and(|next| next.after_index <= checkpointed.index) {
            self.remove_oldest_segment()?;
            removed += 1;
        }
        if removed > 0 {
            sync_dir(&self.dir)?;
        }
        Ok(removed)
    }

    pub fn last_index(&self) -> u64 {
        self.last_index
    }
}

const CHECKSUM_MISMATCH: &str = "checksum mismatch";

/// Accumulates the records of the segments, oldest first.
#[derive(Default)]
struct Replay {
    checkpoint: u64,
    next_batch: u64,
    last_index: u64,
    /// The last entry before the segment being read.
    after_index: u64,
    recovered: Recovered,
    /// Whether no segment was read yet. Only the oldest segment may start at any log index.
    oldest: bool,
}

impl Replay {
    /// Reads a closed segment, and checks that the segment `next_path` continues it.
    fn read_closed_segment(&mut self, path: PathBuf, next_path: &Path) -> Result<(), Error> {
        let (reader, _) = self.read(path)?;
        // A segment is closed only after a complete batch, so a missing one is corruption.
        if self.next_batch == reader::first_batch_number(next_path)? {
            Ok(())
        } else {
            Err(reader.corruption_error(CHECKSUM_MISMATCH))
        }
    }

    /// Reads the newest segment, which may end in a torn write.
    fn read_newest_segment(&mut self, path: &Path) -> Result<Reader, Error> {
        let (reader, end) = self.read(path.to_owned())?;
        if reader.next_is_corrupt(self.next_batch) || reader.has_later_frame(self.next_batch) {
            return Err(reader.corruption_error(CHECKSUM_MISMATCH));
        }
        if end == SegmentEnd::Torn {
            let (path, offset) = (path.display(), sector::file_offset(reader.offset()));
            tracing::warn!(%path, offset, "truncating an incomplete write at the end of the WAL");
        }
        Ok(reader)
    }

    fn read(&mut self, path: PathBuf) -> Result<(Reader, SegmentEnd), Error> {
        if self.oldest {
            self.next_batch = reader::first_batch_number(&path)?;
        }
        let mut reader = Reader::open(path)?;
        let mut next = self.next_batch;
        let end = reader.read(&mut next, |record| self.apply_record(record))?;
        self.next_batch = next;
        // A segment gets its final name only once its header is durable, so a missing header is corruption.
        if reader.offset() == 0 {
            return Err(reader.corruption_error(CHECKSUM_MISMATCH));
        }
        if reader.is_truncated() {
            return Err(reader.corruption_error("the file is truncated"));
        }
        Ok((reader, end))
    }

    fn apply_record(&mut self, record: Record) -> Result<(), &'static str> {
        match record {
            Record::Metadata(metadata) => self.recovered.metadata = copy_from_frame(&metadata),
            Record::HardState(state) => self.recovered.hard_state = state,
            Record::Checkpointed(checkpointed) => self.recovered.checkpointed = checkpointed,
            Record::SegmentHeader { .. } => unreachable!("the reader keeps it"),
            Record::Position(index) => {
                let follows = std::mem::take(&mut self.oldest) || index == self.last_index;
                if !follows && index != self.recovered.checkpointed.index {
                    return Err("its first index does not follow the previous segment");
                }
                if !follows {
                    // The log was reset after a snapshot, and the earlier segments were about to be removed.
                    self.recovered.entries.clear();
                }
                self.last_index = index;
                self.after_index = index;
            }
            Record::Entry(entry) => return self.append_entry(entry),
        }
        Ok(())
    }

    /// An entry replaces an earlier one with the same index and all after it, as when a new leader overwrites the log.
    fn append_entry(&mut self, entry: Entry) -> Result<(), &'static str> {
        if entry.index > self.last_index + 1 {
            return Err("entries are missing");
        }
        self.last_index = entry.index;
        let entries = &mut self.recovered.entries;
        while entries.last().is_some_and(|e| e.index >= entry.index) {
            entries.pop();
        }
        if entry.index > self.checkpoint {
            entries.push(Entry {
                context: copy_from_frame(&entry.context),
                data: copy_from_frame(&entry.data),
                ..entry
            });
        }
        Ok(())
    }
}

/// Copies a slice of a frame, so that it does not keep the whole frame in memory.
fn copy_from_frame(bytes: &Bytes) -> Bytes {
    Bytes::copy_from_slice(bytes)
}
