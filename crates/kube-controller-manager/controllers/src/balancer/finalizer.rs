//! Keeps upstream's cleanup finalizer on Services that have an address from the pool.

use k8s_openapi::api::core::v1::Service;
use serde_json::json;

use super::{AddressRange, has_class, ingress, is_managed};
use crate::meta::Meta;
use crate::plan::{Op, PatchType, Target, normal, reference};

const FINALIZER: &str = "service.kubernetes.io/load-balancer-cleanup";
/// Cloud controller managers use the same finalizer, so this annotation records that it was added here.
const OWNED_ANNOTATION: &str = "coxswain.io/load-balancer-finalizer";

/// Whether this controller added the Service's finalizer. It must remove it even if it no longer has a pool.
pub fn is_added_by_us(service: &Service) -> bool {
    service.annotation(OWNED_ANNOTATION).is_some()
}

/// Returns the write that adds or removes the finalizer, if one is due. Removing it also releases the address.
pub fn update(service: &Service, pool: &[AddressRange]) -> Option<Op> {
    let is_pooled =
        !has_class(service) && ingress(service).iter().any(|ip| pool.iter().any(|range| range.contains(ip)));
    let (is_wanted, is_present) = (is_pooled && is_managed(service), service.has_finalizer(FINALIZER));
    let is_due = if is_wanted { !is_present } else { is_added_by_us(service) || (is_pooled && is_present) };
    if !is_due {
        return None;
    }
    let others = service.metadata.finalizers.iter().flatten().map(String::as_str).filter(|name| *name != FINALIZER);
    let mut patch = json!({"metadata": {
        "resourceVersion": service.metadata.resource_version,
        "annotations": {OWNED_ANNOTATION: is_wanted.then_some("true")},
        "finalizers": Vec::from_iter(others.chain(is_wanted.then_some(FINALIZER))),
    }});
    // The controller's role allows only the status subresource, which accepts metadata too.
    let write = |patch| Op::patch_status(Target::of(service), PatchType::Merge, patch);
    if is_wanted || !is_pooled {
        return Some(write(patch));
    }
    patch["status"] = json!({"loadBalancer": {"ingress": null}});
    Some(write(patch).on_success(normal(&reference(service), "DeletedLoadBalancer", "Deleted load balancer")))
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;
    use crate::plan::Verb;

    /// The finalizers after the update, and whether it releases the address.
    fn updated(metadata: &Value, kind: &str, ip: Option<&str>) -> Option<(Value, bool)> {
        let status = json!({"loadBalancer": {"ingress": [{"ip": ip}]}});
        let service = crate::testing::object(json!({"metadata": metadata, "spec": {"type": kind}, "status": status}));
        let op = update(&service, &["10.0.0.1".parse().expect("a range")])?;
        let Verb::Patch { patch, .. } = op.verb else { panic!("expected a patch") };
        Some((patch["metadata"]["finalizers"].clone(), patch.get("status").is_some()))
    }

    #[test]
    fn the_finalizer_lasts_as_long_as_the_pool_address() {
        let (pooled, external) = (Some("10.0.0.1"), Some("192.0.2.1"));
        let mut metadata = json!({"finalizers": ["a/b"]});
        assert_eq!(updated(&metadata, "LoadBalancer", external), None);
        assert_eq!(updated(&metadata, "LoadBalancer", pooled), Some((json!(["a/b", FINALIZER]), false)));
        metadata = json!({"finalizers": ["a/b", FINALIZER], "annotations": {OWNED_ANNOTATION: "true"}});
        assert_eq!(updated(&metadata, "LoadBalancer", pooled), None);
        assert_eq!(updated(&metadata, "ClusterIP", None), Some((json!(["a/b"]), false)));
        assert_eq!(updated(&metadata, "LoadBalancer", external), Some((json!(["a/b"]), false)));
        metadata["deletionTimestamp"] = "2026-01-01T00:00:00Z".into();
        assert_eq!(updated(&metadata, "LoadBalancer", pooled), Some((json!(["a/b"]), true)));
    }

    #[test]
    fn a_cloud_controllers_finalizer_is_kept() {
        let metadata = json!({"finalizers": [FINALIZER], "deletionTimestamp": "2026-01-01T00:00:00Z"});
        assert_eq!(updated(&metadata, "LoadBalancer", Some("192.0.2.1")), None);
        assert_eq!(updated(&metadata, "ClusterIP", None), None);
    }
}
