//! `recover quorum`.

use std::io::stdout;
use std::path::Path;

use anyhow::{Context as _, ensure};
use clap::Args;
use host_setup::system::{confirm, systemctl};

use crate::cluster_state::ClusterState;
use crate::config::Host;
use crate::daemons::{self, CERTS_UNIT, VIRTUAL_IP};
use crate::members::StoreMembership;
use crate::paths::{CURRENT, FENCED_MARKER, SNAPSHOTS, STORE};
use crate::plan::Plan;
use crate::step::Step;
use crate::store_recovery::quorum;
use crate::store_recovery::rebuild::{self, Rebuild};
use crate::{backup, fence};

/// The units that make the API reachable, and the others that must not run until it has a new epoch.
const API_UNITS: [&str; 3] = ["kube-store", "kube-apiserver", VIRTUAL_IP];
const API_WRITER_UNITS: [&str; 3] = [CERTS_UNIT, "kube-controller-manager", "kube-scheduler"];

#[derive(Debug, Args)]
pub struct Quorum {
    /// Do not prompt for confirmation; the other members must still be unreachable
    #[arg(long, short)]
    force: bool,
    /// Print what would be discarded, and change nothing
    #[arg(long)]
    dry_run: bool,
}

impl Quorum {
    pub fn run(self, host: &Host) -> anyhow::Result<()> {
        ensure!(!fence::is_fenced(), "the cluster was already recovered without this node: see {FENCED_MARKER}");
        let (rebuild, known) =
            (Rebuild::open(STORE.as_ref(), &format!("{CURRENT}/kube-store"))?, ClusterState::cached()?);
        let (stopped, running): (Vec<_>, Vec<_>) = daemons::names(host)
            .into_iter()
            .partition(|unit| API_UNITS.contains(unit) || API_WRITER_UNITS.contains(unit));
        let is_resumed = rebuild::is_unfinished(STORE.as_ref());
        let lost = if is_resumed { None } else { Some(self.confirm_lost_members(host, &known)?) };
        if self.dry_run {
            println!("[recover] would {} the recovery", if is_resumed { "resume" } else { "begin" });
            return Ok(());
        }
        if is_resumed && StoreMembership::of(host).and_then(|mut store| store.list()).is_ok_and(|all| all.len() > 1) {
            println!("Other control-plane nodes have joined since the recovery, so it is complete.");
            return rebuild.clean_up();
        }
        Plan::default().then("recover", [Step::Stop(stopped.clone())]).run(host, false)?;
        if let Some(Err(error)) = lost.map(|lost| prepare_new_store(host, &rebuild, &known.epoch, &lost)) {
            rebuild.clean_up().and(systemctl("start --no-block", &stopped)).with_context(|| format!("{error:#}"))?;
            return Err(error.context("the store was not changed"));
        }
        let finish = || {
            let lost = rebuild.swap_data_dirs()?.into_iter().filter(|name| name != host.name()).collect();
            // No kubeconfig of this host may lead to the others, in case they come back now.
            let servers = [(host.name().to_owned(), host.address())].into();
            ClusterState { servers, ..known.clone() }.with_former_servers(&known).save_cache()?;
            restart(stopped, running, lost).run(host, false)?;
            rebuild.clean_up()
        };
        finish().context("the recovery is incomplete: run this command again")?;
        println!("\nThe cluster is running, with {} as its only control-plane node.", host.name());
        Ok(())
    }

    /// Checks that the other members are unreachable, and asks the user to confirm their removal.
    fn confirm_lost_members(&self, host: &Host, known: &ClusterState) -> anyhow::Result<quorum::Members> {
        ensure!(!known.epoch.is_empty(), "this node has never synced with its cluster: use another node");
        let servers = known.servers.iter().map(|(name, server)| (server.ip(), name.clone())).collect();
        let lost = quorum::lost_members(host.address().ip(), servers)?;
        println!(
            "Unreachable members: {}\nThey will be removed with their Nodes, and their pods will be replaced.\n\
             Writes that {} has not received will be discarded.\nIts data will first be saved in {SNAPSHOTS}.",
            quorum::describe(&lost),
            host.name()
        );
        ensure!(self.force || self.dry_run || confirm(stdout(), "Force a quorum?")?, "aborted; nothing was changed");
        Ok(lost)
    }
}

fn save(host: &Host, snapshot: &Path) -> anyhow::Result<()> {
    let path = backup::new_path("quorum");
    backup::write_archive(host, &path, &[(backup::SNAPSHOT, snapshot)])?;
    println!("[backup] saved {}", path.display());
    Ok(())
}

fn prepare_new_store(host: &Host, rebuild: &Rebuild, epoch: &str, lost: &quorum::Members) -> anyhow::Result<()> {
    rebuild.export_with_fencing_key(epoch, |snapshot| save(host, snapshot))?;
    println!("[recover] rebuild the store with this node as its only member");
    rebuild.prepare_new_store(host.name(), host.address().ip(), backup::revision_bump(), lost)
}

/// Starts the cluster with a new epoch, as a restore does, so that workers restart their daemons.
fn restart(stopped: Vec<&'static str>, running: Vec<&'static str>, lost: Vec<String>) -> Plan {
    let (api, writers): (Vec<_>, Vec<_>) = stopped.into_iter().partition(|unit| API_UNITS.contains(unit));
    Plan::default()
        .then("control-plane", [Step::Certificates(None), Step::Start(api), Step::AwaitApi])
        .then("upload-config", [Step::InitCluster(true), Step::Addons(false)])
        .then("restart", [Step::Start(writers)].into_iter().chain(running.into_iter().map(Step::Restart)))
        .then("remove-node", lost.into_iter().map(Step::RemoveNode).map(Step::best_effort))
        .then("restart", [Step::AwaitNode])
        .then("scheduled-backups", [Step::FirstBackup.best_effort()])
}
