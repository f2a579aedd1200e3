//! `recover quota`.

use anyhow::Context as _;
use clap::Args;

use crate::backup;
use crate::config::Host;
use crate::plan::Plan;
use crate::step::Step;
use crate::store_recovery::quota::Store;

#[derive(Debug, Args)]
pub struct Quota {
    /// Do not take a backup first, for example because the disk is full
    #[arg(long)]
    skip_backup: bool,
    /// Print what would be discarded, and change nothing
    #[arg(long)]
    dry_run: bool,
}

impl Quota {
    pub fn run(self, host: &Host) -> anyhow::Result<()> {
        let mut store = Store::connect(host.address().ip())?;
        println!("Store: {}\nOld revisions will be discarded. Current objects are kept.", store.describe()?);
        Plan::default()
            .then("backup", (!self.skip_backup).then(|| Step::Backup(backup::new_path("quota"))))
            .run(host, self.dry_run)
            .context("nothing was changed; to go on without a backup, add --skip-backup")?;
        if !self.dry_run {
            store.compact_and_clear_alarm()?;
            println!("The store accepts writes: {}", store.describe()?);
        }
        Ok(())
    }
}
