//! Runs storage version migrations, one page of objects per sync. A key is a resource, as `plural.group`.
//!
//! Migrations and CRDs are read from the API server. The position in a list is kept only in memory: a new leader lists from
//! the start, and skips the objects that have been written since the migration began.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use client::kube::api::{Api, DynamicObject, ListParams};
use client::kube::{self, core::Status};
use client::queue::Outcome;
use client::{Change, Key};
use controllers::meta::Meta;
use controllers::plan::{PatchType, Target, Verb};
use controllers::storage_migration::{self as logic, Step};
use controllers::{Kind, Plan};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use k8s_openapi::api::storagemigration::v1::StorageVersionMigration as Migration;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use parking_lot::Mutex;
use serde::de::IgnoredAny;
use serde_json::{Value, json};

use crate::discovery::discover;
use crate::executor::Executor;
use crate::informers::Informers;
use crate::request::{self, error_message};
use crate::work::{Clock, WorkQueue};

/// The name of the controller, its ServiceAccount and its field manager.
pub const NAME: &str = "storage-version-migrator-controller";
/// Resources that are migrated concurrently.
pub const WORKERS: usize = 5;
const PAGE_SIZE: u32 = 500;
/// Concurrent patches of one migration.
const MAX_CONCURRENT_PATCHES: usize = 8;
/// Longer than the API server's default `--request-timeout`.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(70);
const LONGEST_RETRY: Duration = Duration::from_secs(60);

pub struct Migrator {
    executor: Executor,
    clock: Clock,
    positions: Mutex<HashMap<Key, Position>>,
}

#[derive(Clone, Default)]
struct Position {
    uid: String,
    continue_token: Option<String>,
    processed: usize,
}

#[derive(Debug, PartialEq)]
enum Error {
    /// A retry may succeed.
    Transient(String),
    /// The migration has failed.
    Permanent(String),
}

/// The controller's own status writes do not queue a resource, so that they do not cut a backoff short.
pub fn enqueue_on_change(informers: &mut Informers, work: &WorkQueue) {
    let work = work.clone();
    informers.migrations.on_change(move |change| {
        let key = |migration: &Migration| Key::new("", &logic::resource(migration));
        if let Change::Updated { old, new } = change {
            if old.uid() == new.uid() && logic::is_finished(old) == logic::is_finished(new) {
                return;
            }
            work.add(key(old));
        }
        work.add(key(change.object()));
    });
}

impl Migrator {
    pub fn new(executor: Executor, clock: Clock) -> Self {
        Self { executor, clock, positions: Mutex::default() }
    }

    pub async fn sync(self: Arc<Self>, key: Key) -> Outcome {
        let (migrations, crd) = match self.read_migrations_and_crd(&key.name).await {
            Ok(observed) => observed,
            Err(error) => return retry(&key, &error_message(&error)),
        };
        let migration = match logic::next_step(&migrations, crd.as_ref(), (self.clock)()) {
            Step::Rewrite(migration) => migration,
            Step::Plan(plan) => {
                self.positions.lock().remove(&key);
                return if plan.is_empty() { Outcome::Done } else { self.execute(&key, &plan).await };
            }
        };
        let known = self.positions.lock().remove(&key).filter(|position| position.uid == migration.uid());
        let mut position = known.unwrap_or_else(|| Position { uid: migration.uid().to_owned(), ..Position::default() });
        let outcome = match self.migrate_page(migration, crd.as_ref(), &mut position).await {
            Ok(plan) => self.execute(&key, &plan).await,
            Err(Error::Permanent(error)) => {
                tracing::warn!(migration = migration.name(), error, "storage version migration failed");
                self.execute(&key, &logic::fail(migration, crd.as_ref(), &error, (self.clock)())).await
            }
            Err(Error::Transient(error)) => {
                self.execute(&key, &logic::progress(migration, position.processed, Some(&error), (self.clock)())).await;
                retry(&key, &error)
            }
        };
        self.positions.lock().insert(key, position);
        outcome
    }

