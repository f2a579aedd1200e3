//! The supervisor: one process per cluster that restarts crashed daemons and rotates their logs. It also withdraws
//! built-ins that an add-on has replaced, keeps the host's routes to pods, repeats deferred writes, shares pulled
//! images, and keeps the user's manifests applied.
//!
//! It keeps no state that matters, and restarts daemons only under the cluster's lock, so commands need not talk to it.

use std::collections::HashMap;
use std::fs;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use nix::sys::signal::Signal;
use nix::sys::wait::{WaitPidFlag, waitpid};

use crate::cluster::{Cluster, RECORD_FILE};
use crate::{addons, deferred, image_cache, process, unit, units};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const MAX_DELAY: Duration = Duration::from_secs(30);
/// A daemon that crashes this long after its last restart is restarted without delay.
const BACKOFF_RESET_AFTER: Duration = Duration::from_secs(60);
const MAX_LOG_BYTES: u64 = 64 << 20;

/// The last restart of a unit, and the delay before the next one.
#[derive(Clone, Copy, Debug)]
struct Backoff {
    at: Instant,
    delay: Duration,
}

/// Returns the new back-off if a crashed unit is due for a restart.
fn next_restart(last: Option<Backoff>, now: Instant) -> Option<Backoff> {
    match last.filter(|last| now - last.at < BACKOFF_RESET_AFTER) {
        None => Some(Backoff { at: now, delay: CHECK_INTERVAL }),
        Some(last) => (now - last.at >= last.delay).then(|| Backoff { at: now, delay: MAX_DELAY.min(2 * last.delay) }),
    }
}

fn log(message: &str) {
    use std::io::Write as _;
    // Unlike eprintln, this does not panic on a full disk.
    let _ = writeln!(std::io::stderr(), "{:.3} {message}", jiff::Timestamp::now());
}

/// Supervises until the process is stopped or the cluster's directory is deleted.
pub(crate) fn run(cluster: &Cluster) {
    if cluster.has_nodes() {
        addons::spawn_reconcilers(cluster, log);
        deferred::spawn_retry_thread(cluster, log);
        image_cache::spawn_sync_thread(cluster, log);
    }
    keep_manifests_applied(cluster.clone());
    let (mut backoffs, mut processes) = (HashMap::new(), HashMap::new());
    while !matches!(cluster.dir.join(RECORD_FILE).try_exists(), Ok(false)) {
        while waitpid(None, Some(WaitPidFlag::WNOHANG)).is_ok_and(|status| status.pid().is_some()) {}
        let mut has_crashed = false;
        for name in unit::units_with_pid_file(cluster).into_iter().filter(|name| name != unit::SUPERVISOR) {
            rotate_log(cluster, &name)
                .unwrap_or_else(|error| log(&format!("failed to rotate the {name} log: {error}")));
            match unit::running(cluster, &name).and_then(|pid| Some((pid, process::start_time(pid)?))) {
                Some(process) => drop(processes.insert(name, process)),
                None => has_crashed = true,
            }
        }
        if has_crashed && let Err(error) = restart(cluster, &mut backoffs) {
            log(&format!("failed to restart crashed components: {error:#}"));
        }
        std::thread::sleep(CHECK_INTERVAL);
    }
    // Without the directory, no command could stop these processes any more.
    for (pid, start) in processes.into_values() {
        if process::start_time(pid) == Some(start) {
            process::signal(pid, Signal::SIGKILL);
        }
    }
    crate::down::release_host(cluster).unwrap_or_else(|error| log(&format!("failed to clean up the host: {error:#}")));
}

fn keep_manifests_applied(cluster: Cluster) {
    const HOST: &str = "control-plane";
    std::thread::spawn(move || {
        let connect = || Ok((cluster.api()?, vec![HOST.to_owned()]));
        host_setup::manifests::keep_applied(&cluster.dir.join("apply"), HOST, connect, log)
    });
}

fn restart(cluster: &Cluster, backoffs: &mut HashMap<String, Backoff>) -> anyhow::Result<()> {
    let Some(_lock) = Cluster::try_lock(&cluster.dir)? else { return Ok(()) };
    let cluster = Cluster::load(&cluster.dir)?.context("the cluster was deleted")?;
    let crashed = unit::crashed_units(&cluster);
    for unit in units::all(&cluster).iter().filter(|unit| crashed.contains(&unit.name)) {
        let Some(backoff) = next_restart(backoffs.get(&unit.name).copied(), Instant::now()) else { continue };
        backoffs.insert(unit.name.clone(), backoff);
        match unit.ensure_running(&cluster) {
            Ok(_) => log(&format!("{} exited and was restarted", unit.name)),
            Err(error) => log(&format!("{} exited and could not be restarted: {error:#}", unit.name)),
        }
    }
    Ok(())
}

/// Copies and truncates the log, because the daemon keeps the file open.
fn rotate_log(cluster: &Cluster, name: &str) -> std::io::Result<()> {
    let log = cluster.log(name);
    if log.metadata().is_ok_and(|file| file.len() > MAX_LOG_BYTES) {
        fs::copy(&log, log.with_extension("log.1"))?;
        fs::write(&log, "")?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn restarts_back_off_until_the_daemon_stays_up() {
        let (start, mut last) = (Instant::now(), None);
        let mut is_due = |second: &u64| {
            next_restart(last, start + Duration::from_secs(*second)).inspect(|next| last = Some(*next)).is_some()
        };
        assert_eq!(Vec::from_iter((0..100).filter(&mut is_due)), [0, 1, 3, 7, 15, 31, 61, 91]);
        assert_eq!(Vec::from_iter((200..204).filter(&mut is_due)), [200, 201, 203]);
    }
}
