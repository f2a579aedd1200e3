//! Recovery from torn writes after a crash, and detection of disk corruption.

use std::fs;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use raftlog::{Entry, EntryId, Error, HardState, Options, Record, Recovered, Wal};

const SMALL: Options = Options { segment_bytes: 2_000 };
const NO_ROLL: Options = Options { segment_bytes: 1 << 16 };
/// The unit that a disk writes atomically.
const SECTOR: usize = 512;

fn open_wal(dir: &Path, checkpoint: u64, options: Options) -> Result<(Wal, Recovered), Error> {
    Wal::open(dir, checkpoint, options, &mut |_, _| false)
}

fn entry(index: u64, term: u64) -> Record {
    Record::Entry(Entry {
        index,
        term,
        kind: 0,
        context: Bytes::new(),
        data: Bytes::from(vec![u8::try_from(index % 251).expect("small"); 100]),
    })
}

/// A log of batches of two entries and a hard state each, up to entry `last`.
fn written(dir: &Path, last: u64, options: Options) -> Wal {
    let metadata = Bytes::from_static(b"member one");
    let mut wal = Wal::create(dir, metadata, EntryId::default(), options).expect("a new log");
    for index in (1..=last).step_by(2) {
        let state = HardState { term: 1, vote: 1, commit: index };
        let batch = [entry(index, 1), entry(index + 1, 1), Record::HardState(state)];
        wal.append(&batch).expect("a healthy disk");
    }
    wal
}

fn files(dir: &Path, suffix: &str) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).expect("the directory exists");
    let paths = entries.map(|e| e.expect("readable").path());
    let mut paths: Vec<_> = paths.filter(|path| path.extension().is_some_and(|found| found == suffix)).collect();
    paths.sort();
    paths
}

fn segments(dir: &Path) -> Vec<PathBuf> {
    files(dir, "wal")
}

fn spares(dir: &Path) -> Vec<PathBuf> {
    files(dir, "spare")
}

/// The data bytes in a sector. The last four bytes are a checksum.
const PAYLOAD: usize = SECTOR - 4;

/// Returns the file offset at which a segment's last frame ends, and preallocated space begins. The magic bytes of
/// later frames come from the salt in the segment header.
fn end(segment: &[u8]) -> usize {
    let payload: Vec<u8> = segment.chunks(SECTOR).flat_map(|sector| &sector[..PAYLOAD]).copied().collect();
    let mut magic = *b"CXW2";
    let mut at = 0;
    while let Some(length) = payload[at..].strip_prefix(&magic).and_then(|rest| rest.first_chunk()) {
        at += 20 + usize::try_from(u32::from_le_bytes(*length)).expect("small");
        magic.copy_from_slice(&payload[25..29]);
        magic[0] |= 1;
    }
    at / PAYLOAD * SECTOR + at % PAYLOAD
}

fn large(index: u64) -> Record {
    let Record::Entry(plain) = entry(index, 1) else { unreachable!("made as one") };
    Record::Entry(Entry { data: vec![7; 3_000].into(), ..plain })
}

/// Opens a log and checks which entries it recovers.
fn check(dir: &Path, checkpoint: u64, options: Options, expected: impl Iterator<Item = u64>) -> Wal {
    let (wal, recovered) = open_wal(dir, checkpoint, options).expect("a usable log");
    let indexes: Vec<u64> = recovered.entries.iter().map(|e| e.index).collect();
    assert_eq!(indexes, expected.collect::<Vec<_>>());
    assert_eq!(recovered.metadata, Bytes::from_static(b"member one"));
    wal
}

#[test]
fn reads_back_what_was_appended_across_segments() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    drop(written(dir.path(), 40, SMALL));
    assert!(segments(dir.path()).len() > 2, "the log rolled");
    let mut wal = check(dir.path(), 0, SMALL, 1..=40);
    wal.append(&[entry(41, 2)]).expect("appending goes on");
    drop(wal);
    check(dir.path(), 30, SMALL, 31..=41);
}

