//! `volumes move`: selects the PVCs, and takes those that share pods through the phases of a move together.
//!
//! All state is in the PVs, so that any later run or the PV controller can finish a move. `docs/design/node.md` gives the
//! reasons for the order of the steps.

mod copy;
mod groups;
mod manifests;
mod placement;
mod pods;
mod preflight;
mod quota;
pub mod recovery;
mod state;
mod switch;

use std::collections::BTreeSet;
use std::time::Instant;

use anyhow::{Context as _, anyhow, bail, ensure};
use clap::Args;
use host_setup::rest::Api;
use local_volumes::moves::{Move, Phase, TAKEN_OVER_MESSAGE};
use serde_json::{Value, json};

use self::state::Job;
use crate::kubelets::Kubelets;
use crate::objects::print_progress;

const UNFINISHED_MOVE_ADVICE: &str =
    "the copy is verified, and pods wait until the cluster or another run of the command finishes the move";

/// The arguments of `volumes move`.
#[derive(Debug, Args)]
pub struct Options {
    /// PVCs to move. Other built-in volumes of their pods follow them to the new node
    #[arg(value_name = "NAMESPACE/NAME", value_parser = claim_key, required_unless_present = "from_node")]
    claims: Vec<String>,
    /// Move all PVCs of this node
    #[arg(long, value_name = "NODE", value_parser = object_name, conflicts_with_all = ["claims", "size"])]
    from_node: Option<String>,
    /// New node [default: the same, or with only --from-node, the suitable one with the most room]
    #[arg(long, value_name = "NODE", value_parser = object_name)]
    to_node: Option<String>,
    /// New StorageClass, which must be a built-in one, such as local-limited [default: the same]
    #[arg(long, value_name = "CLASS", value_parser = object_name)]
    to_class: Option<String>,
    /// New storage request, such as 10Gi; it may be smaller [default: the same]
    #[arg(long, value_name = "QUANTITY", value_parser = parse_size)]
    size: Option<String>,
    /// Delete the old volume once the PVC is bound to the verified copy
    #[arg(long)]
    delete_source: bool,
    /// Delete pods instead of evicting them, which ignores PodDisruptionBudgets
    #[arg(long)]
    disable_eviction: bool,
    /// Move even if a pod has no controller, belongs to a Job, or does not fit on the new node
    #[arg(long)]
    force: bool,
    /// Run the checks and print the moves, without changing anything. The data is not measured
    #[arg(long)]
    dry_run: bool,
    /// Cancel unfinished moves, and delete their partial copies, unless the source is gone or unreachable
    #[arg(long, conflicts_with_all = ["to_node", "to_class", "size", "delete_source", "dry_run"])]
    abort: bool,
}

/// Parses `NAMESPACE/NAME`.
pub fn claim_key(text: &str) -> Result<String, String> {
    let is_valid = text.split_once('/').is_some_and(|(space, name)| object_name(space).and(object_name(name)).is_ok());
    is_valid.then(|| text.to_owned()).ok_or_else(|| "expected NAMESPACE/NAME, such as default/data-db-0".to_owned())
}

fn object_name(text: &str) -> Result<String, String> {
    api::names::dns_1123_subdomain(text).is_empty().then(|| text.to_owned()).ok_or_else(|| "invalid name".to_owned())
}

fn parse_size(text: &str) -> Result<String, String> {
    let is_valid = local_volumes::bytes(text).is_some_and(|bytes| bytes >= 1 << 20);
    is_valid.then(|| text.to_owned()).ok_or_else(|| "expected a quantity of at least 1Mi, such as 10Gi".to_owned())
}

