//! Recognizes Services that another load balancer controller, such as MetalLB, has taken over.

use k8s_openapi::api::core::v1::Service;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ManagedFieldsEntry;
use serde_json::json;

use crate::meta::Meta;
use crate::plan::{Op, PatchType, Target};

/// `UID/COUNT`: how often a pool address was written over an empty ingress list, or over another controller's.
///
/// MetalLB clears foreign addresses even when it has none to assign, which leaves no trace in `managedFields`. The UID
/// makes a copied or restored Service start from zero.
const ASSIGNMENTS: &str = "coxswain.io/load-balancer-assignments";
/// Allows one more assignment after the first, because the API server also clears the list when a Service's type is
/// changed and changed back.
const MAX_ASSIGNMENTS: u8 = 2;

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
pub(super) fn is_assigned(service: &Service, pool: &[super::AddressRange]) -> bool {
    super::has_ingress(service)
        && service.metadata.managed_fields.iter().flatten().any(is_external)
        && !super::ingress(service).iter().any(|address| pool.iter().any(|range| range.contains(address)))
}

fn assignment_count(service: &Service) -> u8 {
    let count = || service.annotation(ASSIGNMENTS)?.strip_prefix(service.uid())?.strip_prefix('/')?.parse().ok();
    count().unwrap_or(0)
}

fn has_our_address(service: &Service) -> bool {
    !super::ingress(service).is_empty() && !service.metadata.managed_fields.iter().flatten().any(is_external)
}

/// Returns an Event message if another controller keeps removing or replacing the Service's pool address.
pub(super) fn conflict_message(service: &Service) -> Option<String> {
    (assignment_count(service) >= MAX_ASSIGNMENTS && !has_our_address(service)).then(|| {
        format!("Another controller removed the built-in load balancer's address. To retry, remove the annotation {ASSIGNMENTS}")
    })
}

/// Updates the count in a Service whose ingress list is about to be replaced, so that one write changes both.
pub(super) fn count_assignment(service: &mut Service, is_release: bool) {
    if is_release {
        service.metadata.annotations.get_or_insert_default().remove(ASSIGNMENTS);
    } else if !has_our_address(service) {
        let count = format!("{}/{}", service.uid(), assignment_count(service).saturating_add(1));
        service.metadata.annotations.get_or_insert_default().insert(ASSIGNMENTS.to_owned(), count);
    }
}

/// Returns the write that removes the assignment count from a Service that no longer needs a pool address.
pub fn reset_count(service: &Service) -> Option<Op> {
    service.annotation(ASSIGNMENTS).filter(|_| !super::is_managed(service) && !service.deleting())?;
    let metadata = json!({"resourceVersion": service.metadata.resource_version, "annotations": {ASSIGNMENTS: null}});
    Some(Op::patch_status(Target::of(service), PatchType::Merge, json!({"metadata": metadata})))
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;
    use crate::balancer::{ObservedState, ReservedIps, plan};
    use crate::plan::Verb;
    use crate::testing::object;

    /// Counts the writes, up to ten, while another controller clears the status after each.
    fn writes(service: &mut Value) -> usize {
        let pool = ["10.0.0.1".parse().expect("a range")];
        let write = || {
            let observed = ObservedState { service: &object(service.clone()), services: &[], pool: &pool };
            let verb = plan(&observed, &mut ReservedIps::new()).ops.pop()?.verb;
            let Verb::Update { object: written, .. } = verb else { panic!("expected a status update") };
            service["metadata"] = written["metadata"].clone();
            Some(())
        };
        std::iter::from_fn(write).take(10).count()
    }

    #[test]
    fn an_address_that_another_controller_clears_is_retried_once() {
        let mut service =
            json!({"metadata": {"name": "a", "namespace": "ns", "uid": "a"}, "spec": {"type": "LoadBalancer"}});
        assert_eq!([writes(&mut service), writes(&mut service)], [2, 0]);
        service["metadata"]["uid"] = "restored".into();
        assert_eq!(writes(&mut service), 2);
        assert!(reset_count(&object(service.clone())).is_none());
        service["spec"]["type"] = "ClusterIP".into();
        assert!(reset_count(&object(service)).is_some());
    }

    #[test]
    fn another_controllers_address_is_kept_and_one_of_an_earlier_pool_is_replaced() {
        for (manager, ingress, is_kept) in [
            ("metallb", json!([{"ip": "192.0.2.1"}]), true),
            ("cloud", json!([{"hostname": "lb.example"}]), true),
            ("metallb", json!([]), false),
            ("kube-controller-manager", json!([{"ip": "192.0.2.1"}]), false),
        ] {
            let entry = json!({"manager": manager, "fieldsV1": {"f:status": {"f:loadBalancer": {"f:ingress": {}}}}});
            let service: Service = object(json!({
                "metadata": {"name": "a", "namespace": "ns", "uid": "a", "managedFields": [entry]},
                "spec": {"type": "LoadBalancer"}, "status": {"loadBalancer": {"ingress": ingress}},
            }));
            let pool = ["10.0.0.1".parse().expect("a range")];
            let plan = plan(&ObservedState { service: &service, services: &[], pool: &pool }, &mut ReservedIps::new());
            assert_eq!(plan.ops.is_empty(), is_kept, "{manager} {ingress}");
        }
    }
}