/// Checks recovery for every subset of the sectors that the last write changed. The log must end at entry `last`, or at
/// the next entry if all sectors were written.
fn check_torn(dir: &Path, old: &[u8], options: Options, checkpoint: u64, last: u64) {
    let path = segments(dir).pop().expect("one");
    let new = fs::read(&path).expect("readable");
    let changed: Vec<usize> =
        (0..new.len()).step_by(SECTOR).filter(|at| old[*at..][..SECTOR] != new[*at..][..SECTOR]).collect();
    assert!(changed.len() > 5);
    for subset in 0..1_u32 << changed.len() {
        let mut torn = old.to_vec();
        for (_, at) in changed.iter().enumerate().filter(|(n, _)| subset & (1 << n) != 0) {
            torn[*at..][..SECTOR].copy_from_slice(&new[*at..][..SECTOR]);
        }
        fs::write(&path, &torn).expect("writable");
        let last = last + u64::from(torn == new);
        let mut wal = check(dir, checkpoint, options, checkpoint + 1..=last);
        // The remains of a torn batch must not affect the next one.
        wal.append(&[entry(last + 1, 2)]).expect("appending goes on");
        drop(wal);
        check(dir, checkpoint, options, checkpoint + 1..=last + 1);
    }
}

#[test]
fn a_torn_write_at_any_offset_is_discarded() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut wal = written(dir.path(), 4, NO_ROLL);
    let old = fs::read(&segments(dir.path())[0]).expect("readable");
    wal.append(&[large(5)]).expect("appending goes on");
    drop(wal);
    check_torn(dir.path(), &old, NO_ROLL, 0, 4);
}

#[test]
fn a_flipped_byte_at_any_offset_fails_with_advice() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    drop(written(dir.path(), 40, SMALL));
    let paths = segments(dir.path());
    for path in &paths {
        let intact = fs::read(path).expect("readable");
        // Skip the sector checksums, which do not matter while the batches are intact.
        for at in (0..end(&intact)).step_by(37).filter(|at| at % SECTOR < PAYLOAD) {
            let mut flipped = intact.clone();
            flipped[at] ^= 0x10;
            fs::write(path, &flipped).expect("writable");
            let error = open_wal(dir.path(), 0, SMALL).expect_err("damage is refused");
            assert!(matches!(error, Error::Damaged { .. }), "{error} at {at}");
            let text = error.to_string();
            assert!(text.contains("restore") && text.contains(&path.display().to_string()));
        }
        fs::write(path, &intact).expect("writable");
    }
    check(dir.path(), 0, SMALL, 1..=40);
}

/// A segment is preallocated before any write to it is acknowledged, so a crash cannot shorten it.
#[test]
fn a_segment_whose_end_is_missing_is_refused() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    drop(written(dir.path(), 4, NO_ROLL));
    let path = segments(dir.path()).remove(0);
    let intact = fs::read(&path).expect("readable");
    assert_eq!(intact.len(), 1 << 16);
    let end = end(&intact);
    for length in [intact.len() - 1, end, end - 1, 4096, 200, 1, 0] {
        fs::write(&path, &intact[..length.min(intact.len())]).expect("writable");
        let error = open_wal(dir.path(), 0, NO_ROLL).expect_err("damage is refused");
        assert!(matches!(error, Error::Damaged { .. }), "{error} at {length}");
    }
    fs::write(&path, &intact).expect("writable");
    check(dir.path(), 0, NO_ROLL, 1..=4);
}

