//! Checkpoints across crashes, corruption and cleanup.

use std::io;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use mvcc::{DeleteRange, KeyRange, Put};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use redb::{BackendError, StorageBackend as _};

use super::Checkpoint;
use super::engine::Engine;
use super::redb::MAX_SPACE_PERCENT;
use super::scan::scan;
use crate::state::State;

/// Disks write a sector atomically.
const SECTOR_BYTES: usize = 512;

#[derive(Debug, Clone)]
enum Step {
    SetLen(u64),
    Write(u64, Vec<u8>),
}

fn position(offset: u64) -> usize {
    usize::try_from(offset).expect("test files fit memory")
}

fn apply(file: &mut Vec<u8>, step: &Step) {
    match step {
        Step::SetLen(len) => file.resize(position(*len), 0),
        Step::Write(offset, data) => {
            let start = position(*offset);
            if file.len() < start + data.len() {
                file.resize(start + data.len(), 0);
            }
            file[start..start + data.len()].copy_from_slice(data);
        }
    }
}

#[derive(Debug, Default)]
struct DiskState {
    /// The contents that survive a power loss.
    synced: Vec<u8>,
    /// The steps since the last sync.
    unsynced: Vec<Step>,
    /// The contents that the process sees.
    seen: Vec<u8>,
    /// The number of steps until the power fails. `None` means never.
    left: Option<usize>,
    written_bytes: usize,
    read_bytes: usize,
}

impl DiskState {
    fn step(&mut self) -> io::Result<()> {
        match &mut self.left {
            None => Ok(()),
            Some(0) => Err(io::Error::other("the power is gone")),
            Some(left) => {
                *left -= 1;
                Ok(())
            }
        }
    }

    fn change(&mut self, step: Step) -> io::Result<()> {
        self.step()?;
        apply(&mut self.seen, &step);
        self.unsynced.push(step);
        Ok(())
    }

    /// Returns the contents after a power loss. `reached` decides, for each unsynced step and each sector of a write,
    /// whether it reached the disk.
    fn after_power_loss(&self, mut reached: impl FnMut() -> bool) -> Vec<u8> {
        let mut file = self.synced.clone();
        for step in &self.unsynced {
            match step {
                Step::SetLen(_) if reached() => apply(&mut file, step),
                Step::SetLen(_) => {}
                Step::Write(offset, data) => {
                    for (sector, part) in (0..).zip(data.chunks(SECTOR_BYTES)) {
                        if reached() {
                            let offset = offset + sector * u64::try_from(SECTOR_BYTES).expect("small");
                            apply(&mut file, &Step::Write(offset, part.to_vec()));
                        }
                    }
                }
            }
        }
        file
    }
}

#[derive(Debug, Clone, Default)]
struct Disk(Arc<Mutex<DiskState>>);

impl Disk {
    fn holding(file: Vec<u8>) -> Disk {
        let disk = Disk::default();
        disk.with(|platter| (platter.synced, platter.seen) = (file.clone(), file));
        disk
    }

    fn with<T>(&self, body: impl FnOnce(&mut DiskState) -> T) -> T {
        body(&mut self.0.lock().expect("no test panics while holding it"))
    }
}

impl redb::StorageBackend for Disk {
    fn len(&self) -> Result<u64, BackendError> {
        self.with(|p| Ok(u64::try_from(p.seen.len()).expect("usize fits u64")))
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        let start = position(offset);
        self.with(|p| {
            let found = p.seen.get(start..start + out.len()).ok_or(io::Error::from(io::ErrorKind::UnexpectedEof))?;
            out.copy_from_slice(found);
            p.read_bytes += out.len();
            Ok(())
        })
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        Ok(self.with(|p| p.change(Step::SetLen(len)))?)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        self.with(|p| {
            p.step()?;
            p.unsynced.clear();
            p.synced.clone_from(&p.seen);
            Ok(())
        })
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        self.with(|p| {
            p.written_bytes += data.len();
            Ok(p.change(Step::Write(offset, data.to_vec()))?)
        })
    }
}

fn put(state: &mut State, key: &str, value: Vec<u8>) {
    let put = Put { key: Bytes::copy_from_slice(key.as_bytes()), value: value.into(), ..Put::default() };
    state.kv.put(put).expect("a plain put");
    state.applied.index += 1;
}

