//! Recognizes Services whose address was assigned by another load balancer controller, such as MetalLB.

use k8s_openapi::api::core::v1::Service;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ManagedFieldsEntry;

/// Reduces a Service's `managedFields` to the entry of another controller that wrote its ingress list, if any.
pub fn ingress_manager(entries: Vec<ManagedFieldsEntry>) -> Option<Vec<ManagedFieldsEntry>> {
    entries.into_iter().find(is_external).map(|entry| vec![entry])
}

fn is_external(entry: &ManagedFieldsEntry) -> bool {
    entry.manager.as_deref() != Some("kube-controller-manager")
        && entry.fields_v1.as_ref().is_some_and(|fields| !fields.0["f:status"]["f:loadBalancer"]["f:ingress"].is_null())
}

/// Whether another controller gave the Service a hostname, or an address outside `pool`.
///
/// An address outside the pool is not enough: it may be left over from an earlier pool, and must then be replaced.
pub(super) fn is_assigned(service: &Service, pool: &[super::Range]) -> bool {
    let ingress = service.status.as_ref().and_then(|status| status.load_balancer.as_ref()?.ingress.as_ref());
    ingress.is_some_and(|ingress| !ingress.is_empty())
        && service.metadata.managed_fields.iter().flatten().any(is_external)
        && !super::ingress(service).iter().any(|address| pool.iter().any(|range| range.contains(address)))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use crate::balancer::{Observed, Reserved, plan};

    #[test]
    fn another_controllers_address_is_kept_and_one_of_an_earlier_pool_is_replaced() {
        for (manager, ingress, is_kept) in [
            ("metallb", json!([{"ip": "192.0.2.1"}]), true),
            ("cloud", json!([{"hostname": "lb.example"}]), true),
            ("metallb", json!([]), false),
            ("kube-controller-manager", json!([{"ip": "192.0.2.1"}]), false),
        ] {
            let entry = json!({"manager": manager, "fieldsV1": {"f:status": {"f:loadBalancer": {"f:ingress": {}}}}});
            let service: super::Service = crate::testing::object(json!({
                "metadata": {"name": "a", "namespace": "ns", "uid": "a", "managedFields": [entry]},
                "spec": {"type": "LoadBalancer"}, "status": {"loadBalancer": {"ingress": ingress}},
            }));
            let pool = ["10.0.0.1".parse().expect("a range")];
            let plan = plan(&Observed { service: &service, services: &[], pool: &pool }, &mut Reserved::new());
            assert_eq!(plan.ops.is_empty(), is_kept, "{manager} {ingress}");
        }
    }
}