#[test]
fn zeros_before_an_intact_batch_are_damage() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut wal = written(dir.path(), 4, NO_ROLL);
    wal.append(&[large(5)]).expect("a healthy disk");
    wal.append(&[entry(6, 1)]).expect("a healthy disk");
    drop(wal);
    let path = segments(dir.path()).remove(0);
    let mut segment = fs::read(&path).expect("readable");
    // Zero one sector of a batch. A later batch is intact, so the damaged one had been acknowledged.
    let gone = end(&segment) / SECTOR * SECTOR - 2 * SECTOR;
    segment[gone..][..SECTOR].fill(0);
    fs::write(&path, &segment).expect("writable");
    let error = open_wal(dir.path(), 0, NO_ROLL).expect_err("damage is refused");
    assert!(matches!(error, Error::Damaged { .. }), "{error}");
}

/// As with a torn write, nothing intact follows the damage. But these batches were complete and acknowledged.
#[test]
fn a_damaged_end_is_not_taken_for_a_torn_one() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    drop(written(dir.path(), 60, NO_ROLL));
    let path = segments(dir.path()).remove(0);
    let intact = fs::read(&path).expect("readable");
    let end = end(&intact);
    for (begin, length) in
        [(end - 4_000, 4_000), (end - 4_000, intact.len() - end + 4_000), (end - 1, 1), (end - 30, 9)]
    {
        let mut damaged = intact.clone();
        damaged[begin..][..length].fill(0xa5);
        fs::write(&path, &damaged).expect("writable");
        let error = open_wal(dir.path(), 0, NO_ROLL).expect_err("damage is refused");
        assert!(matches!(error, Error::Damaged { .. }), "{error} at {begin}");
        assert_eq!(fs::read(&path).expect("readable"), damaged, "nothing is written over");
    }
}

#[test]
fn a_missing_segment_is_named() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    drop(written(dir.path(), 40, SMALL));
    let gone = segments(dir.path()).remove(1);
    fs::remove_file(&gone).expect("removable");
    let error = open_wal(dir.path(), 0, SMALL).expect_err("a gap is refused");
    assert!(matches!(&error, Error::MissingSegment { path } if *path == gone));
}

#[test]
fn a_missing_newest_segment_is_detected() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    drop(written(dir.path(), 40, SMALL));
    let gone = segments(dir.path()).pop().expect("there are several");
    fs::remove_file(&gone).expect("removable");
    let error = open_wal(dir.path(), 0, SMALL).expect_err("a shorter log is refused");
    assert!(matches!(&error, Error::MissingSegment { path } if *path == gone));
}

#[test]
fn opening_updates_the_newest_segment_marker() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    drop(written(dir.path(), 40, SMALL));
    fs::remove_file(&files(dir.path(), "newest")[0]).expect("removable");
    drop(check(dir.path(), 0, SMALL, 1..=40));
    fs::remove_file(segments(dir.path()).pop().expect("there are several")).expect("removable");
    assert!(matches!(open_wal(dir.path(), 0, SMALL), Err(Error::MissingSegment { .. })));
}

#[test]
fn truncation_keeps_entries_after_the_checkpoint() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut wal = written(dir.path(), 40, SMALL);
    let before = segments(dir.path()).len();
    let removed = wal.truncate(EntryId { index: 25, term: 1 }).expect("a healthy disk");
    assert!(removed > 0);
    assert_eq!(segments(dir.path()).len(), before - removed);
    drop(wal);
    drop(check(dir.path(), 25, SMALL, 26..=40));
    drop(check(dir.path(), 40, SMALL, std::iter::empty()));
    let error = open_wal(dir.path(), 24, SMALL).expect_err("the checkpoint is too old");
    assert!(matches!(error, Error::Gap { cut: 25, checkpoint: 24 }));
}

#[test]
fn a_new_leader_replaces_the_end_of_the_log() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut wal = written(dir.path(), 6, NO_ROLL);
    wal.append(&[entry(4, 2)]).expect("replacing is appending");
    drop(wal);
    let (_, recovered) = open_wal(dir.path(), 0, NO_ROLL).expect("a usable log");
    let terms: Vec<_> = recovered.entries.iter().map(|e| (e.index, e.term)).collect();
    assert_eq!(terms, [(1, 1), (2, 1), (3, 1), (4, 2)]);
}

