//! One informer per kind, shared by all controllers.
//!
//! A standby fills the caches only; the handlers hear of what is in them when it takes over. A kind the API server does not serve has an empty cache and
//! never an event; its feed is started once discovery shows it.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use client::informer::Handler;
use client::kube::api::Api;
use client::kube::runtime::watcher;
use client::kube::{Client, Resource};
use client::{Change, Informer, Key};
use controllers::Kind;
use controllers::meta::Meta;
use daemon::CancellationToken;
use k8s_openapi::api::apps::v1::{ControllerRevision, DaemonSet, Deployment, ReplicaSet, StatefulSet};
use k8s_openapi::api::autoscaling::v2::HorizontalPodAutoscaler;
use k8s_openapi::api::batch::v1::{CronJob, Job};
use k8s_openapi::api::certificates::v1::CertificateSigningRequest;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::{
    ConfigMap, Endpoints, Namespace, Node, PersistentVolume, PersistentVolumeClaim, Pod, ReplicationController,
    ResourceQuota, Secret, Service, ServiceAccount,
};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::networking::v1::{IPAddress, ServiceCIDR};
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use k8s_openapi::api::rbac::v1::ClusterRole;
use k8s_openapi::api::resource::v1::{DeviceClass, ResourceClaim, ResourceClaimTemplate, ResourceSlice};
use k8s_openapi::api::scheduling::v1alpha2::PodGroup;
use k8s_openapi::api::storage::v1::{CSIDriver, StorageClass, VolumeAttachment, VolumeAttributesClass};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde::de::DeserializeOwned;

use crate::expectations::{Seen, Written};

/// Other Leases are elections and change all the time.
pub const NODE_LEASES: &str = "kube-node-lease";

/// What every kind here is.
pub trait Object:
    k8s_openapi::Resource
    + k8s_openapi::Metadata<Ty = ObjectMeta>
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
    K: k8s_openapi::Resource
        + k8s_openapi::Metadata<Ty = ObjectMeta>
        + Resource<DynamicType = ()>
        + Clone
        + DeserializeOwned
        + Debug
        + Send
        + Sync
        + 'static
{
}

/// Read access to a kind; empty while the kind is not served.
pub struct Cache<K> {
    inner: Arc<Inner<K>>,
}

struct Inner<K> {
    informer: OnceLock<Informer<K>>,
    /// The highest resourceVersion any event carried.
    newest: Arc<AtomicU64>,
    /// The only name that its objects have.
    name: Option<&'static str>,
}

impl<K> Clone for Cache<K> {
    fn clone(&self) -> Self {
        Self { inner: self.inner.clone() }
    }
}

impl<K: Object> Cache<K> {
    fn new(name: Option<&'static str>) -> Self {
        Self { inner: Arc::new(Inner { informer: OnceLock::new(), newest: Arc::default(), name }) }
    }

    pub fn get(&self, key: &Key) -> Option<Arc<K>> {
        self.inner.informer.get()?.get(key)
    }

    pub fn list(&self) -> Vec<Arc<K>> {
        self.inner.informer.get().map(Informer::list).unwrap_or_default()
    }

    pub fn list_in(&self, namespace: &str) -> Vec<Arc<K>> {
        self.inner.informer.get().map(|informer| informer.list_in(namespace)).unwrap_or_default()
    }

    pub fn is_served(&self) -> bool {
        self.inner.informer.get().is_some()
    }

    /// Up to which it has all changes; `None` in the middle of a list.
    fn version(&self) -> Option<u64> {
        self.inner
            .informer
            .get()
            .map_or(Some(0), |informer| informer.settled(|| self.inner.newest.load(Ordering::Acquire)))
    }
}

fn version<K: Meta>(object: &K) -> u64 {
    object.meta().resource_version.as_deref().and_then(|text| text.parse().ok()).unwrap_or_default()
}

/// Where a kind's changes come from.
pub struct Feed<K> {
    pub cache: Cache<K>,
    handlers: Vec<Handler<K>>,
    api: fn(&Client) -> Api<K>,
    config: watcher::Config,
}

