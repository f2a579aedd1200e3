//! Fixes the point in time at which a group of volumes is backed up. All functions but [`take`] block.
//!
//! An idle volume is read in place, and its backup is consistent if its fingerprint is the same afterwards. A busy one is
//! copied first, and the last changes are copied while its pods are paused.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use jiff::Timestamp;
use kubelet_common::blocking;
use local_volumes::Record;
use local_volumes::backups::{Capture, NO_ROOM};
use parking_lot::Mutex;

use super::inventory::{self, SETTLE_SECONDS, Scan};
use super::private_mount::PrivateMount;
use super::relay::{Copy, Origin, Program};
use super::staging::Staging;
use crate::layout;
use crate::provisioned::capacity::Limits;
use crate::volume::Result;

/// The time for the work in a pause. The rest of its 5 s is for giving up.
const PAUSE_BUDGET: Duration = Duration::from_millis(4500);
const MAX_PAUSES: usize = 3;
/// While the pods run, changes are copied again until a round is this quick, but only a few times.
const QUICK_ROUND: Duration = Duration::from_secs(2);
const MAX_ROUNDS: usize = 3;
/// How long a captured volume waits for its `backup` request.
const HOLD_TIMEOUT: Duration = Duration::from_secs(30);

/// The captured volumes by PV name, each with the number of its capture.
static HELD: Mutex<BTreeMap<String, (u64, Copy)>> = Mutex::new(BTreeMap::new());

/// The pods that use the volumes.
pub trait Writers {
    /// Runs the pre-backup hooks.
    fn prepare(&mut self) -> Result<()>;
    /// Runs `work` while the pods are paused. Fails if they were not paused throughout.
    fn while_paused(&mut self, deadline: Instant, work: &mut dyn FnMut() -> Result<()>) -> Result<()>;
    /// Runs the post-backup hooks.
    fn finish(&mut self) -> Result<()>;
}

/// A volume that is being captured.
pub struct Source {
    limits: Limits,
    record: Record,
    view: PrivateMount,
    /// When the last sync of its file system began.
    synced: Timestamp,
    staging: Option<Staging>,
    /// Its fingerprint at the capture, if it cannot change without getting another one.
    fingerprint: Option<u64>,
}

impl Source {
    pub(super) fn new(limits: Limits, record: Record) -> Result<Self> {
        let view = PrivateMount::new(&limits.root, &record, false)?;
        Ok(Self { limits, record, view, synced: Timestamp::UNIX_EPOCH, staging: None, fingerprint: None })
    }

    pub fn name(&self) -> &str {
        self.record.name()
    }

    pub fn is_used_by(&self, pod_dir: &Path) -> bool {
        layout::paths_of_pod(pod_dir).contains(&self.record.path)
    }

    fn scan(&self) -> Result<Scan> {
        inventory::scan(&self.view.data_dir(), self.synced, |_, _, _| Ok(())).map_err(|error| error.to_string())
    }

    /// Updates the copy if there is one, and the fingerprint. Returns the state before that.
    fn update(&mut self, deadline: Option<Instant>) -> Result<Scan> {
        let scan = match &mut self.staging {
            Some(staging) => staging.update(&self.view.data_dir(), self.synced, deadline)?,
            None => self.scan()?,
        };
        self.fingerprint = scan.is_settled.then_some(scan.contents.fingerprint);
        Ok(scan)
    }

    fn into_copy(self) -> (String, Copy) {
        let name = self.name().to_owned();
        match self.staging {
            Some(Staging { view, dir, .. }) => (name, Copy::new(view, Program::Backup(Origin::Staged(dir)))),
            None => (name, Copy::new(self.view, Program::Backup(Origin::InPlace(self.fingerprint)))),
        }
    }
}

/// Captures the volumes, and first copies those for which `is_busy` holds, if their disk has room.
pub fn capture(sources: &mut [Source], is_busy: impl Fn(&str) -> bool, writers: &mut dyn Writers) -> Result<Capture> {
    let mut result = Capture::default();
    for source in sources.iter_mut().filter(|source| is_busy(source.name())) {
        match Staging::new(&source.limits, &source.record, &source.scan()?.contents) {
            Ok(staging) => source.staging = Some(staging),
            Err(error) => result.not_copied = Some(error),
        }
    }
    catch_up(sources, &mut result)?;
    let prepared = writers.prepare();
    let fixed = fix_point_in_time(sources, writers, &mut result);
    let finished = writers.finish();
    result.inconsistency = fixed?.or(prepared.and(finished).err());
    result.fingerprints = sources.iter().filter_map(|it| Some((it.name().to_owned(), it.fingerprint?))).collect();
    Ok(result)
}

