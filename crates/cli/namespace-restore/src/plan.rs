//! Decides what happens to each saved object, and in which order.
//!
//! Data and configuration come first, so that no controller or operator finds them missing and creates a new password
//! or an empty volume. Custom resources and workloads follow, owners before their dependents.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use api::meta;
use host_setup::resource::Resource;
use host_setup::rest::each;
use jiff::Timestamp;
use serde_json::Value;

use crate::manifest;
use crate::object::{Id, NAMESPACE, PVC, SECRET, owners, text, type_of};
use crate::request::Options;
use crate::saved::{Origin, Saved};
use crate::volumes::{self, Volume, Wanted};

/// Longer chains of owners, and cycles, are cut here.
const MAX_OWNER_DEPTH: usize = 16;

/// The state of the running cluster.
#[derive(Debug, Default)]
pub struct Cluster {
    /// The resource with which an object of some `apiVersion` and kind can be created.
    pub resources: BTreeMap<(String, String), Resource>,
    /// The target namespace, its PVCs, and its objects of the saved kinds.
    pub existing: BTreeMap<Id, Value>,
    pub volumes: Vec<Volume>,
    /// Whether the restore makes a copy of an earlier state, which leaves newer volumes to the original.
    pub prefers_backups: bool,
    /// The cluster IPs and node ports of all Services.
    pub allocated: BTreeSet<String>,
    pub now: Timestamp,
}

