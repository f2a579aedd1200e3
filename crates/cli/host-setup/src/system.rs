//! Access to the host: programs, systemd units, the hostname and mounts.

use std::ffi::OsStr;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use nix::errno::Errno;
use nix::mount::{MntFlags, umount2};
use tokio::runtime::{Builder, Runtime};

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Steps run sequentially. Only their requests and the watches of kube-certs need an async runtime.
pub static RUNTIME: LazyLock<Runtime> = LazyLock::new(|| {
    Builder::new_multi_thread().worker_threads(1).enable_all().build().expect("a thread can be started")
});

/// Runs a program and returns its output. If it fails, the error has its error output.
pub fn run(program: &str, args: &[impl AsRef<OsStr>]) -> anyhow::Result<String> {
    tracing::debug!(target: "kubeadm::system", program, "running external command");
    let output = Command::new(program)
        .args(args)
        .stdin(Stdio::null())
        .output()
        .with_context(|| format!("cannot run {program}"))?;
    let message = String::from_utf8_lossy(if output.stderr.is_empty() { &output.stdout } else { &output.stderr });
    ensure!(output.status.success(), "{program}: {}", message.trim());
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Runs `systemctl` with the space-separated words of `command`, and returns its output.
pub fn systemctl(command: &str, units: &[&str]) -> anyhow::Result<String> {
    run("systemctl", &Vec::from_iter(command.split(' ').chain(units.iter().copied())))
}

/// Resets systemd's start rate limit, so that the next start is not refused. This fails harmlessly for a unit that is
/// not loaded.
pub fn reset_start_limit(units: &[&str]) {
    let _ = systemctl("reset-failed", units);
}

/// When a unit's program was last started, in whole seconds.
pub fn start_time(unit: &str) -> anyhow::Result<jiff::Timestamp> {
    // `--timestamp=unix` needs systemd 251.
    let shown = run("env", &["TZ=UTC", "systemctl", "show", "--value", "--property=ExecMainStartTimestamp", unit])?;
    parse_time(&shown).with_context(|| format!("{unit} has not started"))
}

/// Parses a time in systemd's format, such as `Mon 2027-01-04 13:16:13 UTC`.
fn parse_time(shown: &str) -> Option<jiff::Timestamp> {
    let [_, date, time, "UTC"] = Vec::from_iter(shown.split_whitespace())[..] else { return None };
    format!("{date}T{time}Z").parse().ok()
}

/// Returns the arguments of a unit's process, or `None` if it is not running.
pub fn arguments(unit: &str) -> Option<Vec<String>> {
    let line = std::fs::read_to_string(proc_dir(unit)?.join("cmdline")).ok()?;
    Some(line.split_terminator('\0').map(str::to_owned).collect())
}

/// The name of the directory in `parent` from which a unit's program was started. `None` if it does not run from there.
pub fn running_directory(unit: &str, parent: &Path) -> Option<String> {
    subdirectory_of(&parent.canonicalize().ok()?, &std::fs::read_link(proc_dir(unit)?.join("exe")).ok()?)
}

fn subdirectory_of(parent: &Path, program: &Path) -> Option<String> {
    let directory = program.parent().filter(|directory| directory.parent() == Some(parent))?;
    Some(directory.file_name()?.to_str()?.to_owned())
}

/// Returns the `/proc` directory of a unit's process, if it is running.
pub fn proc_dir(unit: &str) -> Option<PathBuf> {
    Some(Path::new("/proc").join(systemctl("show --value --property=MainPID", &[unit]).ok()?.trim()))
}

/// Retries until the attempt succeeds or the time is up, and then returns the last error.
pub fn retry<T>(timeout: Duration, mut attempt: impl FnMut() -> anyhow::Result<T>) -> anyhow::Result<T> {
    let started = Instant::now();
    loop {
        match attempt() {
            Err(_) if started.elapsed() < timeout => std::thread::sleep(POLL_INTERVAL),
            done => return done.with_context(|| format!("timed out after {} s", timeout.as_secs())),
        }
    }
}

/// Runs `work` for all items at once, so that unreachable hosts cost one timeout in total.
pub fn in_parallel<T: Send, R: Send>(items: impl IntoIterator<Item = T>, work: impl Fn(T) -> R + Sync) -> Vec<R> {
    let work = &work;
    std::thread::scope(|scope| {
        let threads = Vec::from_iter(items.into_iter().map(|item| scope.spawn(move || work(item))));
        threads
            .into_iter()
            .map(|thread| thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
            .collect()
    })
}

/// Returns the hostname in lower case.
pub fn hostname() -> anyhow::Result<String> {
    Ok(nix::unistd::gethostname().context("cannot read the hostname")?.to_string_lossy().to_lowercase())
}

/// Unmounts everything below a directory, so that removing it does not delete the data of volumes.
pub fn unmount_below(directory: &Path) -> anyhow::Result<()> {
    let directory = directory.canonicalize().unwrap_or_else(|_| directory.to_owned());
    let mounted = || mounts_below(&directory);
    for point in mounted()?.iter().rev() {
        match umount2(point, MntFlags::MNT_DETACH) {
            Ok(()) | Err(Errno::EINVAL | Errno::ENOENT) => {}
            Err(error) => bail!("cannot unmount {}: {error}", point.display()),
        }
    }
    mounted()?.first().map_or(Ok(()), |point| bail!("{} is still mounted", point.display()))
}

/// Lists the mount points below a canonical path, in the order in which they were mounted.
pub fn mounts_below(directory: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let mounts = daemon::mount_table::read().context("failed to read the mount table")?.into_iter();
    Ok(mounts.map(|mount| mount.point).filter(|point| point.starts_with(directory) && point != directory).collect())
}

/// Prints a question to `out`, and reads the answer from standard input. Anything but yes, including EOF, means no.
pub fn confirm(mut out: impl Write, question: &str) -> anyhow::Result<bool> {
    write!(out, "{question} [y/N]: ").and_then(|()| out.flush())?;
    let answer = std::io::stdin().lines().next().transpose()?.unwrap_or_default();
    Ok(matches!(&*answer.trim().to_lowercase(), "y" | "yes"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_program_one_level_below_the_parent_has_a_directory_there() {
        let of = |program: &str| subdirectory_of("/opt/x".as_ref(), program.as_ref());
        assert_eq!(of("/opt/x/1-ab/kubelet").as_deref(), Some("1-ab"));
        assert_eq!(of("/opt/x/1-ab/kubelet (deleted)").as_deref(), Some("1-ab"));
        assert_eq!(["/usr/bin/kubelet", "/opt/x/kubelet", "/opt/x/a/b/kubelet"].map(of), [None, None, None]);
    }

    #[test]
    fn systemds_times_are_read_only_in_utc() {
        assert_eq!(parse_time("Thu 1970-01-01 00:01:05 UTC\n").map(|time| time.as_second()), Some(65));
        assert_eq!(["", "n/a\n", "Thu 1970-01-01 01:01:05 CET"].map(parse_time), [None; 3]);
    }
}
