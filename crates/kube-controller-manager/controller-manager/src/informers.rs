//! One informer per kind, shared by all controllers.
//!
//! A kind that the API server does not serve has an empty cache and no events. Its informer starts once discovery lists
//! the kind.

use std::fmt::Debug;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use api::workloads::PodGroup;
use client::informer::{Cached, Fields, Handler};
use client::kube::api::{Api, ListParams};
use client::kube::runtime::watcher;
use client::kube::{Client, Resource};
use client::{Change, Informer, Key};
use controllers::Kind;
use controllers::meta::Meta;
use daemon::CancellationToken;
use features::{Features, Gate};
use futures::future::{FutureExt as _, join_all};
use k8s_openapi::api::apps::v1::{ControllerRevision, DaemonSet, Deployment, ReplicaSet, StatefulSet};
use k8s_openapi::api::autoscaling::v2::HorizontalPodAutoscaler;
use k8s_openapi::api::batch::v1::{CronJob, Job};
use k8s_openapi::api::certificates::v1::CertificateSigningRequest;
use k8s_openapi::api::certificates::v1::ClusterTrustBundle;
use k8s_openapi::api::certificates::v1::PodCertificateRequest;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::{
    ConfigMap, Endpoints, Namespace, Node, PersistentVolume, PersistentVolumeClaim, Pod, ReplicationController,
    ResourceQuota, Secret, Service, ServiceAccount,
};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::networking::v1::{IPAddress, ServiceCIDR};
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use k8s_openapi::api::rbac::v1::ClusterRole;
use k8s_openapi::api::resource::v1::DeviceTaintRule;
use k8s_openapi::api::resource::v1::{DeviceClass, ResourceClaim, ResourceClaimTemplate, ResourceSlice};
use k8s_openapi::api::storage::v1::{CSIDriver, StorageClass, VolumeAttachment, VolumeAttributesClass};
use k8s_openapi::api::storagemigration::v1::StorageVersionMigration;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde::de::DeserializeOwned;

use crate::expectations::{AcceptedWrite, CachedVersion};

/// The only namespace whose Leases are cached. Others are used for leader election, and change constantly.
pub const NODE_LEASES: &str = "kube-node-lease";

/// Kinds that are watched only while their gate is on. No controller waits for them, because the API server may stop
/// serving them, so their caches can be behind after a failover.
const GATED: &[(&str, Gate)] = &[
    ("ClusterTrustBundle", Gate::ClusterTrustBundle),
    ("DeviceTaintRule", Gate::DRADeviceTaintRules),
    ("PodCertificateRequest", Gate::PodCertificateRequest),
    ("StorageVersionMigration", Gate::StorageVersionMigrator),
];

const METADATA: (&str, Fields) = ("metadata", Fields::Except(&[("managedFields", Fields::None)]));

/// Skips the decoding of the largest fields that [`controllers::pods::trim`] removes.
const POD_FIELDS: Fields = {
    use Fields::{All, Except, None, Only};
    const CONTAINER_FIELDS: Fields = Only(&[("name", All), ("ports", All), ("resources", All), ("restartPolicy", All)]);
    const VOLUME_FIELDS: Fields = Except(&[("configMap", None), ("projected", None), ("secret", None)]);
    // Container IDs are random and do not compress, so they would take much of a cached pod's memory.
    const STATUS_FIELDS: Fields =
        Except(&[("containerID", None), ("image", None), ("imageID", None), ("user", None), ("volumeMounts", None)]);
    Except(&[
        METADATA,
        (
            "spec",
            Except(&[
                ("containers", CONTAINER_FIELDS),
                ("initContainers", CONTAINER_FIELDS),
                ("volumes", VOLUME_FIELDS),
            ]),
        ),
        ("status", Except(&[("containerStatuses", STATUS_FIELDS), ("initContainerStatuses", STATUS_FIELDS)])),
    ])
};

/// The trait bounds of a cached kind.
pub trait Object:
    k8s_openapi::Metadata<Ty = ObjectMeta>
    + Resource<DynamicType = ()>
    + Clone
    + DeserializeOwned
    + Debug
    + Send
    + Sync
    + 'static
{
}

