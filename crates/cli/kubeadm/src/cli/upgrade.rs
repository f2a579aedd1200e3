//! The flags and preflight checks of `kubeadm upgrade`. [`crate::upgrade`] switches the releases.

use std::path::PathBuf;

use anyhow::{Context, ensure};
use clap::{Args, Subcommand};
use daemon::flags::BooleanArg as _;
use features::Version;
use serde_json::Value;
use version_move::{VersionMove, Versions, choice};

use crate::config::{ConfigCommand, Host, RunOptions, Timeouts, UpgradeConfiguration, UpgradeOptions};
use crate::deferred::DeferredWrite;
use crate::paths::{CURRENT, PKI};
use crate::plan::Plan;
use crate::release::state::UpgradeState;
use crate::release::{self, Release};
use crate::step::Step;
use crate::{backup, cluster_state, daemons, rollback, upgrade};

#[derive(Debug, Subcommand)]
pub enum Upgrade {
    /// Show the releases and configuration files that an upgrade would change, and with a version, what it could break
    Plan(Target),
    /// Show the component flags and configuration lines that an upgrade would change
    Diff(Target),
    /// Upgrade this node: back up the cluster (on a control-plane node), then restart each component in turn with the
    /// new binaries and flags
    Apply(Apply),
    /// Same as `apply`, but reads the `node` section of an UpgradeConfiguration
    Node(Apply),
    /// Roll this node back to the binaries and configuration that it ran before the last upgrade
    Rollback {
        /// Print the steps without running them
        #[arg(long)]
        dry_run: bool,
        /// Phase to skip: `preflight` checks that the previous release supports the cluster's settings, keys and volumes
        #[arg(long, value_parser = ["preflight"])]
        skip_phases: Option<String>,
    },
    /// Check that the older package in a directory can take over this node. Its `upgrade apply` runs this
    #[command(hide = true)]
    CheckDowngrade { package: PathBuf },
}

#[derive(Debug, Args)]
pub struct Apply {
    #[command(flatten)]
    target: Target,
    /// Print the steps without running them
    #[arg(long)]
    dry_run: bool,
    /// Comma-separated list of phases to skip: preflight, backup, upload-config, addon, cleanup, scheduled-backups
    #[arg(long, value_delimiter = ',')]
    skip_phases: Vec<String>,
    /// Ignored: certificates are renewed automatically before they expire
    #[arg(long, hide = true, boolean())]
    certificate_renewal: Option<bool>,
    /// Do not prompt before changing the cluster's Kubernetes version
    #[arg(long, short)]
    yes: bool,
    /// Same as --yes
    #[arg(long, short, hide = true)]
    force: bool,
    /// Ignored: the store is upgraded with the other components
    #[arg(long, hide = true, boolean())]
    etcd_upgrade: Option<bool>,
}

#[derive(Debug, Args)]
pub struct Target {
    /// Kubernetes version to move the cluster to: v1.36 or v1.37, with any patch version [default: the cluster's]
    version: Option<String>,
    /// Configuration file to apply; on a control-plane node it also updates the kubeadm-config ConfigMap
    #[arg(long)]
    config: Option<PathBuf>,
    /// Start from this node's own settings instead of the kubeadm-config ConfigMap
    #[arg(long)]
    ignore_stored_config: bool,
    /// Ignored: use --skip-phases=preflight to skip the preflight checks
    #[arg(long, hide = true)]
    ignore_preflight_errors: Vec<String>,
    /// Ignored: upgrade always uses the installed package
    #[arg(long, hide = true, alias = "allow-release-candidate-upgrades")]
    allow_experimental_upgrades: bool,
}

/// Selects a subcommand's section of an UpgradeConfiguration.
type SectionSelector = fn(UpgradeConfiguration) -> UpgradeOptions;

impl Target {
    /// Returns the host after the upgrade, the cluster's Kubernetes version and the target's, and the file's options and
    /// timeouts. There are no versions if the stored configuration is ignored and none is requested.
    fn read(
        &self,
        now: &Host,
        section: SectionSelector,
    ) -> anyhow::Result<(Host, Option<[Version; 2]>, UpgradeOptions, Timeouts)> {
        let (new, run) = self.host(now)?;
        let (timeouts, options) = (run.upgrading.timeouts.clone(), section(run.upgrading));
        let requested = choice::requested_move(self.version.as_deref().or(options.kubernetes_version.as_deref()))?;
        let is_needed = !self.ignore_stored_config || requested.is_some();
        let stored = is_needed.then(|| version_move::stored::configured_version(&stored_config(now)?)).transpose()?;
        let target =
            choice::for_upgrade(requested, run.kubernetes_version, stored.unwrap_or(now.kubernetes_versions.others))?;
        choice::check_extra_args(&daemons::version_sensitive_settings(&new), new.kubernetes_versions)?;
        if !self.ignore_preflight_errors.is_empty() || !options.ignore_preflight_errors.is_empty() {
            eprintln!(
                "warning: --ignore-preflight-errors has no effect: use --skip-phases=preflight to skip the checks"
            );
        }
        if options.print_config {
            print!("{}", new.yaml());
        }
        Ok((new, stored.map(|stored| [stored, target]), options, timeouts))
    }

