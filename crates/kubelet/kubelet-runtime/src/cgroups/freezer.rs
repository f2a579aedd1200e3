//! Pauses cgroups for a limited time. All functions block.

use std::io;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

pub(super) const V1_FILE: &str = "freezer.state";
pub(super) const V2_FILE: &str = "cgroup.freeze";
/// Writes `$1` to the files, and `$2` once its standard input closes or the time is up. It is a process of its own, so
/// the pods resume even if the kubelet hangs or is killed.
const SCRIPT: &str = r#"trap '' HUP INT TERM
frozen="$1" thawed="$2"
shift 2
for file; do echo "$frozen" >"$file"; done
timeout --signal KILL 4.8 cat
for file; do echo "$thawed" >"$file"; done"#;
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Returns the values that freeze and thaw a cgroup.
fn values(file: &Path) -> [&'static str; 2] {
    if file.ends_with(V2_FILE) { ["1", "0"] } else { ["FROZEN", "THAWED"] }
}

/// Whether no process of the cgroup runs. One that has been removed has none.
fn is_frozen(file: &Path) -> bool {
    let (state, line) = if file.ends_with(V2_FILE) {
        (file.with_file_name("cgroup.events"), "frozen 1")
    } else {
        (file.into(), "FROZEN")
    };
    std::fs::read_to_string(state).map_or_else(|_| !file.exists(), |text| text.lines().any(|it| it == line))
}

/// Lets the processes of a cgroup run again, if it exists.
pub fn thaw(file: &Path) {
    let _ = std::fs::write(file, values(file)[1]);
}

/// Cgroups that are paused until this is dropped, and for less than 5 s.
pub struct Pause<'a> {
    files: &'a [PathBuf],
    script: Child,
}

impl<'a> Pause<'a> {
    /// Returns once all processes have stopped. Fails if one is still in a system call at the `deadline`.
    pub fn begin(files: &'a [PathBuf], deadline: Instant) -> io::Result<Self> {
        let mut command = Command::new("sh");
        command.args(["-c", SCRIPT, "sh"]).args(files.first().map_or(["", ""], |file| values(file))).args(files);
        let script = command.process_group(0).stdin(Stdio::piped()).stderr(Stdio::null()).spawn()?;
        let pause = Self { files, script };
        while !pause.is_in_effect() {
            if Instant::now() >= deadline {
                return Err(io::ErrorKind::TimedOut.into());
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        Ok(pause)
    }

    pub fn is_in_effect(&self) -> bool {
        self.files.iter().all(|file| is_frozen(file))
    }
}

impl Drop for Pause<'_> {
    fn drop(&mut self) {
        // This closes the standard input first.
        let _ = self.script.wait();
        self.files.iter().for_each(|file| thaw(file));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pause_ends_without_its_owner() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let files = [dir.path().join(V1_FILE)];
        std::fs::write(&files[0], "THAWED").expect("writable");
        let mut pause = Pause::begin(&files, Instant::now() + Duration::from_secs(60)).expect("frozen");
        // The kernel does this when the kubelet is killed.
        drop(pause.script.stdin.take());
        pause.script.wait().expect("it exits");
        assert!(!pause.is_in_effect());
    }
}