#[test]
fn a_leftover_temporary_file_is_removed() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    drop(written(dir.path(), 4, NO_ROLL));
    for name in ["0000000000000007.tmp", "0000000000000007.wal.tmp"] {
        fs::write(dir.path().join(name), b"half").expect("writable");
    }
    drop(check(dir.path(), 0, NO_ROLL, 1..=4));
    assert!(files(dir.path(), "tmp").is_empty());
}

#[test]
fn a_segment_that_is_no_longer_needed_is_written_over() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut wal = written(dir.path(), 40, SMALL);
    let before = segments(dir.path());
    wal.truncate(EntryId { index: 25, term: 1 }).expect("a healthy disk");
    let kept: Vec<PathBuf> =
        before.iter().map(|path| path.with_extension("spare")).filter(|path| path.exists()).collect();
    assert!(!kept.is_empty());
    // The recycled files still contain intact frames of their previous segments.
    let held = kept.iter().map(|path| fs::read(path).expect("readable"));
    assert!(held.into_iter().all(|bytes| end(&bytes) > 1_000));
    let mut last = 40;
    while kept.iter().any(|path| path.exists()) {
        last += 1;
        wal.append(&[entry(last, 1)]).expect("appending goes on");
        drop(wal);
        // The stale frames after the new ones must not be read.
        wal = check(dir.path(), 25, SMALL, 26..=last);
    }
    assert_eq!(fs::read(segments(dir.path()).pop().expect("one")).expect("readable").len(), 4096);
    drop(wal);
    let (_, recovered) = open_wal(dir.path(), 25, SMALL).expect("a usable log");
    assert!(recovered.entries.iter().all(|entry| entry.term == 1));
}

#[test]
fn a_torn_write_in_a_recycled_segment_is_discarded() {
    const MIDDLE: Options = Options { segment_bytes: 16_384 };
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut wal = written(dir.path(), 200, MIDDLE);
    wal.truncate(EntryId { index: 200, term: 1 }).expect("a healthy disk");
    let used = spares(dir.path()).pop().expect("a segment that is no longer needed");
    let mut last = 200;
    while used.exists() {
        last += 1;
        wal.append(&[entry(last, 1)]).expect("appending goes on");
    }
    let old = fs::read(segments(dir.path()).pop().expect("one")).expect("readable");
    wal.append(&[large(last + 1)]).expect("appending goes on");
    drop(wal);
    check_torn(dir.path(), &old, MIDDLE, 200, last);
}

/// A value that imitates a frame must not be mistaken for a later batch.
#[test]
fn a_frame_inside_a_value_is_ignored() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut wal = written(dir.path(), 2, NO_ROLL);
    let mut forged = b"CXW2".to_vec();
    let (len, number) = (0_u32.to_le_bytes(), 9_u64.to_le_bytes());
    let checksum = crc32fast::hash(&[&len[..], &number[..]].concat());
    forged.extend([&len[..], &number[..], &checksum.to_le_bytes()[..]].concat());
    forged.resize(2 * SECTOR, 1);
    let Record::Entry(plain) = entry(3, 1) else { unreachable!("made as one") };
    wal.append(&[Record::Entry(Entry { data: forged.into(), ..plain })]).expect("a healthy disk");
    drop(wal);
    let path = segments(dir.path()).remove(0);
    let mut torn = fs::read(&path).expect("readable");
    let unwritten = end(&torn) / SECTOR * SECTOR;
    torn[unwritten..][..SECTOR].fill(0);
    fs::write(&path, &torn).expect("writable");
    check(dir.path(), 0, NO_ROLL, 1..=2);
}

