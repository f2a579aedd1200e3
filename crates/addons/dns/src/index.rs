//! The cluster's namespaces and Services, by name and by address.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use ahash::{HashMap, HashSet};
use client::informer::Key;
use k8s_openapi::api::core::v1 as core;
use k8s_openapi::api::discovery::v1::EndpointSlice;

use crate::service::{Service, Slice, Spec};

const SERVICE_NAME_LABEL: &str = "kubernetes.io/service-name";

#[derive(Debug, Default, PartialEq)]
pub struct Index {
    namespaces: HashSet<String>,
    /// By namespace and name.
    services: HashMap<String, HashMap<String, Service>>,
    /// The reverse index: a reference count for each cluster IP or endpoint address of a Service.
    addresses: BTreeMap<(IpAddr, Arc<Key>), usize>,
}

impl Index {
    pub fn add_namespace(&mut self, name: &str) {
        self.namespaces.insert(name.to_owned());
    }

    pub fn remove_namespace(&mut self, name: &str) {
        self.namespaces.remove(name);
    }

    pub fn set_service(&mut self, service: &core::Service) {
        self.replace_spec(Key::of(service), service.spec.as_ref().map(Spec::of));
    }

    pub fn remove_service(&mut self, service: &core::Service) {
        self.replace_spec(Key::of(service), None);
    }

    pub fn set_slice(&mut self, slice: &EndpointSlice) {
        self.replace_slice(slice, Some(Slice::of(slice)));
    }

    /// Updates a slice, which may have moved to another Service.
    pub fn update_slice(&mut self, old: &EndpointSlice, new: &EndpointSlice) {
        self.remove_slice(old);
        self.set_slice(new);
    }

    pub fn remove_slice(&mut self, slice: &EndpointSlice) {
        self.replace_slice(slice, None);
    }

    pub(crate) fn has_namespace(&self, name: &str) -> bool {
        self.namespaces.contains(name)
    }

    pub(crate) fn has_service_in(&self, namespace: &str) -> bool {
        self.services.get(namespace).is_some_and(|all| all.values().any(|service| service.spec.is_some()))
    }

    pub(crate) fn service(&self, namespace: &str, name: &str) -> Option<&Service> {
        self.services.get(namespace)?.get(name)
    }

    /// Returns the Services that have an address.
    pub(crate) fn services_of(&self, ip: IpAddr) -> impl Iterator<Item = (&Key, &Service)> {
        let keys = self.addresses.range((ip, Arc::default())..).take_while(move |((other, _), _)| *other == ip);
        keys.filter_map(|((_, key), _)| Some((&**key, self.service(&key.namespace, &key.name)?)))
    }

    fn replace_spec(&mut self, key: Key, new: Option<Spec>) {
        let ips = |spec: &Option<Spec>| spec.iter().flat_map(Spec::cluster_ips).copied().collect();
        self.change(key, ips(&new), |service| ips(&std::mem::replace(&mut service.spec, new)));
    }

    fn replace_slice(&mut self, slice: &EndpointSlice, new: Option<Slice>) {
        let Some(owner) = slice.metadata.labels.as_ref().and_then(|labels| labels.get(SERVICE_NAME_LABEL)) else {
            return;
        };
        let Key { namespace, name } = Key::of(slice);
        self.change(Key { namespace, name: owner.clone() }, new.iter().flat_map(Slice::ips).collect(), |service| {
            let old = Vec::from_iter(service.slices.extract_if(.., |known| *known.name == name));
            service.slices.reserve_exact(usize::from(new.is_some()));
            service.slices.extend(new);
            old.iter().flat_map(Slice::ips).collect()
        });
    }

    /// Updates a Service and the reverse index. `replace` adds the addresses `added`, and returns the removed ones.
    fn change(&mut self, key: Key, added: BTreeSet<IpAddr>, replace: impl FnOnce(&mut Service) -> BTreeSet<IpAddr>) {
        let services = self.services.entry(key.namespace.clone()).or_default();
        let service = services.entry(key.name.clone()).or_default();
        let removed = replace(service);
        if *service == Service::default() {
            services.remove(&key.name);
        }
        if services.is_empty() {
            self.services.remove(&key.namespace);
        }
        let key = Arc::new(key);
        for &ip in added.difference(&removed) {
            *self.addresses.entry((ip, key.clone())).or_default() += 1;
        }
        for &ip in removed.difference(&added) {
            if let Entry::Occupied(mut count) = self.addresses.entry((ip, key.clone())) {
                *count.get_mut() -= 1;
                if *count.get() == 0 {
                    count.remove();
                }
            }
        }
    }
}
