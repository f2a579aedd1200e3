//! The CRD controller. It accepts the names of each CRD and adds its kinds to the catalog. When a CRD is deleted, it
//! deletes the custom resources first.
//!
//! A write reconciles only the group of its CRD, but still takes longer the more CRDs there are.

mod conditions;
mod finalizer;
mod kinds;
mod names;
mod parallel;
mod structural;
mod summaries;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use api::ApiError;
use api::k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use apiserver_model::blocking;
use apiserver_model::catalog::{Catalog, Kind};
use apiserver_rest::write::crd::{GROUP, PLURAL};
use apiserver_rest::write::update::{Rules, Target};
use apiserver_rest::write::{WriteContext, loopback};
use apiserver_storage::cache::CachedObjectRef;
use daemon::CancellationToken;
use jiff::Timestamp;
use serde_json::{Value, json};
use tokio::sync::oneshot;
use tokio::task::JoinSet;

pub use self::kinds::{CrdKinds, version_rank};
pub use self::summaries::CrdSummaries;

pub const PATH: &str = "apiextensions.k8s.io/customresourcedefinitions";
const RETRY: Duration = Duration::from_millis(500);

/// The name and UID of a CRD. One that was written directly to the store may have no UID.
type Key = (String, String);
/// Identifies the kinds built from a CRD: its key, its generation, and whether its names are accepted.
type CrdFingerprint = (Key, i64, bool);

/// Provides the dependencies of the CRD controller.
pub trait CrdContext: WriteContext {
    fn set_catalog(&self, catalog: Arc<Catalog>);

    /// Reports that the catalog reflects all CRDs up to this revision of their cache.
    fn report_served(&self, revision: u64);

    /// Returns the token that is cancelled when the server drains.
    fn stop(&self) -> &CancellationToken;
}

/// Runs until stopped. Signals `served` once all CRDs that existed at the start are served.
pub async fn run(api: Arc<dyn CrdContext>, served: oneshot::Sender<()>, stop: CancellationToken) {
    let mut changed = api.cached(PATH).subscribe();
    let mut controller = Controller {
        api,
        summaries: CrdSummaries::default(),
        groups: BTreeMap::new(),
        pending: BTreeSet::new(),
        is_published: false,
        removals: JoinSet::new(),
    };
    let mut served = Some(served);
    loop {
        changed.borrow_and_update();
        let result = controller.reconcile().await;
        if let Some(served) = served.take_if(|_| controller.api.has_loaded_crds()) {
            // The receiver is gone if the server is stopping.
            let _ = served.send(());
        }
        if let Err(error) = &result {
            tracing::warn!(%error, "failed to reconcile CustomResourceDefinitions");
        }
        tokio::select! {
            () = stop.cancelled() => return,
            seen = changed.changed() => if seen.is_err() { return },
            () = tokio::time::sleep(RETRY), if result.is_err() => {}
        }
    }
}

struct Controller {
    api: Arc<dyn CrdContext>,
    summaries: CrdSummaries,
    /// The API groups by name. The CRDs of different groups do not affect each other.
    groups: BTreeMap<String, Group>,
    /// The groups that have changed since they were last reconciled without an error.
    pending: BTreeSet<String>,
    /// Whether the catalog has the kinds of all `groups`.
    is_published: bool,
    removals: JoinSet<()>,
}

/// The state of the CRDs of one API group.
#[derive(Default)]
struct Group {
    defined: HashMap<CrdFingerprint, Arc<CrdKinds>>,
    /// The served kinds of `defined`, in the order of discovery.
    served: Vec<Arc<Kind>>,
    /// The message of each CRD's `NonStructuralSchema` condition, by generation.
    violations: HashMap<(Key, Option<i64>), Option<String>>,
    /// The definitions whose objects are being removed.
    removing: Vec<Key>,
}

struct Plan {
    /// The CRDs, with the status that they should have.
    definitions: Vec<CustomResourceDefinition>,
    /// The position and the stored status of those whose status must be written.
    changed: Vec<(usize, Option<names::Status>)>,
    has_other_kinds: bool,
}

