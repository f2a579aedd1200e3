//! Reads container logs in CRI's or Docker's format, across rotated files.

use std::collections::VecDeque;
use std::io::{Read, Seek, SeekFrom};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use bytes::{Bytes, BytesMut};
use jiff::Timestamp;

use crate::rotated_logs::{self, Content, RotatedLog};

const READ_BUFFER_BYTES: usize = 64 << 10;

/// A line without a newline is returned in pieces of this size.
const MAX_LINE_BYTES: usize = 1 << 20;

/// One line: `2026-01-02T03:04:05.000000006Z stdout F text`. `P` marks a part of a longer line.
#[derive(Debug, PartialEq, Eq)]
pub struct Line<'a> {
    pub time: &'a str,
    pub stream: &'a str,
    pub partial: bool,
    pub content: &'a [u8],
}

pub(crate) fn parse(line: &[u8]) -> Option<Line<'_>> {
    let mut parts = line.splitn(4, |byte| *byte == b' ');
    let mut word = || std::str::from_utf8(parts.next()?).ok();
    let (time, stream, tags) = (word()?, word()?, word()?);
    let content = parts.next()?;
    let partial = tags.split(':').next() == Some("P");
    matches!(stream, "stdout" | "stderr").then_some(Line { time, stream, partial, content })
}

/// One line of Docker's `json-file` log driver. `log` lacks its newline if it is a part of a longer line.
#[derive(serde::Deserialize)]
struct DockerLine {
    log: String,
    stream: String,
    time: String,
}

impl DockerLine {
    fn as_line(&self) -> Line<'_> {
        let content = self.log.strip_suffix('\n');
        let (time, stream, partial) = (&self.time, &self.stream, content.is_none());
        Line { time, stream, partial, content: content.unwrap_or(&self.log).as_bytes() }
    }
}

#[derive(Debug, Clone, Default)]
pub struct Options {
    pub follow: bool,
    pub timestamps: bool,
    pub tail: Option<usize>,
    pub since: Option<Timestamp>,
    pub limit: Option<u64>,
    pub stream: Option<&'static str>,
}

/// Applies the log options to raw log lines.
struct Filter {
    options: Options,
    left: Option<u64>,
    /// Whether the last entry was a partial line. The next one continues it, so it gets no timestamp.
    within_line: bool,
}

impl Filter {
    fn new(options: Options) -> Filter {
        Filter { left: options.limit, options, within_line: false }
    }

    fn is_limit_reached(&self) -> bool {
        self.left == Some(0)
    }

    fn push(&mut self, raw: &[u8], out: &mut BytesMut) {
        let docker = raw.starts_with(b"{").then(|| serde_json::from_slice::<DockerLine>(raw).ok()).flatten();
        let Some(line) = docker.as_ref().map(DockerLine::as_line).or_else(|| parse(raw)) else { return };
        if self.options.stream.is_some_and(|wanted| wanted != line.stream) {
            return;
        }
        let time = line.time.parse::<Timestamp>().ok();
        if self.options.since.is_some_and(|since| time.is_some_and(|time| time < since)) {
            return;
        }
        let mut piece = Vec::with_capacity(line.content.len() + 40);
        if self.options.timestamps && !self.within_line {
            piece.extend(time.map_or_else(|| line.time.to_owned(), |time| format!("{time:.9}")).bytes());
            piece.push(b' ');
        }
        piece.extend(line.content);
        if !line.partial {
            piece.push(b'\n');
        }
        self.within_line = line.partial;
        if let Some(left) = &mut self.left {
            piece.truncate(usize::try_from(*left).unwrap_or(usize::MAX));
            *left -= piece.len() as u64;
        }
        out.extend_from_slice(&piece);
    }
}

/// Returns where the last `lines` lines of the file begin, and how many of them it lacks.
fn tail_offset(file: &mut std::fs::File, lines: usize) -> std::io::Result<(u64, usize)> {
    let mut end = file.seek(SeekFrom::End(0))?;
    if lines == 0 {
        return Ok((end, 0));
    }
    let mut seen = 0;
    let mut buffer = vec![0; READ_BUFFER_BYTES];
    let last = end;
    while end > 0 {
        let start = end.saturating_sub(READ_BUFFER_BYTES as u64);
        let size = usize::try_from(end - start).unwrap_or(READ_BUFFER_BYTES);
        file.seek(SeekFrom::Start(start))?;
        file.read_exact(&mut buffer[..size])?;
        for (index, byte) in buffer[..size].iter().enumerate().rev() {
            // The newline at the very end closes the last line rather than beginning another.
            if *byte == b'\n' && start + index as u64 + 1 != last {
                seen += 1;
                if seen == lines {
                    return Ok((start + index as u64 + 1, 0));
                }
            }
        }
        end = start;
    }
    Ok((0, lines - seen - usize::from(last > 0)))
}

