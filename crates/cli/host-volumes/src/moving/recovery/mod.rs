//! `kubeadm recover node`: restores the volumes of a lost node on others, and releases its pods.
//!
//! Each volume is recovered as a move whose data comes from a copy, so the PVC is replaced by the same steps. The old PV
//! stays with the policy `Retain`, which keeps the data of a host that returns.

mod copies;
mod plan;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use api::meta;
use clap::Args;
use host_setup::rest::Api;
use host_setup::{system, table};
use k8s_openapi::api::core::v1::{Node, PersistentVolume};
use local_volumes::backups::Contents;
use local_volumes::format_bytes;
use local_volumes::moves::{Move, Phase};
use serde_json::Value;

use self::copies::{DataCopy, Origin};
use self::plan::{Choices, GroupPlan, Planner};
use super::state::{self, Job};
use super::{copy, groups, pods, preflight, switch};
use crate::backups::{self, Catalog, Config};
use crate::inventory::PV_API_PATH;
use crate::objects::{self, format_age, print_progress, step_finished};

const PROBE_TIMEOUT: Duration = Duration::from_secs(10);
/// The node controller marks a node as unreachable after 50 s by default.
const UNREACHABLE_TIMEOUT: Duration = Duration::from_secs(120);

/// The arguments of `recover node`.
#[derive(Debug, Args)]
pub struct RecoverNode {
    /// Nodes that are lost, or that have come back without their volumes
    #[arg(value_name = "NODE", required = true, value_parser = node_name)]
    nodes: Vec<String>,
    #[command(flatten)]
    choices: Choices,
    /// Print the plan without changing anything
    #[arg(long)]
    dry_run: bool,
    /// Do not ask whether the hosts are off
    #[arg(long, short)]
    force: bool,
}

fn node_name(text: &str) -> Result<String, &'static str> {
    api::names::dns_1123_subdomain(text).is_empty().then(|| text.to_owned()).ok_or("invalid name")
}

fn answers(api: &Api, node: &str) -> bool {
    api.with_timeout(PROBE_TIMEOUT).get(&format!("/api/v1/nodes/{node}/proxy/healthz")).is_ok()
}

/// Whether the node is gone or has stopped reporting. Fails if it reports, but its kubelet cannot be reached.
fn is_off(api: &Api, name: &str) -> anyhow::Result<bool> {
    let (path, mut is_waiting) = (format!("/api/v1/nodes/{name}"), false);
    let found = objects::wait(UNREACHABLE_TIMEOUT, &format!("node {name} to stop reporting"), || {
        let Some(node) = objects::find::<Node>(api, &path)? else { return Ok(Some(true)) };
        if answers(api, name) {
            return Ok(Some(false));
        }
        if !backups::is_unreachable(&node) && !std::mem::replace(&mut is_waiting, true) {
            print_progress(&format!(
                "Node {name} does not answer. Waiting until the cluster has marked it as unreachable"
            ));
        }
        Ok(backups::is_unreachable(&node).then_some(true))
    });
    found.context("its host may still be running, so nothing was changed")
}

/// Returns the pods that a node can no longer stop, except those that belong on it.
fn stuck_pods(api: &Api, node: &str) -> anyhow::Result<Vec<Value>> {
    let mut found = api.list(&format!("/api/v1/pods?fieldSelector=spec.nodeName%3D{node}"))?;
    let belongs =
        |pod: &Value| meta::controller(pod).is_some_and(|it| it["kind"] == "DaemonSet" || it["kind"] == "Node");
    found.retain(|pod| meta::is_deleting(pod) || !(belongs(pod) || pods::is_finished(pod)));
    Ok(found)
}

fn force_delete(api: &Api, pod: &Value) -> anyhow::Result<()> {
    api.delete_now(&pods::path(pod), meta::uid(pod)).map(|()| step_finished("release"))
}

