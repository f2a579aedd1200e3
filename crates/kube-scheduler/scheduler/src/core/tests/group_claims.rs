//! Gangs whose members share a ResourceClaim.

use api::devices::reserve;
use k8s_openapi::api::resource::v1::ResourceClaim;
use scheduling::pod::DeviceClaim;

use super::groups::{fixture, member};
use super::*;
use crate::devices::key;

const MAX_CYCLES: usize = 50;

/// Nodes `a` and `b` with a `gpu` each, and a `link` that both can use.
fn cluster(min_count: usize) -> Fixture {
    let mut fixture = fixture(&["a", "b"], min_count);
    for (pool, driver, node) in [("a", "gpu", Some("a")), ("b", "gpu", Some("b")), ("all", "link", None)] {
        let class = json!({"spec": {"selectors": [{"cel": {"expression": format!("device.driver == '{driver}'")}}]}});
        let spec = json!({"driver": driver, "pool": {"name": pool, "generation": 1, "resourceSliceCount": 1},
            "nodeName": node, "allNodes": node.is_none(), "devices": [{"name": "d"}]});
        let slice = serde_json::from_value(json!({"metadata": {"name": pool}, "spec": spec})).expect("a slice");
        fixture.core.snapshot.devices.set_class(driver, Some(&serde_json::from_value(class).expect("a class")));
        fixture.core.snapshot.devices.set_slice(None, Some(&Arc::new(slice)));
    }
    fixture
}

fn add_claim(fixture: &mut Fixture, name: &str, class: &str, status: Value) {
    let spec = json!({"devices": {"requests": [{"name": "r", "exactly": {"deviceClassName": class}}]}});
    let claim =
        json!({"metadata": {"namespace": "default", "name": name, "uid": name}, "spec": spec, "status": status});
    let claim = serde_json::from_value(claim).expect("a claim");
    fixture.core.device_claim_changed(&key(&claim), Some(Arc::new(claim)), fixture.now);
}

fn add_member(fixture: &mut Fixture, name: &str, claims: &[&str]) {
    let device_claims = claims.iter().map(|&name| DeviceClaim { name: Some(name.into()), is_own: false }).collect();
    fixture.pod(&Arc::new(PodInfo { device_claims, ..(*member(name, 300)).clone() }));
}

/// Returns the ResourceClaim after a step, or `None` if the step writes nothing.
fn written(step: &ClaimStep, pod: &PodInfo) -> Option<Arc<ResourceClaim>> {
    let mut claim = ResourceClaim::clone(step.claim());
    let status = claim.status.get_or_insert_default();
    match step {
        ClaimStep::Await(_) | ClaimStep::Discard(_) => return None,
        ClaimStep::Allocate(_, allocation) => status.allocation = Some((**allocation).clone()),
        ClaimStep::Reserve(_) => {}
        ClaimStep::Release(_) => {
            let consumers = status.reserved_for.get_or_insert_default();
            consumers.retain(|consumer| *consumer.uid != *pod.uid);
            status.allocation.take_if(|_| consumers.is_empty());
            return Some(Arc::new(claim));
        }
    }
    reserve(&mut claim, &pod.name, &pod.uid);
    Some(Arc::new(claim))
}

/// Runs cycles and their writes until the scheduler is idle, and returns the nodes of the bindings in sorted order.
fn bound_nodes(fixture: &mut Fixture) -> Vec<String> {
    let mut nodes = Vec::new();
    for _ in 0..MAX_CYCLES {
        let Some(Effect::Group(cycle)) = fixture.step() else {
            nodes.sort();
            return nodes;
        };
        for effect in cycle.effects {
            let writes = match effect {
                Effect::WriteClaims(writes) => writes,
                Effect::Report(Report { pod, release: Some(step), .. }) => {
                    crate::devices::ClaimWrites { pod, steps: vec![step], awaited_node: None }
                }
                Effect::Bind(binding) => {
                    nodes.push(binding.node.to_string());
                    continue;
                }
                _ => continue,
            };
            let result = |step: &ClaimStep| {
                let has_no_conflict = fixture.core.snapshot.devices.is_current(&key(step.claim()), step.claim());
                ClaimWriteResult { claim: written(step, &writes.pod).filter(|_| has_no_conflict), error: None }
            };
            let results = writes.steps.iter().map(result).collect();
            fixture.core.claims_written(&writes, results, fixture.now);
        }
    }
    panic!("the scheduler is still busy after {MAX_CYCLES} cycles");
}

#[test]
fn members_are_bound_to_the_node_of_their_shared_device() {
    let mut fixture = cluster(3);
    add_claim(&mut fixture, "shared", "gpu", Value::Null);
    ["x", "y", "z"].iter().for_each(|name| add_member(&mut fixture, name, &["shared"]));
    let nodes = bound_nodes(&mut fixture);
    assert!(nodes == ["a"; 3] || nodes == ["b"; 3], "{nodes:?}");
}

#[test]
fn members_share_a_multi_node_claim_beside_their_own() {
    let mut fixture = cluster(2);
    add_claim(&mut fixture, "shared", "link", Value::Null);
    for name in ["x", "y"] {
        add_claim(&mut fixture, name, "gpu", Value::Null);
        add_member(&mut fixture, name, &["shared", name]);
    }
    assert_eq!(bound_nodes(&mut fixture), ["a", "b"]);
}

#[test]
fn a_shared_claim_moves_when_its_node_has_room_only_for_the_member_that_reserved_it() {
    let on_a = json!({"matchFields": [{"key": "metadata.name", "operator": "In", "values": ["a"]}]});
    let devices = json!({"results": [{"request": "r", "driver": "gpu", "pool": "a", "device": "d"}]});
    let allocation = json!({"devices": devices, "nodeSelector": {"nodeSelectorTerms": [on_a]}});
    // A claim that a pod outside the gang uses stays where it is.
    for (users, expected) in [(&["x"][..], &["b", "b"][..]), (&["x", "other"], &[])] {
        let mut fixture = cluster(2);
        fixture.pod(&on(&pod("other", 600, 99), "a"));
        let users = Vec::from_iter(users.iter().map(|name| json!({"resource": "pods", "name": name, "uid": name})));
        add_claim(&mut fixture, "shared", "gpu", json!({"allocation": allocation, "reservedFor": users}));
        ["x", "y"].iter().for_each(|name| add_member(&mut fixture, name, &["shared"]));
        assert_eq!(bound_nodes(&mut fixture), expected);
    }
}