impl<K> Object for K where
    K: k8s_openapi::Metadata<Ty = ObjectMeta>
        + Resource<DynamicType = ()>
        + Clone
        + DeserializeOwned
        + Debug
        + Send
        + Sync
        + 'static
{
}

/// Read access to the cache of one kind. It is empty while the kind is not served.
pub struct Cache<K> {
    inner: Arc<CacheState<K>>,
}

struct CacheState<K> {
    informer: OnceLock<Informer<K>>,
    /// The API and the stop token of the informer.
    source: OnceLock<(Api<K>, CancellationToken)>,
    /// The highest resourceVersion of any event so far.
    newest: AtomicU64,
    /// The object name to which the informer is restricted, if any.
    name: Option<&'static str>,
}

impl<K> Clone for Cache<K> {
    fn clone(&self) -> Self {
        Self { inner: self.inner.clone() }
    }
}

impl<K: Object> Cache<K> {
    fn new(name: Option<&'static str>) -> Self {
        Self {
            inner: Arc::new(CacheState {
                informer: OnceLock::new(),
                source: OnceLock::new(),
                newest: AtomicU64::new(0),
                name,
            }),
        }
    }

    pub fn get(&self, key: &Key) -> Option<Arc<K>> {
        self.inner.informer.get()?.get(key)
    }

    /// Returns a handle for an index. Call it from a handler, with the new object of the change.
    pub fn index_handle(&self, object: &Arc<K>) -> Cached<K> {
        self.inner.informer.get().and_then(|informer| informer.cached(object)).unwrap_or_else(|| object.clone().into())
    }

    pub fn list(&self) -> Vec<Arc<K>> {
        self.inner.informer.get().map(Informer::list).unwrap_or_default()
    }

    pub fn list_in(&self, namespace: &str) -> Vec<Arc<K>> {
        self.inner.informer.get().map(|informer| informer.list_in(namespace)).unwrap_or_default()
    }

    pub fn count(&self) -> usize {
        self.inner.informer.get().map_or(0, Informer::len)
    }

    pub fn is_listing(&self) -> bool {
        self.inner.informer.get().is_some_and(Informer::is_listing)
    }

    pub fn is_served(&self) -> bool {
        self.inner.informer.get().is_some()
    }

    pub async fn catch_up(&self, revision: u64) {
        if let Some(informer) = self.inner.informer.get() {
            informer.wait_for_revision(revision).await;
        }
    }

    /// Sends a list request and, if the server answers within `tolerance`, brings the cache up to date.
    ///
    /// Catching up stops the watch until a list succeeds, so on an overloaded server it would freeze the cache.
    pub async fn refresh_if_responsive(&self, tolerance: Duration) {
        /// Longer than the API server's default `--request-timeout`.
        const TIMEOUT: Duration = Duration::from_secs(70);
        const RETRY: Duration = Duration::from_secs(1);
        let Some((api, token)) = self.inner.source.get() else { return };
        let (started, one) = (tokio::time::Instant::now(), ListParams::default().limit(1));
        let answered = async {
            while !matches!(tokio::time::timeout(TIMEOUT, api.list(&one)).await, Ok(Ok(_))) {
                tokio::time::sleep(RETRY).await;
            }
        };
        token.run_until_cancelled(answered).await;
        if started.elapsed() <= tolerance {
            self.catch_up(client::informer::LATEST_REVISION).await;
        }
    }
}

fn version<K: Meta>(object: &K) -> u64 {
    object.meta().resource_version.as_deref().and_then(|text| text.parse().ok()).unwrap_or_default()
}

/// An informer that has not started yet: its configuration, event handlers and cache.
pub struct Source<K> {
    pub cache: Cache<K>,
    handlers: Vec<Handler<K>>,
    api: fn(&Client) -> Api<K>,
    config: watcher::Config,
    /// Removes the fields that no controller reads.
    trim: fn(&mut K),
    fields: Fields,
    is_packed: bool,
}

impl<K: Object> Source<K> {
    fn new() -> Self {
        Self {
            cache: Cache::new(None),
            handlers: Vec::new(),
            api: |client| Api::all(client.clone()),
            config: watcher::Config::default(),
            trim: |_| {},
            fields: Fields::Except(&[METADATA]),
            is_packed: false,
        }
    }