/// Runs the command, and returns its output as JSON and as text. A group that fails does not stop the others.
pub fn run(api: &Api, options: &Options) -> anyhow::Result<(Value, String)> {
    let _failpoints = fail::FailScenario::setup();
    let named = match &options.from_node {
        Some(node) => preflight::claims_on(api, node, options.abort)?,
        None => BTreeSet::from_iter(options.claims.iter().cloned()),
    };
    let kubelets = Kubelets::new(api)?;
    kubelets.catch_signals()?;
    let mut mover = Mover { api, options, kubelets: &kubelets, named: &named, results: Vec::new() };
    let (mut left, mut failures) = (named.clone(), Vec::new());
    while let Some(key) = left.pop_first() {
        let group = groups::pvcs_sharing_pods(api, &key)?;
        left.retain(|other| !group.contains(other));
        failures.extend(mover.move_pvc_group(&group).with_context(|| format!("failed to move PVC {key}")).err());
        if kubelets.is_interrupted() {
            ensure!(!failures.is_empty() || left.is_empty(), "interrupted; run the command again to move the rest");
            break;
        }
    }
    let text = String::from_iter(mover.results.iter().map(|(_, line)| format!("{line}\n")));
    if !failures.is_empty() {
        text.lines().for_each(print_progress);
        bail!(Vec::from_iter(failures.iter().map(|error| format!("{error:#}"))).join("\n"));
    }
    let text = if text.is_empty() { "Nothing to do.\n".to_owned() } else { text };
    Ok((mover.results.into_iter().map(|(object, _)| object).collect(), text))
}

/// Lets pods start again after a failure before the switch, and returns the error with what the user can do.
fn resume_after_failure(jobs: &mut [Job<'_>], error: &anyhow::Error) -> anyhow::Error {
    if jobs.iter().any(|job| job.state.is_committed()) {
        return anyhow!("{UNFINISHED_MOVE_ADVICE}: {error:#}");
    }
    // If the first job cannot be resumed, its commit may have succeeded, and the others must follow it.
    let resumed = jobs.iter_mut().filter(|job| job.state.phase == Phase::Paused).try_for_each(Job::resume);
    if let Some(job) = jobs.iter().find(|job| job.has_claim().is_ok_and(|has_claim| !has_claim)) {
        return anyhow!(
            "{error:#}\nPVC {} was deleted or replaced during the move, so its source may be gone. The copy {} on node \
             {} is kept, and may be incomplete. To adopt or remove it, first run the command with --abort",
            job.key,
            job.state.target,
            job.state.node
        );
    }
    if let Some(cause) = resumed.err().filter(|cause| !cause.to_string().contains(TAKEN_OVER_MESSAGE)) {
        print_progress(&format!("warning: pods stay paused until the cluster takes over in a minute: {cause:#}"));
    }
    anyhow!("{error:#}\nRun the command again to continue, or with --abort to cancel")
}

struct Mover<'a> {
    api: &'a Api,
    options: &'a Options,
    kubelets: &'a Kubelets,
    /// The PVCs that the user asked for, as opposed to those that move only because they share a pod.
    named: &'a BTreeSet<String>,
    results: Vec<(Value, String)>,
}

impl<'a> Mover<'a> {
    /// Moves PVCs that share pods.
    fn move_pvc_group(&mut self, group: &BTreeSet<String>) -> anyhow::Result<()> {
        let settled = self.finish_earlier_moves(group)?;
        if self.options.abort {
            for (name, line) in state::orphan_abandoned_copies(self.api, group)? {
                self.results.push((json!({"result": "cancelled", "volume": name}), line));
            }
            return Ok(());
        }
        let mut jobs = preflight::plan_moves(self.api, self.options, self.named, group, settled)?;
        if self.options.dry_run {
            jobs.iter().for_each(|job| self.record_result(job, "Would move", String::new()));
            return Ok(());
        }
        if jobs.is_empty() {
            return Ok(());
        }
        let is_new = jobs.iter().all(|job| Move::of(&job.source).is_none());
        let run = uuid::Uuid::new_v4().to_string();
        let sizes = jobs.iter_mut().map(|job| job.begin(&run).and_then(|()| copy::prepare_target(self.kubelets, job)));
        if let Err(error) = sizes.collect::<anyhow::Result<()>>() {
            // Nothing is copied yet, so nothing is lost by starting again.
            jobs.iter_mut().filter(|_| is_new).for_each(|job| drop(job.abort(false)));
            return Err(error);
        }
        let sources = Vec::from_iter(jobs.iter().map(|job| job.source_name().to_owned()));
        let paused = state::with_heartbeat(self.api, &sources, || {
            let paused = self.copy_and_commit(&mut jobs).map_err(|error| resume_after_failure(&mut jobs, &error))?;
            jobs.iter_mut().try_for_each(|job| self.finish_move(job)).map(|()| paused)
        })?;
        print_progress(&format!("Pods can start again after a pause of {:.1} s", paused.elapsed().as_secs_f64()));
        Ok(())
    }

