//! Informers: a local cache of one kind, kept current by a watch, with handlers for changes.
//!
//! Readers never wait for the network. A handler sees every change of the cache, together with the old object. After a
//! watch expires, the informer relists and reports the differences like any other change, including deletions.

mod cached;
#[cfg(test)]
mod packing_tests;
mod pruning;
mod reflector;

use std::collections::{BTreeMap, HashMap, HashSet};
use std::fmt::{self, Debug};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use daemon::CancellationToken;
use futures::{FutureExt as _, Stream, StreamExt, stream};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ListMeta;
use kube::runtime::watcher::{self, Event};
use kube::{Api, Resource};
use packed::Packer;
use parking_lot::{Mutex, RwLock};
use serde::de::DeserializeOwned;
use tokio::sync::{mpsc, oneshot, watch};

use crate::backoff::retry_delay;
pub use cached::Cached;
use cached::Decoder;
use reflector::{Cache, CatchUp, Reflector};
pub use skim::Fields;

/// The metadata that an informer itself needs, for [`Builder::keep_fields`].
pub const IDENTITY: Fields = Fields::Only(&[
    ("namespace", Fields::All),
    ("name", Fields::All),
    ("uid", Fields::All),
    ("resourceVersion", Fields::All),
]);

/// Like [`IDENTITY`], with the labels.
pub const IDENTITY_AND_LABELS: Fields = Fields::Only(&[
    ("namespace", Fields::All),
    ("name", Fields::All),
    ("uid", Fields::All),
    ("resourceVersion", Fields::All),
    ("labels", Fields::All),
]);

/// An informer compresses objects only while it has at least this many.
const MIN_OBJECTS_TO_COMPRESS: usize = 64;

/// Makes [`Informer::wait_for_revision`] ask the server for the current resourceVersion of its own resource.
pub const LATEST_REVISION: u64 = u64::MAX;

/// Returns an endless stream of watch events, with exponential backoff after errors. Any event except `Init` resets the
/// backoff, because `Init` only says that a relist is starting.
pub fn events<K>(api: Api<K>, config: watcher::Config) -> impl Stream<Item = watcher::Result<Event<K>>> + Send
where
    K: Resource + Clone + DeserializeOwned + Debug + Send + 'static,
{
    stream::unfold((watcher::watcher(api, config).boxed(), 0, false), |(mut events, errors, failed)| async move {
        if failed {
            tokio::time::sleep(retry_delay(errors)).await;
        }
        let event = events.next().await?;
        let errors = match &event {
            Err(_) => errors + 1,
            Ok(Event::Init) => errors,
            Ok(_) => 0,
        };
        let failed = event.is_err();
        Some((event, (events, errors, failed)))
    })
}

/// `namespace/name`, or `name` for cluster-scoped objects.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Key {
    pub namespace: String,
    pub name: String,
}

impl Key {
    pub fn new(namespace: &str, name: &str) -> Self {
        Self { namespace: namespace.to_owned(), name: name.to_owned() }
    }

    pub fn of<K: Resource>(object: &K) -> Self {
        let meta = object.meta();
        Self { namespace: meta.namespace.clone().unwrap_or_default(), name: meta.name.clone().unwrap_or_default() }
    }
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.namespace.is_empty() { f.write_str(&self.name) } else { write!(f, "{}/{}", self.namespace, self.name) }
    }
}

/// A change of one object in the cache.
#[derive(Debug)]
pub enum Change<K> {
    Added(Arc<K>),
    Updated { old: Arc<K>, new: Arc<K> },
    Deleted(Arc<K>),
}

impl<K> Change<K> {
    /// Returns the latest known version of the object.
    pub fn object(&self) -> &Arc<K> {
        match self {
            Self::Added(object) | Self::Deleted(object) | Self::Updated { new: object, .. } => object,
        }
    }
}

pub type Handler<K> = Box<dyn Fn(&Change<K>) + Send + Sync>;
type Trim<K> = Arc<dyn Fn(&mut K) + Send + Sync>;
type Objects<K> = BTreeMap<String, HashMap<Box<str>, Cached<K>>>;