/// Changes the state for one round, with puts of all sizes, a deletion and a compaction.
fn change(state: &mut State, round: u8) {
    for n in 0..12_u8 {
        put(state, &format!("{}", n % 7), vec![round; usize::from(n) * 211]);
    }
    let keys = KeyRange::Single("3".into());
    state.kv.delete_range(&DeleteRange { keys, prev_kv: false });
    state.kv.compact(state.kv.revision() - 5).expect("goes forward");
    state.applied.index += 2;
}

fn save(checkpoint: &mut Checkpoint, state: &mut State) -> anyhow::Result<()> {
    let changes = state.kv.take_unsaved();
    checkpoint.save(&state.checkpoint_header(), changes)
}

fn assert_same(found: &State, expected: &State) {
    assert_eq!(found.checkpoint_header(), expected.checkpoint_header());
    assert_eq!(found.kv.records(), expected.kv.records());
}

/// Saves one more change, with a power loss after `steps`. Returns the disk, whether the save succeeded, and whether
/// the power lasted to the end.
fn save_until_power_loss(before: &[u8], rounds: u8, steps: usize) -> (Disk, bool, bool) {
    let disk = Disk::holding(before.to_vec());
    let mut state = saved_state(rounds);
    disk.with(|p| p.left = Some(steps));
    let saved = Checkpoint::with_backend(disk.clone()).and_then(|mut checkpoint| {
        change(&mut state, rounds);
        save(&mut checkpoint, &mut state)
    });
    let lasted = disk.with(|p| p.left != Some(0));
    (disk, saved.is_ok(), lasted)
}

fn saved_state(rounds: u8) -> State {
    let mut state = State::default();
    for round in 0..rounds {
        change(&mut state, round);
        state.kv.take_unsaved();
    }
    state
}

/// The power fails before each step of opening, saving and closing, and any subset of the unsynced sectors reaches the
/// disk. The old or the new checkpoint must be found, and the new one if `save` has returned.
#[test]
fn a_crash_between_any_two_steps_leaves_a_whole_checkpoint() {
    let created = Disk::default();
    let _open = Checkpoint::with_backend(created.clone()).expect("opens");
    let mut before = created.with(|p| p.synced.clone());
    let (mut kept, mut renewed) = (0, 0);
    for rounds in 0..3 {
        let (old, new) = (saved_state(rounds), saved_state(rounds + 1));
        for steps in 0.. {
            let (disk, saved, lasted) = save_until_power_loss(&before, rounds, steps);
            for seed in 0..6 {
                let mut rng = StdRng::seed_from_u64(seed);
                // The probability that an unsynced sector reaches the disk.
                let odds = [0.0, 1.0, 0.5, 0.5, 0.1, 0.9][usize::try_from(seed).expect("small")];
                let left = disk.with(|p| p.after_power_loss(|| rng.random_bool(odds)));
                let found = Checkpoint::with_backend(Disk::holding(left)).and_then(|mut c| c.load());
                let found = found.unwrap_or_else(|e| panic!("round {rounds}, {steps} steps, seed {seed}: {e:#}"));
                match found {
                    None => assert!(rounds == 0 && !saved, "{steps} steps, seed {seed}: nothing is left"),
                    Some(found) if found.applied == new.applied => {
                        renewed += 1;
                        assert_same(&found, &new);
                    }
                    Some(found) => {
                        kept += 1;
                        assert!(!saved, "{steps} steps, seed {seed}: what was saved is gone");
                        assert_same(&found, &old);
                    }
                }
            }
            if lasted {
                before = disk.with(|p| p.seen.clone());
                break;
            }
        }
    }
    println!("{kept} crashes left the last checkpoint, {renewed} the new one");
    assert!(kept > 100 && renewed > 100, "{kept} and {renewed} are too few to show anything");
}

#[test]
fn a_checkpoint_follows_its_state_and_can_be_replaced() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut state = State::default();
    for round in 0..20 {
        let mut checkpoint = Checkpoint::open(dir.path()).expect("opens");
        match checkpoint.load().expect("undamaged") {
            None => assert_eq!(round, 0),
            Some(loaded) => assert_same(&loaded, &state),
        }
        change(&mut state, round);
        save(&mut checkpoint, &mut state).expect("saved");
    }
    let other = saved_state(2);
    let mut checkpoint = Checkpoint::open(dir.path()).expect("opens");
    checkpoint.replace(&other.checkpoint_header(), &other.kv.snapshot()).expect("replaced");
    assert_same(&checkpoint.load().expect("undamaged").expect("there"), &other);
    let late = mvcc::UnsavedChanges { written: other.kv.snapshot(), ..mvcc::UnsavedChanges::default() };
    assert!(checkpoint.save(&other.checkpoint_header(), late).is_err(), "what is saved must be newer");
}