impl<K: Object> Feed<K> {
    fn new() -> Self {
        Self {
            cache: Cache::new(None),
            handlers: Vec::new(),
            api: |client| Api::all(client.clone()),
            config: watcher::Config::default(),
        }
    }

    /// Only objects of this name, in every namespace.
    fn named(name: &'static str) -> Self {
        Self { cache: Cache::new(Some(name)), ..Self::selected(&format!("metadata.name={name}")) }
    }

    fn selected(fields: &str) -> Self {
        Self { config: watcher::Config::default().fields(fields), ..Self::new() }
    }

    pub fn on_change(&mut self, handler: impl Fn(&Change<K>) + Send + Sync + 'static) {
        self.handlers.push(Box::new(handler));
    }
}

/// A feed whose kind is forgotten, so that all can be started alike.
trait Startable: Send + Sync {
    fn kind(&self) -> Kind;
    /// Fills the cache, unless that is being done.
    fn watch(&self, client: &Client, token: &CancellationToken) -> Started;
    /// Of a feed that is watched.
    fn tell_handlers(self: Box<Self>);
}

/// Resolves when the first list has arrived.
pub type Started = std::pin::Pin<Box<dyn Future<Output = ()> + Send>>;

impl<K: Object> Startable for Feed<K> {
    fn kind(&self) -> Kind {
        Kind::of::<K>()
    }

    fn watch(&self, client: &Client, token: &CancellationToken) -> Started {
        let informer = self.cache.inner.informer.get_or_init(|| {
            let builder = Informer::builder((self.api)(client), self.config.clone()).trim(|object: &mut K| {
                <K as k8s_openapi::Metadata>::metadata_mut(object).managed_fields = None;
            });
            let newest = self.cache.inner.newest.clone();
            let note = move |change: &Change<K>| {
                newest.fetch_max(version(change.object().as_ref()), Ordering::AcqRel);
            };
            builder.on_change(note).start(token.clone())
        });
        let informer = informer.clone();
        Box::pin(async move { informer.synced().await })
    }

    fn tell_handlers(self: Box<Self>) {
        self.cache.inner.informer.get().expect("it is watched").follow(self.handlers);
    }
}

/// How far each cache has come, by its name.
pub type Versions = BTreeMap<String, Option<u64>>;

macro_rules! informers {
    ($($field:ident: $kind:ty = $feed:expr,)*) => {
        /// The feeds, before they start.
        pub struct Informers {
            $(pub $field: Feed<$kind>,)*
        }

        /// The caches, for whoever reads.
        #[derive(Clone)]
        pub struct Caches {
            $(pub $field: Cache<$kind>,)*
        }

        impl Default for Informers {
            fn default() -> Self {
                Self { $($field: $feed,)* }
            }
        }

        impl Informers {
            pub fn caches(&self) -> Caches {
                Caches { $($field: self.$field.cache.clone(),)* }
            }

            pub fn into_pending(self) -> Pending {
                Pending { feeds: vec![$(Box::new(self.$field) as Box<dyn Startable>,)*] }
            }
        }

        impl Caches {
            pub fn versions(&self) -> Versions {
                [$((stringify!($field).to_owned(), self.$field.version()),)*].into()
            }

            /// Whether plans would see a write. So they do where there is no cache.
            pub fn show(&self, write: &Written) -> bool {
                let kind = &write.kind;
                $(if kind.kind == <$kind as k8s_openapi::Resource>::KIND
                    && kind.group == <$kind as k8s_openapi::Resource>::GROUP
                    && let Some(is_visible) = look(&self.$field, write)
                {
                    return is_visible;
                })*
                true
            }
        }
    };
}

