//! A directory of control-plane binaries, ours or upstream's.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use serde::Serialize;

use super::Daemon::{self, ControllerManager, Scheduler, Store};
use super::PerDaemon;

/// The limits of upstream's scheduler benchmarks. Our daemons have no limit by default.
const RAISED_RATE_LIMITS: [&str; 2] = ["--kube-api-qps=5000", "--kube-api-burst=5000"];
/// Keeps upstream's leaders from exiting while the CPUs are saturated. They renew as often as by default.
const LONG_LEASE: [&str; 2] = ["--leader-elect-lease-duration=120s", "--leader-elect-renew-deadline=110s"];
const SOLO_LEASE_FLAG: &str = "--leader-elect-solo-lease-duration";

#[derive(Debug, Serialize)]
pub struct Distribution {
    #[serde(skip)]
    pub binaries: PerDaemon<PathBuf>,
    versions: PerDaemon<String>,
    /// Flags for this distribution only: raised limits, and the tuning that its kubeadm applies.
    pub flags: PerDaemon<Vec<String>>,
}

impl Distribution {
    /// Runs each binary once, which also loads it into the page cache. Fails if one is missing or etcd is too old.
    pub fn from_directory(dir: &Path) -> Result<Self> {
        let store = ["kube-store", "etcd"].into_iter().find(|name| dir.join(name).exists());
        let store = store.with_context(|| format!("{} contains neither etcd nor kube-store", dir.display()))?;
        let mut found = Self { binaries: PerDaemon::new(), versions: PerDaemon::new(), flags: PerDaemon::new() };
        for daemon in Daemon::ALL {
            let binary = dir.join(if daemon == Store { store } else { daemon.name() });
            let version = output(&binary, "--version")?.lines().next().unwrap_or_default().to_owned();
            let flags = match (daemon, store) {
                (Store, "etcd") => {
                    check_etcd(&version)?;
                    vec!["--snapshot-count=10000".to_owned()]
                }
                (Scheduler | ControllerManager, "etcd") => {
                    RAISED_RATE_LIMITS.into_iter().chain(LONG_LEASE).map(String::from).collect()
                }
                (Scheduler | ControllerManager, _) if output(&binary, "--help")?.contains(SOLO_LEASE_FLAG) => {
                    vec![format!("{SOLO_LEASE_FLAG}=60s")]
                }
                _ => Vec::new(),
            };
            found.binaries.insert(daemon, binary);
            found.versions.insert(daemon, version);
            found.flags.insert(daemon, flags);
        }
        Ok(found)
    }

    /// Returns the API server's version line.
    pub fn release(&self) -> &str {
        &self.versions[&Daemon::ApiServer]
    }
}

fn output(binary: &Path, flag: &str) -> Result<String> {
    let output = Command::new(binary).arg(flag).output();
    let output = output.with_context(|| format!("cannot start {}", binary.display()))?;
    ensure!(output.status.success(), "{} {flag}: {}", binary.display(), String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Rejects an old etcd, which can keep upstream's API server from serving consistent lists from its cache.
fn check_etcd(version: &str) -> Result<()> {
    let number = version.rsplit(' ').next().unwrap_or_default();
    let parts: Vec<u32> = number.split(['.', '-']).map_while(|part| part.parse().ok()).collect();
    ensure!(parts >= vec![3, 5, 13], "a fair comparison needs etcd 3.5.13 or later, but found {version:?}");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_etcd_is_rejected() {
        for (version, ok) in [("3.4.23", false), ("3.5.9", false), ("", false), ("3.5.13", true), ("3.6.0-rc.1", true)]
        {
            assert_eq!(check_etcd(&format!("etcd Version: {version}")).is_ok(), ok, "{version}");
        }
    }
}
