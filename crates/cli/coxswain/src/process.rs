//! Identifies, signals and reaps processes by PID.

use std::collections::BTreeSet;
use std::fs;

use nix::errno::Errno;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

/// Reaps a child of this process if it has exited.
pub fn reap(pid: i32) {
    let _ = nix::sys::wait::waitpid(Pid::from_raw(pid), Some(nix::sys::wait::WaitPidFlag::WNOHANG));
}

/// The start time of a running process, which distinguishes it from a later one with the same PID.
pub fn start_time(pid: i32) -> Option<String> {
    parse_start_time(&fs::read_to_string(format!("/proc/{pid}/stat")).ok()?)
}

/// Reads field 22 of `/proc/PID/stat`. A zombie counts as running while another thread keeps its sockets open.
fn parse_start_time(stat: &str) -> Option<String> {
    let fields: Vec<&str> = stat.rsplit_once(')')?.1.split_whitespace().collect();
    let (state, threads, start) = (fields.first()?, fields.get(17)?, fields.get(19)?);
    let ended = matches!(*state, "Z" | "X") && threads.parse().is_ok_and(|threads: u32| threads <= 1);
    (!ended).then(|| (*start).to_owned())
}

/// Sends a signal, unless the process has already exited.
pub fn signal(pid: i32, signal: Signal) {
    match kill(Pid::from_raw(pid), signal) {
        Ok(()) | Err(Errno::ESRCH) => {}
        Err(error) => eprintln!("warning: failed to signal process {pid}: {error}"),
    }
}

/// The inode numbers of a process's sockets, as the tables in `/proc/PID/net` list them.
pub fn socket_inodes(pid: i32) -> BTreeSet<String> {
    let files = fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
    let targets = files.filter_map(|fd| fs::read_link(fd.path()).ok());
    targets.filter_map(|it| Some(it.to_str()?.strip_prefix("socket:[")?.strip_suffix(']')?.to_owned())).collect()
}

#[cfg(test)]
mod tests {
    use super::parse_start_time;

    fn stat(state: &str, threads: u32) -> String {
        format!("7 (a) b) {state} 1 7 7 0 -1 0 0 0 0 0 0 0 0 0 20 0 {threads} 0 4711 0 0")
    }

    #[test]
    fn a_process_has_ended_with_its_last_thread() {
        let began = |state, threads| parse_start_time(&stat(state, threads));
        assert_eq!(began("S", 3).as_deref(), Some("4711"));
        assert_eq!(began("Z", 2).as_deref(), Some("4711"), "another thread holds the sockets");
        assert_eq!(began("Z", 1), None);
        assert_eq!(began("X", 0), None);
        assert_eq!(parse_start_time("7 (cut"), None);
    }
}
