//! Keeps Services with their EndpointSlices, and updates the index for the Service that changed.

use std::collections::HashMap;
use std::sync::Arc;

use hickory_proto::rr::Name;
use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use parking_lot::{Mutex, RwLock};

use crate::index::{Index, ServiceKey};
use crate::records::records_of;

const SERVICE_NAME_LABEL: &str = "kubernetes.io/service-name";

pub struct Cluster {
    zone: Name,
    state: Mutex<TrackedObjects>,
    index: Arc<RwLock<Index>>,
}

#[derive(Default)]
struct TrackedObjects {
    services: HashMap<ServiceKey, Arc<Service>>,
    /// The EndpointSlices, keyed by Service and then by their own name.
    slices: HashMap<ServiceKey, HashMap<String, Arc<EndpointSlice>>>,
}

impl Cluster {
    pub fn new(zone: Name, index: Arc<RwLock<Index>>) -> Self {
        Self { zone, state: Mutex::default(), index }
    }

    pub fn set_service(&self, service: Arc<Service>) {
        let key = service_key(&service.metadata.namespace, &service.metadata.name);
        let mut state = self.state.lock();
        state.services.insert(key.clone(), service);
        self.reindex_service(&state, &key);
    }

    pub fn remove_service(&self, namespace: &str, name: &str) {
        let key = (namespace.to_owned(), name.to_owned());
        let mut state = self.state.lock();
        state.services.remove(&key);
        self.reindex_service(&state, &key);
    }

    pub fn set_slice(&self, slice: Arc<EndpointSlice>) {
        let Some(key) = service_of(&slice) else { return };
        let name = slice.metadata.name.clone().unwrap_or_default();
        let mut state = self.state.lock();
        state.slices.entry(key.clone()).or_default().insert(name, slice);
        self.reindex_service(&state, &key);
    }

    /// Updates a slice, which may have moved to another Service. If it has not, its records never disappear in between.
    pub fn replace_slice(&self, old: &EndpointSlice, new: Arc<EndpointSlice>) {
        let has_moved = service_of(old) != service_of(&new);
        self.set_slice(new);
        if has_moved {
            self.remove_slice(old);
        }
    }

    pub fn remove_slice(&self, slice: &EndpointSlice) {
        let Some(key) = service_of(slice) else { return };
        let mut state = self.state.lock();
        if let Some(slices) = state.slices.get_mut(&key) {
            slices.remove(slice.metadata.name.as_deref().unwrap_or_default());
            if slices.is_empty() {
                state.slices.remove(&key);
            }
        }
        self.reindex_service(&state, &key);
    }

    pub fn add_namespace(&self, name: &str) {
        self.index.write().add_namespace(name);
    }

    pub fn remove_namespace(&self, name: &str) {
        self.index.write().remove_namespace(name);
    }

    fn reindex_service(&self, state: &TrackedObjects, key: &ServiceKey) {
        let Some(service) = state.services.get(key) else { return self.index.write().remove_service(key) };
        let slices = state.slices.get(key).into_iter().flat_map(HashMap::values);
        let records = records_of(&self.zone, service, slices.map(AsRef::as_ref));
        self.index.write().set_service(key, records);
    }
}

fn service_key(namespace: &Option<String>, name: &Option<String>) -> ServiceKey {
    (namespace.clone().unwrap_or_default(), name.clone().unwrap_or_default())
}

fn service_of(slice: &EndpointSlice) -> Option<ServiceKey> {
    let name = slice.metadata.labels.as_ref()?.get(SERVICE_NAME_LABEL)?;
    Some((slice.metadata.namespace.clone().unwrap_or_default(), name.clone()))
}