/// Returns the last lines of a log as plain text.
pub fn tail(path: &Path, lines: usize, max_bytes: usize) -> String {
    let options = Options { tail: Some(lines), ..Options::default() };
    let Ok(mut reader) = Reader::open(path.to_owned(), options) else { return String::new() };
    let mut out = Vec::new();
    while let Ok(Some(chunk)) = reader.next_chunk() {
        out.extend_from_slice(&chunk);
        out.drain(..out.len().saturating_sub(max_bytes));
    }
    String::from_utf8_lossy(&out).into_owned()
}

/// Returns the number of container instances so far, from the name of the newest log.
pub fn instance_count(dir: &Path) -> u32 {
    let files = std::fs::read_dir(dir).into_iter().flatten().flatten();
    let numbers = files.filter_map(|file| file.file_name().to_str()?.split_once(".log")?.0.parse::<u32>().ok());
    numbers.max().map_or(0, |last| last.saturating_add(1))
}

/// Removes an instance's log and its rotated files.
pub fn remove(dir: &Path, restart_count: u32) {
    let name = format!("{restart_count}.log");
    for entry in std::fs::read_dir(dir).into_iter().flatten().flatten() {
        let file = entry.file_name().to_string_lossy().into_owned();
        if file == name || file.starts_with(&format!("{name}.")) {
            let _ = std::fs::remove_file(entry.path());
        }
    }
}

/// Reads one container log in chunks.
pub struct Reader {
    path: PathBuf,
    /// Unless the client follows the log, reading stops at the size that the file had at the request.
    file: std::io::Take<std::fs::File>,
    /// The rotated files to read before `file`, oldest first, each with the number of lines to skip.
    backlog: VecDeque<(RotatedLog, usize)>,
    /// The first file of `backlog`, once it is open.
    rotated: Option<Content>,
    /// The newest rotated file before `file`.
    predecessor: Option<RotatedLog>,
    pending: BytesMut,
    filter: Filter,
}

impl Reader {
    /// Whether the client asked to follow the log.
    pub fn follows(&self) -> bool {
        self.filter.options.follow
    }

    pub fn is_limit_reached(&self) -> bool {
        self.filter.is_limit_reached()
    }

    /// Opens the log at the first line that `options` selects.
    pub fn open(path: PathBuf, options: Options) -> std::io::Result<Reader> {
        let (mut file, mut older) = rotated_logs::open_with_rotated(&path)?;
        let predecessor = older.back().cloned();
        older.retain(|rotated| !options.since.is_some_and(|since| rotated.ends_before(since)));
        let (offset, mut missing_lines) =
            options.tail.map_or(Ok((0, usize::MAX)), |lines| tail_offset(&mut file, lines))?;
        file.seek(SeekFrom::Start(offset))?;
        let length = if options.follow { u64::MAX } else { file.metadata()?.len().saturating_sub(offset) };
        let mut backlog = VecDeque::new();
        while let Some(rotated) = older.pop_back().filter(|_| missing_lines > 0) {
            let lines = options.tail.map_or(0, |_| rotated.line_count());
            backlog.push_front((rotated, lines.saturating_sub(missing_lines)));
            missing_lines = missing_lines.saturating_sub(lines);
        }
        let (file, filter) = (file.take(length), Filter::new(options));
        Ok(Reader { path, file, backlog, rotated: None, predecessor, pending: BytesMut::new(), filter })
    }

    /// Whether the next chunk comes from a rotated file, which can take long to decompress.
    pub fn has_rotated_files(&self) -> bool {
        !self.backlog.is_empty()
    }