    fn host(&self, now: &Host) -> anyhow::Result<(Host, RunOptions)> {
        let own = Host { lacks_load_balancer_unit: false, ..now.clone() };
        let mut new = if self.ignore_stored_config { own } else { with_stored_config(now)? };
        let cluster_virtual_ip = new.virtual_ip();
        let run = new.load_config_file(self.config.as_deref(), ConfigCommand::Init)?;
        for phase in &run.skip_phases {
            super::init::disable_addon(&mut new.cluster, phase);
        }
        ensure!(new.has_store() == now.has_store(), "an upgrade cannot switch between etcd.local and etcd.external");
        ensure!(
            new.cert_dir() == now.cert_dir() || crate::cert_dir::is_same_directory(new.cert_dir(), PKI.as_ref()),
            "to change certificatesDir, first move the files and make {PKI} a symlink to the new directory"
        );
        ensure!(run.joining.is_none(), "upgrade does not accept a JoinConfiguration: use an InitConfiguration");
        if new.name().is_empty() {
            now.name().clone_into(&mut new.local.node_registration.name);
        }
        if new.address().ip().is_unspecified() {
            new.local.endpoint = now.local.endpoint.clone();
        }
        ensure!(
            new.cluster.networking == now.cluster.networking,
            "networking (podSubnet, serviceSubnet, dnsDomain) cannot be changed after the cluster is created"
        );
        ensure!(
            (new.name(), new.address()) == (now.name(), now.address()),
            "an upgrade cannot change the node name or localAPIEndpoint: omit --config if the file was made on another \
             node, or run `kubeadm change-address`"
        );
        let own: Vec<String> = new.addresses().map(|own| own.to_string()).collect();
        let added = &mut new.local.node_registration.kubelet_extra_args;
        added.retain(|arg| arg.name != "node-ip" || !arg.value.split(',').all(|one| own.iter().any(|own| own == one)));
        let is_kept = |arg| now.local.node_registration.kubelet_extra_args.contains(arg);
        ensure!(
            added.iter().all(|arg| arg.name != "node-ip" || is_kept(arg)),
            "an upgrade cannot change node-ip: run `kubeadm change-address`"
        );
        if new.cluster.control_plane_endpoint.is_empty() && !now.cluster.control_plane_endpoint.is_empty() {
            eprintln!(
                "warning: the new configuration removes controlPlaneEndpoint {}",
                now.cluster.control_plane_endpoint
            );
        }
        new.validate()?;
        if new.virtual_ip() != now.virtual_ip() {
            crate::virtual_ip::check_subnet(&new)?;
            if new.virtual_ip() != cluster_virtual_ip {
                crate::virtual_ip::check_unused(&new)?;
            }
        }
        if self.config.is_some() {
            crate::component_configs::check(&new)?;
        }
        new.add_endpoint_port();
        Ok((new, run))
    }
}

fn stored_config(now: &Host) -> anyhow::Result<Value> {
    match now.api()?.get(cluster_state::PATH) {
        // After `move-leases`, a load balancer has no ready API server until this command has run.
        Err(error) if now.is_control_plane => now.api_at(now.address())?.get(cluster_state::PATH).map_err(|_| error),
        found => found,
    }
}

/// Returns the host with the settings of the ConfigMap `kubeadm-config`.
fn with_stored_config(now: &Host) -> anyhow::Result<Host> {
    let stored = stored_config(now)?;
    // A change that admission has deferred already applies to this host.
    let deferred = if DeferredWrite::Config.is_deferred() { cluster_state::preview_upload(&stored)? } else { None };
    cluster_state::with_config(now, &deferred.unwrap_or(stored))
}