    /// Stores objects compressed, for numerous, large ones. Listing them decodes them, so controllers should use an
    /// index instead.
    fn packed() -> Self {
        Self { is_packed: true, ..Self::new() }
    }

    /// Watches only the objects with this name, in all namespaces.
    fn named(name: &'static str) -> Self {
        Self { cache: Cache::new(Some(name)), ..Self::selected(&format!("metadata.name={name}")) }
    }

    fn selected(fields: &str) -> Self {
        Self { config: watcher::Config::default().fields(fields), ..Self::new() }
    }

    pub fn on_change(&mut self, handler: impl Fn(&Change<K>) + Send + Sync + 'static) {
        self.handlers.push(Box::new(handler));
    }

    #[cfg(test)]
    pub fn dispatch(&self, change: &Change<K>) {
        self.handlers.iter().for_each(|handler| handler(change));
    }
}

/// A type-erased [`Source`].
trait StartInformer: Send + Sync {
    fn kind(&self) -> Kind;
    fn start(self: Box<Self>, client: &Client, token: &CancellationToken);
}

impl<K: Object> StartInformer for Source<K> {
    fn kind(&self) -> Kind {
        Kind::of::<K>()
    }

    fn start(self: Box<Self>, client: &Client, token: &CancellationToken) {
        let Self { cache, handlers, api, config, trim, fields, is_packed } = *self;
        let builder = Informer::builder(api(client), config).keep_fields(fields).trim(move |object: &mut K| {
            let managers = &mut <K as k8s_openapi::Metadata>::metadata_mut(object).managed_fields;
            let of_service = managers.take().filter(|_| <K as k8s_openapi::Resource>::KIND == "Service");
            *managers = of_service.and_then(controllers::balancer::external::ingress_manager);
            trim(object);
        });
        let builder = if is_packed { builder.compressed() } else { builder };
        cache.inner.source.get_or_init(|| (api(client), token.clone()));
        let handler_cache = cache.clone();
        let dispatch = move |change: &Change<K>| {
            // Handlers read the cache, so wait for its informer, which is stored only after it has started.
            handler_cache.inner.informer.wait();
            handler_cache.inner.newest.fetch_max(version(change.object().as_ref()), Ordering::AcqRel);
            handlers.iter().for_each(|handler| handler(change));
        };
        cache.inner.informer.get_or_init(|| builder.on_change(dispatch).start(token.clone()));
    }
}

macro_rules! informers {
    ($($field:ident: $kind:ty = $source:expr,)*) => {
        /// All informers, before they start.
        pub struct Informers {
            $(pub $field: Source<$kind>,)*
        }

        /// Read access to all informer caches.
        #[derive(Clone)]
        pub struct Caches {
            $(pub $field: Cache<$kind>,)*
        }

        impl Default for Informers {
            fn default() -> Self {
                Self { $($field: $source,)* }
            }
        }

        impl Informers {
            pub fn caches(&self) -> Caches {
                Caches { $($field: self.$field.cache.clone(),)* }
            }

            pub fn into_pending(self) -> PendingInformers {
                PendingInformers { sources: vec![$(Box::new(self.$field) as Box<dyn StartInformer>,)*] }
            }
        }

        impl Caches {
            /// Waits until all but the Secret and gated caches are listed. `revision` is 0, or
            /// [`client::informer::LATEST`] to include all completed writes. Other revisions are not comparable between
            /// resources in different stores.
            pub async fn catch_up(&self, revision: u64) {
                self.catch_up_kinds(revision, |kind| kind != "Secret" && GATED.iter().all(|gated| gated.0 != kind)).await;
            }

            /// Like [`Self::catch_up`], for the Secret caches.
            pub async fn catch_up_secrets(&self, revision: u64) {
                self.catch_up_kinds(revision, |kind| kind == "Secret").await;
            }

            async fn catch_up_kinds(&self, revision: u64, is_wanted: fn(&str) -> bool) {
                let all = [$((<$kind as k8s_openapi::Resource>::KIND, self.$field.catch_up(revision).boxed()),)*];
                let wanted: Vec<_> = all.into_iter().filter(|(kind, _)| is_wanted(kind)).map(|(_, wait)| wait).collect();
                join_all(wanted).await;
            }

            /// Whether a write is visible in the caches. True for a kind that is not cached.
            pub fn has_observed(&self, write: &AcceptedWrite) -> bool {
                let kind = &write.kind;
                $(if kind.kind == <$kind as k8s_openapi::Resource>::KIND
                    && kind.group == <$kind as k8s_openapi::Resource>::GROUP
                    && let Some(is_visible) = is_write_visible(&self.$field, write)
                {
                    return is_visible;
                })*
                true
            }
        }
    };
}

