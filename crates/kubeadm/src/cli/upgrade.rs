//! `upgrade`: one host at a time. What does not come up is rolled back by itself; the store's data stays as it is then.

use std::path::PathBuf;

use anyhow::{Context, ensure};
use clap::{Args, Subcommand};

use crate::config::{self, Host, Purpose};
use crate::paths::{CURRENT, LEFT, PREVIOUS};
use crate::plan::Plan;
use crate::release::{self, Release};
use crate::rest::Api;
use crate::{backup, files, shared};

#[derive(Debug, Subcommand)]
pub enum Upgrade {
    /// Tell what would change
    Plan(Target),
    /// The same for each flag and line
    Diff(Target),
    /// Save the cluster, then restart this host's daemons one after the other with the new programs and flags
    #[command(visible_alias = "node")]
    Apply {
        #[command(flatten)]
        target: Target,
        /// Print the steps, and do none
        #[arg(long)]
        dry_run: bool,
        /// Any of preflight, backup, upload-config, addon and cleanup
        #[arg(long, value_delimiter = ',')]
        skip_phases: Vec<String>,
        /// Changes nothing: they are renewed when they are due
        #[arg(long, hide = true, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
        certificate_renewal: Option<bool>,
        /// Changes nothing: nothing is asked
        #[arg(long, short, hide = true)]
        yes: bool,
        #[arg(long, short, hide = true)]
        force: bool,
    },
    /// Go back to what ran before the last upgrade
    Rollback {
        /// Print the steps, and do none
        #[arg(long)]
        dry_run: bool,
    },
}

#[derive(Debug, Args)]
pub struct Target {
    /// Must be the package's, but for the patch release
    version: Option<String>,
    /// A configuration instead of the cluster's; a control plane makes it the cluster's
    #[arg(long)]
    config: Option<PathBuf>,
    /// These change nothing: there is one package, with the store in it, and no check of versions
    #[arg(long, hide = true)]
    ignore_preflight_errors: Vec<String>,
    #[arg(long, hide = true, alias = "allow-release-candidate-upgrades")]
    allow_experimental_upgrades: bool,
}

impl Target {
    fn host(&self, now: &Host) -> anyhow::Result<Host> {
        self.version.as_deref().map_or(Ok(()), config::check_version)?;
        if !self.ignore_preflight_errors.is_empty() {
            eprintln!(
                "warning: --ignore-preflight-errors has no effect: --skip-phases=preflight leaves the checks out"
            );
        }
        let mut new = shared::configured(now, &Api::own(now)?.get(shared::PATH)?)?;
        let run = new.overlay(self.config.as_deref(), Purpose::Init)?;
        for phase in &run.skip_phases {
            super::init::switch_off(&mut new.cluster, phase);
        }
        ensure!(new.has_store() == now.has_store(), "etcd cannot change between local and external");
        ensure!(run.joining.is_none(), "a JoinConfiguration is for `kubeadm join`: give an InitConfiguration");
        if new.name().is_empty() {
            now.name().clone_into(&mut new.local.node_registration.name);
        }
        if new.address().ip().is_unspecified() {
            new.local.endpoint = now.local.endpoint.clone();
        }
        ensure!(new.cluster.networking == now.cluster.networking, "networking cannot be changed");
        ensure!(
            (new.name(), new.address()) == (now.name(), now.address()),
            "name and address change by `reset` and `join` only"
        );
        let own: Vec<String> = new.addresses().map(|own| own.to_string()).collect();
        let added = &mut new.local.node_registration.kubelet_extra_args;
        added.retain(|arg| arg.name != "node-ip" || !arg.value.split(',').all(|one| own.iter().any(|own| own == one)));
        let is_kept = |arg| now.local.node_registration.kubelet_extra_args.contains(arg);
        ensure!(
            added.iter().all(|arg| arg.name != "node-ip" || is_kept(arg)),
            "node-ip changes by `reset` and `join` only"
        );
        if new.cluster.control_plane_endpoint.is_empty() && !now.cluster.control_plane_endpoint.is_empty() {
            eprintln!("warning: the controlPlaneEndpoint {} is given up", now.cluster.control_plane_endpoint);
        }
        new.validate()?;
        new.complete_endpoint();
        Ok(new)
    }
}