/// A handle to the cache. Cheap to clone.
pub struct Informer<K> {
    objects: Arc<RwLock<Objects<K>>>,
    /// Locked from a change of the cache until all handlers have been called.
    handlers: Arc<Mutex<Vec<Handler<K>>>>,
    is_listing: Arc<AtomicBool>,
    synced: watch::Receiver<bool>,
    catch_ups: mpsc::Sender<CatchUp>,
}

impl<K> Clone for Informer<K> {
    fn clone(&self) -> Self {
        let (objects, handlers) = (self.objects.clone(), self.handlers.clone());
        Self {
            objects,
            handlers,
            is_listing: self.is_listing.clone(),
            synced: self.synced.clone(),
            catch_ups: self.catch_ups.clone(),
        }
    }
}

impl<K> Debug for Informer<K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Informer").field("synced", &*self.synced.borrow()).finish_non_exhaustive()
    }
}

/// Configures an informer. Handlers are added before it starts, so that none misses a change.
pub struct Builder<K> {
    api: Api<K>,
    config: watcher::Config,
    handlers: Vec<Handler<K>>,
    trim: Option<Trim<K>>,
    fields: Option<Fields>,
    is_packed: bool,
}

impl<K> Informer<K>
where
    K: Resource + Clone + DeserializeOwned + Debug + Send + Sync + 'static,
{
    pub fn builder(api: Api<K>, config: watcher::Config) -> Builder<K> {
        Builder { api, config, handlers: Vec::new(), trim: None, fields: None, is_packed: false }
    }

    pub fn get(&self, key: &Key) -> Option<Arc<K>> {
        self.find([&key.namespace, &key.name]).map(|cached| cached.get())
    }

    /// Returns a handle to the current version of an object. Unlike an `Arc`, it does not keep the object decoded.
    pub fn cached(&self, object: &K) -> Option<Cached<K>> {
        self.find(cached::namespace_and_name_of(object))
    }

    fn find(&self, [namespace, name]: [&str; 2]) -> Option<Cached<K>> {
        self.objects.read().get(namespace)?.get(name).cloned()
    }

    pub fn list(&self) -> Vec<Arc<K>> {
        let all = Vec::from_iter(self.objects.read().values().flat_map(HashMap::values).cloned());
        all.iter().map(Cached::get).collect()
    }

    pub fn list_in(&self, namespace: &str) -> Vec<Arc<K>> {
        let all = Vec::from_iter(self.objects.read().get(namespace).into_iter().flat_map(HashMap::values).cloned());
        all.iter().map(Cached::get).collect()
    }

    /// Waits until the handlers have processed all changes up to a resourceVersion of this resource, or the informer is
    /// stopped. [`LATEST_REVISION`] includes every write that completed before the call.
    pub async fn wait_for_revision(&self, revision: u64) {
        let (sender, done) = oneshot::channel();
        // The reflector drops the sender both when it has caught up and when it stops.
        drop(self.catch_ups.send((revision, sender)).await);
        drop(done.await);
    }

    pub fn len(&self) -> usize {
        self.objects.read().values().map(HashMap::len).sum()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Calls `read` once the handlers have processed everything in the cache, so that their state matches it. Returns
    /// `None` during a list, when only some objects have been updated.
    pub fn after_handlers<T>(&self, read: impl FnOnce() -> T) -> Option<T> {
        let _handlers = self.handlers.lock();
        (!self.is_listing.load(Ordering::SeqCst)).then(read)
    }

    /// Returns whether changes currently come from a list instead of a watch.
    pub fn is_listing(&self) -> bool {
        self.is_listing.load(Ordering::SeqCst)
    }

    /// Whether the first full list has arrived.
    pub fn is_synced(&self) -> bool {
        *self.synced.borrow()
    }

    /// Waits for the first full list. Returns immediately if the informer has been stopped.
    pub async fn synced(&self) {
        let mut synced = self.synced.clone();
        // An error means that the informer has stopped.
        let _ = synced.wait_for(|synced| *synced).await;
    }
}

impl<K> Builder<K>
where
    K: Resource + Clone + DeserializeOwned + Debug + Send + Sync + 'static,
{
    /// Adds a handler. The informer's task calls it for every change, in order, so it must not block.
    #[must_use]
    pub fn on_change(mut self, handler: impl Fn(&Change<K>) + Send + Sync + 'static) -> Self {
        self.handlers.push(Box::new(handler));
        self
    }

    /// Sets a function that clears unused fields before an object is cached.
    #[must_use]
    pub fn trim(mut self, trim: impl Fn(&mut K) + Send + Sync + 'static) -> Self {
        self.trim = Some(Arc::new(trim));
        self
    }

    /// Removes fields before decoding, which is cheaper than [`Builder::trim`].
    #[must_use]
    pub fn keep_fields(self, fields: Fields) -> Self {
        Self { fields: Some(fields), ..self }
    }

    /// Keeps objects compressed and decodes them on demand. Use it for numerous objects that are rarely all read.
    #[must_use]
    pub fn compressed(self) -> Self {
        Self { fields: self.fields.or(Some(Fields::All)), is_packed: true, ..self }
    }

    /// Runs until the token is cancelled.
    pub fn start(self, token: CancellationToken) -> Informer<K> {
        let ((sender, synced), (catch_ups, requests)) = (watch::channel(false), mpsc::channel(1));
        let handlers = Arc::new(Mutex::new(self.handlers));
        let informer = Informer {
            objects: Arc::default(),
            handlers: handlers.clone(),
            is_listing: Arc::default(),
            synced,
            catch_ups,
        };
        let packing = self.is_packed.then(|| {
            let trim = self.trim.clone();
            let decoder = Arc::new(Decoder::new(Box::new(move |json| {
                trimmed(codec::from_slice(json).expect("this JSON was decoded before it was packed"), trim.as_ref())
            })));
            tokio::spawn(token.clone().run_until_cancelled_owned(decoder.clone().run()).boxed());
            (Packer::default(), decoder)
        });
        let state = InformerStore {
            objects: informer.objects.clone(),
            trim: self.trim,
            fields: self.fields,
            packing,
            ..InformerStore::new(handlers)
        };
        let reflector = Reflector {
            kind: std::any::type_name::<K>(),
            requests: kube::core::Request::new(self.api.resource_url()),
            is_metadata_only: K::metadata_api(),
            client: self.api.into_client(),
            config: self.config,
            cache: Box::new(state),
            is_listing: informer.is_listing.clone(),
            version: None,
            errors: 0,
        };
        reflector.spawn(sender, requests, token);
        informer
    }
}

struct InformerStore<K> {
    objects: Arc<RwLock<Objects<K>>>,
    handlers: Arc<Mutex<Vec<Handler<K>>>>,
    trim: Option<Trim<K>>,
    /// The keys seen in the current list. `None` if the cache was empty when the list began.
    listed: Option<HashSet<Key>>,
    fields: Option<Fields>,
    packing: Option<(Packer, Arc<Decoder<K>>)>,
    count: usize,
}

impl<K: Resource + Clone + DeserializeOwned + Send + Sync> Cache for InformerStore<K> {
    fn begin_list(&mut self) {
        self.handle_event(Event::Init);
    }

    fn add_page(&mut self, json: &str) -> serde_json::Result<ListMeta> {
        if let Some((items, metadata)) = self.fields.and_then(|fields| pruning::prune_list(json, fields)) {
            for item in items {
                self.step_with(Event::InitApply(codec::from_slice(&item)?), Some(&item));
            }
            return Ok(metadata);
        }
        let (items, metadata) = codec::from_list(json)?;
        for object in items {
            self.handle_event(Event::InitApply(object));
        }
        Ok(metadata)
    }

    fn end_list(&mut self) {
        self.handle_event(Event::InitDone);
    }

    fn apply_event(&mut self, json: &str, is_deleted: bool) -> serde_json::Result<Option<String>> {
        // For a malformed line, the decoder tells whether it was cut off.
        let pruned = self.fields.and_then(|fields| pruning::prune_event(json, fields));
        let object: K = pruned.as_deref().map_or_else(|| codec::from_event(json), codec::from_slice)?;
        let version = object.meta().resource_version.clone();
        self.step_with(if is_deleted { Event::Delete(object) } else { Event::Apply(object) }, pruned.as_deref());
        Ok(version)
    }

    fn drop_handlers(&mut self) {
        self.handlers.lock().clear();
    }
}

impl<K: Resource + Clone> InformerStore<K> {
    fn new(handlers: Arc<Mutex<Vec<Handler<K>>>>) -> Self {
        Self { objects: Arc::default(), handlers, trim: None, listed: None, fields: None, packing: None, count: 0 }
    }

    fn handle_event(&mut self, event: Event<K>) {
        self.step_with(event, None);
    }

    /// `json` is the text from which the event's object was decoded.
    fn step_with(&mut self, event: Event<K>, json: Option<&[u8]>) {
        match event {
            Event::Init => self.listed = (self.count > 0).then(HashSet::new),
            Event::InitApply(object) => {
                if let Some(listed) = &mut self.listed {
                    listed.insert(Key::of(&object));
                }
                self.upsert(object, json);
            }
            Event::Apply(object) => self.upsert(object, json),
            Event::Delete(object) => self.remove(&Key::of(&object), Some(object)),
            Event::InitDone => {
                let Some(listed) = self.listed.take() else { return };
                for key in self.keys().into_iter().filter(|key| !listed.contains(key)) {
                    self.remove(&key, None);
                }
            }
        }
    }

    fn keys(&self) -> Vec<Key> {
        let objects = self.objects.read();
        objects.iter().flat_map(|(ns, in_ns)| in_ns.keys().map(move |name| Key::new(ns, name))).collect()
    }

    fn upsert(&mut self, object: K, json: Option<&[u8]>) {
        let key = Key::of(&object);
        let old = self.objects.read().get(&key.namespace).and_then(|objects| objects.get(&*key.name).cloned());
        // A relist returns unchanged objects too. Indexes share the version that is already here.
        if old.as_ref().is_some_and(|old| old.resource_version() == object.meta().resource_version.as_deref()) {
            return;
        }
        let old = old.map(|old| old.peek());
        let object = trimmed(object, self.trim.as_ref());
        let packing = self.packing.as_mut().filter(|_| self.count >= MIN_OBJECTS_TO_COMPRESS);
        let cached = match packing.and_then(|(packer, decoder)| Some((packer.pack(&[], json?)?, decoder))) {
            Some((json, decoder)) => Cached::packed(Arc::new(object), json, decoder),
            // The decoder reserves capacity for four items in every list, and items take hundreds of bytes. A clone has
            // no spare capacity.
            None => Arc::new(codec::clone(&object)).into(),
        };
        self.count += usize::from(old.is_none());
        let (new, handlers) = (cached.peek(), self.handlers.lock());
        self.objects.write().entry(key.namespace).or_default().insert(key.name.into(), cached);
        match old {
            // The object was deleted and recreated with the same name. Handlers must not see that as an update.
            Some(old) if old.meta().uid != new.meta().uid => {
                notify(&handlers, &Change::Deleted(old));
                notify(&handlers, &Change::Added(new));
            }
            Some(old) => notify(&handlers, &Change::Updated { old, new }),
            None => notify(&handlers, &Change::Added(new)),
        }
    }

    fn remove(&mut self, key: &Key, last: Option<K>) {
        let handlers = self.handlers.lock();
        let removed = {
            let mut objects = self.objects.write();
            let Some(in_namespace) = objects.get_mut(&key.namespace) else { return };
            let removed = in_namespace.remove(&*key.name);
            if in_namespace.is_empty() {
                objects.remove(&key.namespace);
            }
            removed
        };
        if let Some(removed) = removed {
            self.count -= 1;
            notify(&handlers, &Change::Deleted(last.map_or_else(|| removed.peek(), Arc::new)));
        }
    }
}

fn trimmed<K>(mut object: K, trim: Option<&Trim<K>>) -> K {
    if let Some(trim) = trim {
        trim(&mut object);
    }
    object
}

fn notify<K>(handlers: &[Handler<K>], change: &Change<K>) {
    handlers.iter().for_each(|handler| handler(change));
}

#[cfg(test)]
mod tests {
    use super::*;
    use k8s_openapi::api::core::v1::ConfigMap;

    fn object(name: &str, version: &str) -> ConfigMap {
        let mut object = ConfigMap::default();
        object.metadata.name = Some(name.into());
        object.metadata.namespace = Some("ns".into());
        object.metadata.resource_version = Some(version.into());
        object
    }

    fn check(events: Vec<Event<ConfigMap>>, expected: &[&str]) {
        let seen = Arc::new(Mutex::new(Vec::new()));
        let log = seen.clone();
        let handler: Handler<ConfigMap> = Box::new(move |change| {
            let word = match change {
                Change::Added(_) => "+",
                Change::Updated { .. } => "~",
                Change::Deleted(_) => "-",
            };
            log.lock().push(format!("{word}{}", Key::of(change.object().as_ref())));
        });
        let mut state = InformerStore::new(Arc::new(Mutex::new(vec![handler])));
        for event in events {
            state.handle_event(event);
        }
        assert_eq!(*seen.lock(), expected);
    }

    /// A kind that is not served must not be requested ten times a second.
    #[tokio::test(start_paused = true)]
    async fn what_always_fails_is_asked_for_less_and_less() {
        let requests = Arc::new(Mutex::new(0));
        let count = requests.clone();
        let service = tower::service_fn(move |_: http::Request<kube::client::Body>| {
            *count.lock() += 1;
            let body = br#"{"kind": "Status", "status": "Failure", "code": 404, "reason": "NotFound"}"#.to_vec();
            let answer = http::Response::builder().status(404).body(kube::client::Body::from(body));
            async move { Ok::<_, std::convert::Infallible>(answer.expect("a valid response")) }
        });
        let api = Api::<ConfigMap>::all(kube::Client::new(service, "default"));
        let mut events = events(api, watcher::Config::default()).boxed();
        let all = async { while events.next().await.is_some() {} };
        assert!(tokio::time::timeout(std::time::Duration::from_secs(60), all).await.is_err(), "it never ends");
        assert!((10..30).contains(&*requests.lock()), "{}", requests.lock());
    }

    #[test]
    fn a_relist_reports_only_differences() {
        check(
            vec![
                Event::Init,
                Event::InitApply(object("a", "1")),
                Event::InitApply(object("b", "1")),
                Event::InitDone,
                Event::Apply(object("a", "2")),
                Event::Init,
                Event::InitApply(object("a", "2")),
                Event::InitApply(object("c", "3")),
                Event::InitDone,
                Event::Delete(object("c", "4")),
            ],
            &["+ns/a", "+ns/b", "~ns/a", "+ns/c", "-ns/b", "-ns/c"],
        );
    }

    #[test]
    fn a_namesake_is_another_object() {
        let told = Arc::new(Mutex::new(Vec::new()));
        let heard = told.clone();
        let handler: Handler<k8s_openapi::api::core::v1::Pod> = Box::new(move |change| {
            heard
                .lock()
                .push((matches!(change, Change::Deleted(_)), change.object().metadata.uid.clone().unwrap_or_default()));
        });
        let mut state = InformerStore::new(Arc::new(Mutex::new(vec![handler])));
        for uid in ["1", "2"] {
            let pod = serde_json::json!({"metadata": {"name": "db-0", "uid": uid, "resourceVersion": uid}});
            state.upsert(serde_json::from_value(pod).expect("a pod"), None);
        }
        assert_eq!(*told.lock(), [(false, "1".into()), (true, "1".into()), (false, "2".to_owned())]);
    }
}
