//! `reset`.

use std::path::PathBuf;

use anyhow::ensure;
use clap::Args;
use host_setup::{files, system};

use super::{PhaseArgs, parse_phase, run_phases, set};
use crate::cluster_state::ClusterState;
use crate::config::{ConfigCommand, Host};
use crate::members::{self, StoreMembership};
use crate::plan::Plan;
use crate::{backup, cleanup, fence, paths, removal, volumes};

const NO_QUORUM_ERROR: &str = "too few control-plane nodes answer, so this node cannot be removed from its cluster. \
    Reset it only for a restore; `kubeadm recover quorum` continues a cluster whose other control-plane nodes are lost.";

#[derive(Debug, Args)]
pub struct Reset {
    /// Run only the named phase; --dry-run lists the phases
    #[arg(value_name = "phase NAME")]
    words: Vec<String>,
    /// Reset the node without prompting for confirmation
    #[arg(long, short)]
    force: bool,
    /// Reset the node even if it has the only copy of volumes; their data stays on its disk
    #[arg(long)]
    abandon_volumes: bool,
    /// ResetConfiguration file (kubeadm.k8s.io/v1beta4)
    #[arg(long)]
    config: Option<PathBuf>,
    /// CRI socket of the container runtime to remove pods from [default: the node's configured socket]
    #[arg(long)]
    cri_socket: Option<String>,
    /// Directory to delete the cluster's certificates and keys from [default: the node's certificatesDir]
    #[arg(long)]
    cert_dir: Option<PathBuf>,
    /// Ignored: reset always deletes /etc/kubernetes/tmp
    #[arg(long, hide = true)]
    cleanup_tmp_dir: bool,
    /// Ignored: use --skip-phases=preflight to skip the preflight checks
    #[arg(long, hide = true)]
    ignore_preflight_errors: Vec<String>,
    #[command(flatten)]
    steps: PhaseArgs,
}

impl Reset {
    pub fn run(self) -> anyhow::Result<()> {
        let run = self.steps.apply_to(Host::default().load_config_file(self.config.as_deref(), ConfigCommand::Reset)?);
        let (phase, mut host) = (parse_phase(&self.words)?, Host::installed().ok().flatten().unwrap_or_default());
        set(&mut host.local.node_registration.cri_socket, &self.cri_socket.or(run.resetting.cri_socket.clone()));
        let cert_dir = self.cert_dir.or(run.resetting.certificates_dir.clone());
        if let Some(dir) = cert_dir.filter(|dir| dir != std::path::Path::new(paths::PKI)) {
            host.cluster.certificates_dir = Some(dir);
        }
        let (is_last, is_cleanup) =
            (is_last_control_plane(&host), phase.as_deref().is_some_and(|phase| phase.starts_with("cleanup-node")));
        ensure!(
            !is_cleanup || !host.has_store() || members::has_left(&host),
            "the cleanup-node phase would delete the data of a store member: run the remove-etcd-member phase first, \
             or run `kubeadm reset` without a phase"
        );
        let skips = |name: &str| run.skip_phases.iter().any(|phase| phase == name);
        if (phase.is_none() || is_cleanup || phase.as_deref() == Some("preflight")) && !skips("preflight") {
            preflight()?;
        }
        // A fenced node has no membership to remove, because its cluster was recovered without it.
        let mut has_nothing_to_leave = !host.is_control_plane || is_last || fence::is_fenced();
        let is_checked = phase.is_none() && !skips("preflight") && !skips("remove-etcd-member");
        if is_checked && !has_nothing_to_leave && !removal::can_leave(&host)? {
            eprintln!("warning: {NO_QUORUM_ERROR}");
            has_nothing_to_leave = true;
        }
        let leaves = if host.is_control_plane { !has_nothing_to_leave } else { !host.name().is_empty() };
        if leaves
            && !skips("preflight")
            && let Ok(volumes) = volumes::volume_host(&host, None)
        {
            volumes.check_reset(host.name(), self.abandon_volumes)?;
        }
        if (phase.is_none() || is_cleanup) && !(self.force || run.resetting.force || run.dry_run) {
            confirm(if host.has_store() && is_last {
                "This is the last control-plane node. The entire cluster"
            } else {
                "All pods, cluster configuration and cluster data on this host"
            })?;
        }
        let occasion = if fence::is_fenced() { "superseded" } else { "reset" };
        let store = (!backup::stopped::data_dirs().is_empty()).then(|| backup::new_path(occasion));
        let may_have_last_keys = (has_nothing_to_leave || skips("remove-etcd-member"))
            && host.is_control_plane
            && !host.has_store()
            && std::path::Path::new(paths::ENCRYPTION).exists();
        run_phases(
            Plan::reset(&host, has_nothing_to_leave, store, may_have_last_keys.then(|| backup::new_path("keys"))),
            phase.as_deref().map(|phase| if phase == "cleanup-node" { "cleanup-node/all" } else { phase }),
            &run,
            &host,
        )?;
        for directory in [paths::SNAPSHOTS, paths::BACKUPS].into_iter().filter(|path| has_backups(path)) {
            println!("Backups were kept in {directory}. They contain the cluster's private keys.");
        }
        if phase.is_none() && !run.dry_run && !files::is_empty(paths::ETC) {
            println!("Your own files were kept in {}.", paths::ETC);
        }
        if !host.is_control_plane && !host.name().is_empty() && !run.dry_run {
            println!(
                "To delete the Node object and revoke its certificates, run on a control-plane node: kubeadm remove-node {}",
                host.name()
            );
        }
        Ok(())
    }
}

fn preflight() -> anyhow::Result<()> {
    // If it were mistaken for a worker, a control-plane node would lose its data and keys without leaving the store.
    if let Err(error) = Host::installed() {
        ensure!(
            files::is_empty(paths::STORE) && !std::path::Path::new(paths::ENCRYPTION).exists(),
            "{error:#}; the cluster may still need this node's store and keys: to reset it anyway, add --skip-phases preflight"
        );
    }
    cleanup::check()
}

/// Whether this is the last control-plane node. A node whose join was interrupted may be a voting member without being
/// listed as an API server.
fn is_last_control_plane(host: &Host) -> bool {
    let members = host.has_store().then(|| StoreMembership::of(host).and_then(|mut store| store.list()).ok()).flatten();
    let voters = members.iter().flatten().filter(|member| !member.is_learner()).count();
    voters <= 1 && ClusterState::cached().unwrap_or_default().servers.keys().all(|name| name == host.name())
}

fn has_backups(directory: &str) -> bool {
    let mut entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    entries.any(|entry| !entry.file_name().to_string_lossy().starts_with('.'))
}

fn confirm(loss: &str) -> anyhow::Result<()> {
    let question =
        format!("{loss} will be deleted. PersistentVolumes and backups are kept. Are you sure you want to proceed?");
    ensure!(system::confirm(std::io::stdout(), &question)?, "aborted reset operation");
    Ok(())
}