    async fn read_migrations_and_crd(&self, resource: &str) -> Result<(Vec<Migration>, Option<Value>), kube::Error> {
        let client = self.executor.client();
        let mut migrations =
            with_timeout(Api::<Migration>::all(client.clone()).list(&ListParams::default())).await?.items;
        migrations.retain(|migration| logic::resource(migration) == resource);
        // The group of a custom resource always contains a dot, so its `plural.group` has at least two.
        let may_be_custom = resource.matches('.').count() > 1;
        let crd =
            if may_be_custom { with_timeout(request::get(client, &logic::crd_target(resource))).await? } else { None };
        Ok((migrations, crd))
    }

    async fn execute(&self, key: &Key, plan: &Plan) -> Outcome {
        match self.executor.execute(plan).await.error {
            None => Outcome::After(plan.requeue_after.unwrap_or_default()),
            Some(error) => retry(key, &error.to_string()),
        }
    }

    /// Rewrites one page, and returns the status to write.
    async fn migrate_page(&self, migration: &Migration, crd: Option<&Value>, at: &mut Position) -> Result<Plan, Error> {
        let Some(kind) = self.find_served_kind(migration, crd).await? else {
            return Ok(logic::plan_unserved_resource(migration, crd, (self.clock)()));
        };
        let params = ListParams { continue_token: at.continue_token.clone(), ..ListParams::default() }.limit(PAGE_SIZE);
        let objects = request::all_namespaces_api::<DynamicObject>(self.executor.client(), &kind);
        let page = match with_timeout(objects.list_metadata(&params)).await {
            Ok(page) => page,
            // The token has expired. The one in the error continues at the current revision. Without one, relist.
            Err(kube::Error::Api(status)) if status.code == 410 && at.continue_token.is_some() => {
                at.continue_token = status.metadata.and_then(|list| list.continue_).filter(|token| !token.is_empty());
                at.processed = if at.continue_token.is_some() { at.processed } else { 0 };
                return Ok(Plan::default());
            }
            Err(error) => {
                return Err(Error::Transient(format!("failed to list {}: {}", kind.plural, error_message(&error))));
            }
        };
        let Some(checkpoint) = logic::checkpoint(migration) else {
            let version = revision(page.metadata.resource_version.as_deref());
            let version = version.ok_or_else(|| Error::Permanent("the list has no valid resourceVersion".into()))?;
            return Ok(logic::record_checkpoint(migration, version));
        };
        let is_old = |object: &&ObjectMeta| revision(object.resource_version.as_deref()) <= Some(checkpoint);
        let old = page.items.iter().map(|object| &object.metadata).filter(is_old);
        let patches = Vec::from_iter(old.map(|object| self.rewrite_object(&kind, object)));
        stream::iter(patches).buffer_unordered(MAX_CONCURRENT_PATCHES).try_collect::<()>().await?;
        let processed = at.processed + page.items.len();
        // After the last page the position stays, so that only that page is repeated if the status is not written.
        let Some(token) = page.metadata.continue_.filter(|token| !token.is_empty()) else {
            return Ok(logic::succeed(migration, crd, processed, (self.clock)()));
        };
        (at.continue_token, at.processed) = (Some(token), processed);
        Ok(logic::progress(migration, processed, None, (self.clock)()))
    }

    /// Returns the version in which to list and patch, or `None` if the resource is not served.
    async fn find_served_kind(&self, migration: &Migration, crd: Option<&Value>) -> Result<Option<Kind>, Error> {
        let failed = |why: String| Error::Transient(format!("API discovery failed: {why}"));
        let mut found =
            with_timeout(discover(self.executor.client())).await.map_err(|error| failed(error_message(&error)))?;
        let resource = logic::resource(migration);
        let Some(served) = found.kinds.remove(&resource) else {
            let is_unknown =
                migration.spec.as_ref().is_some_and(|spec| found.failed_groups.contains(&spec.resource.group));
            return if is_unknown { Err(failed(found.errors.join(", "))) } else { Ok(None) };
        };
        if !served.supports(&["list", "patch", "update"]) {
            return Err(Error::Permanent(format!("resource {resource:?} does not support list, patch and update")));
        }
        let version = crd.and_then(logic::served_storage_version).map(|version| version.to_owned().into());
        Ok(Some(Kind { version: version.unwrap_or_else(|| served.kind.version.clone()), ..served.kind }))
    }