    /// Reads the backlog and then the current file. A damaged or removed file does not hide the later ones.
    fn read(&mut self, buffer: &mut [u8]) -> std::io::Result<usize> {
        while let Some((rotated, skipped)) = self.backlog.front() {
            let content = self.rotated.take().map_or_else(|| rotated.open(*skipped), Ok);
            match content.and_then(|content| self.rotated.insert(content).read(buffer)) {
                Ok(0) => {}
                Ok(count) => return Ok(count),
                Err(error) => tracing::warn!(%error, file = ?rotated, "failed to read rotated container log"),
            }
            self.rotated = None;
            self.backlog.pop_front();
            self.pending.clear();
        }
        let position = self.file.get_mut().stream_position()?;
        let count = self.file.read(buffer)?;
        // The check follows the read, because bytes that were read after a truncation are from another position.
        if self.path.is_symlink() && self.follow_truncation(position)? { self.read(buffer) } else { Ok(count) }
    }

    /// The next chunk for the client; `None` at the end of the file.
    pub fn next_chunk(&mut self) -> std::io::Result<Option<Bytes>> {
        let mut buffer = vec![0; READ_BUFFER_BYTES];
        loop {
            let count = self.read(&mut buffer)?;
            if count == 0 {
                return Ok(None);
            }
            self.pending.extend_from_slice(&buffer[..count]);
            let mut out = BytesMut::new();
            while let Some(end) = self.pending.iter().position(|byte| *byte == b'\n') {
                let line = self.pending.split_to(end + 1);
                self.filter.push(&line[..end], &mut out);
            }
            if self.pending.len() > MAX_LINE_BYTES {
                self.pending.clear();
            }
            if !out.is_empty() || self.filter.is_limit_reached() {
                return Ok(Some(out.freeze()));
            }
        }
    }

    /// Switches to the new log file if the log was rotated. Returns whether there may be more to read.
    pub fn follow_rotation(&mut self) -> std::io::Result<bool> {
        let Ok(named) = std::fs::metadata(&self.path) else { return Ok(false) };
        if named.ino() == self.file.get_ref().metadata()?.ino() {
            return Ok(false);
        }
        let (file, mut newer) = rotated_logs::open_with_rotated(&self.path)?;
        let predecessor = newer.back().cloned();
        newer.retain(|rotated| Some(rotated) > self.predecessor.as_ref());
        // The runtime creates the new file a moment before it stops writing to the old one.
        if named.len() == 0 && newer.len() <= 1 {
            return Ok(false);
        }
        let old = self.file.get_mut();
        if self.filter.options.follow && old.stream_position()? < old.metadata()?.len() {
            return Ok(true);
        }
        // A slow client can be several rotations behind.
        let already_read = usize::from(newer.front().is_some_and(|first| first.is_copy_of(old)));
        self.backlog.extend(newer.into_iter().skip(already_read).map(|rotated| (rotated, 0)));
        (self.file, self.predecessor) = (file.take(u64::MAX), predecessor);
        Ok(true)
    }

