//! Deletes the contents of terminating namespaces, for each resource in discovery, and then finalizes them.

use std::sync::Arc;
use std::time::Duration;

use client::kube::{self, Client};
use client::queue::Outcome;
use client::{Change, Key};
use controllers::Plan;
use controllers::meta::Meta;
use controllers::namespace::{DeletionResult, needs_finalizing, plan};
use controllers::plan::{Propagation, Target, Verb};
use http::Request;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Namespace;
use serde::Deserialize;

use crate::discovery::{self, ApiResourceInfo, Discovery, discover};
use crate::executor::Executor;
use crate::informers::{Caches, Informers};
use crate::request;
use crate::work::{Clock, WorkQueue};

/// As upstream, a deleted namespace keeps its contents this long. `kubectl delete -f` relies on that: it deletes a
/// manifest's Namespace first, and fails if the other objects are gone before it reaches them.
const GRACE_PERIOD: Duration = Duration::from_secs(5);
/// The bounds of the interval at which a namespace with remaining content is synced. It grows with the time since the
/// deletion.
const MIN_RESYNC_DELAY: Duration = Duration::from_millis(100);
const MAX_RESYNC_DELAY: Duration = Duration::from_secs(5);
/// The upper bound if the garbage collector reports deletions. Polling is then needed only for kinds that cannot be
/// watched.
const MAX_RESYNC_DELAY_WITH_GC: Duration = Duration::from_secs(300);
/// The Accept header that asks for metadata only.
const ACCEPT_METADATA: &str = "application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1,application/json";

pub struct Namespaces {
    pub executor: Executor,
    pub caches: Caches,
    pub clock: Clock,
    /// Whether the garbage collector runs. It reports every deleted object to this controller.
    pub gc_reports_deletions: bool,
}

#[derive(Deserialize)]
struct MetadataList {
    items: Option<Vec<ListItem>>,
}

#[derive(Deserialize)]
struct ListItem {
    metadata: ItemMeta,
}

#[derive(Deserialize)]
struct ItemMeta {
    #[serde(default)]
    name: String,
    uid: Option<String>,
    #[serde(default)]
    finalizers: Vec<String>,
}

/// Queues a terminating namespace when it changes, or when one of its pods is deleted.
pub fn enqueue_on_change(informers: &mut Informers, caches: &Caches, work: &WorkQueue, clock: Clock) {
    let queue = work.clone();
    informers.namespaces.on_change(move |change| {
        if change.object().deleting() && !matches!(change, Change::Deleted(_)) {
            queue.add(Key::of(change.object().as_ref()));
        }
    });
    let wake = deletion_handler(caches, work, clock);
    informers.pods.on_change(move |change| {
        if let Change::Deleted(pod) = change {
            wake(pod.namespace());
        }
    });
}

/// A callback that receives the namespace of each deleted object.
pub type Wake = Box<dyn Fn(&str) + Send + Sync>;

pub fn deletion_handler(caches: &Caches, work: &WorkQueue, clock: Clock) -> Wake {
    let (namespaces, work) = (caches.namespaces.clone(), work.clone());
    Box::new(move |name| {
        let key = Key::new("", name);
        // The delay batches consecutive deletions into one sync.
        if let Some(namespace) = namespaces.get(&key).filter(|namespace| namespace.deleting()) {
            work.add_after(key, resync_delay(&namespace, clock()).min(MAX_RESYNC_DELAY));
        }
    })
}

impl Namespaces {
    pub async fn sync(self: Arc<Self>, key: Key) -> Outcome {
        let Some(namespace) = self.caches.namespaces.get(&key).filter(|namespace| needs_finalizing(namespace)) else {
            return Outcome::Done;
        };
        if let Some(left) = grace_left(&namespace, (self.clock)()) {
            return Outcome::After(left);
        }
        match self.is_terminating(&namespace).await {
            Ok(true) => {}
            Ok(false) => return Outcome::Done,
            Err(_) => return Outcome::Retry,
        }
        let now = (self.clock)();
        let result = match discover(self.executor.client()).await {
            Ok(discovered) => self.delete_content(&namespace, &discovered).await,
            Err(error) => DeletionResult { discovery_error: Some(error.to_string()), ..DeletionResult::default() },
        };
        self.write_result(&namespace, &result, now).await
    }

    /// Asks the API server, because the name may have been reused, or a restore may have undone the deletion.
    async fn is_terminating(&self, namespace: &Namespace) -> Result<bool, kube::Error> {
        let live = request::get(self.executor.client(), &Target::of(namespace)).await?;
        Ok(live.is_some_and(|live| api::meta::uid(&live) == namespace.uid() && api::meta::is_deleting(&live)))
    }

