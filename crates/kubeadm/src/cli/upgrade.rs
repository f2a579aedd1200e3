//! `upgrade`: one host at a time. What does not come up is rolled back by itself; the store's data stays as it is then.

use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use clap::{Args, Subcommand};
use jiff::Timestamp;

use crate::config::Host;
use crate::paths::{CURRENT, PREVIOUS, RELEASES, SNAPSHOTS};
use crate::plan::Plan;
use crate::release::{self, Release};
use crate::rest::Api;
use crate::{files, shared};

#[derive(Debug, Subcommand)]
pub enum Upgrade {
    /// Tell what would change
    Plan(Target),
    /// Save the cluster, then restart this host's daemons one after the other with the new programs and flags
    #[command(visible_alias = "node")]
    Apply {
        #[command(flatten)]
        target: Target,
        /// Print the steps, and do none
        #[arg(long)]
        dry_run: bool,
        /// Changes nothing: nothing is asked
        #[arg(long, short, hide = true)]
        yes: bool,
    },
    /// Go back to what ran before the last upgrade
    Rollback,
}

#[derive(Debug, Args)]
pub struct Target {
    /// A configuration instead of the cluster's; a control plane makes it the cluster's
    #[arg(long)]
    config: Option<PathBuf>,
}

impl Target {
    fn host(&self, now: &Host) -> anyhow::Result<Host> {
        let mut new = shared::configured(now, &Api::own(now)?.get(shared::PATH)?)?;
        let joining = self.config.as_deref().map(|file| new.overlay(file)).transpose()?.flatten();
        ensure!(joining.is_none(), "a JoinConfiguration is for `kubeadm join`: give an InitConfiguration");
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
        new.validate()?;
        new.complete_endpoint();
        Ok(new)
    }
}

fn snapshot() -> PathBuf {
    Path::new(SNAPSHOTS).join(format!("upgrade-{}.tar", Timestamp::now().strftime("%Y%m%dT%H%M%SZ")))
}

impl Upgrade {
    pub fn run(self) -> anyhow::Result<()> {
        let (now, running) = (Host::current()?, release::behind(CURRENT).context("no release is in use")?);
        match self {
            Self::Plan(target) => {
                let release = Release::of(&target.host(&now)?)?;
                println!("CURRENT  {running}\nTARGET   {}\nCHANGES  {}", release.name, release.changes().join(", "));
                println!(
                    "{}",
                    if release.name == running {
                        "This host is up to date."
                    } else {
                        "Apply it by: kubeadm upgrade apply"
                    }
                );
                Ok(())
            }
            Self::Apply { target, dry_run, .. } => {
                let new = target.host(&now)?;
                let release = Release::of(&new)?;
                let name = release.name.clone();
                Plan::prepare(&now, Some(release), snapshot()).run(&now, dry_run)?;
                switch((&now, running), (&new, &name), target.config.is_some(), dry_run)
            }
            Self::Rollback => {
                let name = release::behind(PREVIOUS).context("this host has not been upgraded")?;
                let old = serde_json::from_str(&files::text(Path::new(RELEASES).join(&name).join("host.json"))?)?;
                // Not checked first: that it does not serve may be why it is rolled back.
                switch((&now, running), (&old, &name), false, false)
            }
        }
    }
}

fn switch((old, from): (&Host, String), (new, to): (&Host, &str), uploads: bool, dry_run: bool) -> anyhow::Result<()> {
    let before = release::behind(PREVIOUS);
    // To itself: a run that was interrupted is repeated, or all daemons are to be restarted.
    let left = Some(from.clone()).filter(|from| from != to);
    if let Err(error) = Plan::switch(new, left.clone(), to).run(new, dry_run) {
        ensure!(left.is_some(), "{error:#}\n`kubeadm upgrade rollback` leads to the release before this one");
        eprintln!("[rollback] {error:#}");
        Plan::switch(old, None, &from).run(old, false).context("the way back has failed, too")?;
        before.map_or_else(|| files::remove(PREVIOUS), |before| release::point(PREVIOUS, &before))?;
        return Err(error.context(format!("rolled back to {from}")));
    }
    Plan::upgraded(new, uploads).run(new, dry_run)
}
