//! Lets an add-on such as metrics-server take over the APIService of kube-metrics.
//!
//! Stock manifests expect that the APIService does not exist. Applied to ours, they would inherit its `caBundle`,
//! which is invalid with `insecureSkipTLSVerify`, and conflict with kubeadm over `spec.service`.

use serde_json::Value;

/// Returns the object to apply `manifest` to in place of `live`, if it moves the metrics API away from kube-metrics.
pub(super) fn without_built_in_settings(live: &Value, manifest: &Value) -> Option<Value> {
    let is_built_in = |service: &Value| service["name"] == "kube-metrics" && service["namespace"] == "kube-system";
    let is_takeover = matches!(live["metadata"]["name"].as_str(), Some("v1beta1.metrics.k8s.io" | "v1.metrics.k8s.io"))
        && is_built_in(&live["spec"]["service"])
        && manifest["spec"]["service"]["name"].as_str().is_some_and(|name| name != "kube-metrics");
    let mut released = is_takeover.then(|| live.clone())?;
    released["spec"].as_object_mut()?.remove("caBundle");
    if let Some(Value::Array(managers)) = released.pointer_mut("/metadata/managedFields") {
        managers.retain(|entry| entry["manager"] != "kubeadm");
    }
    Some(released)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_the_built_in_is_released_and_only_to_another_service() {
        let object = |name: &str, service: &str| {
            let service = json!({"name": service, "namespace": "kube-system"});
            json!({"metadata": {"name": name}, "spec": {"caBundle": "eA==", "service": service}})
        };
        let [ours, theirs] = ["kube-metrics", "other"].map(|service| object("v1beta1.metrics.k8s.io", service));
        assert!(without_built_in_settings(&ours, &theirs).is_some_and(|base| base["spec"].get("caBundle").is_none()));
        assert!(without_built_in_settings(&object("v1.metrics.k8s.io", "kube-metrics"), &theirs).is_some());
        assert_eq!(without_built_in_settings(&ours, &ours), None);
        assert_eq!(without_built_in_settings(&ours, &json!({"spec": {"insecureSkipTLSVerify": true}})), None);
        assert_eq!(without_built_in_settings(&theirs, &theirs), None);
        assert_eq!(without_built_in_settings(&object("v1.example.com", "kube-metrics"), &theirs), None);
    }
}