    /// Finishes the switches and aborts of earlier runs, or aborts on request. Returns whether a move was completed.
    fn finish_earlier_moves(&mut self, group: &BTreeSet<String>) -> anyhow::Result<bool> {
        let (mut settled, jobs) = (false, state::unfinished_moves(self.api, group)?);
        ensure!(
            !self.options.abort || jobs.iter().all(|job| job.state.phase != Phase::Switching),
            "its copy is verified and its PVC is being replaced; run the command without --abort to finish"
        );
        for mut job in jobs {
            match job.state.phase {
                Phase::Switching | Phase::Aborting if self.options.dry_run => {
                    bail!("an earlier move was interrupted; run the command without --dry-run to finish it")
                }
                Phase::Switching => settled = self.finish_move(&mut job).map(|()| true)?,
                phase if phase == Phase::Aborting || self.options.abort => {
                    let note = job.abort(true)?.map(|kept| format!("\n{kept}")).unwrap_or_default();
                    self.record_result(&job, "Cancelled the move of", note);
                }
                _ => {}
            }
        }
        Ok(settled)
    }

    /// Takes the jobs from `Copying` to `Switching`, and returns the time at which their pods were paused.
    fn copy_and_commit(&self, jobs: &mut [Job<'a>]) -> anyhow::Result<Instant> {
        let verified =
            jobs.iter().map(|job| copy::copy_while_in_use(self.kubelets, job)).collect::<anyhow::Result<Vec<_>>>()?;
        let keys = BTreeSet::from_iter(jobs.iter().map(|job| job.key.clone()));
        // The pods may have changed during a long copy.
        pods::check_evictable(self.api, self.options, &pods::pods_using(self.api, &keys)?)?;
        let paused = Instant::now();
        jobs.iter_mut().try_for_each(Job::pause)?;
        pods::stop(self.api, self.options, &keys, || self.kubelets.check_interrupt())?;
        jobs.iter().zip(verified).try_for_each(|(job, verified)| copy::final_pass(self.kubelets, job, verified))?;
        self.kubelets.check_interrupt()?;
        state::commit_together(jobs).map(|()| paused)
    }

    fn finish_move(&mut self, job: &mut Job<'a>) -> anyhow::Result<()> {
        let switched = switch::mark_source_stale(job).and_then(|()| switch::run(job));
        let finished = switched.and_then(|()| job.retire_source(self.options.delete_source));
        finished.context(UNFINISHED_MOVE_ADVICE)?;
        let policy = r#"'{"spec":{"persistentVolumeReclaimPolicy":"Delete"}}'"#;
        let mut note = match self.options.delete_source {
            true => String::new(),
            false => {
                format!("\nThe old copy is kept. To delete it: kubectl patch pv {} -p {policy}", job.source_name())
            }
        };
        let old_class = job.source.spec.as_ref().and_then(|spec| spec.storage_class_name.as_ref());
        if job.state.size.is_some() || old_class != Some(&job.state.class) {
            note += "\nIf a manifest or chart defines this PVC, update its class and size there too.";
        }
        self.record_result(job, "Moved", note);
        Ok(())
    }

    fn record_result(&mut self, job: &Job<'_>, result: &str, note: String) {
        let Move { target, node, class, size, .. } = &job.state;
        let size = size.as_ref().map(|size| format!(", size {size}")).unwrap_or_default();
        let state = if self.options.dry_run {
            "planned"
        } else if job.state.phase == Phase::Moved {
            "moved"
        } else {
            "cancelled"
        };
        let object = json!({"claim": job.key, "result": state, "source": job.source_name(),
            "sourceNode": job.source_node(), "volume": target, "node": node, "storageClass": class});
        let line = format!("{result} PVC {} from {} to {node}, class {class}{size}{note}", job.key, job.source_node());
        self.results.push((object, line));
    }
}
