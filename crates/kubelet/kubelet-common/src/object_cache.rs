//! Caches the ConfigMaps and Secrets that pods reference. Each is read on first use and then watched individually, so
//! that changes reach the pods immediately.

use std::collections::HashMap;
use std::fmt::Debug;
use std::sync::Arc;

use client::{Informer, Key};
use daemon::CancellationToken;
use k8s_openapi::NamespaceResourceScope;
use k8s_openapi::api::core::v1::{ConfigMap, Secret};
use kube::Resource;
use kube::api::Api;
use kube::runtime::watcher;
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use tokio::sync::broadcast;

/// The capacity of the channel of changes. If a receiver lags behind, it refreshes all pods.
const CHANGES_CAPACITY: usize = 256;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Kind {
    ConfigMap,
    Secret,
}

/// The kind, namespace and name of a referenced object.
pub type Reference = (Kind, Key);

trait CachedObject:
    Resource<DynamicType = (), Scope = NamespaceResourceScope> + Clone + DeserializeOwned + Debug + Send + Sync + 'static
{
}
impl CachedObject for ConfigMap {}
impl CachedObject for Secret {}

struct WatchedObject<K> {
    informer: Informer<K>,
    token: CancellationToken,
}

impl<K> Drop for WatchedObject<K> {
    fn drop(&mut self) {
        self.token.cancel();
    }
}

type Table<K> = Arc<Mutex<HashMap<Key, WatchedObject<K>>>>;

/// The cache of ConfigMaps and Secrets. Clones share its contents.
#[derive(Clone)]
pub struct ObjectCache {
    api: Option<kube::Client>,
    config_maps: Table<ConfigMap>,
    secrets: Table<Secret>,
    changes: broadcast::Sender<Reference>,
}

impl ObjectCache {
    pub fn new(api: Option<kube::Client>) -> ObjectCache {
        let (changes, _) = broadcast::channel(CHANGES_CAPACITY);
        ObjectCache { api, config_maps: Arc::default(), secrets: Arc::default(), changes }
    }

    pub fn changes(&self) -> broadcast::Receiver<Reference> {
        self.changes.subscribe()
    }

    /// Returns the ConfigMap, or `None` if it does not exist.
    pub async fn config_map(&self, namespace: &str, name: &str) -> kube::Result<Option<Arc<ConfigMap>>> {
        self.read(&self.config_maps, Kind::ConfigMap, Key::new(namespace, name)).await
    }

    pub async fn secret(&self, namespace: &str, name: &str) -> kube::Result<Option<Arc<Secret>>> {
        self.read(&self.secrets, Kind::Secret, Key::new(namespace, name)).await
    }

    async fn read<K: CachedObject>(&self, table: &Table<K>, kind: Kind, key: Key) -> kube::Result<Option<Arc<K>>> {
        let Some(client) = self.api.as_ref().filter(|_| is_valid_name(&key.name)) else { return Ok(None) };
        let informer = table.lock().get(&key).map(|watched| watched.informer.clone());
        // A synced informer is also trusted if it has no object, because its watch will report the creation.
        if let Some(informer) = informer.filter(Informer::is_synced) {
            return Ok(informer.get(&key));
        }
        let api: Api<K> = Api::namespaced(client.clone(), &key.namespace);
        let object = api.get_opt(&key.name).await?;
        self.watch(table, kind, key, api);
        Ok(object.map(Arc::new))
    }

    fn watch<K: CachedObject>(&self, table: &Table<K>, kind: Kind, key: Key, api: Api<K>) {
        let mut table = table.lock();
        if table.contains_key(&key) {
            return;
        }
        let token = CancellationToken::new();
        let changes = self.changes.clone();
        let changed_key = key.clone();
        let config = watcher::Config::default().fields(&format!("metadata.name={}", key.name));
        let informer = Informer::builder(api, config)
            .on_change(move |_| {
                // It is fine if there is no receiver, because the next read sees the new state.
                let _ = changes.send((kind, changed_key.clone()));
            })
            .start(token.clone());
        table.insert(key, WatchedObject { informer, token });
    }

    /// Stops watching the objects that no pod references any more.
    pub fn retain(&self, used: impl Fn(&Reference) -> bool) {
        self.config_maps.lock().retain(|key, _| used(&(Kind::ConfigMap, key.clone())));
        self.secrets.lock().retain(|key, _| used(&(Kind::Secret, key.clone())));
    }
}

/// Validates an object name from a pod's spec, which would otherwise go into a URL unchecked.
pub fn is_valid_name(text: &str) -> bool {
    api::names::dns_1123_subdomain(text).is_empty()
}

#[cfg(test)]
mod tests {
    use super::*;
    use http::{Request, Response};
    use kube::client::Body;
    use serde_json::json;
    use std::convert::Infallible;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use tokio::sync::oneshot;

    /// A fake API server that has no objects until its watch sends `line`. Counts the direct reads.
    fn server(line: oneshot::Receiver<String>) -> (kube::Client, Arc<AtomicUsize>) {
        let (line, reads) = (Arc::new(Mutex::new(Some(line))), Arc::new(AtomicUsize::new(0)));
        let count = reads.clone();
        let service = tower::service_fn(move |request: Request<Body>| {
            let watch = request.uri().query().is_some_and(|query| query.contains("watch="));
            let direct = request.uri().path().ends_with("/c");
            count.fetch_add(usize::from(direct), Ordering::Relaxed);
            let line = watch.then(|| line.lock().take());
            async move {
                let (status, body) = match line {
                    Some(Some(line)) => (200, line.await.expect("a line")),
                    Some(None) => std::future::pending().await,
                    None if direct => (404, json!({"kind": "Status", "status": "Failure", "code": 404, "reason": "NotFound", "message": "no"}).to_string()),
                    None => (200, json!({"metadata": {"resourceVersion": "1"}, "items": []}).to_string()),
                };
                let response = Response::builder().status(status).body(Body::from(body.into_bytes()));
                Ok::<_, Infallible>(response.expect("a valid response"))
            }
        });
        (kube::Client::new(service, "default"), reads)
    }

    #[tokio::test]
    async fn a_watched_missing_object_is_not_requested_again() {
        let (send, line) = oneshot::channel();
        let (client, reads) = server(line);
        let objects = ObjectCache::new(Some(client));
        let mut changes = objects.changes();
        let key = Key::new("ns", "c");
        assert_eq!(objects.config_map("ns", "c").await.expect("read"), None);
        let informer = objects.config_maps.lock().get(&key).expect("watched").informer.clone();
        informer.synced().await;
        assert_eq!(objects.config_map("ns", "c").await.expect("known"), None);
        assert_eq!(reads.load(Ordering::Relaxed), 1, "only before there was a watch");
        let object = json!({"metadata": {"namespace": "ns", "name": "c", "resourceVersion": "2"}});
        send.send(json!({"type": "ADDED", "object": object}).to_string() + "\n").expect("watched");
        assert_eq!(changes.recv().await.expect("told"), (Kind::ConfigMap, key));
        assert!(objects.config_map("ns", "c").await.expect("known").is_some());
        assert_eq!(reads.load(Ordering::Relaxed), 1);
    }
}