/// Syncs the volumes, and updates their copies while the pods run.
fn catch_up(sources: &mut [Source], result: &mut Capture) -> Result<()> {
    for _ in 0..MAX_ROUNDS {
        let synced = Timestamp::now();
        for source in &mut *sources {
            source.view.sync()?;
            source.synced = synced;
        }
        let began = Instant::now();
        for source in sources.iter_mut().filter(|source| source.staging.is_some()) {
            match source.update(None) {
                Err(error) if error.contains(NO_ROOM) => (source.staging, result.not_copied) = (None, Some(error)),
                updated => _ = updated?,
            }
        }
        if began.elapsed() < QUICK_ROUND {
            break;
        }
    }
    Ok(())
}

/// Returns why the volumes could not be captured at one point in time.
fn fix_point_in_time(
    sources: &mut [Source],
    writers: &mut dyn Writers,
    result: &mut Capture,
) -> Result<Option<String>> {
    let mut failure = None;
    for attempt in 0..MAX_PAUSES {
        let is_staged = sources.iter().any(|source| source.staging.is_some());
        if attempt > 0 {
            std::thread::sleep(Duration::from_secs(SETTLE_SECONDS.unsigned_abs() + 1));
            catch_up(sources, result)?;
        }
        let began = Instant::now();
        let mut work = || {
            let deadline = is_staged.then_some(began + PAUSE_BUDGET);
            let before = sources.iter_mut().map(|source| source.update(deadline)).collect::<Result<Vec<_>>>()?;
            for (source, before) in sources.iter().zip(before) {
                let is_unchanged = match source.staging {
                    Some(_) => source.scan()?.contents.fingerprint == before.contents.fingerprint,
                    // The backup itself checks these again.
                    None => before.is_settled || result.not_copied.is_none(),
                };
                if !is_unchanged {
                    let why = result.not_copied.as_deref().unwrap_or("does a process outside its pods write to it?");
                    return Err(format!("{} keeps changing; {why}", source.name()));
                }
            }
            Ok(())
        };
        failure = if is_staged { writers.while_paused(began + PAUSE_BUDGET, &mut work) } else { work() }.err();
        if is_staged {
            let pause = u64::try_from(began.elapsed().as_millis()).unwrap_or(u64::MAX);
            result.pause_milliseconds = result.pause_milliseconds.max(pause);
        }
        if failure.is_none() {
            return Ok(None);
        }
    }
    // An interrupted round leaves files out, and a copy that is marked as inconsistent should still have them.
    catch_up(sources, result).map(|()| failure)
}

/// Keeps captured volumes for their `backup` requests, and releases those that get none.
pub fn hold(sources: Vec<Source>) {
    static COUNT: AtomicU64 = AtomicU64::new(0);
    let number = COUNT.fetch_add(1, Ordering::Relaxed);
    let copies = Vec::from_iter(sources.into_iter().map(Source::into_copy));
    let replaced = Vec::from_iter(copies.into_iter().map(|(name, copy)| HELD.lock().insert(name, (number, copy))));
    drop(replaced);
    tokio::spawn(async move {
        tokio::time::sleep(HOLD_TIMEOUT).await;
        let expired = Vec::from_iter(HELD.lock().extract_if(.., |_, (own, _)| *own == number));
        blocking::spawn(move || drop(expired));
    });
}

/// Returns the backup of a captured volume, ready to run.
pub fn take(name: &str) -> Result<Copy> {
    HELD.lock().remove(name).map(|(_, copy)| copy).ok_or_else(|| format!("{name} has not been captured"))
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::PathBuf;

    use super::*;
    use crate::scratch::Scratch;

    /// Writes the same number to each file before every pause, and after it.
    struct Counter(Vec<PathBuf>, u32);

    impl Counter {
        fn write(&mut self) {
            self.1 += 1;
            self.0.iter().for_each(|file| fs::write(file, self.1.to_string()).expect("writable"));
        }
    }

    impl Writers for Counter {
        fn prepare(&mut self) -> Result<()> {
            Ok(())
        }

        fn while_paused(&mut self, _: Instant, work: &mut dyn FnMut() -> Result<()>) -> Result<()> {
            self.write();
            let result = work();
            self.write();
            result
        }

        fn finish(&mut self) -> Result<()> {
            Err("the hook failed".to_owned())
        }
    }

    #[test]
    fn as_root_all_copies_have_the_state_of_the_pause_and_a_failed_hook_marks_them() {
        let scratch = Scratch::new();
        let limits = Limits { root: scratch.dir("kubelet"), eviction: Default::default() };
        let paths = ["volumes/pvc-1", "volumes/pvc-2"].map(|name| scratch.dir(name));
        let mut writer = Counter(paths.iter().map(|path| path.join("count")).collect(), 0);
        writer.write();
        let mut sources = paths.map(|path| Source::new(limits.clone(), Record::from_path(path)).expect("mounted"));
        let result = capture(&mut sources, |_| true, &mut writer).expect("captured");
        assert_eq!(result.inconsistency.as_deref(), Some("the hook failed"));
        for staging in sources.iter().map(|source| source.staging.as_ref().expect("copied")) {
            assert_eq!(
                fs::read_to_string(staging.view.data_dir().join("count")).ok(),
                Some((writer.1 - 1).to_string())
            );
        }
    }
}