    async fn write_result(&self, namespace: &Namespace, result: &DeletionResult, now: Timestamp) -> Outcome {
        let plan: Plan = plan(namespace, result, now);
        let done = self.executor.execute(&plan).await;
        if let Some(error) = done.error {
            tracing::debug!(
                namespace = namespace.name(), error = ?error,
                "failed to update terminating namespace; will retry"
            );
            return Outcome::Retry;
        }
        let can_wait_longer =
            self.gc_reports_deletions && result.discovery_error.is_none() && result.delete_error.is_none();
        let wait = resync_delay(namespace, now)
            .clamp(MIN_RESYNC_DELAY, if can_wait_longer { MAX_RESYNC_DELAY_WITH_GC } else { MAX_RESYNC_DELAY });
        if result.is_empty() { Outcome::Done } else { Outcome::After(wait) }
    }

    async fn delete_content(&self, namespace: &Namespace, discovered: &Discovery) -> DeletionResult {
        let mut result =
            DeletionResult { discovery_error: discovery_error(&discovered.errors), ..DeletionResult::default() };
        let wanted = |served: &&ApiResourceInfo| served.namespaced && served.supports(&["list", "delete"]);
        let is_pod = |served: &ApiResourceInfo| served.kind.group.is_empty() && served.kind.plural == "pods";
        let (pods, others): (Vec<&ApiResourceInfo>, Vec<&ApiResourceInfo>) =
            discovered.kinds.values().filter(wanted).partition(|served| is_pod(served));
        let mut failures = self.delete_kinds(namespace, &pods, &mut result).await;
        // Pods are deleted first, so that objects that protect them, such as NetworkPolicies, stay while they run
        // (KEP-5080).
        if failures.is_empty() && result.remaining.is_empty() {
            failures = self.delete_kinds(namespace, &others, &mut result).await;
        }
        result.delete_error = (!failures.is_empty()).then(|| {
            format!("Failed to delete all resource types, {} remaining: {}", failures.len(), failures.join(", "))
        });
        result
    }

    /// Deletes all objects of these kinds, and returns the error messages.
    async fn delete_kinds(
        &self,
        namespace: &Namespace,
        kinds: &[&ApiResourceInfo],
        result: &mut DeletionResult,
    ) -> Vec<String> {
        let mut failures = Vec::new();
        for served in kinds {
            if let Err(error) = self.delete_kind(namespace, served, result).await {
                failures.push(request::error_message(&error));
            }
        }
        failures
    }

    /// Lists before deleting, because most kinds have no objects in a namespace and an empty list costs less than a
    /// deletion.
    async fn delete_kind(
        &self,
        namespace: &Namespace,
        served: &ApiResourceInfo,
        result: &mut DeletionResult,
    ) -> Result<(), kube::Error> {
        let collection =
            Target { kind: served.kind.clone(), namespace: Some(namespace.name().to_owned()), name: String::new() };
        let client = self.executor.client();
        let found = list(client, &collection).await?;
        if found.is_empty() {
            return Ok(());
        }
        // A pass over all kinds can outlast a restore, or this instance's leadership.
        if self.is_terminating(namespace).await? {
            delete_listed_items(client, &collection, found, served.supports(&["deletecollection"])).await?;
        }
        let remaining = list(client, &collection).await?;
        if !remaining.is_empty() {
            result.remaining.insert(discovery::group_resource(&served.kind), remaining.len());
        }
        for finalizer in remaining.into_iter().flat_map(|item| item.metadata.finalizers) {
            *result.finalizers.entry(finalizer).or_default() += 1;
        }
        Ok(())
    }
}

fn discovery_error(errors: &[String]) -> Option<String> {
    let why = format!("unable to retrieve the complete list of server APIs: {}", errors.join(", "));
    (!errors.is_empty()).then(|| format!("Discovery failed for some groups, {} failing: {why}", errors.len()))
}

/// Uses `deletecollection` if `at_once`. Falls back to single deletions if the server rejects it despite discovery.
async fn delete_listed_items(
    client: &Client,
    collection: &Target,
    found: Vec<ListItem>,
    use_delete_collection: bool,
) -> Result<(), kube::Error> {
    if use_delete_collection {
        match delete(client, collection, None).await {
            Err(kube::Error::Api(status)) if matches!(status.code, 404 | 405) => {}
            answer => return answer,
        }
    }
    for item in found {
        match delete(client, &Target { name: item.metadata.name, ..collection.clone() }, item.metadata.uid).await {
            Err(kube::Error::Api(status)) if matches!(status.code, 404 | 409) => {}
            answer => answer?,
        }
    }
    Ok(())
}

async fn delete(client: &Client, target: &Target, uid: Option<String>) -> Result<(), kube::Error> {
    let propagation = Some(Propagation::Background);
    let verb = Verb::Delete { uid, resource_version: None, propagation, grace_period_seconds: None };
    let request = request::build(target, &verb).map_err(kube::Error::HttpError)?;
    client.request::<serde_json::Value>(request).await.map(drop)
}

async fn list(client: &Client, collection: &Target) -> Result<Vec<ListItem>, kube::Error> {
    let request = Request::get(request::path(collection, None))
        .header(http::header::ACCEPT, ACCEPT_METADATA)
        .body(Vec::new())
        .map_err(kube::Error::HttpError)?;
    match client.request::<MetadataList>(request).await {
        Ok(listed) => Ok(listed.items.unwrap_or_default()),
        // The resource was removed after discovery.
        Err(kube::Error::Api(status)) if matches!(status.code, 404 | 405) => Ok(Vec::new()),
        Err(error) => Err(error),
    }
}

