//! Moves Leases between the main store and a separate one, so that at most one of them accepts Lease writes.
//!
//! 1. Claim the target with a random ID. Only that store can then continue or cancel the move.
//! 2. Mark the source `moved ID`. API servers compare this marker in every Lease write, so the Leases are frozen.
//!    While the main store has this marker, it also has a guard against servers that ignore it.
//! 3. Raise the target's revision above the source's. No resourceVersion that a client holds can then match again.
//! 4. Copy the Leases, and check that no API server ignores the marker.
//! 5. Mark the target `active ID` and remove the claim, in one transaction. Delete the source's Leases.

mod old_servers;
mod plan;
mod store;

use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use apiserver_storage::store::lease_location::Marker;
use host_setup::lease_override;

use self::plan::{Action, CANCELLED_PREFIX};
use self::store::{Claim, LeaseStore};
use crate::config::{External, Host};
use crate::lease_store;

const UPGRADE_ADVICE: &str = "upgrade or stop all older and upstream API servers";
const INTERRUPTED_WARNING: &str = "Leases may be unavailable until you run this command again, or its opposite";

/// The arguments of `kubeadm move-leases`.
#[derive(Debug, clap::Parser)]
pub struct MoveLeases {
    /// Move the Leases from the main store to the store with these comma-separated URLs
    #[arg(long, value_name = "URLS", value_delimiter = ',', required_unless_present = "from", conflicts_with = "from")]
    to: Vec<String>,
    /// Move the Leases from the store with these URLs back to the main store
    #[arg(long, value_name = "URLS", value_delimiter = ',')]
    from: Vec<String>,
    /// URLs of the main store [default: this control-plane node's, with its API server's TLS files and prefix]
    #[arg(long, value_name = "URLS", value_delimiter = ',')]
    etcd_servers: Vec<String>,
    /// CA certificate of both stores
    #[arg(long, value_name = "FILE", requires = "etcd_servers")]
    etcd_cafile: Option<String>,
    /// Client certificate for both stores
    #[arg(long, value_name = "FILE", requires_all = ["etcd_cafile", "etcd_keyfile"])]
    etcd_certfile: Option<String>,
    /// Key of the client certificate
    #[arg(long, value_name = "FILE", requires = "etcd_certfile")]
    etcd_keyfile: Option<String>,
    /// The API servers' --etcd-prefix [default: /registry]
    #[arg(long, value_name = "PREFIX", requires = "etcd_servers")]
    etcd_prefix: Option<String>,
    /// How long to watch the frozen Leases for writes by older or upstream API servers, which cancel the move
    #[arg(long, value_name = "DURATION", default_value = "15s", value_parser = gosyntax::duration::parse)]
    quiet_period: Duration,
    /// Refuse to begin if raising the target's revision to the source's takes more writes than this
    #[arg(long, value_name = "COUNT", default_value_t = 10_000_000)]
    max_writes: u64,
    /// Do not raise the target's revision. Safe only if all programs that use Leases are stopped during the move
    #[arg(long)]
    allow_lower_revision: bool,
    /// Check both stores without changing them
    #[arg(long)]
    dry_run: bool,
}

impl MoveLeases {
    /// Begins or resumes the move, or cancels an interrupted opposite one. It may be interrupted at any point.
    pub async fn run(&self) -> anyhow::Result<()> {
        let (mut source, mut target) = Box::pin(self.open_stores()).await?;
        let action = plan::next_action(&source.state, &target.state).map_err(anyhow::Error::msg)?;
        if action == Action::Begin
            && let Some(reason) = old_servers::find(&source, &target).await?
        {
            bail!("{reason}: {UPGRADE_ADVICE}");
        }
        if action == Action::Begin && !self.allow_lower_revision {
            let writes = u64::try_from(source.revision().await? - target.revision().await?).unwrap_or(0);
            ensure!(
                writes <= self.max_writes,
                "the target store is {writes} revisions behind, and resourceVersions must not repeat: raise \
                 --max-writes, or stop all API servers, only then save a snapshot of the target, and restore that with \
                 --bump-revision={writes} --mark-compacted"
            );
            println!("[move-leases] raising the target store's revision takes {writes} writes");
        }
        if self.dry_run {
            println!("[move-leases] both stores are ready; nothing was changed");
            return Ok(());
        }
        match action {
            Action::Begin | Action::Resume => Box::pin(self.transfer(&mut source, &mut target, action)).await?,
            Action::Cancel(id) => cancel(&mut target, &mut source, id).await.context(INTERRUPTED_WARNING)?,
            Action::CleanUp => {}
        }
        // If the source is reserved for another move, its Leases may be that move's copies, and must stay.
        if source.state.open_claim().is_none() {
            let deleted = source.write(None, Claim::Keep, vec![source.delete_leases()]).await;
            deleted.context("the Leases were moved, but their old copies remain: run this command again")?;
        }
        if self.to.is_empty() {
            println!("The Leases are in the main store. Every API server must now run without a Lease override.");
        } else {
            let entry = format!("{}{}", lease_override::ENTRY, self.to.join(";"));
            println!("The Leases were moved. Every API server must now have '{entry}' in --etcd-servers-overrides.");
        }
        Ok(())
    }

