//! A server process, which logs to a file, is killed when dropped, and reports its resource usage.

use std::fs::File;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use nix::sys::signal::{Signal, kill};
use nix::time::ClockId;
use nix::unistd::Pid;

const EXIT_POLL: Duration = Duration::from_millis(20);
const LOG_TAIL_LINES: usize = 5;

/// What a process has used since it began.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Usage {
    pub cpu: Duration,
    pub written_bytes: u64,
    pub peak_memory_bytes: u64,
    pub memory_bytes: u64,
}

impl Usage {
    pub fn of(pid: u32) -> Result<Usage> {
        let read = |name: &str| {
            let path = format!("/proc/{pid}/{name}");
            std::fs::read_to_string(&path).with_context(|| format!("cannot read {path}"))
        };
        let status = read("status")?;
        let kib = |name: &str| number(&status, name).map(|kib| kib << 10);
        Ok(Usage {
            cpu: cpu(pid).with_context(|| format!("cannot read the CPU time of process {pid}"))?,
            written_bytes: number(&read("io")?, "write_bytes:").context("/proc/PID/io has no write_bytes")?,
            peak_memory_bytes: kib("VmHWM:").context("/proc/PID/status has no VmHWM")?,
            memory_bytes: kib("VmRSS:").context("/proc/PID/status has no VmRSS")?,
        })
    }

    /// Combines the usage of two processes. Times and written bytes are added, and memory is the larger.
    pub fn combined_with(self, other: Usage) -> Usage {
        Usage {
            cpu: self.cpu + other.cpu,
            written_bytes: self.written_bytes + other.written_bytes,
            peak_memory_bytes: self.peak_memory_bytes.max(other.peak_memory_bytes),
            memory_bytes: self.memory_bytes.max(other.memory_bytes),
        }
    }
}

/// Returns the user and system time of all threads. `/proc/PID/stat` counts in 10 ms steps, too coarse for short rows.
fn cpu(pid: u32) -> Result<Duration> {
    Ok(ClockId::pid_cpu_clock_id(Pid::from_raw(pid.try_into()?))?.now()?.into())
}

/// Returns the number after `name` in a file such as `/proc/meminfo`.
pub fn number(text: &str, name: &str) -> Option<u64> {
    let line = text.lines().find_map(|line| line.strip_prefix(name))?;
    line.split_whitespace().next()?.parse().ok()
}

#[derive(Debug)]
pub struct Process {
    command: Box<Command>,
    child: Child,
    log: PathBuf,
}

impl Process {
    pub fn start(mut command: Command, log: &Path) -> Result<Process> {
        let file = File::create(log).with_context(|| format!("cannot create {}", log.display()))?;
        let program = command.get_program().to_owned();
        command.stdin(Stdio::null()).stdout(file.try_clone()?).stderr(file);
        // In its own process group, the child does not get Ctrl-C. This process stops it instead.
        let spawned = command.process_group(0).spawn();
        let child = spawned.with_context(|| format!("cannot start {}", program.display()))?;
        Ok(Process { command: command.into(), child, log: log.to_owned() })
    }

    /// Sends SIGKILL unless the process has exited, and starts it again. The log is continued.
    pub fn restart(&mut self) -> Result<()> {
        self.child.kill()?;
        self.child.wait()?;
        let spawned = self.command.spawn();
        self.child = spawned.with_context(|| format!("cannot restart {}", self.command.get_program().display()))?;
        Ok(())
    }

    /// Sends SIGTERM and waits until the process has exited.
    pub async fn stop(mut self) -> Result<()> {
        self.check_running()?;
        self.signal(Signal::SIGTERM)?;
        while self.child.try_wait()?.is_none() {
            tokio::time::sleep(EXIT_POLL).await;
        }
        Ok(())
    }

    pub fn usage(&self) -> Result<Usage> {
        Usage::of(self.child.id())
    }

    pub(crate) fn id(&self) -> u32 {
        self.child.id()
    }

    /// Returns the resident memory that no file backs, which leaves out code and etcd's mapped database.
    pub(crate) fn anonymous_bytes(&self) -> Result<u64> {
        let path = format!("/proc/{}/status", self.id());
        let status = std::fs::read_to_string(&path).with_context(|| format!("cannot read {path}"))?;
        Ok(number(&status, "RssAnon:").context("/proc/PID/status has no RssAnon")? << 10)
    }

    /// Resets the peak memory to the current value.
    pub fn reset_peak_memory(&self) -> Result<()> {
        let path = format!("/proc/{}/clear_refs", self.child.id());
        std::fs::write(&path, "5").with_context(|| format!("cannot write {path}"))
    }

    pub fn signal(&self, signal: Signal) -> Result<()> {
        Ok(kill(Pid::from_raw(self.child.id().cast_signed()), signal)?)
    }

    /// Fails with the end of its log if the process has exited.
    pub fn check_running(&mut self) -> Result<()> {
        match self.child.try_wait()? {
            None => Ok(()),
            Some(status) => bail!("the process exited with {status}: {}", self.log_tail()),
        }
    }

    pub fn log_tail(&self) -> String {
        let log = std::fs::read_to_string(&self.log).unwrap_or_default();
        let lines: Vec<&str> = log.lines().filter(|line| !line.trim().is_empty()).collect();
        lines[lines.len().saturating_sub(LOG_TAIL_LINES)..].join("\n")
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // It may already have exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_time_is_not_rounded_to_ticks() {
        let read = || Usage::of(std::process::id()).expect("this process runs").cpu;
        let times = [read(), read(), read()];
        assert!(times.is_sorted() && times.iter().any(|time| time.as_nanos() % 10_000_000 != 0), "{times:?}");
    }

    #[test]
    fn numbers_are_found_by_name() {
        let io = "write_bytes: 4096\ncancelled_write_bytes: 7\n";
        assert_eq!(number(io, "write_bytes:"), Some(4096));
        assert_eq!(number(io, "read_bytes:"), None);
    }

    #[tokio::test]
    async fn a_stopped_process_runs_its_exit_handler() {
        let log = tempfile::NamedTempFile::new().expect("a temporary file");
        let mut command = Command::new("sh");
        command.args(["-c", "trap 'echo stopped; exit' TERM; echo ready; while sleep 0.1; do :; done"]);
        let process = Process::start(command, log.path()).expect("sh exists");
        while process.log_tail().is_empty() {
            tokio::time::sleep(EXIT_POLL).await;
        }
        process.stop().await.expect("it was running");
        assert_eq!(std::fs::read_to_string(log.path()).expect("readable"), "ready\nstopped\n");
    }

    #[test]
    fn a_process_is_gone_when_dropped() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let mut command = Command::new("sleep");
        command.arg("600");
        let mut process = Process::start(command, &dir.path().join("log")).expect("sleep exists");
        let pid = process.child.id();
        process.check_running().expect("it sleeps");
        assert!(process.usage().expect("it runs").peak_memory_bytes > 0);
        drop(process);
        assert!(Usage::of(pid).is_err());
    }

    #[test]
    fn an_early_exit_is_reported_with_the_last_output() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let mut command = Command::new("sh");
        command.args(["-c", "echo no such flag >&2; exit 3"]);
        let mut process = Process::start(command, &dir.path().join("log")).expect("sh exists");
        process.child.wait().expect("it ends");
        let error = process.check_running().expect_err("ended").to_string();
        assert!(error.contains("exit status: 3") && error.contains("no such flag"), "{error}");
    }
}