impl Upgrade {
    pub fn run(self) -> anyhow::Result<()> {
        let (now, running) = (Host::current()?, release::behind(CURRENT).context("no release is in use")?);
        match self {
            Self::Plan(target) => {
                let release = Release::of(&target.host(&now)?)?;
                let changes = release.changes().join(", ");
                let changes = if changes.is_empty() { "none of flags or configuration" } else { &changes };
                println!("CURRENT  {running}\nTARGET   {}\nCHANGES  {changes}", release.name);
                match release::left() {
                    Some(left) => {
                        println!("Some daemons may still run {left}: run the command again that was interrupted.")
                    }
                    None if release.name == running => println!("This host is up to date."),
                    None => println!("Apply it by: kubeadm upgrade apply"),
                }
                Ok(())
            }
            Self::Diff(target) => {
                print!("{}", Release::of(&target.host(&now)?)?.differences());
                Ok(())
            }
            Self::Apply { target, dry_run, mut skip_phases, certificate_renewal, .. } => {
                if certificate_renewal.is_some() {
                    eprintln!(
                        "warning: --certificate-renewal has no effect: certificates are renewed when they are due"
                    );
                }
                // Who has switched an add-on off tells upstream's so again at every upgrade.
                skip_phases.retain(|phase| {
                    let mut cluster = now.cluster.clone();
                    !(super::init::switch_off(&mut cluster, phase) && cluster == now.cluster)
                });
                // The snapshot that counts was taken by the run that was interrupted.
                skip_phases.extend(release::left().map(|_| "backup".to_owned()));
                let (before, after): (Vec<_>, Vec<_>) =
                    skip_phases.into_iter().partition(|phase| phase == "preflight" || phase == "backup");
                let new = target.host(&now)?;
                let release = Release::of(&new)?;
                let name = release.name.clone();
                let last = Plan::upgraded(&new, target.config.is_some()).without(&after)?;
                Plan::prepare(&now, Some(release), backup::place("upgrade")).without(&before)?.run(&now, dry_run)?;
                let last_whole = release::left().and(release::behind(PREVIOUS)).unwrap_or(running);
                switch(&last_whole, (&new, &name), dry_run)?;
                last.run(&new, dry_run)
            }
            Self::Rollback { dry_run } => roll_back(running, dry_run),
        }
    }
}

/// Not checked first: that the host does not serve may be why it is rolled back. Nor is it taken back: the other hosts may have to
/// follow before there is a quorum.
fn roll_back(running: String, dry_run: bool) -> anyhow::Result<()> {
    let name = release::behind(PREVIOUS).context("this host has not been upgraded")?;
    let old = release::host(&name)?;
    let left = release::behind(LEFT).filter(|_| running == name).unwrap_or(running);
    let plans = [Plan::switch(&old, None, &name), Plan::take_back(&old, &left), Plan::upgraded(&old, false)];
    if dry_run {
        return plans.iter().try_for_each(|plan| plan.run(&old, true));
    }
    let [switch, take_back, last] = plans;
    if release::left().is_none() {
        files::remove(shared::note(&name))?;
    }
    release::point(LEFT, &left)?;
    switch.run(&old, false).with_context(|| {
        format!("some daemons still run {left}: roll back the other control planes, then run this again")
    })?;
    take_back.run(&old, false)?;
    release::point(PREVIOUS, &left)?;
    files::remove(LEFT)?;
    last.run(&old, false)
}

fn switch(from: &str, (new, to): (&Host, &str), dry_run: bool) -> anyhow::Result<()> {
    // To itself: all daemons are to be restarted.
    let left = Some(from.to_owned()).filter(|from| from != to);
    let plan = Plan::switch(new, left.clone(), to);
    if dry_run {
        return plan.run(new, true);
    }
    let (old, before) = (release::host(from)?, release::behind(PREVIOUS).filter(|before| before != from));
    // The host may have run that release once before.
    if left.is_some() && release::left().is_none() {
        files::remove(shared::note(to))?;
    }
    release::point(LEFT, from)?;
    if let Err(error) = plan.run(new, false) {
        ensure!(left.is_some(), "{error:#}\n`kubeadm upgrade rollback` leads to the release before this one");
        eprintln!("[rollback] {error:#}");
        release::point(LEFT, to)?;
        Plan::switch(&old, None, from).run(&old, false).context("the way back has failed, too")?;
        before.map_or_else(|| files::remove(PREVIOUS), |before| release::point(PREVIOUS, &before))?;
        files::remove(LEFT)?;
        return Err(error.context(format!("rolled back to {from}")));
    }
    files::remove(LEFT)
}