    /// Sends an empty patch. It has no precondition, so a success means that the stored object is up to date.
    async fn rewrite_object(&self, kind: &Kind, object: &ObjectMeta) -> Result<(), Error> {
        if !self.executor.may_write().await {
            return Err(Error::Transient("this instance is no longer the leader".into()));
        }
        let name = object.name.clone().unwrap_or_default();
        let target = Target { kind: kind.clone(), namespace: object.namespace.clone(), name };
        let patch = async {
            let verb = Verb::Patch { patch: json!({}), kind: PatchType::Merge, subresource: None };
            let mut patch = request::build(&target, &verb).map_err(kube::Error::HttpError)?;
            let uri = format!("{}?fieldManager={NAME}", patch.uri()).parse::<http::Uri>();
            *patch.uri_mut() = uri.map_err(|error| kube::Error::HttpError(error.into()))?;
            self.executor.client().request::<IgnoredAny>(patch).await
        };
        with_timeout(patch).await.map(drop).or_else(|error| classify_error(&target, &error))
    }
}

/// Decides what a failed patch means for the migration.
fn classify_error(target: &Target, error: &kube::Error) -> Result<(), Error> {
    let is_deleted = |status: &Status| {
        let is_target =
            status.details.as_ref().is_some_and(|it| it.name == target.name && it.kind == target.kind.plural);
        status.code == 404 && is_target
    };
    let namespace = target.namespace.as_ref().map(|namespace| format!("{namespace}/")).unwrap_or_default();
    let message = format!("failed to rewrite {namespace}{}: {}", target.name, error_message(error));
    match error {
        kube::Error::Api(status) if is_deleted(status) => Ok(()),
        kube::Error::Api(status) if !matches!(status.code, 401 | 404 | 408 | 409 | 429 | 500..) => {
            Err(Error::Permanent(message))
        }
        _ => Err(Error::Transient(message)),
    }
}

fn revision(version: Option<&str>) -> Option<u64> {
    version?.parse().ok().filter(|revision| *revision > 0)
}

async fn with_timeout<T>(request: impl Future<Output = Result<T, kube::Error>>) -> Result<T, kube::Error> {
    tokio::time::timeout(REQUEST_TIMEOUT, request).await.map_err(|elapsed| kube::Error::Service(elapsed.into()))?
}

fn retry(key: &Key, error: &str) -> Outcome {
    tracing::warn!(resource = key.name, error, "storage version migration interrupted; will retry");
    Outcome::RetryWithin(LONGEST_RETRY)
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::Secret;

    use super::*;

    #[test]
    fn only_a_deleted_object_may_be_left_out() {
        let target = Target { kind: Kind::of::<Secret>(), namespace: Some("a".into()), name: "a".into() };
        let judged = |code: u16, details: Value| {
            let status = serde_json::from_value(json!({"code": code, "details": details})).expect("a Status");
            classify_error(&target, &kube::Error::Api(status))
        };
        assert_eq!(judged(404, json!({"kind": "secrets", "name": "a"})), Ok(()));
        for (code, details) in [(404, json!({"kind": "namespaces", "name": "a"})), (404, json!({})), (409, json!({}))] {
            assert!(matches!(judged(code, details), Err(Error::Transient(_))));
        }
        assert!(matches!(judged(500, json!({})), Err(Error::Transient(_))));
        assert!(matches!(judged(422, json!({})), Err(Error::Permanent(_))));
    }
}