    /// Continues at `position` of the rotated copy, if Docker's log was copied and then truncated.
    fn follow_truncation(&mut self, position: u64) -> std::io::Result<bool> {
        // The log is gone once its container has been removed.
        let Ok((file, mut newer)) = rotated_logs::open_with_rotated(&self.path) else { return Ok(false) };
        newer.retain(|rotated| Some(rotated) > self.predecessor.as_ref());
        let Some(copy) = newer.front() else { return Ok(false) };
        let mut already_read = copy.lines_within(position);
        self.predecessor = newer.back().cloned();
        self.backlog.extend(newer.into_iter().map(|rotated| (rotated, std::mem::take(&mut already_read))));
        self.file = file.take(if self.follows() { u64::MAX } else { 0 });
        self.pending.clear();
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_files_give_the_number_of_instances() {
        let dir = tempfile::tempdir().expect("a directory");
        assert_eq!(instance_count(&dir.path().join("none")), 0);
        for name in ["9.log", "10.log.20261229-220000.gz", "notes"] {
            std::fs::write(dir.path().join(name), "").expect("writable");
        }
        assert_eq!(instance_count(dir.path()), 11);
    }
    use std::io::Write;

    #[test]
    fn lines() {
        let line = parse(b"2026-01-02T03:04:05.000000006Z stdout F hello world").expect("a line");
        assert_eq!((line.time, line.stream, line.partial), ("2026-01-02T03:04:05.000000006Z", "stdout", false));
        assert_eq!(line.content, b"hello world");
        assert!(parse(b"2026-01-02T03:04:05Z stderr P part").expect("a line").partial);
        assert_eq!(parse(b"2026-01-02T03:04:05Z stdout F ").expect("a line").content, b"");
        for bad in [&b""[..], b"rubbish", b"2026 stdout", b"2026 nowhere F x"] {
            assert_eq!(parse(bad), None, "{bad:?}");
        }
    }

    const LOG: &str = "2026-01-01T00:00:01Z stdout F one\n2026-01-01T00:00:02Z stdout P tw\n\
        2026-01-01T00:00:02Z stdout F o\n2026-01-01T00:00:03Z stderr F three\n";

    fn read(options: Options) -> String {
        let mut file = tempfile::NamedTempFile::new().expect("a temporary file");
        file.write_all(LOG.as_bytes()).expect("writable");
        let mut reader = Reader::open(file.path().to_owned(), options).expect("readable");
        let mut all = Vec::new();
        while let Ok(Some(chunk)) = reader.next_chunk() {
            all.extend(chunk);
            if reader.filter.is_limit_reached() {
                break;
            }
        }
        String::from_utf8(all).expect("text")
    }

    #[test]
    fn options() {
        let check = |options: Options, expected: &str| assert_eq!(read(options.clone()), expected, "{options:?}");
        check(Options::default(), "one\ntwo\nthree\n");
        check(Options { tail: Some(1), ..Options::default() }, "three\n");
        check(Options { tail: Some(0), ..Options::default() }, "");
        check(Options { tail: Some(99), ..Options::default() }, "one\ntwo\nthree\n");
        check(Options { limit: Some(5), ..Options::default() }, "one\nt");
        check(Options { stream: Some("stderr"), ..Options::default() }, "three\n");
        check(Options { since: "2026-01-01T00:00:03Z".parse().ok(), ..Options::default() }, "three\n");
        let stamped = "2026-01-01T00:00:01.000000000Z one\n2026-01-01T00:00:02.000000000Z two\n2026-01-01T00:00:03.000000000Z three\n";
        check(Options { timestamps: true, ..Options::default() }, stamped);
    }

    #[test]
    fn the_end_of_a_log() {
        let mut file = tempfile::NamedTempFile::new().expect("a temporary file");
        file.write_all(LOG.as_bytes()).expect("writable");
        assert_eq!(tail(file.path(), 1, 100), "three\n");
        assert_eq!(tail(file.path(), 80, 4), "ree\n");
        assert_eq!(tail(Path::new("/nonexistent"), 80, 100), "");
    }

    #[test]
    fn rotation_is_followed() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let path = dir.path().join("0.log");
        std::fs::write(&path, "2026-01-01T00:00:01Z stdout F old\n").expect("writable");
        let mut reader = Reader::open(path.clone(), Options::default()).expect("readable");
        assert_eq!(reader.next_chunk().expect("read").as_deref(), Some(&b"old\n"[..]));
        assert!(!reader.follow_rotation().expect("same file"));
        std::fs::rename(&path, dir.path().join("0.log.1")).expect("renamed");
        std::fs::write(&path, "2026-01-01T00:00:02Z stdout F new\n").expect("writable");
        assert!(reader.follow_rotation().expect("another file"));
        assert_eq!(reader.next_chunk().expect("read").as_deref(), Some(&b"new\n"[..]));
    }

    #[test]
    fn dockers_log_is_followed_through_truncations() -> std::io::Result<()> {
        let dir = tempfile::tempdir()?;
        let write = |name: &str, texts: &[&str]| {
            let line = |text| serde_json::json!({"log": text, "stream": "stdout", "time": "2026-01-01T00:00:01Z"});
            std::fs::write(dir.path().join(name), String::from_iter(texts.iter().map(|it| format!("{}\n", line(it)))))
        };
        write("docker", &["o", "ne\n"])?;
        std::os::unix::fs::symlink("docker", dir.path().join("0.log"))?;
        let mut reader = Reader::open(dir.path().join("0.log"), Options { follow: true, ..Options::default() })?;
        let mut next = || reader.next_chunk().map(Option::unwrap_or_default);
        assert_eq!(next()?, "one\n");
        // The copy exists a moment before the truncation.
        write("0.log.1", &["o", "ne\n"])?;
        assert_eq!(next()?, "");
        // The log has already grown past the reader's position.
        write("0.log.1", &["o", "ne\n", "two\n"])?;
        write("docker", &["three\n", "four\n", "five\n"])?;
        assert_eq!(next()?, "two\n");
        // The reader has not read from the log since the first truncation.
        write("0.log.2", &["three\n", "four\n", "five\n"])?;
        write("docker", &["six\n"])?;
        assert_eq!([next()?, next()?, next()?], ["three\nfour\nfive\n", "six\n", ""]);
        Ok(())
    }

