//! One watch for each ConfigMap and Secret that a node's pods refer to.

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::BTreeMap;
use std::rc::{Rc, Weak};

use tokio::sync::Notify;
use tokio_util::task::AbortOnDropHandle;

use super::api::Api;
use super::pod_spec::{Kind, Reference};
use super::reflector::{Reflector, Update};

const CONFIG_MAP_IMMUTABLE: u32 = 4;
const SECRET_IMMUTABLE: u32 = 5;

/// The kind and `namespace/name`.
type Key = (Kind, Box<str>);

#[derive(Default)]
pub struct ObjectWatches(RefCell<BTreeMap<Key, Weak<WatchedObject>>>);

/// A watched object. The watch ends with the last reference, or when the object is immutable.
#[derive(Default)]
pub struct WatchedObject {
    /// `None` before the first list.
    exists: Cell<Option<bool>>,
    changed: Notify,
    task: OnceCell<AbortOnDropHandle<()>>,
}

impl ObjectWatches {
    pub fn watch(&self, api: &Rc<Api>, namespace: &str, reference: &Reference<'_>) -> Rc<WatchedObject> {
        let (mut objects, name) = (self.0.borrow_mut(), reference.name);
        let key = (reference.kind, format!("{namespace}/{name}").into());
        if let Some(object) = objects.get(&key).and_then(Weak::upgrade) {
            return object;
        }
        objects.retain(|_, object| object.strong_count() > 0);
        let object = Rc::new(WatchedObject::default());
        let weak = Rc::downgrade(&object);
        objects.insert(key, weak.clone());

        let (resource, immutable) = match reference.kind {
            Kind::ConfigMap => ("configmaps", CONFIG_MAP_IMMUTABLE),
            Kind::Secret => ("secrets", SECRET_IMMUTABLE),
        };
        let path = format!("/api/v1/namespaces/{namespace}/{resource}?fieldSelector=metadata.name%3D{name}&");
        let mut exists = false;
        let watch = Reflector::of_object(api.clone(), path).run(move |update| {
            let Some(object) = weak.upgrade() else { return };
            match update {
                Update::Listing | Update::Delete(_) => exists = false,
                Update::Listed => {}
                Update::Put(value) => {
                    exists = true;
                    if let Some(task) = object.task.get().filter(|_| value.integer(immutable) == 1) {
                        task.abort();
                    }
                }
            }
            if !matches!(update, Update::Listing) {
                object.exists.set(Some(exists));
                object.changed.notify_waiters();
            }
        });
        object.task.get_or_init(|| AbortOnDropHandle::new(tokio::task::spawn_local(watch)));
        object
    }
}

impl WatchedObject {
    /// Waits until the object exists or, if it is optional, until it has been listed.
    pub async fn wait_until_available(&self, is_optional: bool) {
        while !self.exists.get().is_some_and(|exists| exists || is_optional) {
            self.changed.notified().await;
        }
    }
}
