//! LoadBalancer Services compete for two addresses, Endpoints are written by hand, and a ServiceCIDR is deleted while
//! it is in use.

use std::collections::BTreeSet;
use std::sync::Arc;

use api::meta;
use serde_json::{Value, json};

use super::{EMPTY, NAMESPACE, Scenario};
use crate::convergence::{items, unless};
use crate::kubelet::Nodes;
use crate::store::{Change, Store};
use crate::verbs::Api;
use crate::world::{World, named};

pub const SCENARIO: Scenario = Scenario {
    name: "services",
    controllers: "service service-cidr-controller endpointslicemirroring",
    kinds: "services endpoints endpointslices servicecidrs ipaddresses",
    flags: &["--load-balancer-addresses=2001:db8::/64,192.0.2.1-192.0.2.2"],
    begin: |world, _| {
        let metadata = json!({"name": "more", "finalizers": ["networking.k8s.io/service-cidr-finalizer"]});
        world.make("servicecidrs", "", json!({"metadata": metadata, "spec": {"cidrs": ["10.9.0.0/24"]}}));
    },
    act: |world, nodes| (0..4).for_each(|_| act(world, nodes)),
    end: |world, _| world.all("ipaddresses").iter().for_each(|one| world.delete("ipaddresses", named(one))),
    expectations: &[("services", balancer), ("services", mirrored)],
    forbids,
    ..EMPTY
};

const ADDRESSES: usize = 2;

fn act(world: &Arc<World>, _: &Arc<Nodes>) {
    let name = world.rng.one(["a", "b", "c", "d"]);
    match world.rng.within(0..12) {
        0..4 => {
            let spec = json!({"type": "LoadBalancer", "allocateLoadBalancerNodePorts": false, "ports": [{"port": 80}],
                "clusterIP": "10.8.0.1", "clusterIPs": ["10.8.0.1"], "ipFamilies": ["IPv4"], "ipFamilyPolicy": "SingleStack"});
            world.make("services", NAMESPACE, json!({"metadata": {"name": name}, "spec": spec}));
        }
        4 | 5 => world.delete_any("services"),
        6 => world.patch("services", (NAMESPACE, name), json!({"spec": {"type": "ClusterIP"}})),
        7 | 8 => {
            let addresses = json!([{"ip": format!("10.7.0.{}", world.rng.within(1..200))}]);
            let object =
                json!({"metadata": {"name": name}, "subsets": [{"addresses": addresses, "ports": [{"port": 80}]}]});
            world.make("endpoints", NAMESPACE, object.clone());
            world.patch("endpoints", (NAMESPACE, name), object);
        }
        9 => world.delete_any("endpoints"),
        10 if world.any("servicecidrs").is_some_and(|range| !meta::is_deleting(&range)) => {
            let parent = json!({"resource": "services", "namespace": NAMESPACE, "name": name});
            world.make("ipaddresses", "", json!({"metadata": {"name": "10.9.0.1"}, "spec": {"parentRef": parent}}));
        }
        _ => world.delete_any("servicecidrs"),
    }
}

fn address(service: &Value) -> Option<&str> {
    service["status"]["loadBalancer"]["ingress"][0]["ip"].as_str()
}

fn balancer(api: &Api, service: &Value) -> Vec<String> {
    let is_left = api.store.each("services").filter_map(address).count() < ADDRESSES;
    let wants = service["spec"]["type"] == "LoadBalancer";
    let is_held = meta::finalizers(service).contains(&"service.kubernetes.io/load-balancer-cleanup");
    unless(if address(service).is_some() { wants && is_held } else { !(is_held || wants && is_left) }, service)
}

fn mirrored(api: &Api, service: &Value) -> Vec<String> {
    let name = meta::name(service);
    let written = api.store.named("endpoints", &name.into()).map(|of| &of["subsets"][0]["addresses"][0]["ip"]);
    let slices =
        api.store.each("endpointslices").filter(|of| meta::label(of, "kubernetes.io/service-name") == Some(name));
    let sliced = Vec::from_iter(slices.flat_map(|slice| items(&slice["endpoints"])).map(|one| &one["addresses"][0]));
    Vec::from_iter((sliced != written.as_slice()).then(|| format!("its slices have {sliced:?} for {written:?}")))
}

fn forbids(then: &Store, change: &Change, _: &[Change]) -> Option<String> {
    if change.removed("servicecidrs").is_some() {
        return then.each("ipaddresses").next().map(|left| format!("{} has lost its range", meta::name(left)));
    }
    let mut given = BTreeSet::new();
    then.each("services").filter_map(address).find(|one| !given.insert(*one)).map(|one| format!("{one} is given twice"))
}
