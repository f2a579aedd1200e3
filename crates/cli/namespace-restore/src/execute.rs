//! Carries out a plan. Each write can be the last: a new plan continues from the cluster's state.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use api::meta;
use host_setup::resource::Resource;
use host_setup::rest::{Api, each};
use host_volumes::backups::{self, Catalog};
use host_volumes::deleted;
use local_volumes::moves::{MOVE, USE_STALE_ANNOTATION};
use serde_json::{Value, json};

use crate::manifest;
use crate::object::{Id, NAMESPACE, owners, text};
use crate::plan::{Action, Cluster, Plan, Step};
use crate::progress::Log;
use crate::request::Options;
use crate::volumes::{State, Volume};

/// Marks an object that was created before its owners, until it has their references.
pub const PENDING_OWNERS: &str = "coxswain.io/restore-pending-owners";
/// Admission gives these errors until the controllers have caught up with a new namespace.
const EARLY_ERRORS: [&str; 2] = ["status unknown for quota", "error looking up service account"];
const CONTROLLER_TIMEOUT: Duration = Duration::from_secs(30);
/// Some operators recognize restored objects by their missing owner, so they get this long to adopt them.
const ADOPTION_TIMEOUT: Duration = Duration::from_secs(10);
/// How often a patch is tried on an object that keeps changing.
const PATCH_ATTEMPTS: usize = 5;

struct Executor<'a> {
    api: &'a Api,
    cluster: &'a Cluster,
    catalog: Option<&'a Catalog>,
    options: &'a Options,
    /// The objects that the plan restores, now or once they are no longer blocked.
    planned: BTreeSet<&'a Id>,
    /// The UIDs of those that exist.
    uids: BTreeMap<&'a Id, String>,
}

/// Adds a note to each step that the API server would refuse. Most objects can be checked only once their namespace
/// exists, and may be accepted after the steps before them.
///
/// Fails if the namespace itself is refused.
pub fn check(api: &Api, plan: &mut Plan, cluster: &Cluster, options: &Options) -> anyhow::Result<()> {
    for step in plan.steps.iter_mut().filter(|it| it.action == Action::Create && !cluster.existing.contains_key(&it.id))
    {
        let path = resource(cluster, step)?.collection(options.target()) + "?dryRun=All";
        let result = api.post(&path, &step.manifest).map(drop);
        if step.id.is(NAMESPACE) {
            return result.with_context(|| format!("cannot create {}", step.id));
        }
        step.notes.extend(result.err().map(|error| format!("REFUSED in a dry run: {error:#}")));
    }
    Ok(())
}

fn resource<'a>(cluster: &'a Cluster, step: &Step) -> anyhow::Result<&'a Resource> {
    cluster.resource(&step.saved.object).with_context(|| format!("the kind of {} is not served", step.id))
}

/// Returns the objects that failed. Fails at once if the API server is unreachable.
pub fn run(
    api: &Api,
    plan: &Plan,
    cluster: &Cluster,
    catalog: Option<&Catalog>,
    options: &Options,
    log: &mut Log<'_>,
) -> anyhow::Result<Vec<Id>> {
    let steps = || plan.steps.iter().filter(|step| matches!(step.action, Action::Create | Action::Keep));
    let planned = plan.steps.iter().filter(|step| step.action != Action::Skip).map(|step| &step.id).collect();
    let mut executor = Executor { api, cluster, catalog, options, planned, uids: BTreeMap::new() };
    let (mut failed, mut pending) = (Vec::new(), Vec::new());
    for step in steps() {
        match executor.restore(step, &failed, log) {
            Ok(object) => {
                pending.extend(meta::annotation(&object, PENDING_OWNERS).map(|_| step));
                executor.uids.insert(&step.id, meta::uid(&object).to_owned());
            }
            Err(error) if step.id.is(NAMESPACE) || api.server_time().is_err() => {
                return Err(error.context(format!("cannot restore {}; run the command again to continue", step.id)));
            }
            Err(error) => {
                log.line(&format!("{} failed: {error:#}", step.id));
                failed.push(step.id.clone());
            }
        }
    }
    executor.wait_for_adoption(&pending, log)?;
    for step in pending {
        let retry = |result: anyhow::Result<()>, _| result.or_else(|_| executor.add_owners(step));
        if let Err(error) = (1..PATCH_ATTEMPTS).fold(executor.add_owners(step), retry) {
            log.line(&format!("{} did not get its owner references: {error:#}", step.id));
            failed.push(step.id.clone());
        }
    }
    Ok(failed)
}