impl Upgrade {
    pub fn run(self) -> anyhow::Result<()> {
        let now = Host::current()?;
        let state = release::state(&now)?;
        let running = state.current();
        match self {
            Self::Plan(target) => {
                let (new, versions, ..) = target.read(&now, |all| all.plan)?;
                let (release, moving) = (Release::for_upgrade(&new)?, VersionMove::plan(&new, versions)?);
                let changes = release.changes().join(", ");
                let changes = if changes.is_empty() { "no flag or configuration changes" } else { &changes };
                println!("CURRENT  {running}\nTARGET   {}\nCHANGES  {changes}", release.name);
                match &state {
                    UpgradeState::Upgrading { from: origin, .. } | UpgradeState::RollingBack { from: origin, .. } => {
                        println!(
                            "An upgrade or rollback was interrupted, and some components may still run {origin}. Run \
                             that command again."
                        )
                    }
                    UpgradeState::Stale { running, .. } => {
                        println!("Components still run {running}. Run: kubeadm upgrade apply")
                    }
                    _ if release.name == running && moving.is_some() => {}
                    _ if release.name == running => println!("This host is up to date."),
                    _ if fleet::is_older_release(&release.name, running) => {
                        println!("The installed package is older. To downgrade, run: kubeadm upgrade apply")
                    }
                    _ => println!("To apply the upgrade, run: kubeadm upgrade apply"),
                }
                if let Some([stored, _]) = versions {
                    version_move::print_version(stored, moving.is_some());
                }
                moving.as_ref().map_or(Ok(()), VersionMove::show)
            }
            Self::Diff(target) => {
                let (mut new, versions, ..) = target.read(&now, |all| all.diff)?;
                super::set(&mut new.kubernetes_versions, &versions.map(|[_, target]| Versions::all(target)));
                let release = Release::for_upgrade(&new)?;
                let [old, new] = [running, &release.name].map(fleet::version_of);
                if old != new {
                    println!("version\n- {old}\n+ {new}");
                }
                print!("{}", release.differences());
                Ok(())
            }
            Self::Apply(apply) => apply.run(&now, &state, |all| all.apply),
            Self::Node(apply) => apply.run(&now, &state, |all| all.node),
            Self::Rollback { dry_run, skip_phases } => upgrade::roll_back(&now, &state, dry_run, skip_phases.is_none()),
            Self::CheckDowngrade { package } => {
                version_move::check_rollback(&now, &package, true)?;
                rollback::check(&package, &now, None)
            }
        }
    }
}

impl Apply {
    fn run(self, now: &Host, state: &UpgradeState, section: SectionSelector) -> anyhow::Result<()> {
        let running = state.current();
        let Self { target, dry_run, skip_phases, certificate_renewal, etcd_upgrade, yes, force } = self;
        // A deferred change is recorded with the running release, so it must be recorded with the next one too.
        let uploads = target.config.is_some() || DeferredWrite::Config.is_deferred();
        let (new, versions, options, timeouts) = target.read(now, section)?;
        crate::lease_store::check_change(now, &new)?;
        let dry_run = dry_run || options.dry_run;
        let mut skip_phases = if skip_phases.is_empty() { options.skip_phases } else { skip_phases };
        if now.has_store() && !etcd_upgrade.unwrap_or(options.etcd_upgrade) {
            eprintln!("warning: --etcd-upgrade has no effect: the store is upgraded with the other components");
        }
        if certificate_renewal.is_some() || !options.certificate_renewal {
            eprintln!("warning: --certificate-renewal has no effect: certificates are renewed automatically");
        }
        // Installers skip the phases of disabled add-ons at every upgrade.
        skip_phases.retain(|phase| {
            ![now, &new].iter().any(|host| {
                let mut cluster = host.cluster.clone();
                super::init::disable_addon(&mut cluster, phase) && cluster == host.cluster
            })
        });
        // The interrupted run has already taken the snapshot from before the upgrade.
        skip_phases.extend(state.interrupted().map(|_| "backup".to_owned()));
        let (before, after): (Vec<_>, Vec<_>) =
            skip_phases.into_iter().partition(|phase| phase == "preflight" || phase == "backup");
        let release = Release::for_upgrade(&new)?;
        let is_downgrade = fleet::is_older_release(&release.name, running);
        if is_downgrade {
            println!("[preflight] this is a downgrade from {running} to {}", release.name);
        }
        if !before.iter().any(|phase| phase == "preflight") {
            let checked = if is_downgrade { rollback::check_downgrade(CURRENT, &release.from) } else { Ok(()) };
            let checked = checked.and_then(|()| crate::doctor::kernel::features(&new));
            checked.context("preflight failed (--skip-phases=preflight skips it)")?;
        }
        let (name, moving) = (release.name.clone(), VersionMove::plan(&new, versions)?);
        if let Some(report) = moving.as_ref().map(VersionMove::check).transpose()?.flatten() {
            report.always_confirm(yes || force || options.force_upgrade || dry_run)?;
        }
        let schedule = backup::schedule::predates_timer(&new).then(|| Step::ScheduleBackups.best_effort());
        let last = Plan::after_upgrade(&new, uploads).then("scheduled-backups", schedule).without(&after)?;
        Plan::prepare_upgrade(now, Some(release), backup::new_path("upgrade"))
            .without(&before)?
            .run_with_timeouts(&timeouts, now, dry_run)?;
        let transition = state.upgrade(&name);
        // Changing only the Kubernetes version restarts just the daemons whose version changes.
        if moving.is_none() || transition.from != name {
            // Without any change, the command is a request to restart the daemons.
            let restarts_all = transition.from == name && target.config.is_none();
            upgrade::apply(&transition, &new, restarts_all, &timeouts, dry_run)?;
            last.run_with_timeouts(&timeouts, &new, dry_run)?;
        }
        moving.map_or(Ok(()), |moving| moving.run(dry_run, || last.run_with_timeouts(&timeouts, &new, dry_run)))
    }
}
