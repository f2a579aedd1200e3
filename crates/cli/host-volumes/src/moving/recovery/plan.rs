//! Decides from which copy, and on which node, each group of lost volumes is recovered. It changes nothing.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, anyhow, ensure};
use api::meta;
use host_setup::rest::Api;
use k8s_openapi::api::core::v1::{Node, PersistentVolume};
use local_volumes::backups::{RESTORED_FROM_ANNOTATION, STATUS_ANNOTATION, Status};
use local_volumes::moves::{MOVE, REPLACES_ANNOTATION};
use local_volumes::{Record, format_bytes};
use serde_json::Value;

use super::copies::{self, DataCopy};
use crate::backups::{Catalog, newest_of_one_run};
use crate::moving::preflight::{self, PlannedMove};
use crate::moving::state::Job;
use crate::moving::{manifests, placement, pods};
use crate::objects::{self, format_age, print_progress};

/// The user's choices.
#[derive(Debug, clap::Args)]
pub struct Choices {
    /// Node for the volumes, even if their pods do not fit there [default: a suitable one that has their copies, or
    /// else the most room]
    #[arg(long, value_name = "NODE")]
    to_node: Option<String>,
    /// Use only copies from before this time, such as 2027-01-31T12:00:00Z
    #[arg(long, value_name = "TIME")]
    before: Option<jiff::Timestamp>,
    /// Also use backups that are not one point in time
    #[arg(long)]
    allow_inconsistent: bool,
    /// Give PVCs without any copy new and empty volumes
    #[arg(long)]
    allow_empty_volumes: bool,
}

/// The recovery of volumes that share pods.
pub struct GroupPlan<'a> {
    pub jobs: Vec<Job<'a>>,
    /// The data for each job. `None` leaves its volume empty.
    pub copies: Vec<Option<DataCopy>>,
}

pub struct Planner<'a> {
    pub api: &'a Api,
    pub catalog: &'a Catalog,
    pub choices: &'a Choices,
    pub lost_nodes: &'a [String],
    pub volumes: Vec<PersistentVolume>,
    pub now: jiff::Timestamp,
    /// The pods of the groups that are already planned, with their new nodes.
    pub planned_pods: Vec<(String, Value)>,
    /// The bytes that those groups add to each node.
    pub planned_bytes: BTreeMap<String, u64>,
}