struct Recovery<'a> {
    api: &'a Api,
    catalog: Catalog,
    /// Whether each named node is off. The others answer, but have lost volumes.
    is_off: BTreeMap<&'a str, bool>,
}

impl RecoverNode {
    /// # Errors
    /// Fails without changing anything if a node answers and has its volumes. Also fails, after recovering the rest, if a
    /// volume could not be recovered. The command can then be repeated.
    pub fn run(&self, api: &Api, config: &Config) -> anyhow::Result<()> {
        let _failpoints = fail::FailScenario::setup();
        let states = self.nodes.iter().map(|node| Ok((node.as_str(), is_off(api, node)?)));
        let recovery =
            Recovery { api, is_off: states.collect::<anyhow::Result<_>>()?, catalog: Catalog::read(api, config)? };
        let (mut lost, mut stuck) = (BTreeSet::new(), Vec::new());
        for node in &self.nodes {
            lost.extend(recovery.lost_claims(node)?);
            stuck.extend(if recovery.is_off[node.as_str()] { stuck_pods(api, node)? } else { Vec::new() });
        }
        recovery.catalog.warn_of_unavailable_stores(&self.nodes);
        let mut earlier = state::unfinished_moves(api, &lost)?;
        earlier.retain(|job| recovery.is_off.contains_key(job.source_node()));
        let (committed, unfinished): (Vec<_>, Vec<_>) = earlier.into_iter().partition(|job| is_committed(api, job));
        committed.iter().for_each(|job| _ = lost.remove(&job.key));
        let (plans, mut failures) = self.plan(&recovery, lost)?;
        committed.iter().for_each(|job| {
            println!("PVC {} is already on node {}, and will be bound there.", job.key, job.state.node)
        });
        for pod in &stuck {
            let note = if meta::controller(pod).is_none() { ", and nothing recreates it" } else { "" };
            println!("Pod {} will be deleted{note}.", pods::key(pod));
        }
        let has_work = !plans.is_empty() || !committed.is_empty() || !stuck.is_empty();
        if has_work && !self.dry_run {
            ensure!(self.force || system::confirm(std::io::stderr(), &recovery.question())?, "nothing was changed");
            committed.into_iter().try_for_each(|mut job| recovery.finish(&mut job))?;
            let is_planned = |job: &Job<'_>| plans.iter().flat_map(|plan| &plan.jobs).any(|it| it.key == job.key);
            unfinished.into_iter().filter(is_planned).try_for_each(|mut job| recovery.cancel(&mut job))?;
            for plan in plans {
                let keys = Vec::from_iter(plan.jobs.iter().map(|job| &*job.key)).join(", ");
                failures.extend(recovery.recover(plan).err().map(|error| format!("cannot recover {keys}: {error:#}")));
            }
            for node in self.nodes.iter().filter(|node| recovery.is_off[node.as_str()]) {
                recovery.check_still_off(node)?;
                // Nothing would recreate a pod without a controller, so it stays until its volumes are recovered.
                let left = preflight::claims_on(api, node, false)?;
                let waits = |pod: &Value| {
                    meta::controller(pod).is_none() && objects::claims(pod).any(|key| left.contains(&key))
                };
                stuck_pods(api, node)?.iter().filter(|pod| !waits(pod)).try_for_each(|pod| force_delete(api, pod))?;
            }
        }
        ensure!(failures.is_empty(), "{}", failures.join("\n"));
        println!(
            "{}",
            match (has_work, self.dry_run) {
                (false, _) => "There is nothing to recover.",
                (true, true) => "Nothing was changed, because of --dry-run.",
                (true, false) => {
                    "The recovery is complete. To back up the new volumes now, run `kubeadm scheduled-backups run`. If a host \
                     will not return, run `kubeadm remove-node NODE`."
                }
            }
        );
        Ok(())
    }

