//! ServiceCIDRs: a finalizer keeps each while it contains an IPAddress that no other ServiceCIDR covers.

use std::net::IpAddr;
use std::sync::Arc;

use ipnet::IpNet;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::networking::v1::{IPAddress, ServiceCIDR};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};

use crate::meta::{Meta, delay_end};
use crate::plan::{Op, Plan};

const FINALIZER: &str = "networking.k8s.io/service-cidr-finalizer";
const READY: &str = "Ready";
/// How long the API servers' IP allocators get to notice the deletion.
const DELETION_GRACE_PERIOD: SignedDuration = SignedDuration::from_secs(10);
const IN_USE: &str =
    "There are still IPAddresses referencing the ServiceCIDR, please remove them or create a new ServiceCIDR";

pub struct ObservedState<'a> {
    pub ranges: &'a [Arc<ServiceCIDR>],
    pub addresses: &'a [Arc<IPAddress>],
}

pub fn plan(range: &ServiceCIDR, observed: &ObservedState, now: Timestamp) -> Plan {
    let mut plan = Plan::default();
    let has_finalizer = range.has_finalizer(FINALIZER);
    let Some(deleted) = range.meta().deletion_timestamp.as_ref() else {
        if !has_finalizer {
            let mut kept = range.clone();
            kept.metadata.finalizers.get_or_insert_default().push(FINALIZER.to_owned());
            // The update's watch event triggers the next sync, which sets the condition.
            return Op::update(&kept).into();
        }
        set_ready_condition(range, ("True", "", "Kubernetes Service CIDR is ready"), now, &mut plan);
        return plan;
    };
    if !has_finalizer {
        return plan;
    }
    let depends_on_it = only_covered_by(range, observed.ranges);
    if observed.addresses.iter().any(|address| depends_on_it(address)) {
        set_ready_condition(range, ("False", "Terminating", IN_USE), now, &mut plan);
        return plan;
    }
    let mut released = range.clone();
    released.metadata.finalizers.get_or_insert_default().retain(|name| name != FINALIZER);
    Plan::when_due(delay_end(deleted.0, DELETION_GRACE_PERIOD.as_secs(), now), now, || Op::update(&released))
}

fn parse_cidrs(range: &ServiceCIDR) -> Vec<IpNet> {
    let cidrs = range.spec.iter().flat_map(|spec| spec.cidrs.iter().flatten());
    cidrs.filter_map(|cidr| cidr.parse().ok()).collect()
}

/// Returns a predicate for the IPAddresses that only this ServiceCIDR covers.
pub fn only_covered_by(range: &ServiceCIDR, all: &[Arc<ServiceCIDR>]) -> impl Fn(&IPAddress) -> bool + use<> {
    let own = parse_cidrs(range);
    let others = all.iter().filter(|other| other.name() != range.name() && !other.deleting());
    let others: Vec<IpNet> = others.flat_map(|other| parse_cidrs(other)).collect();
    let within = |nets: &[IpNet], address: &IpAddr| nets.iter().any(|net| is_allocatable(net, address));
    move |object| object.name().parse().is_ok_and(|address| within(&own, &address) && !within(&others, &address))
}

/// Whether the address can be allocated from `net`. The network address and the IPv4 broadcast address cannot.
fn is_allocatable(net: &IpNet, address: &IpAddr) -> bool {
    net.contains(address) && *address != net.network() && (address.is_ipv6() || *address != net.broadcast())
}

fn set_ready_condition(
    range: &ServiceCIDR,
    (status, reason, message): (&str, &str, &str),
    now: Timestamp,
    plan: &mut Plan,
) {
    let mut updated = range.clone();
    let conditions = updated.status.get_or_insert_default().conditions.get_or_insert_default();
    let known = conditions.iter().find(|condition| condition.type_ == READY);
    if known.is_some_and(|c| (c.status.as_str(), c.reason.as_str(), c.message.as_str()) == (status, reason, message)) {
        return;
    }
    let since = known.filter(|c| c.status == status).map_or(Time(now), |c| c.last_transition_time.clone());
    conditions.retain(|condition| condition.type_ != READY);
    conditions.push(Condition {
        type_: READY.to_owned(),
        status: status.to_owned(),
        reason: reason.to_owned(),
        message: message.to_owned(),
        last_transition_time: since,
        observed_generation: None,
    });
    plan.push(Op::update_status(&updated));
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::testing::{at, line, object};

    fn range(name: &str, cidr: &str, metadata: Value, status: Value) -> Arc<ServiceCIDR> {
        let mut metadata = metadata;
        metadata["name"] = name.into();
        Arc::new(object(json!({"metadata": metadata, "spec": {"cidrs": [cidr]}, "status": status})))
    }

    fn ready() -> Value {
        json!({"conditions": [{"type": "Ready", "status": "True", "reason": "", "message":
            "Kubernetes Service CIDR is ready", "lastTransitionTime": "1970-01-01T00:00:00Z"}]})
    }

    fn check(of: &ServiceCIDR, ranges: &[Arc<ServiceCIDR>], addresses: &[&str], now: i64, expected: &[&str]) -> Plan {
        let address = |name: &&str| {
            let parent = json!({"resource": "services", "name": "s"});
            Arc::new(object::<IPAddress>(json!({"metadata": {"name": name}, "spec": {"parentRef": parent}})))
        };
        let addresses: Vec<_> = addresses.iter().map(address).collect();
        let plan = plan(of, &ObservedState { ranges, addresses: &addresses }, at(now));
        assert_eq!(plan.ops.iter().map(line).collect::<Vec<_>>(), expected);
        plan
    }

    #[test]
    fn a_new_service_cidr_gets_the_finalizer_and_then_becomes_ready() {
        let new = range("a", "10.0.0.0/24", json!({}), json!({}));
        check(&new, &[], &[], 0, &["update servicecidrs/a"]);
        let has_finalizer = range("a", "10.0.0.0/24", json!({"finalizers": [FINALIZER]}), json!({}));
        check(&has_finalizer, &[], &[], 0, &["update servicecidrs/a/status"]);
        check(&range("a", "10.0.0.0/24", json!({"finalizers": [FINALIZER]}), ready()), &[], &[], 0, &[]);
    }

    #[test]
    fn a_range_that_is_used_stays() {
        let metadata = json!({"finalizers": [FINALIZER], "deletionTimestamp": "1970-01-01T00:00:00Z"});
        let going = range("a", "10.0.0.0/24", metadata.clone(), ready());
        check(&going, &[], &["10.0.0.7"], 60, &["update servicecidrs/a/status"]);
        check(&going, &[], &["10.0.1.7"], 60, &["update servicecidrs/a"]);
        // Another ServiceCIDR covers the address. That counts only if it is not being deleted too.
        let other = range("b", "10.0.0.0/25", json!({}), json!({}));
        check(&going, std::slice::from_ref(&other), &["10.0.0.7"], 60, &["update servicecidrs/a"]);
        check(&going, std::slice::from_ref(&other), &["10.0.0.127"], 60, &["update servicecidrs/a/status"]);
        check(&going, &[other], &["10.0.0.200"], 60, &["update servicecidrs/a/status"]);
        let also = range("b", "10.0.0.0/25", metadata, json!({}));
        check(&going, &[also], &["10.0.0.7"], 60, &["update servicecidrs/a/status"]);
        // The finalizer stays until all API servers have had time to see the deletion.
        let soon = check(&going, &[], &[], 4, &[]);
        assert_eq!(soon.requeue_after, Some(std::time::Duration::from_secs(6)));
    }
}