impl Executor<'_> {
    fn path(&self, step: &Step) -> anyhow::Result<String> {
        Ok(resource(self.cluster, step)?.path(self.options.target(), &step.id.name))
    }

    /// Returns the object as it is in the cluster afterwards.
    fn restore(&self, step: &Step, failed: &[Id], log: &mut Log<'_>) -> anyhow::Result<Value> {
        if let Some(volume) = &step.volume {
            self.reserve(volume, step)?;
        }
        if let Some(live) = self.cluster.existing.get(&step.id).filter(|_| step.action == Action::Keep) {
            if let Some(volume) = &step.volume {
                log.line(&format!("persistentvolume/{} reserved for {}", volume.name, step.id));
            }
            return Ok(live.clone());
        }
        if let Some(missing) = step.needs.iter().find(|id| failed.contains(id)) {
            bail!("it needs {missing}");
        }
        let (mut manifest, (references, is_complete)) = (step.manifest.clone(), self.owner_references(step)?);
        if !references.is_empty() {
            manifest["metadata"]["ownerReferences"] = references.into();
        }
        if !is_complete {
            manifest["metadata"]["annotations"][PENDING_OWNERS] = "true".into();
        }
        let (object, outcome) = match self.create(step, &mut manifest, log) {
            Ok(created) => (self.restore_field_managers(step, created, log), "created"),
            Err(error) => match self.api.find(&self.path(step)?)? {
                None => return Err(error),
                Some(live) if manifest::is_plain_default_account(&live) => {
                    manifest["metadata"]["resourceVersion"] = meta::resource_version(&live).into();
                    (self.api.merge(&self.path(step)?, &manifest)?, "configured")
                }
                Some(live) => (live, "was created meanwhile, and stays as it is"),
            },
        };
        if let Some(volume) = &step.volume {
            let bound = text(&object["spec"]["volumeName"]);
            ensure!(bound.is_empty() || bound == volume.name, "it was created meanwhile, with volume {bound}");
            if let State::Backup { node, .. } = &volume.state {
                backups::record_binding(self.api, node, &volume.name);
            }
        }
        log.line(&format!("{} {outcome}", step.id));
        Ok(object)
    }

    /// Makes a volume's PV exist, and bind to no other PVC than that of `step`.
    fn reserve(&self, volume: &Volume, step: &Step) -> anyhow::Result<()> {
        let (namespace, claim, all) = (self.options.target(), &step.id.name, "/api/v1/persistentvolumes");
        match &volume.state {
            State::Backup { backup, node } => {
                let catalog = self.catalog.context("this cluster has no volume backups")?;
                return catalog.restore_for_claim(self.api, backup, node, &codec::from_value(&step.manifest)?);
            }
            State::Kept(kept) => self.api.post(all, &deleted::undelete(self.api, kept, namespace, claim)?),
            State::Released(version) | State::Available(version) | State::OldCopy { version, .. } => {
                let reference = json!({"namespace": namespace, "name": claim, "uid": null, "resourceVersion": null});
                let mut patch = json!({"metadata": {"resourceVersion": version}, "spec": {"claimRef": reference}});
                if let State::OldCopy { successor, .. } = &volume.state {
                    patch["metadata"]["annotations"] = json!({MOVE: null, USE_STALE_ANNOTATION: successor});
                }
                self.api.merge(&format!("{all}/{}", volume.name), &patch)
            }
            State::InUse | State::Deleting { .. } | State::Stale => bail!("volume {} is not free", volume.name),
        }
        .map(drop)
    }

    fn create(&self, step: &Step, manifest: &mut Value, log: &mut Log<'_>) -> anyhow::Result<Value> {
        let (path, mut result) = (resource(self.cluster, step)?.collection(self.options.target()), Ok(Value::Null));
        log.wait("the namespace's quotas and ServiceAccounts", CONTROLLER_TIMEOUT, || {
            result = self.api.post(&path, manifest);
            Ok(!result.as_ref().is_err_and(|error| EARLY_ERRORS.iter().any(|it| error.to_string().contains(it))))
        })?;
        // The backup may be from a cluster with other ranges, or another Service has just taken one of the values.
        while let Err(error) = &result
            && step.id.is(("", "Service"))
            && let message = error.to_string()
            && let Some(note) = manifest::release_allocations(manifest, |it| message.contains(it))
        {
            log.line(&format!("{} {note}", step.id));
            result = self.api.post(&path, manifest);
        }
        result
    }

    /// Gives the fields back to their managers, whose next server-side apply would otherwise conflict with this command.
    fn restore_field_managers(&self, step: &Step, created: Value, log: &mut Log<'_>) -> Value {
        let entries = each(&step.saved.object["metadata"]["managedFields"]).filter(|it| it["subresource"] != "status");
        let entries = Vec::from_iter(entries);
        if entries.iter().any(|entry| entry["operation"] == "Apply")
            && let patch = json!({"metadata": {"managedFields": entries}})
            && let Err(error) = self.path(step).and_then(|path| self.api.merge(&path, &patch))
        {
            log.line(&format!("warning: cannot restore the field managers of {}: {error:#}", step.id));
        }
        created
    }

    /// Returns the saved references to owners that exist, with their current UIDs, and whether no more will follow.
    /// The garbage collector would delete an object whose reference has any other UID.
    fn owner_references(&self, step: &Step) -> anyhow::Result<(Vec<Value>, bool)> {
        let (mut references, mut is_complete) = (Vec::new(), true);
        // A PVC under another name is not the one that its owners manage.
        let is_renamed_claim = self.options.pvc.is_some() && self.options.new_name.is_some();
        for reference in owners(&step.saved.object).filter(|_| !is_renamed_claim) {
            let (owner, mut reference) = (Id::named_by(reference), reference.clone());
            let Some(resource) = self.cluster.resource(&reference) else { continue };
            reference["apiVersion"] = resource.api_version.as_str().into();
            if let Some(uid) = self.uids.get(&owner) {
                reference["uid"] = uid.as_str().into();
                references.push(reference);
            } else if self.planned.contains(&owner) {
                is_complete = false;
            } else if let Some(live) = self.api.find(&resource.path(self.options.target(), &owner.name))?
                && reference["uid"] == meta::uid(&live)
                && !meta::is_deleting(&live)
            {
                references.push(reference);
            }
        }
        Ok((references, is_complete))
    }

    fn wait_for_adoption(&self, pending: &[&Step], log: &mut Log<'_>) -> anyhow::Result<()> {
        let has_operator = |step: &&&Step| {
            let controller = meta::controller(&step.saved.object).map(Id::named_by);
            controller.is_some_and(|owner| owner.group.contains('.') && self.uids.contains_key(&owner))
        };
        let mut orphans = Vec::from_iter(pending.iter().filter(has_operator));
        let is_adopted = |step: &Step| {
            anyhow::Ok(self.api.find(&self.path(step)?)?.is_none_or(|live| meta::controller(&live).is_some()))
        };
        log.wait("operators to adopt their objects", ADOPTION_TIMEOUT, || {
            while let Some(step) = orphans.last()
                && is_adopted(step)?
            {
                orphans.pop();
            }
            Ok(orphans.is_empty())
        })
        .map(drop)
    }

    /// Adds the references that an object lacks because it was created first. Its current ones stay.
    fn add_owners(&self, step: &Step) -> anyhow::Result<()> {
        let (path, (saved, is_complete)) = (self.path(step)?, self.owner_references(step)?);
        let Some(live) = self.api.find(&path)? else { return Ok(()) };
        let is_missing = |reference: &&Value| {
            owners(&live).all(|own| own["uid"] != reference["uid"])
                && (reference["controller"] != true || meta::controller(&live).is_none())
        };
        let references = Vec::from_iter(owners(&live).chain(saved.iter().filter(is_missing)));
        let metadata = json!({
            "resourceVersion": meta::resource_version(&live),
            "ownerReferences": references,
            "annotations": {PENDING_OWNERS: (!is_complete).then_some("true")},
        });
        self.api.merge(&path, &json!({"metadata": metadata})).map(drop)
    }
}