impl<'a> Planner<'a> {
    /// Fails if the PVCs cannot be recovered.
    pub fn plan(&mut self, keys: &BTreeSet<String>) -> anyhow::Result<GroupPlan<'a>> {
        let mut members = Vec::new();
        for key in keys {
            let (claim, mut source) = objects::bound_pvc_and_pv(self.api, key)?.context("it is no longer bound")?;
            // An unfinished move is cancelled before the recovery begins.
            source.metadata.annotations.get_or_insert_default().remove(MOVE);
            members.push(PlannedMove::new(key, claim, source, None)?);
        }
        let copies = self.choose_copies(&members)?;
        let classes =
            members.iter().map(|it| preflight::check_member(self.api, it)).collect::<anyhow::Result<Vec<_>>>()?;
        let (nodes, bytes) =
            (self.catalog.reachable_nodes(), copies.iter().flatten().map(|copy| copy.bytes).sum::<u64>());
        let mut users = pods::pods_using(self.api, keys)?;
        // A pod that is being deleted stands in for its replacement only until that exists.
        if !users.iter().all(meta::is_deleting) {
            users.retain(|pod| !meta::is_deleting(pod));
        }
        let unfit = placement::unfit_nodes(self.api, &nodes, &users, keys, &self.planned_pods)?;
        let room = |node: &Node| {
            let name = node.metadata.name.as_deref().unwrap_or_default();
            let free = preflight::check_free_space(node, &members, &classes, &self.volumes)
                .with_context(|| format!("node {name}"))?;
            let left = free.saturating_sub(self.planned_bytes.get(name).copied().unwrap_or(0));
            // A node reports no room for a directory that it does not know.
            ensure!(free == 0 || bytes <= left, "node {name} has room for only {}", format_bytes(left));
            let why = unfit.get(name).filter(|_| self.choices.to_node.is_none());
            // A restore is quickest on the node that stores the backups.
            let rank = if copies.iter().flatten().any(|copy| copy.node() == Some(name)) { u64::MAX } else { left };
            why.map_or(Ok(rank), |why| Err(anyhow!("node {name}: {why} (--to-node uses it anyway)")))
        };
        let node = match &self.choices.to_node {
            Some(name) => {
                let node = nodes.iter().find(|node| node.metadata.name.as_ref() == Some(name));
                node.with_context(|| format!("node {name} does not exist or does not answer"))
                    .and_then(|it| room(it).map(|_| it))?
            }
            None => preflight::choose_node(&nodes, None, room)?,
        };
        let (name, mut jobs) = (node.metadata.name.clone().unwrap_or_default(), Vec::new());
        for ((mut member, class), copy) in members.into_iter().zip(classes).zip(&copies) {
            member.state.node.clone_from(&name);
            let mut target = manifests::target_pv(&member.state, (&member.claim, &member.source), &class, node);
            let origin = copy.as_ref().map(DataCopy::name).unwrap_or_default();
            let annotations = target.metadata.annotations.get_or_insert_default();
            annotations.insert(RESTORED_FROM_ANNOTATION.to_owned(), origin);
            // An empty volume continues no data, so its backups must never replace those of the lost one.
            annotations.retain(|key, _| copy.is_some() || key != REPLACES_ANNOTATION);
            preflight::check_admission(self.api, &member, &target)?;
            jobs.push(Job {
                api: self.api,
                key: member.key,
                source: member.source,
                state: member.state,
                target: Some(target),
            });
        }
        self.planned_pods.extend(users.into_iter().map(|pod| (name.clone(), pod)));
        *self.planned_bytes.entry(name).or_default() += bytes;
        Ok(GroupPlan { jobs, copies })
    }

    /// Fails if an older copy, or none, would be used only because a store is down.
    fn check_last_backup_is_reachable(&self, volume: &PersistentVolume) -> anyhow::Result<()> {
        let annotation = volume.metadata.annotations.as_ref().and_then(|all| all.get(STATUS_ANNOTATION));
        let location = Status::parse(annotation.map(String::as_str)).location;
        let Some((store, why)) = self.catalog.unavailable.iter().find(|(store, _)| store.name() == location) else {
            return Ok(());
        };
        ensure!(
            self.lost_nodes.iter().any(|lost| store.node() == Some(lost)) || self.choices.before.is_some(),
            "its last backup is on {location}: {why}. Bring that back. If it is lost too, name it as well, or pass --before"
        );
        Ok(())
    }

    fn choose_copies(&self, members: &[PlannedMove]) -> anyhow::Result<Vec<Option<DataCopy>>> {
        let mut usable = Vec::new();
        for PlannedMove { key, source, .. } in members {
            self.check_last_backup_is_reachable(source)?;
            let mut all =
                copies::find(self.catalog, &self.volumes, &Record::of(source, "").context("its PV is invalid")?)?;
            all.retain(|copy| self.choices.before.is_none_or(|limit| copy.time < limit));
            if let Some(newest) = all.first().filter(|copy| !copy.is_consistent && !self.choices.allow_inconsistent) {
                let age = format_age(newest.time, self.now);
                print_progress(&format!(
                    "{key}: {}, {age} old, is used only with --allow-inconsistent",
                    newest.describe()
                ));
            }
            all.retain(|copy| copy.is_consistent || self.choices.allow_inconsistent);
            ensure!(
                !all.is_empty() || self.choices.allow_empty_volumes,
                "PVC {key} has no usable copy. To start it without its data, pass --allow-empty-volumes"
            );
            usable.push(all);
        }
        let (chosen, is_one_run) = newest_of_one_run(&usable, |copy| &copy.run);
        ensure!(
            is_one_run || self.choices.allow_inconsistent,
            "the volumes share a pod, but their copies are from different times. To use them, pass --allow-inconsistent"
        );
        Ok(chosen.into_iter().map(Option::<&DataCopy>::cloned).collect())
    }
}
