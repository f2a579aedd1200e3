//! `recover leases`.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context as _;
use clap::Args;

use crate::config::Host;
use crate::plan::Plan;
use crate::step::Step;
use crate::store_recovery::leases::ReplacementStore;
use crate::{backup, lease_store};

#[derive(Debug, Args)]
pub struct Leases {
    /// Backup that `kubeadm restore` is restoring, if the main store is lost too
    #[arg(long, value_name = "FILE")]
    backup: Option<PathBuf>,
    /// How long to wait for former leaders to step down; at least the longest Lease duration in use
    #[arg(long, value_name = "DURATION", default_value = "60s", value_parser = gosyntax::duration::parse)]
    quiet_period: Duration,
    /// Print what would be discarded, and change nothing
    #[arg(long)]
    dry_run: bool,
}

impl Leases {
    pub fn run(self, host: &Host) -> anyhow::Result<()> {
        let store = lease_store::separate_store(host)?.context("this node has no separate Lease store")?;
        let prefix = lease_store::key_prefix(host);
        let in_main = match &self.backup {
            Some(file) => backup::lease_location_marker(file, &prefix)?,
            None => lease_store::read_location_marker(host, &lease_store::main(host))
                .context("cannot read the main store; during a restore, set --backup")?,
        };
        if let Some(replacement) = ReplacementStore::open(&store.endpoints, store.tls(), &prefix, in_main)? {
            println!("The lost Leases will not be restored; their holders create new ones. Nothing is overwritten.");
            if self.dry_run {
                return Ok(());
            }
            println!("[recover] wait {:?} for former leaders to step down", self.quiet_period);
            std::thread::sleep(self.quiet_period);
            replacement.activate()?;
        }
        Plan::default().then("recover", self.backup.is_none().then_some(Step::AwaitApi)).run(host, self.dry_run)?;
        println!("The store at {} serves the Leases.", store.endpoints.join(","));
        Ok(())
    }
}