informers! {
    pods: Pod = Source { trim: controllers::pods::trim, fields: POD_FIELDS, ..Source::packed() },
    nodes: Node = Source::new(),
    namespaces: Namespace = Source::new(),
    services: Service = Source { fields: Fields::All, ..Source::new() },
    endpoints: Endpoints = Source::packed(),
    endpoint_slices: EndpointSlice = Source::new(),
    deployments: Deployment = Source::packed(),
    replica_sets: ReplicaSet = Source::packed(),
    replication_controllers: ReplicationController = Source::new(),
    daemon_sets: DaemonSet = Source::new(),
    stateful_sets: StatefulSet = Source::new(),
    controller_revisions: ControllerRevision = Source::new(),
    jobs: Job = Source::new(),
    cron_jobs: CronJob = Source::new(),
    service_accounts: ServiceAccount = Source::new(),
    token_secrets: Secret = Source::selected(&format!("type={}", controllers::service_account_token::SECRET_TYPE)),
    config_maps: ConfigMap = Source::named(controllers::service_account::ROOT_CA),
    cluster_infos: ConfigMap = Source::named(controllers::bootstrap_token::CLUSTER_INFO),
    token_tracking: ConfigMap = Source {
        api: |client| Api::namespaced(client.clone(), "kube-system"),
        ..Source::named(controllers::legacy_token::TRACKING_MAP)
    },
    bootstrap_tokens: Secret = Source {
        api: |client| Api::namespaced(client.clone(), "kube-system"),
        ..Source::selected(&format!("type={}", controllers::bootstrap_token::SECRET_TYPE))
    },
    leases: Lease = Source { api: |client| Api::namespaced(client.clone(), NODE_LEASES), ..Source::new() },
    claims: PersistentVolumeClaim = Source::new(),
    device_claims: ResourceClaim = Source::new(),
    device_classes: DeviceClass = Source::new(),
    claim_templates: ResourceClaimTemplate = Source::new(),
    resource_slices: ResourceSlice = Source::new(),
    taint_rules: DeviceTaintRule = Source::new(),
    migrations: StorageVersionMigration = Source::new(),
    volumes: PersistentVolume = Source::new(),
    attachments: VolumeAttachment = Source::new(),
    drivers: CSIDriver = Source::new(),
    storage_classes: StorageClass = Source::new(),
    attributes_classes: VolumeAttributesClass = Source::new(),
    pod_groups: PodGroup = Source::new(),
    budgets: PodDisruptionBudget = Source::new(),
    autoscalers: HorizontalPodAutoscaler = Source::new(),
    signing_requests: CertificateSigningRequest = Source::new(),
    trust_bundles: ClusterTrustBundle = Source::selected(&format!("spec.signerName={}", controllers::pod_certificates::SERVING_SIGNER)),
    certificate_requests: PodCertificateRequest = Source { fields: Fields::Only(&[METADATA]), ..Source::new() },
    resource_quotas: ResourceQuota = Source::new(),
    cluster_roles: ClusterRole = Source::new(),
    service_cidrs: ServiceCIDR = Source::new(),
    ip_addresses: IPAddress = Source::new(),
}