    /// Prints the plan. Returns the groups that can be recovered, and why the others cannot.
    fn plan<'a>(
        &'a self,
        recovery: &'a Recovery<'a>,
        mut lost: BTreeSet<String>,
    ) -> anyhow::Result<(Vec<GroupPlan<'a>>, Vec<String>)> {
        let (api, catalog) = (recovery.api, &recovery.catalog);
        let (volumes, now) = (objects::list(api, PV_API_PATH)?, api.server_time()?);
        let (planned_pods, planned_bytes) = Default::default();
        let mut planner = Planner {
            api,
            catalog,
            choices: &self.choices,
            lost_nodes: &self.nodes,
            volumes,
            now,
            planned_pods,
            planned_bytes,
        };
        let (mut plans, mut failures, mut rows) = (Vec::new(), Vec::new(), Vec::new());
        while let Some(key) = lost.first().cloned() {
            let keys =
                BTreeSet::from_iter(groups::pvcs_sharing_pods(api, &key)?.into_iter().filter(|it| lost.remove(it)));
            match planner.plan(&keys) {
                Ok(plan) => {
                    for (job, copy) in plan.jobs.iter().zip(&plan.copies) {
                        let [from, age, size] = copy.as_ref().map_or(["EMPTY", "-", "-"].map(str::to_owned), |copy| {
                            [copy.describe(), format_age(copy.time, now), format_bytes(copy.bytes)]
                        });
                        rows.push([job.key.clone(), from, age, size, job.state.node.clone()]);
                    }
                    plans.push(plan);
                }
                Err(error) => {
                    rows.extend(keys.iter().map(|key| [key, "BLOCKED", "-", "-", "-"].map(str::to_owned)));
                    failures.push(format!("cannot recover {}: {error:#}", Vec::from_iter(keys).join(", ")));
                }
            }
        }
        if !rows.is_empty() {
            println!("{}", table::render(["PVC", "NEWEST COPY", "AGE", "SIZE", "TO NODE"], rows.into_iter()));
        }
        Ok((plans, failures))
    }
}

/// Whether the job's copy has become the current one, or must do so because that of its group's leader has.
fn is_committed(api: &Api, job: &Job<'_>) -> bool {
    let leader = |name: &String| Move::of(&objects::find(api, &objects::volume_path(name)).ok()??)?.ok();
    job.state.is_committed()
        || job.state.follows.as_ref().and_then(leader).is_some_and(|it| it.is_committed() && it.run == job.state.run)
}