    /// Returns the source and the target.
    async fn open_stores(&self) -> anyhow::Result<(LeaseStore, LeaseStore)> {
        let (main, prefix) = if self.etcd_servers.is_empty() {
            let host = Host::control_plane().context("--etcd-servers is required outside a control-plane node")?;
            (lease_store::main(&host), lease_store::key_prefix(&host))
        } else {
            let [ca_file, cert_file, key_file] = [&self.etcd_cafile, &self.etcd_certfile, &self.etcd_keyfile]
                .map(|file| file.clone().unwrap_or_default());
            let prefix = self.etcd_prefix.clone().unwrap_or_else(|| "/registry".to_owned());
            (External { endpoints: self.etcd_servers.clone(), ca_file, cert_file, key_file }, prefix)
        };
        let separate = External { endpoints: [&self.to[..], &self.from].concat(), ..main.clone() };
        let (main, separate) = (LeaseStore::open(&main, &prefix).await?, LeaseStore::open(&separate, &prefix).await?);
        ensure!(main.state.is_main, "the main store contains no cluster under {prefix}");
        ensure!(!separate.state.is_main, "--to and --from must name the separate store, not a cluster's main store");
        Ok(if self.to.is_empty() { (separate, main) } else { (main, separate) })
    }

    async fn transfer(&self, source: &mut LeaseStore, target: &mut LeaseStore, action: Action) -> anyhow::Result<()> {
        // Raise the target's revision most of the way now, while the Leases are still served.
        self.raise_target_revision(source, target).await?;
        // An earlier run may still freeze the source, so its ID is reused. Rewriting the claim fails its later writes.
        let id = target.state.open_claim().map_or_else(|| format!("{:032x}", rand::random::<u128>()), str::to_owned);
        target.write(None, Claim::Set(id.clone()), Vec::new()).await?;
        let freeze_and_copy = async {
            if action == Action::Begin {
                source.write(Some(Marker::Moved(id.clone())), Claim::Keep, Vec::new()).await?;
            }
            println!(
                "[move-leases] the Leases are frozen; checking for {:?} that nothing writes them",
                self.quiet_period
            );
            let quiet = tokio::time::sleep(self.quiet_period);
            self.raise_target_revision(source, target).await?;
            println!("[move-leases] copied {} Leases", target.copy_from(source).await?);
            quiet.await;
            match source.lease_written_after_freeze().await? {
                Some(key) => Ok(Some(format!("{key} was written during it"))),
                None => old_servers::find(source, target).await,
            }
        };
        if let Some(reason) = freeze_and_copy.await.context(INTERRUPTED_WARNING)? {
            cancel(source, target, id).await.context(INTERRUPTED_WARNING)?;
            bail!("the move was cancelled because {reason}: {UPGRADE_ADVICE}");
        }
        target.write(Some(Marker::Active(id)), Claim::Remove, Vec::new()).await.context(INTERRUPTED_WARNING)
    }

    async fn raise_target_revision(&self, source: &LeaseStore, target: &mut LeaseStore) -> anyhow::Result<()> {
        if self.allow_lower_revision { Ok(()) } else { target.raise_revision(source.revision().await?).await }
    }
}

/// Ends an unfinished move. Its claim is revoked first, so that no other run can still complete it.
async fn cancel(frozen: &mut LeaseStore, claimed: &mut LeaseStore, id: String) -> anyhow::Result<()> {
    let (claim, copies) = (Claim::Set(format!("{CANCELLED_PREFIX}{id}")), claimed.delete_leases());
    claimed.write(Some(Marker::Moved(id.clone())), claim, vec![copies]).await?;
    frozen.write(Some(Marker::Active(id)), Claim::Keep, Vec::new()).await
}