informers! {
    pods: Pod = Feed::new(),
    nodes: Node = Feed::new(),
    namespaces: Namespace = Feed::new(),
    services: Service = Feed::new(),
    endpoints: Endpoints = Feed::new(),
    endpoint_slices: EndpointSlice = Feed::new(),
    deployments: Deployment = Feed::new(),
    replica_sets: ReplicaSet = Feed::new(),
    replication_controllers: ReplicationController = Feed::new(),
    daemon_sets: DaemonSet = Feed::new(),
    stateful_sets: StatefulSet = Feed::new(),
    controller_revisions: ControllerRevision = Feed::new(),
    jobs: Job = Feed::new(),
    cron_jobs: CronJob = Feed::new(),
    service_accounts: ServiceAccount = Feed::new(),
    token_secrets: Secret = Feed::selected(&format!("type={}", controllers::service_account_token::SECRET_TYPE)),
    config_maps: ConfigMap = Feed::named(controllers::service_account::ROOT_CA),
    cluster_infos: ConfigMap = Feed::named(controllers::bootstrap_token::CLUSTER_INFO),
    bootstrap_tokens: Secret = Feed {
        api: |client| Api::namespaced(client.clone(), "kube-system"),
        ..Feed::selected(&format!("type={}", controllers::bootstrap_token::SECRET_TYPE))
    },
    leases: Lease = Feed { api: |client| Api::namespaced(client.clone(), NODE_LEASES), ..Feed::new() },
    claims: PersistentVolumeClaim = Feed::new(),
    device_claims: ResourceClaim = Feed::new(),
    device_classes: DeviceClass = Feed::new(),
    claim_templates: ResourceClaimTemplate = Feed::new(),
    resource_slices: ResourceSlice = Feed::new(),
    volumes: PersistentVolume = Feed::new(),
    attachments: VolumeAttachment = Feed::new(),
    drivers: CSIDriver = Feed::new(),
    storage_classes: StorageClass = Feed::new(),
    attributes_classes: VolumeAttributesClass = Feed::new(),
    pod_groups: PodGroup = Feed::new(),
    budgets: PodDisruptionBudget = Feed::new(),
    autoscalers: HorizontalPodAutoscaler = Feed::new(),
    signing_requests: CertificateSigningRequest = Feed::new(),
    resource_quotas: ResourceQuota = Feed::new(),
    cluster_roles: ClusterRole = Feed::new(),
    service_cidrs: ServiceCIDR = Feed::new(),
    ip_addresses: IPAddress = Feed::new(),
}

fn look<K: Object>(cache: &Cache<K>, write: &Written) -> Option<bool> {
    let informer = cache.inner.informer.get().filter(|_| cache.inner.name.is_none_or(|name| name == write.key.name))?;
    let seen =
        |object: Arc<K>| Seen { uid: object.uid().to_owned(), version: version(&*object), deleting: object.deleting() };
    let is_visible =
        || write.is_visible(cache.get(&write.key).map(seen).as_ref(), cache.inner.newest.load(Ordering::Acquire));
    // Plans read indexes, which are a moment behind the cache; and a list is not in the order of versions.
    Some(informer.settled(is_visible).unwrap_or(false))
}

/// Feeds whose kinds have not been seen in discovery yet.
pub struct Pending {
    feeds: Vec<Box<dyn Startable>>,
}

impl Pending {
    /// Fills the caches of the kinds that are served.
    pub fn watch_served(
        &self,
        served: impl Fn(&Kind) -> bool,
        client: &Client,
        token: &CancellationToken,
    ) -> Vec<Started> {
        self.feeds.iter().filter(|feed| served(&feed.kind())).map(|feed| feed.watch(client, token)).collect()
    }

    /// The same, and their handlers hear of it.
    pub fn start_served(&mut self, served: impl Fn(&Kind) -> bool, client: &Client, token: &CancellationToken) {
        for feed in self.feeds.extract_if(.., |feed| served(&feed.kind())) {
            drop(feed.watch(client, token));
            feed.tell_handlers();
        }
    }

    pub fn groups(&self) -> Vec<String> {
        self.feeds.iter().map(|feed| feed.kind().group.into_owned()).collect()
    }

    pub fn kinds(&self) -> Vec<String> {
        self.feeds.iter().map(|feed| feed.kind().plural.into_owned()).collect()
    }
}