impl Cluster {
    /// Returns the resource of an object or an owner reference.
    pub fn resource(&self, object: &Value) -> Option<&Resource> {
        self.resources.get(&(text(&object["apiVersion"]).to_owned(), text(&object["kind"]).to_owned()))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    Create,
    /// An object of that name exists, and stays as it is.
    Keep,
    /// The object should not come back.
    Skip,
    /// The object should come back but cannot, which makes the restore incomplete.
    Blocked,
}

#[derive(Debug)]
pub struct Step {
    /// The object under its new name.
    pub id: Id,
    pub action: Action,
    pub notes: Vec<String>,
    pub saved: Saved,
    pub manifest: Value,
    /// The volume to reserve for a PVC.
    pub volume: Option<Volume>,
    /// The objects that must exist before this one is created.
    pub needs: BTreeSet<Id>,
}

impl Step {
    fn decide(mut self, action: Action, note: impl Into<String>) -> Self {
        (self.action, self.notes) = (action, vec![note.into()]);
        self
    }
}

#[derive(Debug)]
pub struct Plan {
    pub steps: Vec<Step>,
    /// The number of objects that are left to their controllers.
    pub generated: usize,
    /// Free volumes of the namespace, or of the PVC, that no step uses.
    pub unused: Vec<Volume>,
}

pub fn plan(saved: Vec<Saved>, cluster: &Cluster, options: &Options) -> Plan {
    let services = saved.iter().map(|saved| &saved.object).filter(|object| type_of(object) == ("", "Service"));
    let selecting = services.filter(|service| service["spec"]["selector"].is_object());
    let selecting = BTreeSet::from_iter(selecting.map(|service| meta::name(service).to_owned()));
    let (generated, saved): (Vec<_>, Vec<_>) = saved.into_iter().partition(|saved| {
        options.pvc.is_none() && manifest::is_generated(&saved.object, |name| selecting.contains(name))
    });
    let mut steps = Vec::from_iter(saved.into_iter().map(|saved| step(saved, cluster, options)));

    let is_used = |volume: &Volume| steps.iter().flat_map(|step| &step.volume).any(|used| used.name == volume.name);
    let is_wanted = |volume: &Volume| {
        let claim = volume.claim.strip_prefix(&options.namespace).and_then(|rest| rest.strip_prefix('/'));
        claim.is_some_and(|claim| options.pvc.as_ref().is_none_or(|wanted| wanted == claim))
    };
    let unused = cluster.volumes.iter().filter(|volume| volume.is_free() && is_wanted(volume) && !is_used(volume));
    let unused = Vec::from_iter(unused.cloned());

    let owners_of = BTreeMap::from_iter(
        steps.iter().map(|step| (step.id.clone(), Vec::from_iter(owners(&step.saved.object).map(Id::named_by)))),
    );
    steps.sort_by_cached_key(|step| (position(&step.id, &owners_of), step.id.clone()));
    add_needs(&mut steps, if options.allow_empty_volumes { &[] } else { &unused }, &owners_of);
    block_unmet_needs(&mut steps, cluster);
    Plan { steps, generated: generated.len(), unused }
}

fn step(saved: Saved, cluster: &Cluster, options: &Options) -> Step {
    let (manifest, note) = manifest::from_saved(&saved.object, options);
    let (id, notes) = (Id::of(&manifest), Vec::from_iter(note.map(str::to_owned)));
    let mut step = Step { id, action: Action::Create, notes, saved, manifest, volume: None, needs: BTreeSet::new() };
    let (object, origin) = (&step.saved.object, step.saved.origin);
    // A new namespace gets this ServiceAccount at once, and it then only lacks the saved settings.
    let is_placeholder =
        |live: &Value| manifest::is_plain_default_account(live) && meta::uid(live) != meta::uid(object);
    let live = cluster.existing.get(&step.id).filter(|live| !is_placeholder(live));
    if origin == Origin::DeletedEarlier {
        return step.decide(Action::Skip, "it was deleted before the namespace; --from restores it");
    }
    if let Some(reason) = manifest::reason_to_skip(object) {
        return step.decide(Action::Skip, reason);
    }
    let Some(resource) = cluster.resource(object) else {
        let reason = format!("{} {} is not served; install its CRD", text(&object["apiVersion"]), step.id.kind);
        return step.decide(Action::Blocked, reason);
    };
    step.manifest["apiVersion"] = resource.api_version.as_str().into();
    match live {
        Some(live) if meta::is_deleting(live) => {
            step.decide(Action::Blocked, "an object of that name is being deleted")
        }
        _ if step.id.is(PVC) => with_volume(step, live, cluster, options),
        // An operator may have generated a new password, which the restored data does not know.
        Some(live) if origin == Origin::Backup && has_other_values(live, &step.manifest) => {
            step.decide(Action::Keep, "its values differ from the backup's")
        }
        Some(_) => Step { action: Action::Keep, notes: Vec::new(), ..step },
        None if origin == Origin::RedactedSecret => {
            step.decide(Action::Blocked, "no backup has it, and the history keeps no Secret values; create it again")
        }
        None => {
            if origin == Origin::OutdatedSecret {
                step.notes.push("OUTDATED: it was changed or recreated after the backup".to_owned());
            }
            if step.id.is(("", "Service")) {
                // A copy leaves the addresses to the original, which may be restored later.
                let is_taken = |it: &str| options.target() != options.namespace || cluster.allocated.contains(it);
                step.notes.extend(manifest::release_allocations(&mut step.manifest, is_taken));
            }
            step
        }
    }
}

fn has_other_values(live: &Value, saved: &Value) -> bool {
    let mut values = saved["data"].as_object().into_iter().flatten();
    type_of(saved) == SECRET && values.any(|(key, value)| live["data"][key] != *value)
}

fn with_volume(mut step: Step, live: Option<&Value>, cluster: &Cluster, options: &Options) -> Step {
    let (saved, name) = (&step.saved.object, meta::name(&step.saved.object));
    let wanted = Wanted {
        volume: options.volume.as_deref().unwrap_or(text(&saved["spec"]["volumeName"])),
        is_named: options.volume.is_some(),
        created: meta::creation_timestamp(saved),
        claims: [format!("{}/{name}", options.namespace), format!("{}/{}", options.target(), step.id.name)],
    };
    let bound = live.map(|live| text(&live["spec"]["volumeName"]));
    let is_gone = |name: &str| !name.is_empty() && cluster.volumes.iter().all(|volume| volume.name != name);
    let backup = || volumes::choose_backup(&cluster.volumes, &wanted).filter(|_| live.is_none());
    let chosen = match backup().filter(|_| cluster.prefers_backups && !wanted.is_named) {
        Some(backup) => Ok(backup),
        None => volumes::choose(&cluster.volumes, &wanted).or_else(|reason| backup().ok_or(reason)),
    };
    match (chosen, bound) {
        // An existing PVC may be waiting for this volume, for example if it was applied from the history.
        (Ok(volume), _) if bound.is_none_or(|bound| bound == volume.name) => {
            manifest::set_volume(&mut step.manifest, Some((&volume.name, &volume.class)));
            let action = if live.is_some() { Action::Keep } else { Action::Create };
            Step { volume: Some(volume.clone()), ..step }.decide(action, volume.describe(cluster.now))
        }
        (Ok(volume), Some(_)) if !options.allow_empty_volumes => {
            let reason = format!("it exists without its volume {}; delete it, or use another name", volume.name);
            step.decide(Action::Blocked, reason)
        }
        (Err(reason), Some(bound)) if bound == wanted.volume && is_gone(bound) => {
            step.decide(Action::Blocked, format!("it exists, but {reason}"))
        }
        (Err(_), Some(bound)) if wanted.is_named && bound != wanted.volume => {
            step.decide(Action::Blocked, "it exists, and is not overwritten; delete it, or pass --as NEW_NAME")
        }
        (Ok(_), _) | (_, Some(_)) => Step { action: Action::Keep, ..step },
        (Err(_), None) if wanted.volume.is_empty() => step.decide(Action::Create, "EMPTY: it had no volume yet"),
        (Err(reason), None) if options.allow_empty_volumes => {
            manifest::set_volume(&mut step.manifest, None);
            step.decide(Action::Create, format!("EMPTY: {reason}"))
        }
        (Err(reason), None) => step.decide(Action::Blocked, reason),
    }
}

/// Returns the objects that own `id`, directly or not, one generation at a time.
fn ancestors<'a>(id: &'a Id, owners_of: &'a BTreeMap<Id, Vec<Id>>) -> impl Iterator<Item = BTreeSet<&'a Id>> {
    let parents = |ids: &BTreeSet<&Id>| {
        let all = ids.iter().filter_map(|id| owners_of.get(*id)).flatten();
        Some(BTreeSet::from_iter(all)).filter(|parents| !parents.is_empty())
    };
    std::iter::successors(parents(&[id].into()), parents).take(MAX_OWNER_DEPTH)
}

/// Returns the sort key of an object's creation.
fn position(id: &Id, owners_of: &BTreeMap<Id, Vec<Id>>) -> (u8, usize, bool) {
    let stage = match (&*id.group, &*id.kind) {
        NAMESPACE => 0,
        ("", "LimitRange" | "ResourceQuota" | "ServiceAccount") | ("networking.k8s.io", "NetworkPolicy") => 1,
        SECRET | PVC | ("", "ConfigMap" | "Service") | ("rbac.authorization.k8s.io", _) => 2,
        // Workloads come after custom resources, which may be policies or configuration for them.
        (group, _) => return (3, ancestors(id, owners_of).count(), matches!(group, "" | "apps" | "batch")),
    };
    (stage, 0, false)
}

/// Whether a StatefulSet creates a PVC of this name if it is missing.
fn creates_claim(set: &Value, claim: &str) -> bool {
    let (spec, name) = (&set["spec"], meta::name(set));
    let first = spec["ordinals"]["start"].as_u64().unwrap_or(0);
    let ordinals = first..first + spec["replicas"].as_u64().unwrap_or(1);
    each(&spec["volumeClaimTemplates"]).any(|template| {
        let ordinal = claim.strip_prefix(&format!("{}-{name}-", meta::name(template))).and_then(|it| it.parse().ok());
        ordinal.is_some_and(|ordinal| ordinals.contains(&ordinal))
    })
}

/// Makes whatever would create a missing PVC empty need it: its StatefulSet, and the owners of both.
fn add_needs(steps: &mut [Step], unused: &[Volume], owners_of: &BTreeMap<Id, Vec<Id>>) {
    let planned =
        steps.iter().filter(|step| step.id.is(PVC) && step.action != Action::Skip).map(|step| step.id.clone());
    let unplanned = unused.iter().filter_map(|volume| Some(Id::new(PVC, volume.claim.split_once('/')?.1)));
    let sets = Vec::from_iter(steps.iter().filter(|step| step.id.is(("apps", "StatefulSet"))));
    let mut needs = BTreeMap::<Id, BTreeSet<Id>>::new();
    for claim in planned.chain(unplanned) {
        let sets = Vec::from_iter(sets.iter().filter(|set| creates_claim(&set.manifest, &claim.name)).map(|it| &it.id));
        let owners = sets.iter().copied().chain([&claim]).flat_map(|id| ancestors(id, owners_of)).flatten();
        for creator in
            owners.chain(sets.iter().copied()).filter(|id| position(id, owners_of) > position(&claim, owners_of))
        {
            needs.entry(creator.clone()).or_default().insert(claim.clone());
        }
    }
    for step in steps {
        step.needs = needs.remove(&step.id).unwrap_or_default();
        let workload = meta::controller(&step.saved.object).filter(|_| manifest::is_revision(&step.saved.object));
        step.needs.extend(workload.map(Id::named_by));
    }
}

fn block_unmet_needs(steps: &mut [Step], cluster: &Cluster) {
    let mut actions = BTreeMap::from_iter(cluster.existing.keys().map(|id| (id.clone(), Action::Keep)));
    for step in steps {
        let is_missing = |id: &&Id| !matches!(actions.get(*id), Some(Action::Create | Action::Keep));
        if let Some(missing) = step.needs.iter().find(is_missing).filter(|_| step.action == Action::Create) {
            (step.action, step.notes) = match missing.is(PVC) {
                true => (Action::Blocked, vec![format!("it would start without the data of {missing}")]),
                false => (Action::Skip, vec![format!("{missing} is not restored")]),
            };
        }
        if step.action != Action::Skip {
            actions.insert(step.id.clone(), step.action);
        }
    }
}