/// When redb is closed, it makes everything that was committed durable.
#[test]
fn a_save_that_fails_halfway_leaves_the_last_checkpoint() {
    let disk = Disk::default();
    let mut checkpoint = Checkpoint::with_backend(disk.clone()).expect("opens");
    let mut state = saved_state(3);
    checkpoint.replace(&state.checkpoint_header(), &state.kv.snapshot()).expect("saved");
    let before = saved_state(3);
    change(&mut state, 3);
    let mut changes = state.kv.take_unsaved();
    assert!(!changes.removed.is_empty(), "the first steps would change nothing");
    changes.written.reverse();
    assert!(checkpoint.save(&state.checkpoint_header(), changes).is_err(), "revisions out of order cannot be appended");
    drop(checkpoint);
    let file = disk.with(|p| p.seen.clone());
    let left = Checkpoint::with_backend(Disk::holding(file)).expect("opens").load().expect("undamaged");
    assert_same(&left.expect("there"), &before);
}

#[test]
fn unused_space_is_released() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut checkpoint = Checkpoint::open(dir.path()).expect("opens");
    let mut state = State::default();
    let value = 100_000;
    for n in 0..500 {
        put(&mut state, &format!("{n:03}"), vec![1; value]);
    }
    save(&mut checkpoint, &mut state).expect("saved");
    let full = checkpoint.size_on_disk();
    checkpoint.defragment_if_sparse(false).expect("nothing to do");
    assert_eq!(checkpoint.size_on_disk(), full);
    let keys = KeyRange::from_wire("010".into(), "9".into());
    state.kv.delete_range(&DeleteRange { keys, prev_kv: false });
    put(&mut state, "last", Vec::new());
    state.kv.compact(state.kv.revision()).expect("goes forward");
    save(&mut checkpoint, &mut state).expect("saved");
    // Simulate an earlier attempt that a crash interrupted.
    std::fs::write(dir.path().join("state.redb.new"), "half").expect("writable");
    checkpoint.defragment_if_sparse(false).expect("tidied");
    let held = u64::try_from(10 * value).expect("small");
    assert!(checkpoint.size_on_disk() < held * MAX_SPACE_PERCENT / 100, "{}", checkpoint.size_on_disk());
    // Later saves must go to the replacement file.
    put(&mut state, "after", Vec::new());
    save(&mut checkpoint, &mut state).expect("saved");
    drop(checkpoint);
    std::fs::write(dir.path().join("state.redb.new"), "half").expect("writable");
    let loaded = Checkpoint::open(dir.path()).expect("opens").load().expect("undamaged");
    assert_same(&loaded.expect("there"), &state);
    assert!(!dir.path().join("state.redb.new").exists());
}

#[test]
fn space_that_a_periodic_compaction_frees_is_kept_for_new_writes() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let (mut checkpoint, mut state) = (Checkpoint::open(dir.path()).expect("opens"), State::default());
    for n in 0..700 {
        put(&mut state, &(n % 350).to_string(), vec![1; 100_000]);
    }
    let tidied_mb = |checkpoint: &mut Checkpoint, state: &mut State, is_requested| {
        save(checkpoint, state).expect("saved");
        checkpoint.defragment_if_sparse(is_requested).expect("tidied");
        checkpoint.size_on_disk() / 1_000_000
    };
    assert!(tidied_mb(&mut checkpoint, &mut state, false) >= 70);
    state.kv.compact(state.kv.revision()).expect("goes forward");
    assert!(tidied_mb(&mut checkpoint, &mut state, false) >= 70, "rewritten after a compaction");
    drop(checkpoint);
    let mut checkpoint = Checkpoint::open(dir.path()).expect("opens");
    checkpoint.load().expect("undamaged");
    assert!(tidied_mb(&mut checkpoint, &mut state, false) >= 70, "rewritten after a restart");
    assert!(tidied_mb(&mut checkpoint, &mut state, true) < 45, "not rewritten on request");
}

