//! Finds the ConfigMaps and Secrets that a pod refers to.

use k8s_openapi::api::core::v1::Pod;
use kubelet_common::object_cache::Reference;
use kubelet_volumes::volume_manager;

/// Returns the objects that a pod's volumes, environment and image pull secrets reference.
pub fn references(pod: &Pod) -> Vec<Reference> {
    use client::Key;
    use kubelet_common::object_cache::Kind::{ConfigMap, Secret};
    let namespace = podsync::pod::namespace(pod);
    let mut all = volume_manager::referenced_objects(pod);
    let mut add = |kind, name: &str| all.push((kind, Key::new(namespace, name)));
    for container in podsync::pod::init_and_regular_containers(pod) {
        for source in container.env_from.iter().flatten() {
            source.config_map_ref.iter().for_each(|s| add(ConfigMap, &s.name));
            source.secret_ref.iter().for_each(|s| add(Secret, &s.name));
        }
        for source in container.env.iter().flatten().filter_map(|v| v.value_from.as_ref()) {
            source.config_map_key_ref.iter().for_each(|s| add(ConfigMap, &s.name));
            source.secret_key_ref.iter().for_each(|s| add(Secret, &s.name));
        }
    }
    let pulls = pod.spec.as_ref().and_then(|s| s.image_pull_secrets.as_deref()).unwrap_or_default();
    pulls.iter().filter(|s| !s.name.is_empty()).for_each(|s| add(Secret, &s.name));
    all
}