/// Returns what is left of the grace period. A deletion time far in the future, from a wrong clock, causes no wait.
fn grace_left(namespace: &Namespace, now: Timestamp) -> Option<Duration> {
    let end = namespace.meta().deletion_timestamp.as_ref()?.0.checked_add(GRACE_PERIOD).ok()?;
    Duration::try_from(end.duration_since(now)).ok().filter(|left| !left.is_zero() && *left <= 2 * GRACE_PERIOD)
}

/// Returns a quarter of the time since the grace period ended.
fn resync_delay(namespace: &Namespace, now: Timestamp) -> Duration {
    let since = namespace.meta().deletion_timestamp.as_ref().map_or(now, |time| time.0);
    let age = Duration::try_from(now.duration_since(since)).unwrap_or_default();
    age.saturating_sub(GRACE_PERIOD) / 4
}

#[cfg(test)]
mod tests {
    use client::kube::client::Body;
    use k8s_openapi::api::core::v1::Pod;
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn contents_stay_for_five_seconds() {
        let namespace = json!({"metadata": {"deletionTimestamp": "1970-01-01T00:01:40Z"}});
        let namespace = serde_json::from_value(namespace).expect("a namespace");
        for (now, left) in [(0, None), (99, Some(6)), (100, Some(5)), (104, Some(1)), (105, None), (200, None)] {
            let now = Timestamp::from_second(now).expect("a time");
            assert_eq!(grace_left(&namespace, now), left.map(Duration::from_secs), "{now}");
        }
    }

    #[test]
    fn groups_that_do_not_answer_are_named() {
        assert_eq!(discovery_error(&[]), None);
        let said = discovery_error(&["a/v1: stale".to_owned()]).expect("a failure");
        assert!(said.ends_with("1 failing: unable to retrieve the complete list of server APIs: a/v1: stale"));
    }

    #[tokio::test]
    async fn a_rejected_deletecollection_falls_back_to_single_deletions() {
        for (of_all, is_done, singly) in [(200_u16, true, 0), (404, true, 1), (405, true, 1), (403, false, 0)] {
            let (sent, paths) = std::sync::mpsc::channel::<String>();
            let service = tower::service_fn(move |request: Request<Body>| {
                let code = if request.uri().path().ends_with("/a") { 200 } else { of_all };
                sent.send(request.uri().path().to_owned()).expect("the test listens");
                let status = json!({"status": "Failure", "code": code}).to_string();
                std::future::ready(http::Response::builder().status(code).body(Body::from(status.into_bytes())))
            });
            let found =
                vec![ListItem { metadata: ItemMeta { name: "a".to_owned(), uid: None, finalizers: Vec::new() } }];
            let done =
                delete_listed_items(&Client::new(service, "default"), &Target::of(&Pod::default()), found, true).await;
            assert_eq!((done.is_ok(), paths.try_iter().count()), (is_done, 1 + singly), "{of_all}");
        }
    }

    /// Returns the requests that empty the namespace with UID `u`, if the API server has this metadata for its name.
    async fn requests(live: Value) -> Vec<String> {
        let (executor, asked) =
            crate::testing::executor(200, json!({"metadata": live, "items": [{"metadata": {"name": "a"}}]}));
        let namespaces = Namespaces {
            executor,
            caches: Informers::default().caches(),
            clock: Arc::new(Timestamp::now),
            gc_reports_deletions: false,
        };
        let verbs = vec!["list".to_owned(), "delete".to_owned()];
        let kinds =
            [("pods.".to_owned(), ApiResourceInfo { kind: controllers::Kind::of::<Pod>(), namespaced: true, verbs })]
                .into();
        let cached = serde_json::from_value(json!({"metadata": {"name": "n", "uid": "u"}})).expect("a namespace");
        namespaces.delete_content(&cached, &Discovery { kinds, ..Discovery::default() }).await;
        asked.try_iter().collect()
    }

    const LIST: &str = "GET /api/v1/namespaces/n/pods";
    const CHECK: &str = "GET /api/v1/namespaces/n";

    #[tokio::test]
    async fn a_kind_without_deletecollection_is_emptied_too() {
        let asked = requests(json!({"uid": "u", "deletionTimestamp": "2026-01-01T00:00:00Z"})).await;
        assert_eq!(asked, [LIST, CHECK, "DELETE /api/v1/namespaces/n/pods/a", LIST]);
    }

    #[tokio::test]
    async fn a_restored_or_recreated_namespace_keeps_its_contents() {
        for live in [json!({"uid": "u"}), json!({"uid": "new", "deletionTimestamp": "2026-01-01T00:00:00Z"})] {
            assert_eq!(requests(live).await, [LIST, CHECK, LIST]);
        }
    }
}