#[test]
fn releasing_memory_writes_nothing_and_loses_nothing() {
    let (dir, mut state) = (tempfile::tempdir().expect("a temporary directory"), State::default());
    let file = || std::fs::read(dir.path().join("state.redb")).expect("readable");
    let mut checkpoint = Checkpoint::open(dir.path()).expect("opens");
    assert!(!checkpoint.release_memory(), "nothing was saved yet");
    for round in 0..4 {
        change(&mut state, round);
        save(&mut checkpoint, &mut state).expect("saved");
        let before = file();
        assert!(checkpoint.release_memory() && !checkpoint.release_memory());
        assert!(file() == before, "round {round}: the file changed");
        if round % 2 == 1 {
            assert!(!checkpoint.is_leader_snapshot().expect("reopens"));
            assert!(checkpoint.release_memory());
        }
        // Check the state that a restart would find, with the scan and with redb's full check.
        let disk = Disk::holding(file());
        assert_same(&scan(&|offset, out| disk.read(offset, out).map_err(io::Error::other)).expect("intact").0, &state);
        let engine = Engine::with_backend(disk, false).expect("opens");
        assert_same(&super::load::load(engine.db().expect("open")).expect("intact").expect("saved").0, &state);
    }
    drop(checkpoint);
    assert_same(&Checkpoint::open(dir.path()).expect("opens").load().expect("intact").expect("saved"), &state);
}

#[test]
fn releasing_memory_does_not_make_the_file_larger() {
    let [kept, released] = [false, true].map(|releases| {
        let (dir, mut state) = (tempfile::tempdir().expect("a temporary directory"), State::default());
        let mut checkpoint = Checkpoint::open(dir.path()).expect("opens");
        for round in 0..6 {
            (0..500).for_each(|n| put(&mut state, &n.to_string(), vec![round; 2_000]));
            state.kv.compact(state.kv.revision()).expect("goes forward");
            save(&mut checkpoint, &mut state).expect("saved");
            assert!(!releases || checkpoint.release_memory());
        }
        std::fs::read_dir(&dir).expect("listed").flatten().map(|entry| data_bytes(&entry.path())).sum::<i64>()
    });
    assert!(kept > 0 && released <= kept * 11 / 10, "{released} bytes instead of {kept}");
}

/// Measures a file without its holes. Its block count would include the extent tree, which varies with fragmentation.
fn data_bytes(path: &std::path::Path) -> i64 {
    use nix::unistd::{Whence, lseek};
    let (file, mut end, mut bytes) = (std::fs::File::open(path).expect("opens"), 0, 0);
    while let Ok(start) = lseek(&file, end, Whence::SeekData) {
        end = lseek(&file, start, Whence::SeekHole).expect("a file ends with a hole");
        bytes += end - start;
    }
    bytes
}

/// Writes far more than redb's cache holds, and then replaces half of it.
#[test]
fn a_large_checkpoint_is_written_once() {
    const KEYS: usize = 4_000;
    const VALUE_BYTES: usize = 2 << 10;
    let disk = Disk::default();
    let mut checkpoint = Checkpoint::with_backend(disk.clone()).expect("opens");
    let mut state = State::default();
    let mut saved = |state: &mut State| {
        let before = disk.with(|p| p.written_bytes);
        save(&mut checkpoint, state).expect("saved");
        disk.with(|p| p.written_bytes) - before
    };
    for n in 0..KEYS {
        put(&mut state, &n.to_string(), vec![1; VALUE_BYTES]);
    }
    let bytes = saved(&mut state);
    assert!(bytes < KEYS * VALUE_BYTES * 4 / 3, "{bytes} bytes for {KEYS} new keys");
    for n in (0..KEYS).step_by(2) {
        put(&mut state, &n.to_string(), vec![2; VALUE_BYTES]);
    }
    state.kv.compact(state.kv.revision()).expect("goes forward");
    // Every old page loses some records. redb merges the remaining ones only where a page is nearly empty.
    let bytes = saved(&mut state);
    assert!(bytes < (KEYS + KEYS / 2) * VALUE_BYTES * 4 / 3, "{bytes} bytes for {} new values", KEYS / 2);
}