impl Recovery<'_> {
    /// Returns the PVCs whose data the node has lost. Fails if it answers and has lost none.
    fn lost_claims(&self, node: &str) -> anyhow::Result<BTreeSet<String>> {
        let keys = preflight::claims_on(self.api, node, false)?;
        if self.is_off[node] {
            return Ok(keys);
        }
        let mut lost = BTreeSet::new();
        for volume in objects::list::<PersistentVolume>(self.api, PV_API_PATH)? {
            let is_current = Move::of(&volume).and_then(Result::ok).is_none_or(|state| state.phase != Phase::Moved);
            let was_created =
                volume.metadata.annotations.as_ref().is_some_and(|all| all.contains_key(local_volumes::CREATED));
            let key = objects::claim_key(&volume).filter(|key| keys.contains(key) && is_current && was_created);
            if let Some((key, name)) = key.zip(volume.metadata.name.as_ref())
                && local_volumes::node_name(&volume) == Some(node)
                && !local_volumes::moves::is_move_target(&volume)
                && self.catalog.kubelets.call::<Option<Contents>>(node, name, "inspect")?.is_none()
            {
                lost.insert(key);
            }
        }
        ensure!(
            !lost.is_empty(),
            "node {node} answers and has lost no volume, so nothing was changed. To move its volumes, run `kubeadm volumes \
             move --from-node {node}`"
        );
        Ok(lost)
    }

    fn question(&self) -> String {
        let condition = |(node, is_off): (&&str, &bool)| match is_off {
            true => format!("Is the host of {node} off? If it still runs, two copies of its applications will."),
            false => format!("Are these volumes of {node} lost, and not just on a disk that is not mounted?"),
        };
        let conditions = Vec::from_iter(self.is_off.iter().map(condition)).join("\n");
        format!("\nWhat was written after these copies will be missing.\n{conditions}\nContinue?")
    }

    fn check_still_off(&self, node: &str) -> anyhow::Result<()> {
        let object = objects::find::<Node>(self.api, &format!("/api/v1/nodes/{node}"))?;
        if self.is_off[node] && object.is_some_and(|it| !backups::is_unreachable(&it)) {
            bail!("node {node} has come back, and keeps the volumes that are not recovered yet");
        }
        Ok(())
    }

    /// Cancels an interrupted recovery or move. The partial copy of a move is kept, because it may have newer data.
    fn cancel(&self, job: &mut Job<'_>) -> anyhow::Result<()> {
        let target = objects::find(self.api, &objects::volume_path(&job.state.target))?;
        let kept = job.abort(!target.as_ref().is_some_and(backups::is_unfinished_restore))?;
        kept.iter().for_each(|message| println!("{message}"));
        Ok(())
    }

    fn recover(&self, GroupPlan { mut jobs, copies }: GroupPlan<'_>) -> anyhow::Result<()> {
        let (run, sources) =
            (uuid::Uuid::new_v4().to_string(), Vec::from_iter(jobs.iter().map(|it| it.source_name().to_owned())));
        state::with_heartbeat(self.api, &sources, || {
            let fill = |(job, copy): (&mut Job<'_>, &Option<DataCopy>)| {
                job.begin(&run).and_then(|()| self.fill(job, copy.as_ref()))
            };
            let filled = jobs.iter_mut().zip(&copies).try_for_each(fill);
            if let Err(error) =
                filled.and_then(|()| jobs.iter().try_for_each(|job| self.check_still_off(job.source_node())))
            {
                jobs.iter_mut().filter(|job| job.state.run == run).for_each(|job| drop(job.abort(false)));
                return Err(error.context("it is unchanged; --before selects an older copy"));
            }
            jobs.iter_mut().try_for_each(Job::pause)?;
            state::commit_together(&mut jobs)?;
            jobs.iter_mut().try_for_each(|job| self.finish(job))
        })
    }

    fn fill(&self, job: &Job<'_>, copy: Option<&DataCopy>) -> anyhow::Result<()> {
        let (node, target) = (&job.state.node, &job.state.target);
        let Some(copy) = copy else { return self.catalog.prepare_target(node, target, 0, 0) };
        print_progress(&format!("{}: restoring {} on node {node}", job.key, format_bytes(copy.bytes)));
        self.catalog.prepare_target(node, target, copy.bytes, copy.files)?;
        match &copy.origin {
            Origin::Backup(backup) => backup.repository.restore(&backup.record, node, target),
            Origin::OldCopy { volume, node } => {
                copy::from_old_copy(&self.catalog.kubelets, job, (node, volume), &copy.run)
            }
        }
    }

    /// Binds the PVC to the restored volume. The old pods go first, so that a host that returns starts none of them.
    fn finish(&self, job: &mut Job<'_>) -> anyhow::Result<()> {
        if !job.state.is_committed() {
            job.commit()?;
        }
        let users = pods::pods_using(self.api, &[job.key.clone()].into())?;
        users
            .iter()
            .filter(|pod| pods::node(pod) == Some(job.source_node()))
            .try_for_each(|pod| force_delete(self.api, pod))?;
        if !self.is_off[job.source_node()] {
            switch::mark_source_stale(job)?;
        }
        switch::run(job).and_then(|()| job.retire_source(false))?;
        println!(
            "Recovered PVC {} on node {}. Any data on {} is kept, as PersistentVolume {}.",
            job.key,
            job.state.node,
            job.source_node(),
            job.source_name()
        );
        Ok(())
    }
}
