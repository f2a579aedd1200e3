//! Holds an informer's objects as compressed JSON, and decoded only while they are in use.

use std::collections::VecDeque;
use std::hash::{Hash, Hasher};
use std::sync::{Arc, Weak};
use std::time::Duration;

use kube::Resource;
use packed::Packed;
use parking_lot::Mutex;
use tokio::sync::Notify;

/// This many of the last received objects stay decoded, because controllers are about to read them.
const RECENT_OBJECTS_KEPT: usize = 256;
/// An object that was read stays decoded for one to two of these periods.
const SWEEP_PERIOD: Duration = Duration::from_secs(5);

/// The limit of objects that stay decoded. Further ones are decoded for every read, because evicting older ones would
/// make repeated scans miss every time.
const MAX_DECODED_OBJECTS: usize = 12_000;

/// One version of an object in an informer. Handles are equal if they have the same namespace and name.
pub struct Cached<K>(Representation<K>);

enum Representation<K> {
    Decoded(Arc<K>),
    Packed(Arc<CompressedObject<K>>),
}

struct CompressedObject<K> {
    namespace: Box<str>,
    name: Box<str>,
    version: Option<Box<str>>,
    json: Packed,
    state: Mutex<DecodedState<K>>,
    decoder: Arc<Decoder<K>>,
}

/// An object starts as `Received`. Any read makes it `Read`, and each sweep moves it one step toward `Released`.
enum DecodedState<K> {
    Received(Arc<K>),
    Read(Arc<K>),
    Unread(Arc<K>),
    Released,
}

type Decode<K> = Box<dyn Fn(&[u8]) -> K + Send + Sync>;

/// Decodes the compressed objects of one informer, and releases the results.
pub(super) struct Decoder<K> {
    decode: Decode<K>,
    received: Mutex<VecDeque<Weak<CompressedObject<K>>>>,
    /// Lists each object whose state is `Read` or `Unread` exactly once.
    read: Mutex<Vec<Weak<CompressedObject<K>>>>,
    has_read: Notify,
}

impl<K> Decoder<K> {
    pub fn new(decode: Decode<K>) -> Self {
        Self { decode, received: Mutex::default(), read: Mutex::default(), has_read: Notify::new() }
    }

    /// Releases unused objects until the future is dropped. No timer runs while nothing is read.
    pub async fn run(self: Arc<Self>) {
        loop {
            self.has_read.notified().await;
            while !self.read.lock().is_empty() {
                tokio::time::sleep(SWEEP_PERIOD).await;
                let mut slots = std::mem::take(&mut *self.read.lock());
                slots.retain(|slot| slot.upgrade().is_some_and(|slot| slot.release_if_unused()));
                self.read.lock().append(&mut slots);
            }
        }
    }
}

impl<K> CompressedObject<K> {
    fn object(&self, state: &DecodedState<K>) -> Arc<K> {
        match state {
            DecodedState::Received(object) | DecodedState::Read(object) | DecodedState::Unread(object) => {
                object.clone()
            }
            DecodedState::Released => Arc::new((self.decoder.decode)(&self.json.unpack())),
        }
    }

    /// Moves the state one step toward `Released`, and returns whether the object is still decoded.
    fn release_if_unused(&self) -> bool {
        let mut state = self.state.lock();
        let DecodedState::Read(object) = std::mem::replace(&mut *state, DecodedState::Released) else { return false };
        *state = DecodedState::Unread(object);
        true
    }
}

impl<K: Resource> Cached<K> {
    pub(super) fn packed(object: Arc<K>, json: Packed, decoder: &Arc<Decoder<K>>) -> Self {
        let [namespace, name] = namespace_and_name_of(&*object).map(Box::from);
        let version = object.meta().resource_version.as_deref().map(Box::from);
        let state = Mutex::new(DecodedState::Received(object));
        let slot = Arc::new(CompressedObject { namespace, name, version, json, state, decoder: decoder.clone() });
        let mut received = decoder.received.lock();
        received.push_back(Arc::downgrade(&slot));
        if received.len() > RECENT_OBJECTS_KEPT
            && let Some(oldest) = received.pop_front().and_then(|oldest| oldest.upgrade())
            && let state @ DecodedState::Received(_) = &mut *oldest.state.lock()
        {
            *state = DecodedState::Released;
        }
        Self(Representation::Packed(slot))
    }

    /// Returns the object. If it has to be decoded, the result is kept for a few seconds.
    pub fn get(&self) -> Arc<K> {
        let Representation::Packed(slot) = &self.0 else { return self.peek() };
        let mut state = slot.state.lock();
        let object = slot.object(&state);
        if let DecodedState::Received(_) | DecodedState::Released = *state {
            let mut read = slot.decoder.read.lock();
            if read.len() >= MAX_DECODED_OBJECTS {
                return object;
            }
            read.push(Arc::downgrade(slot));
            slot.decoder.has_read.notify_one();
        }
        *state = DecodedState::Read(object.clone());
        object
    }

    /// Returns the object without keeping it decoded.
    pub(super) fn peek(&self) -> Arc<K> {
        match &self.0 {
            Representation::Decoded(object) => object.clone(),
            Representation::Packed(slot) => slot.object(&slot.state.lock()),
        }
    }

    pub(super) fn resource_version(&self) -> Option<&str> {
        match &self.0 {
            Representation::Decoded(object) => object.meta().resource_version.as_deref(),
            Representation::Packed(slot) => slot.version.as_deref(),
        }
    }

    fn namespace_and_name(&self) -> [&str; 2] {
        match &self.0 {
            Representation::Decoded(object) => namespace_and_name_of(&**object),
            Representation::Packed(slot) => [&slot.namespace, &slot.name],
        }
    }
}

pub(super) fn namespace_and_name_of<K: Resource>(object: &K) -> [&str; 2] {
    [&object.meta().namespace, &object.meta().name].map(|name| name.as_deref().unwrap_or_default())
}

impl<K> From<Arc<K>> for Cached<K> {
    fn from(object: Arc<K>) -> Self {
        Self(Representation::Decoded(object))
    }
}

impl<K> Clone for Cached<K> {
    fn clone(&self) -> Self {
        Self(match &self.0 {
            Representation::Decoded(object) => Representation::Decoded(object.clone()),
            Representation::Packed(slot) => Representation::Packed(slot.clone()),
        })
    }
}

impl<K: Resource> PartialEq for Cached<K> {
    fn eq(&self, other: &Self) -> bool {
        self.namespace_and_name() == other.namespace_and_name()
    }
}

impl<K: Resource> Eq for Cached<K> {}

impl<K: Resource> Hash for Cached<K> {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.namespace_and_name().hash(hasher);
    }
}