impl Controller {
    async fn reconcile(&mut self) -> Result<(), ApiError> {
        let revision = self.api.cached(PATH).revision();
        self.pending.extend(self.summaries.update(self.api.cached(PATH).handles()));
        let (now, mut plans, api) = (Timestamp::now(), Vec::new(), &*self.api);
        let pending = self.summaries.in_groups(&self.pending).into_iter();
        let pending = pending.map(|(name, members)| (self.groups.remove(&name).unwrap_or_default(), name, members));
        let planned =
            parallel::map(pending.collect(), |(mut group, name, members)| (group.plan(api, members, now), group, name));
        for (plan, group, name) in planned {
            self.groups.insert(name.clone(), group);
            self.is_published &= !plan.has_other_kinds;
            plans.push((name, plan));
        }
        // Publish first, so that a kind is served by the time a client sees it as established.
        self.publish_catalog().await?;
        for (name, plan) in &plans {
            let deleted = plan.definitions.iter().filter(|definition| definition.metadata.deletion_timestamp.is_some());
            for kinds in deleted.filter_map(|definition| self.groups[name].defined.get(&fingerprint(definition))) {
                finalizer::reject_creates(&*self.api, &kinds.stored);
            }
        }
        self.api.report_served(revision);
        let mut outcome = Ok(());
        for (name, Plan { definitions, changed, .. }) in plans {
            let mut written = Ok(());
            for (definition, seen) in changed.into_iter().map(|(at, seen)| (&definitions[at], seen)) {
                if let Some(status) = &definition.status {
                    written = written.and(write_status(&*self.api, definition, seen, status).await);
                }
            }
            self.finalize_deleted_crds(&name, &definitions);
            if written.is_ok() {
                self.pending.remove(&name);
            }
            outcome = outcome.and(written);
        }
        outcome
    }

    /// Loads the caches first, so that a kind enters the catalog only once its objects can be read. The catalog follows
    /// immediately, so that a client that has read an object with a new schema also writes it with that schema.
    async fn publish_catalog(&mut self) -> Result<(), ApiError> {
        if self.is_published && self.api.has_loaded_crds() {
            return Ok(());
        }
        let kinds: Vec<Arc<Kind>> = self.groups.values().flat_map(|group| &group.served).cloned().collect();
        let defined: Vec<_> = self.groups.values().flat_map(|group| group.defined.values()).collect();
        let catalog: Catalog = self.api.builtin().with(&kinds, defined.iter().flat_map(|found| &found.unserved));
        let (api, stored) = (Arc::downgrade(&self.api), defined.iter().map(|found| found.stored.clone()).collect());
        let exchange = move || {
            if let Some(api) = api.upgrade() {
                api.set_catalog(Arc::new(catalog));
            }
        };
        self.api.caches().set_custom_kinds(stored, self.api.store(), exchange).await?;
        self.is_published = true;
        Ok(())
    }

    /// Starts the finalizers that are due in a group, and forgets the group if it has no CRDs.
    fn finalize_deleted_crds(&mut self, name: &str, definitions: &[CustomResourceDefinition]) {
        while self.removals.try_join_next().is_some() {}
        let Some(group) = self.groups.get_mut(name).filter(|_| !definitions.is_empty()) else {
            self.groups.remove(name);
            return;
        };
        group.removing.retain(|removed| definitions.iter().any(|d| key(d) == *removed));
        for definition in definitions.iter().filter(|d| finalizer::needs_finalizing(d)) {
            if group.removing.contains(&key(definition)) {
                continue;
            }
            group.removing.push(key(definition));
            let defined = group.defined.get(&fingerprint(definition)).cloned();
            self.removals.spawn(finalizer::run(self.api.clone(), definition.clone(), defined));
        }
    }
}

impl Group {
    /// Accepts names, and builds the kinds of the established CRDs.
    fn plan(&mut self, api: &dyn CrdContext, (entries, mut definitions): summaries::GroupCrds, now: Timestamp) -> Plan {
        let (mut defined, mut changed) = (HashMap::new(), Vec::new());
        let mut checked = std::mem::take(&mut self.violations);
        for (at, entry) in entries.iter().enumerate() {
            let planned = names::plan(&definitions[at], &definitions, now);
            let (definition, has_plan) = (&mut definitions[at], planned.is_some());
            let seen = definition.status.clone();
            // Update the status here, so that the following CRDs see these names as taken.
            definition.status = planned.or(definition.status.take());
            let generation = (key(definition), definition.metadata.generation);
            // Decoding the schemas would be most of the server's start, and these were checked before it stopped.
            let is_checked = !api.has_loaded_crds() && names::is_condition_true(seen.as_ref(), names::ESTABLISHED);
            let mut whole = None;
            let violations = checked.remove(&generation).unwrap_or_else(|| {
                if is_checked {
                    return seen.as_ref().and_then(structural::reported).map(str::to_owned);
                }
                whole = decode(entry);
                whole.as_ref().and_then(|whole| blocking::run_blocking(|| structural::violations(&whole.spec)))
            });
            if structural::update(definition.status.get_or_insert_default(), violations.as_deref(), now) || has_plan {
                changed.push((at, seen));
            }
            self.violations.insert(generation, violations);
            let established = names::is_condition_true(definition.status.as_ref(), names::ESTABLISHED);
            let build = || {
                if is_checked {
                    return Some(CrdKinds::with_unchecked_schemas(definition, &entry.entry().body));
                }
                let whole =
                    CustomResourceDefinition { status: definition.status.clone(), ..whole.or_else(|| decode(entry))? };
                Some(CrdKinds::with_lazy_schemas(&whole))
            };
            if let Some(found) = established.then(|| self.build_or_reuse_kinds(api, definition, build)).flatten() {
                defined.insert(fingerprint(definition), found);
            }
        }
        let has_other_kinds =
            defined.len() != self.defined.len() || !defined.keys().all(|key| self.defined.contains_key(key));
        if has_other_kinds {
            self.served = defined.values().flat_map(|found| &found.served).cloned().collect();
            self.served.sort_by_cached_key(|kind| kinds::discovery_sort_key(&kind.row));
            self.defined = defined;
        }
        Plan { definitions, changed, has_other_kinds }
    }