#[test]
fn the_next_segment_is_preallocated() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    drop(written(dir.path(), 2, NO_ROLL));
    let one = spares(dir.path());
    assert_eq!(one.len(), 1);
    assert_eq!(fs::read(&one[0]).expect("readable"), vec![0; 1 << 16]);
    // Simulate a spare file from another version.
    fs::write(&one[0], [0; 100]).expect("writable");
    drop(check(dir.path(), 0, NO_ROLL, 1..=2));
    assert_eq!(fs::read(&spares(dir.path())[0]).expect("readable").len(), 1 << 16);
}

#[test]
fn the_log_is_reset_after_a_snapshot() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut wal = written(dir.path(), 10, SMALL);
    let before = segments(dir.path());
    let kept: Vec<(PathBuf, Vec<u8>)> =
        before.iter().map(|path| (path.clone(), fs::read(path).expect("readable"))).collect();
    for checkpointed in [EntryId { index: 50, term: 3 }, EntryId { index: 70, term: 3 }] {
        wal.reset(checkpointed).expect("a healthy disk");
        wal.append(&[entry(checkpointed.index + 1, 3)]).expect("appending goes on");
    }
    drop(wal);
    assert_eq!(segments(dir.path()).len(), 1);
    drop(check(dir.path(), 70, SMALL, 71..=71));
    // Simulate a crash before the old segments were removed. They must be ignored.
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut wal = written(dir.path(), 10, SMALL);
    wal.reset(EntryId { index: 50, term: 3 }).expect("a healthy disk");
    drop(wal);
    for (path, bytes) in kept {
        let name = path.file_name().expect("a file");
        fs::write(dir.path().join(name), bytes).expect("writable");
    }
    let mut wal = check(dir.path(), 50, SMALL, std::iter::empty());
    assert_eq!(wal.last_index(), 50);
    wal.append(&[entry(51, 3)]).expect("appending goes on");
    drop(wal);
    check(dir.path(), 50, SMALL, 51..=51);
}

#[test]
fn a_reset_discards_later_entries() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut wal = written(dir.path(), 10, NO_ROLL);
    wal.reset(EntryId { index: 6, term: 2 }).expect("a healthy disk");
    wal.append(&[entry(7, 2)]).expect("appending goes on");
    drop(wal);
    check(dir.path(), 6, NO_ROLL, 7..=7);
}

#[test]
fn batches_of_every_size_round_trip() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut wal = written(dir.path(), 2, NO_ROLL);
    let sizes = [1, 3_900, 4_096, 8_192, 70_000, 3 << 20, 5];
    let data = |size: usize| Bytes::from((0_u8..251).cycle().take(size).collect::<Vec<_>>());
    for (index, size) in (3..).zip(sizes) {
        let Record::Entry(plain) = entry(index, 1) else { unreachable!("made as one") };
        wal.append(&[Record::Entry(Entry { data: data(size), ..plain })]).expect("a healthy disk");
        drop(wal);
        let (reopened, recovered) = open_wal(dir.path(), 2, NO_ROLL).expect("a usable log");
        assert_eq!(recovered.entries.last().expect("just written").data, data(size));
        wal = reopened;
    }
    drop(wal);
    drop(check(dir.path(), 2, NO_ROLL, 3..=9));
}

#[test]
fn committed_entries_are_applied_while_a_long_log_is_read() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut wal = written(dir.path(), 100, SMALL);
    for index in 101..=200 {
        wal.append(&[entry(index, 1)]).expect("a healthy disk");
    }
    drop(wal);
    // Entry 99 is the last committed one.
    for (accepted, last_applied) in [(u64::MAX, 99), (50, 50)] {
        let mut applied = Vec::new();
        let mut apply = |entry: &Entry, _: &Bytes| {
            applied.extend(Some(entry.index).filter(|index| *index <= accepted));
            entry.index <= accepted
        };
        let (_, recovered) = Wal::open(dir.path(), 10, SMALL, &mut apply).expect("an intact log");
        assert!(applied.into_iter().eq(11..=last_applied));
        assert!(recovered.entries.iter().map(|entry| entry.index).eq(last_applied + 1..=200));
    }
}