    #[test]
    fn a_tail_does_not_grow_while_it_is_read() {
        let mut file = tempfile::NamedTempFile::new().expect("a temporary file");
        file.write_all(LOG.as_bytes()).expect("writable");
        let options = Options { tail: Some(1), ..Options::default() };
        let mut reader = Reader::open(file.path().to_owned(), options).expect("readable");
        file.write_all(LOG.as_bytes()).expect("writable");
        assert_eq!(reader.next_chunk().expect("read").as_deref(), Some(&b"three\n"[..]));
    }

    /// Appends one line for each number, with that number as its second and its text.
    fn append(dir: &Path, name: &str, numbers: std::ops::Range<usize>) {
        let file = std::fs::File::options().create(true).append(true).open(dir.join(name)).expect("writable");
        let mut out: Box<dyn Write> = match name.ends_with(".gz") {
            true => Box::new(flate2::write::GzEncoder::new(file, flate2::Compression::fast())),
            false => Box::new(file),
        };
        numbers.for_each(|n| writeln!(out, "2020-01-01T00:00:{n:02}Z stdout F {n}").expect("writable"));
    }

    fn numbers(reader: &mut Reader) -> Vec<usize> {
        let mut all = Vec::new();
        loop {
            match reader.next_chunk().expect("readable") {
                Some(chunk) => all.extend(chunk),
                None if reader.follows() && reader.follow_rotation().expect("readable") => {}
                None => return String::from_utf8_lossy(&all).lines().map(|n| n.parse().expect("a number")).collect(),
            }
        }
    }

    #[test]
    fn rotation_does_not_change_what_is_selected() {
        for (first, second) in (0..=5).flat_map(|first| (first..=5).map(move |second| (first, second))) {
            let dir = tempfile::tempdir().expect("a temporary directory");
            append(dir.path(), "0.log.1.gz", 0..first);
            // Compression is under way.
            for name in ["0.log.2", "0.log.2.gz", "0.log.2.gz.tmp"] {
                append(dir.path(), name, first..second);
            }
            append(dir.path(), "0.log", second..5);
            append(dir.path(), "1.log.1", 8..9);
            let read = |options| numbers(&mut Reader::open(dir.path().join("0.log"), options).expect("readable"));
            assert_eq!(read(Options::default()), [0, 1, 2, 3, 4]);
            for n in 0..7 {
                let since = format!("2020-01-01T00:00:0{n}Z").parse().ok();
                assert_eq!(read(Options { since, ..Options::default() }), Vec::from_iter(n..5));
                assert_eq!(read(Options { tail: Some(n), ..Options::default() }), Vec::from_iter(5 - n.min(5)..5));
            }
        }
    }

    #[test]
    fn damaged_and_missing_files_hide_nothing_else() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        append(dir.path(), "0.log.1.gz", 0..2);
        std::fs::write(dir.path().join("0.log.2.gz"), "not gzip").expect("writable");
        append(dir.path(), "0.log.3", 2..3);
        assert_eq!(tail(&dir.path().join("0.log"), 2, 100), "1\n2\n");
    }

    #[test]
    fn a_slow_follower_misses_no_rotation() {
        let temporary = tempfile::tempdir().expect("a temporary directory");
        let dir = temporary.path();
        append(dir, "0.log.1", 0..1);
        append(dir, "0.log", 1..2);
        let mut reader =
            Reader::open(dir.join("0.log"), Options { follow: true, ..Options::default() }).expect("readable");
        assert_eq!(numbers(&mut reader), [0, 1]);
        append(dir, "0.log", 2..3);
        std::fs::remove_file(dir.join("0.log")).expect("removable");
        append(dir, "0.log.2.gz", 1..3);
        append(dir, "0.log.3", 3..4);
        append(dir, "0.log", 4..5);
        assert!(reader.follow_rotation().expect("readable"));
        assert_eq!(numbers(&mut reader), [2, 3, 4]);
    }
}