fn is_write_visible<K: Object>(cache: &Cache<K>, write: &AcceptedWrite) -> Option<bool> {
    let informer = cache.inner.informer.get().filter(|_| cache.inner.name.is_none_or(|name| name == write.key.name))?;
    let seen = |object: Arc<K>| CachedVersion {
        uid: object.uid().to_owned(),
        version: version(&*object),
        deleting: object.deleting(),
    };
    let is_visible =
        || write.is_visible(cache.get(&write.key).map(seen).as_ref(), cache.inner.newest.load(Ordering::Acquire));
    // Wait until the informer is idle: indexes lag behind the cache, and a list is not ordered by resourceVersion.
    Some(informer.after_handlers(is_visible).unwrap_or(false))
}

/// The informers whose kinds have not appeared in discovery yet.
pub struct PendingInformers {
    sources: Vec<Box<dyn StartInformer>>,
}

impl PendingInformers {
    /// Drops the informers of kinds whose feature gate is off.
    pub fn enabled_by(mut self, features: Features) -> Self {
        self.sources
            .retain(|source| GATED.iter().all(|&(kind, gate)| source.kind().kind != kind || features.is_on(gate)));
        self
    }

    /// Starts the informers of the kinds that are served.
    pub fn start_served(&mut self, served: impl Fn(&Kind) -> bool, client: &Client, token: &CancellationToken) {
        for source in self.sources.extract_if(.., |source| served(&source.kind())) {
            source.start(client, token);
        }
    }

    pub fn groups(&self) -> Vec<String> {
        self.sources.iter().map(|source| source.kind().group.into_owned()).collect()
    }

    pub fn kinds(&self) -> Vec<String> {
        self.sources.iter().map(|source| source.kind().plural.into_owned()).collect()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_gated_kind_is_watched_only_with_its_gate() {
        let has_rules = |features| {
            Informers::default().into_pending().enabled_by(features).kinds().contains(&"devicetaintrules".to_owned())
        };
        assert!(!has_rules(Features::DEFAULT) && has_rules(Features::DEFAULT.with(Gate::DRADeviceTaintRules, true)));
    }

    #[tokio::test]
    async fn pruning_a_pod_removes_only_what_trimming_does() {
        let container = json!({"name": "a", "image": "i", "ports": [{"containerPort": 1}], "restartPolicy": "Always",
            "resources": {"limits": {"cpu": "1"}}, "securityContext": {}});
        let status =
            json!({"name": "a", "image": "i", "imageID": "d", "containerID": "c", "user": {}, "restartCount": 2});
        let pod = json!({"metadata": {"name": "p"}, "spec": {"containers": [container]},
            "status": {"containerStatuses": [status]}});
        let mut list = Some(json!({"metadata": {"resourceVersion": "1"}, "items": [pod]}).to_string());
        let service = tower::service_fn(move |_: http::Request<client::kube::client::Body>| {
            std::future::ready(list.take().map(http::Response::new).ok_or("no watch"))
        });
        let source = Informers::default().pods;
        let cache = source.cache.clone();
        Box::new(source).start(&Client::new(service, "default"), &CancellationToken::new());
        cache.catch_up(0).await;
        let mut expected: Pod = serde_json::from_value(pod).expect("a pod");
        controllers::pods::trim(&mut expected);
        assert_eq!(cache.list(), [Arc::new(expected)]);
    }

    #[tokio::test(start_paused = true)]
    async fn the_watch_keeps_running_while_lists_fail() {
        let mut list = Some(json!({"metadata": {"resourceVersion": "1"}, "items": []}));
        let event = json!({"type": "ADDED", "object": {"metadata": {"name": "a", "resourceVersion": "2"}}});
        let service = tower::service_fn(move |request: http::Request<client::kube::client::Body>| {
            let body = if request.uri().to_string().contains("watch=true") { Some(event.clone()) } else { list.take() };
            async move {
                tokio::time::sleep(Duration::from_secs(10)).await;
                body.map(|body| http::Response::new(format!("{body}\n"))).ok_or("overloaded")
            }
        });
        let source = Informers::default().leases;
        let cache = source.cache.clone();
        Box::new(source).start(&Client::new(service, "default"), &CancellationToken::new());
        cache.catch_up(0).await;
        let check = cache.refresh_if_responsive(Duration::from_secs(5));
        assert!(tokio::time::timeout(Duration::from_secs(60), check).await.is_err());
        assert_eq!(cache.count(), 1);
    }
}