/// With one corrupt byte, the checkpoint must be rejected or load unchanged.
#[test]
fn damage_is_refused() {
    let disk = Disk::default();
    let mut checkpoint = Checkpoint::with_backend(disk.clone()).expect("opens");
    let mut state = saved_state(3);
    checkpoint.replace(&state.checkpoint_header(), &state.kv.snapshot()).expect("saved");
    let value = 40_000;
    put(&mut state, "more", vec![7; value]);
    save(&mut checkpoint, &mut state).expect("saved");
    drop(checkpoint);
    let file = disk.with(|p| p.seen.clone());
    let mut refused = 0;
    for at in (0..SECTOR_BYTES).chain((SECTOR_BYTES..file.len()).step_by(97)) {
        let mut damaged = file.clone();
        damaged[at] ^= 0x10;
        match Checkpoint::with_backend(Disk::holding(damaged)).and_then(|mut c| c.load()) {
            Ok(found) => assert_same(&found.unwrap_or_else(|| panic!("byte {at} hid the checkpoint")), &state),
            Err(_) => refused += 1,
        }
    }
    assert!(refused > value / 97, "only {refused} bytes mattered");
}

/// Returns a state with a few MB of objects of many sizes, and its file as `kill -9` leaves it.
fn killed(seed: u64) -> (State, Vec<u8>) {
    let (disk, mut state, mut rng) = (Disk::default(), State::default(), StdRng::seed_from_u64(seed));
    let mut checkpoint = Checkpoint::with_backend(disk.clone()).expect("opens");
    // The leases make the header larger than a page.
    (1..2000).for_each(|id| state.kv.grant_lease(id, 60).expect("a new lease"));
    for round in 0..3 {
        for n in 0..150 {
            let words = rng.random_range(0..[20, 300, 3000, 20_000][n % 4]);
            let value = format!(r#"{{"{}":{n}}}"#, "spec".repeat(words));
            put(&mut state, &format!("/registry/pods/{}", rng.random_range(0..300)), value.into());
        }
        change(&mut state, round);
        save(&mut checkpoint, &mut state).expect("saved");
    }
    (state, disk.with(|p| p.seen.clone()))
}

/// Earlier releases use redb's full check, so this also covers a rollback.
#[test]
fn a_scan_finds_what_redb_finds() {
    for seed in 0..3 {
        let (state, file) = killed(seed);
        let disk = Disk::holding(file);
        let (scanned, bytes) = scan(&|offset, out| disk.read(offset, out).map_err(io::Error::other)).expect("intact");
        let engine = Engine::with_backend(disk, false).expect("opens");
        let (loaded, expected_bytes) = super::load::load(engine.db().expect("open")).expect("intact").expect("saved");
        assert_same(&scanned, &state);
        assert_same(&loaded, &state);
        assert_eq!(bytes, expected_bytes);
    }
}

#[test]
fn a_restart_after_a_kill_needs_no_redb_repair() {
    let (mut state, mut file) = killed(7);
    for round in 0..3 {
        let disk = Disk::holding(file);
        let (_, held) = scan(&|offset, out| disk.read(offset, out).map_err(io::Error::other)).expect("intact");
        let scanned = disk.with(|p| std::mem::take(&mut p.read_bytes));
        let mut checkpoint = Checkpoint::with_backend(disk.clone()).expect("opens");
        assert_same(&checkpoint.load().expect("intact").expect("saved"), &state);
        let extra = disk.with(|p| p.read_bytes) - scanned;
        assert!(extra < position(held) / 4, "round {round}: redb read {extra} of {held} bytes");
        if round > 0 {
            change(&mut state, round);
            save(&mut checkpoint, &mut state).expect("saved");
        }
        file = disk.with(|p| p.seen.clone());
    }
}

/// Earlier releases commit in one phase.
#[test]
fn the_checkpoint_of_a_killed_earlier_release_opens() {
    let (state, file) = killed(8);
    let disk = Disk::holding(file);
    let engine = Engine::with_backend(disk.clone(), false).expect("opens");
    engine.db().expect("open").begin_write().expect("writable").commit().expect("committed");
    let left = Disk::holding(disk.with(|p| p.seen.clone()));
    assert!(scan(&|offset, out| left.read(offset, out).map_err(io::Error::other)).is_err());
    assert_same(&Checkpoint::with_backend(left).expect("opens").load().expect("intact").expect("saved"), &state);
}