    /// Returns the kinds of a CRD, reusing the previous ones if it is unchanged.
    fn build_or_reuse_kinds(
        &self,
        api: &dyn CrdContext,
        definition: &CustomResourceDefinition,
        build: impl FnOnce() -> Option<Result<CrdKinds, kinds::CrdError>>,
    ) -> Option<Arc<CrdKinds>> {
        let (group, plural) = (&definition.spec.group, &definition.spec.names.plural);
        if api.builtin().table.rows().iter().any(|row| *row.group == **group && *row.plural == **plural) {
            tracing::error!(
                group,
                plural,
                "CustomResourceDefinition conflicts with a built-in resource and is not served"
            );
            return None;
        }
        if let Some(known) = self.defined.get(&fingerprint(definition)) {
            return Some(known.clone());
        }
        let name = definition.metadata.name.as_deref().unwrap_or_default();
        match blocking::run_blocking(build)? {
            Ok(defined) => {
                // Prepare OpenAPI now, since kubectl reads it before its first create. Skip this during startup.
                if api.has_loaded_crds() {
                    blocking::run_blocking(|| defined.served.iter().for_each(|kind| kind.prepare_openapi()));
                }
                for error in &defined.version_errors {
                    tracing::error!(
                        name,
                        %error,
                        "unserved CRD version is invalid; admission uses that version without its schema"
                    );
                }
                Some(Arc::new(defined))
            }
            Err(error) => {
                tracing::error!(name, %error, "cannot serve invalid CustomResourceDefinition");
                None
            }
        }
    }
}

/// Decodes a CRD with its schemas.
fn decode(handle: &CachedObjectRef) -> Option<CustomResourceDefinition> {
    let entry = handle.entry();
    let log = |error: &_| tracing::error!(name = entry.name(), %error, "failed to decode CustomResourceDefinition");
    entry.typed().inspect_err(log).ok()
}

fn key(CustomResourceDefinition { metadata, .. }: &CustomResourceDefinition) -> Key {
    (metadata.name.clone().unwrap_or_default(), metadata.uid.clone().unwrap_or_default())
}

/// Includes whether the names are accepted, because that can change without a new generation.
fn fingerprint(definition: &CustomResourceDefinition) -> CrdFingerprint {
    let metadata = &definition.metadata;
    let accepted = names::is_condition_true(definition.status.as_ref(), names::NAMES_ACCEPTED);
    (key(definition), metadata.generation.unwrap_or_default(), accepted)
}

/// Writes the accepted names, and the conditions that differ from the `seen` status.
async fn write_status(
    api: &dyn CrdContext,
    definition: &CustomResourceDefinition,
    seen: Option<names::Status>,
    status: &names::Status,
) -> Result<(), ApiError> {
    let (seen, planned) = (json!(seen.and_then(|seen| seen.conditions)), json!(status.conditions));
    update_crd(api, definition, "status", Rules::Status, &|old| {
        let mut new = old.clone();
        new["status"]["acceptedNames"] = json!(status.accepted_names);
        new["status"]["conditions"] = conditions::merge(&seen, &planned, &old["status"]["conditions"]);
        new
    })
    .await
}

/// Changes a CRD as the server, unless it is gone. For a status write, `mutate` may be given the CRD without its schemas.
async fn update_crd(
    api: &dyn CrdContext,
    definition: &CustomResourceDefinition,
    subresource: &str,
    rules: Rules,
    mutate: &(dyn Fn(&Value) -> Value + Send + Sync),
) -> Result<(), ApiError> {
    let name = definition.metadata.name.as_deref().unwrap_or_default();
    let target = Target { subresource, rules, ..Target::new(api.kind(GROUP, "v1", PLURAL), "", name) };
    let is_meant = |old: &Value| api::meta::uid(old) == definition.metadata.uid.as_deref().unwrap_or_default();
    let mutate = |old: &Value| Ok(if is_meant(old) { mutate(old) } else { old.clone() });
    match loopback::update_abridged(api, &target, &mutate).await {
        Err(error) if error.code() != 404 => Err(error),
        _ => Ok(()),
    }
}
