//! Object counts per namespace, for ResourceQuotas that limit only the number of objects of a resource.
//!
//! A metadata-only watch starts when a quota first needs the count, and runs as long as the resource is served.

use std::collections::HashMap;
use std::sync::{Arc, OnceLock};

use client::kube::Client;
use client::kube::api::DynamicObject;
use client::kube::core::PartialObjectMeta;
use client::kube::runtime::watcher;
use client::{Change, Informer};
use controllers::Kind;
use daemon::CancellationToken;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::discovery::Discovery;
use crate::request;

type Meta = PartialObjectMeta<DynamicObject>;
/// Called with a resource and the namespace in which its count may have dropped. An empty namespace means all.
type CountDropHandler = Box<dyn Fn(&str, &str) + Send + Sync>;

pub struct ObjectCounts {
    client: Client,
    token: CancellationToken,
    /// Notified when a quota needs a resource that is not in discovery.
    rediscover: Arc<Notify>,
    handler: OnceLock<CountDropHandler>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    served: HashMap<String, Kind>,
    /// The watches by resource, or `None` while the resource is not served.
    requested: HashMap<String, Option<CountWatch>>,
}

struct CountWatch {
    kind: Kind,
    informer: Informer<Meta>,
    token: CancellationToken,
}

impl ObjectCounts {
    pub fn new(client: Client, rediscover: Arc<Notify>, token: CancellationToken) -> Self {
        Self { client, token, rediscover, handler: OnceLock::new(), state: Mutex::default() }
    }

    /// Sets the handler. Call it only once.
    pub fn on_count_drop(&self, handler: impl Fn(&str, &str) + Send + Sync + 'static) {
        if self.handler.set(Box::new(handler)).is_err() {
            tracing::error!("internal error: ResourceQuota object count handler registered twice");
        }
    }

    /// Returns `None` until the objects have been listed. The handler is called at that point.
    pub fn count(self: &Arc<Self>, resource: &str, namespace: &str) -> Option<usize> {
        let mut state = self.state.lock();
        if let Some(watched) = state.requested.get(resource) {
            let informer = &watched.as_ref()?.informer;
            return informer.is_synced().then(|| informer.list_in(namespace).len());
        }
        let watched = state.served.get(resource).map(|kind| self.watch(resource, kind));
        if watched.is_none() {
            self.rediscover.notify_one();
        }
        state.requested.insert(resource.to_owned(), watched);
        None
    }

    /// Starts and stops watches according to a discovery result.
    pub fn apply_discovery(self: &Arc<Self>, discovered: &Discovery) {
        let namespaced =
            discovered.kinds.values().filter(|served| served.namespaced && served.supports(&["list", "watch"]));
        let mut state = self.state.lock();
        state.served = namespaced.map(|served| (resource_name(&served.kind), served.kind.clone())).collect();
        let State { served, requested } = &mut *state;
        for (resource, watched) in requested {
            match (served.get(resource), &watched) {
                (Some(kind), None) => *watched = Some(self.watch(resource, kind)),
                (Some(kind), Some(old)) if old.kind != *kind => {
                    old.token.cancel();
                    *watched = Some(self.watch(resource, kind));
                }
                // Keep the watch after a discovery error, which may be temporary.
                (None, Some(gone)) if discovered.errors.is_empty() => {
                    gone.token.cancel();
                    *watched = None;
                }
                _ => {}
            }
        }
    }

    fn watch(self: &Arc<Self>, resource: &str, kind: &Kind) -> CountWatch {
        let token = self.token.child_token();
        let (this, name) = (self.clone(), resource.to_owned());
        let informer = Informer::builder(request::all_namespaces_api(&self.client, kind), watcher::Config::default())
            .trim(|object: &mut Meta| {
                let ObjectMeta { name, namespace, resource_version, .. } = std::mem::take(&mut object.metadata);
                object.metadata = ObjectMeta { name, namespace, resource_version, ..ObjectMeta::default() };
            })
            .on_change(move |change| {
                if let Change::Deleted(object) = change {
                    this.notify(&name, object.metadata.namespace.as_deref().unwrap_or_default());
                }
            })
            .start(token.clone());
        let (this, name, listed) = (self.clone(), resource.to_owned(), informer.clone());
        tokio::spawn(async move {
            listed.synced().await;
            this.notify(&name, "");
        });
        CountWatch { kind: kind.clone(), informer, token }
    }

    fn notify(&self, resource: &str, namespace: &str) {
        if let Some(handler) = self.handler.get() {
            handler(resource, namespace);
        }
    }
}

/// Returns the resource name as quotas write it: `secrets`, `deployments.apps`.
fn resource_name(kind: &Kind) -> String {
    if kind.group.is_empty() { kind.plural.to_string() } else { format!("{}.{}", kind.plural, kind.group) }
}
