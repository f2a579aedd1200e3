//! Explains why a LoadBalancer Service stays pending in a cluster that has no pool.

use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Service;

use super::{has_ingress, is_managed};
use crate::meta::delay_end;
use crate::plan::{Plan, reference, warning};

/// How long another controller gets to assign an address or add its finalizer.
const GRACE_SECONDS: i64 = 60;
const PENDING_MESSAGE: &str = "No controller has assigned an address, and the built-in load balancer has no pool. Set \
                       load-balancer-addresses for kube-controller-manager, or install another load balancer";

/// Whether the Service waits for the default load balancer, and no controller has started to work on it.
pub fn is_unclaimed(service: &Service) -> bool {
    is_managed(service) && !has_ingress(service) && service.metadata.finalizers.as_ref().is_none_or(Vec::is_empty)
}

/// Warns about an unclaimed Service, unless one of `services` shows that another load balancer is installed.
pub fn plan(service: &Service, services: &[Arc<Service>], now: Timestamp) -> Plan {
    let mut plan = Plan::default();
    if !is_unclaimed(service) || services.iter().any(|other| is_managed(other) && has_ingress(other)) {
        return plan;
    }
    let due = service.metadata.creation_timestamp.as_ref().map_or(now, |time| delay_end(time.0, GRACE_SECONDS, now));
    if now < due {
        plan.requeue_at(due, now);
    } else {
        plan.events.push(warning(&reference(service), "LoadBalancerPending", PENDING_MESSAGE));
    }
    plan
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::meta::after_seconds;
    use crate::testing::object;

    const CREATED: &str = "2026-01-01T00:00:00Z";

    fn service(section: &str, field: &str, value: Value) -> Service {
        let metadata = json!({"name": "a", "namespace": "ns", "creationTimestamp": CREATED});
        let mut service = json!({"metadata": metadata, "spec": {"type": "LoadBalancer"}});
        service[section][field] = value;
        object(service)
    }

    #[test]
    fn only_a_service_that_no_controller_serves_gets_a_warning() {
        let at = |seconds| after_seconds(CREATED.parse().expect("a time"), seconds);
        let pending = service("spec", "type", "LoadBalancer".into());
        let early = plan(&pending, &[], at(GRACE_SECONDS - 1));
        assert!(early.events.is_empty() && early.requeue_after.is_some());
        let late = plan(&pending, &[Arc::new(pending.clone())], at(GRACE_SECONDS));
        assert_eq!(Vec::from_iter(late.events.iter().map(|event| &*event.reason)), ["LoadBalancerPending"]);
        assert_eq!(late.requeue_after, None);

        let served = service("status", "loadBalancer", json!({"ingress": [{"hostname": "lb.example"}]}));
        assert!(plan(&pending, &[Arc::new(served.clone())], at(GRACE_SECONDS)).events.is_empty());
        for quiet in [
            served,
            service("spec", "type", "NodePort".into()),
            service("spec", "loadBalancerClass", "example.com/lb".into()),
            service("metadata", "finalizers", json!(["service.kubernetes.io/load-balancer-cleanup"])),
        ] {
            assert!(plan(&quiet, &[], at(GRACE_SECONDS)).events.is_empty(), "{quiet:?}");
        }
    }
}
