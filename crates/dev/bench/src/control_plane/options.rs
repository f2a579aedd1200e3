//! Flags that all `cluster-bench` commands share.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result, anyhow, ensure};
use clap::ValueEnum;
use serde::Serialize;
use serde_json::{Value, json};

use super::{Daemon, NodeMode, PodShape, rounded};
use crate::disk::DiskLatency;

#[derive(Debug, Clone, Serialize, clap::Args)]
pub struct Options {
    /// Directory with Coxswain's control-plane binaries and `hollow`. If that `hollow` is missing or cannot connect
    /// nodes separately, the one beside this program is used
    #[arg(long, value_name = "DIR")]
    pub bin: PathBuf,
    /// Directory for temporary data; it should be on a real disk
    #[arg(long, default_value = "/var/tmp")]
    dir: PathBuf,
    /// Keep the daemons' logs in this directory
    #[arg(long, value_name = "DIR")]
    pub logs: Option<PathBuf>,
    /// Run `perf record` on the daemons during each timed row or the first 30 s of rollouts, and write the profiles
    /// to this directory
    #[arg(long, value_name = "DIR")]
    pub perf: Option<PathBuf>,
    /// Additional flag for `perf record`, such as --call-graph=dwarf; can be repeated
    #[arg(long, value_name = "FLAG", allow_hyphen_values = true, requires = "perf")]
    pub perf_flag: Vec<String>,
    /// Kind of pods to create
    #[arg(long, value_name = "SHAPE", default_value = "chart")]
    pub pod_shape: PodShape,
    /// How hollow nodes connect to the API server
    #[arg(long, value_name = "MODE", default_value = "separate")]
    pub node_mode: NodeMode,
    /// Additional flag for separately connected hollow nodes, such as --service-watch-percent=10; can be repeated
    #[arg(long, value_name = "FLAG", allow_hyphen_values = true)]
    pub hollow_flag: Vec<String>,
    /// Additional flag for a daemon on both sides, such as api-server=--v=2; can be repeated
    #[arg(long, value_name = "DAEMON=FLAG", value_parser = daemon_flag)]
    pub daemon_flag: Vec<(Daemon, String)>,
    /// Keep Events and Leases in a second store, through --etcd-servers-overrides
    #[arg(long)]
    pub second_store: bool,
}

fn daemon_flag(text: &str) -> Result<(Daemon, String)> {
    let parsed = text.split_once('=').and_then(|(name, flag)| Some((Daemon::from_str(name, false).ok()?, flag.into())));
    parsed
        .ok_or_else(|| anyhow!("must start with store=, second-store=, api-server=, controller-manager= or scheduler="))
}

impl Options {
    /// Creates a directory that only its owner can read, because it holds private keys.
    pub fn create_temp_dir(&self) -> Result<tempfile::TempDir> {
        let created = tempfile::Builder::new()
            .prefix("cluster-bench.")
            .permissions(Permissions::from_mode(0o700))
            .tempdir_in(std::path::absolute(&self.dir)?);
        created.with_context(|| format!("--dir: cannot create a directory in {}", self.dir.display()))
    }

    /// Finds `hollow`. The daemons of an older build can be measured with this build's nodes.
    pub fn hollow_binary(&self) -> Result<PathBuf> {
        let given = self.bin.join("hollow");
        for path in [given.clone(), std::env::current_exe()?.with_file_name("hollow")] {
            let help = Command::new(&path).arg("--help").output();
            if help.is_ok_and(|help| String::from_utf8_lossy(&help.stdout).contains("--stats-address")) {
                return Ok(path);
            }
        }
        ensure!(given.is_file(), "--bin: {} does not contain hollow", self.bin.display());
        ensure!(self.node_mode == NodeMode::Shared, "{} supports only --node-mode=shared", given.display());
        Ok(given)
    }

    /// Checks the directories and describes the machine.
    pub fn check_environment(&self) -> Result<Value> {
        self.hollow_binary()?;
        if let Some(dir) = &self.perf {
            Command::new("perf").arg("--version").output().context("--perf: cannot start perf")?;
            std::fs::create_dir_all(dir).with_context(|| format!("--perf: cannot create {}", dir.display()))?;
        }
        let disk = DiskLatency::probe(self.create_temp_dir()?.path())?;
        let load = std::fs::read_to_string("/proc/loadavg")?.split(' ').next().and_then(|n| n.parse::<f64>().ok());
        Ok(json!({"cpus": std::thread::available_parallelism()?, "load_average": load,
            "fsync_ms": rounded(disk.sync.as_secs_f64() * 1e3), "disk_in_memory": disk.in_memory}))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_daemon_flag_keeps_its_own_equals_sign() {
        assert_eq!(daemon_flag("api-server=--v=2").ok(), Some((Daemon::ApiServer, "--v=2".into())));
        assert!(["", "--v=2", "store", "kubelet=--v"].iter().all(|text| daemon_flag(text).is_err()));
    }
}
