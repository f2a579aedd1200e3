//! Device allocation, alone and through the DynamicResources plugin.

use std::sync::Arc;

use api::devices::results;
use k8s_openapi::api::resource::v1::{AllocationResult, ResourceClaim, ResourceSlice};
use serde_json::{Value, json};

use crate::devices::{BINDING_TIMEOUT, ClaimStep, extended_status, steps_before_binding};
use crate::key::Key;
use crate::node::NodeInfo;
use crate::plugins::testing::{cluster, scores, verdicts};
use crate::pod::PodInfo;
use crate::profile::Profile;
use crate::schedule::{Outcome, schedule};
use crate::snapshot::Snapshot;
use crate::testing::{labelled, pod};

const NONE: &str = "cannot allocate all claims";

/// Nodes `a` and `b`, and the class `gpu` of the driver `d.io`.
struct Fixture(Snapshot);

fn typed<T: serde::de::DeserializeOwned>(value: Value) -> T {
    serde_json::from_value(value).expect("the right shape")
}

fn key(name: &str) -> Key {
    ("default".into(), name.into())
}

fn gpu(name: &str, numa: i64) -> Value {
    json!({"name": name, "attributes": {"numa": {"int": numa}}})
}

fn with(mut object: Value, more: Value) -> Value {
    object.as_object_mut().expect("an object").extend(typed::<serde_json::Map<_, _>>(more));
    object
}

fn ask(name: &str, more: Value) -> Value {
    json!({"name": name, "exactly": with(json!({"deviceClassName": "gpu"}), more)})
}

fn only(more: Value) -> Value {
    json!({"requests": [ask("r", more)]})
}

fn selects(expression: &str) -> Value {
    json!({"selectors": [{"cel": {"expression": expression}}]})
}

fn user(claim: &str) -> PodInfo {
    pod("p", json!({"spec": {"resourceClaims": [{"name": "c", "resourceClaimName": claim}]}}))
}

impl Fixture {
    /// Creates a cluster with these devices on node `a`.
    fn new(devices: Value) -> Self {
        let mut fixture = Fixture(cluster([labelled("a", json!({"rack": "1"})), labelled("b", json!({}))], []));
        let config = json!({"config": [{"opaque": {"driver": "d.io", "parameters": {}}}]});
        let class = json!({"spec": with(selects("device.driver == 'd.io'"), config)});
        fixture.0.devices.set_class("gpu", Some(&typed(class)));
        fixture.slice("a", json!({"nodeName": "a", "devices": devices}));
        fixture
    }

    fn slice(&mut self, name: &str, spec: Value) -> Arc<ResourceSlice> {
        let plain = json!({"driver": "d.io", "pool": {"name": name, "generation": 1, "resourceSliceCount": 1}});
        let slice = Arc::new(typed(json!({"metadata": {"name": name}, "spec": with(plain, spec)})));
        self.0.devices.set_slice(None, Some(&slice));
        slice
    }

    fn claim(&mut self, name: &str, devices: Value, status: Value) -> bool {
        let metadata = json!({"namespace": "default", "name": name, "uid": name});
        let claim = json!({"metadata": metadata, "spec": {"devices": devices}, "status": status});
        self.0.devices.set_claim(&key(name), Some(Arc::new(typed(claim))))
    }

    fn steps(&self, claim: &str) -> Result<Vec<ClaimStep>, String> {
        steps_before_binding(
            &self.0.devices,
            &user(claim),
            &self.0.nodes()[0],
            1,
            BINDING_TIMEOUT,
            "2026-01-01T00:10:00Z".parse().expect("a time"),
        )
    }

    /// Allocates devices on node `a` to a new claim, and stores the allocation.
    fn allocate(&mut self, devices: Value) -> Result<Arc<AllocationResult>, String> {
        let is_unused = |name: &String| self.0.devices.claim("default", name).is_none();
        let name = (0..usize::MAX).map(|n| format!("claim-{n}")).find(is_unused).expect("an unused name");
        self.claim(&name, devices, Value::Null);
        let ClaimStep::Allocate(claim, allocation) = self.steps(&name)?.remove(0) else {
            panic!("it has no devices yet")
        };
        self.0.devices.assume(&key(&name), &claim, Some(allocation.clone()));
        Ok(allocation)
    }

    #[track_caller]
    fn check(&mut self, devices: Value, expected: &str) {
        let told = |result: &_| {
            let k8s_openapi::api::resource::v1::DeviceRequestAllocationResult { request, device, .. } = result;
            let amounts = result.consumed_capacity.iter().flatten().map(|(_, amount)| format!(":{}", amount.0));
            format!("{request}={device}{}", amounts.collect::<String>())
        };
        let got =
            self.allocate(devices).map(|allocation| Vec::from_iter(results(&allocation).iter().map(told)).join(" "));
        assert_eq!(got.unwrap_or_else(|why| why), expected);
    }

    fn assume_nothing(&mut self, name: &str) -> bool {
        let claim = self.0.devices.claim("default", name).expect("a claim").object.clone();
        self.0.devices.assume(&key(name), &claim, None)
    }

    fn fits(&self, claim: &str) -> Vec<bool> {
        verdicts("DynamicResources", Value::Null, &self.0, &user(claim)).iter().map(Option::is_none).collect()
    }
}

#[test]
fn a_device_is_allocated_again_only_after_its_release() {
    let mut fixture = Fixture::new(json!([gpu("x", 0), gpu("y", 1), gpu("z", 1)]));
    fixture.check(only(selects("device.attributes['d.io'].numa == 1")), "r=y");
    fixture.check(only(json!({"allocationMode": "All"})), NONE);
    fixture.check(only(json!({"allocationMode": "All", "adminAccess": true})), "r=x r=y r=z");
    fixture.check(only(json!({"count": 3})), NONE);
    fixture.check(only(json!({"count": 2})), "r=x r=z");
    fixture.check(only(json!({})), NONE);
    assert!(fixture.0.devices.set_claim(&key("claim-0"), None));
    fixture.check(only(json!({})), "r=y");
}

#[test]
fn an_invalid_claim_is_reported() {
    let mut fixture = Fixture::new(json!([gpu("x", 0)]));
    fixture.check(only(json!({"deviceClassName": "tpu"})), "request r: device class tpu does not exist");
    let failed = "request r: selector #0: CEL runtime error: no such key: model";
    fixture.check(only(selects("device.attributes['d.io'].model == 'a'")), failed);
    fixture.check(only(with(selects("false"), json!({"allocationMode": "All"}))), NONE);
    assert_eq!(fixture.steps("none").expect_err("it is missing"), "could not find ResourceClaim \"default/none\"");
}

#[test]
fn the_search_backtracks_for_a_constraint() {
    let pair = |constraint: Value| json!({"requests": [ask("r", json!({})), ask("s", json!({}))], "constraints": [constraint]});
    let fixture = || Fixture::new(json!([gpu("w", 0), {"name": "x"}, gpu("y", 1), gpu("z", 1)]));
    fixture().check(pair(json!({"matchAttribute": "d.io/numa"})), "r=y s=z");
    fixture().check(pair(json!({"distinctAttribute": "d.io/numa"})), "r=w s=y");
    fixture().check(pair(json!({"matchAttribute": "d.io/numa", "requests": ["r"]})), "r=w s=x");
    fixture().check(pair(json!({"matchAttribute": "e.io/numa"})), NONE);
}

#[test]
fn alternatives_are_tried_in_order_and_the_better_node_scores_higher() {
    let alternatives =
        json!([{"name": "two", "deviceClassName": "gpu", "count": 2}, {"name": "one", "deviceClassName": "gpu"}]);
    let config = |request: &str| json!({"requests": [request], "opaque": {"driver": "d.io", "parameters": {}}});
    let claim =
        json!({"requests": [{"name": "r", "firstAvailable": alternatives}], "config": [config("r/two"), config("r")]});
    let mut fixture = Fixture::new(json!([gpu("x", 0)]));
    fixture.slice("b", json!({"nodeName": "b", "devices": [gpu("x", 0), gpu("y", 0)]}));
    fixture.claim("c", claim.clone(), Value::Null);
    assert_eq!(scores("DynamicResources", Value::Null, &fixture.0, &user("c")), Some(vec![87, 100]));
    let allocation = json!(*fixture.allocate(claim).expect("one is there"));
    assert_eq!(allocation["devices"]["results"][0]["request"], "r/one");
    let config = allocation["devices"]["config"].as_array().expect("a list").iter();
    let config = Vec::from_iter(config.map(|one| json!([one["source"], one["requests"][0]])));
    assert_eq!(config, [json!(["FromClass", null]), json!(["FromClaim", null])]);
}

#[test]
fn the_configuration_of_a_class_is_listed_once() {
    let mut fixture = Fixture::new(json!([gpu("x", 0), gpu("y", 0), gpu("z", 0)]));
    fixture.0.devices.set_class("plain", Some(&typed(json!({"spec": {}}))));
    let requests = [ask("r", json!({})), ask("s", json!({"deviceClassName": "plain"})), ask("t", json!({}))];
    let allocation = json!(*fixture.allocate(json!({"requests": requests})).expect("three are there"));
    let opaque = json!({"driver": "d.io", "parameters": {}});
    assert_eq!(
        allocation["devices"]["config"],
        json!([{"source": "FromClass", "requests": ["r", "t"], "opaque": opaque}])
    );
}

#[test]
fn a_negative_request_adds_no_capacity() {
    let device = json!({"name": "x", "allowMultipleAllocations": true, "capacity": {"band": {"value": "1"}}});
    let mut fixture = Fixture::new(json!([device]));
    fixture.check(only(json!({"capacity": {"requests": {"band": "-1"}}})), NONE);
    fixture.check(only(json!({"capacity": {"requests": {"band": "1"}}})), "r=x:1");
}

#[test]
fn taints_must_be_tolerated() {
    let tainted = |name: &str, effect: &str| json!({"name": name, "taints": [{"key": "k", "effect": effect}]});
    let mut fixture = Fixture::new(json!([tainted("x", "NoSchedule"), tainted("y", "None")]));
    fixture.check(only(json!({})), "r=y");
    fixture.check(only(json!({"tolerations": [{"key": "other", "operator": "Exists"}]})), NONE);
    fixture.check(only(json!({"tolerations": [{"key": "k", "operator": "Exists"}]})), "r=x");
}

#[test]
fn rules_taint_the_devices_that_they_select() {
    let rule = |selector: Value| {
        typed(json!({"spec": {"deviceSelector": selector, "taint": {"key": "k", "effect": "NoSchedule"}}}))
    };
    let mut fixture = Fixture::new(json!([gpu("x", 0), gpu("y", 0), gpu("z", 0)]));
    fixture.0.devices.set_taint_rule("none", Some(&rule(Value::Null)));
    fixture.0.devices.set_taint_rule("other", Some(&rule(json!({"pool": "b"}))));
    fixture.0.devices.set_taint_rule("r", Some(&rule(json!({"driver": "d.io", "pool": "a", "device": "x"}))));
    fixture.check(only(json!({})), "r=y");
    fixture.0.devices.set_taint_rule("r", Some(&rule(json!({}))));
    fixture.0.devices = typed(json!(fixture.0.devices));
    fixture.check(only(json!({})), NONE);
    fixture.check(only(json!({"tolerations": [{"key": "k", "operator": "Exists"}]})), "r=x");
    fixture.0.devices.set_taint_rule("r", None);
    fixture.check(only(json!({})), "r=z");
}

#[test]
fn partitions_share_the_counters_of_their_pool() {
    let part = |name: &str, memory: &str| json!({"name": name, "consumesCounters": [{"counterSet": "card", "counters": {"memory": {"value": memory}}}]});
    let pool = json!({"name": "p", "generation": 2, "resourceSliceCount": 2});
    let mut fixture = Fixture::new(json!([]));
    fixture.slice(
        "old",
        json!({"nodeName": "a", "pool": with(pool.clone(), json!({"generation": 1})), "devices": [gpu("old", 0)]}),
    );
    fixture.slice(
        "parts",
        json!({"nodeName": "a", "pool": pool, "devices": [part("whole", "8"), part("left", "4"), part("right", "4")]}),
    );
    fixture.check(only(json!({})), NONE);
    let counters = json!([{"name": "card", "counters": {"memory": {"value": "8"}}}]);
    fixture.slice("counters", json!({"nodeName": "a", "pool": pool, "sharedCounters": counters}));
    fixture.check(only(json!({"count": 2})), "r=left r=right");
    fixture.check(only(json!({})), NONE);
}

#[test]
fn capacity_is_shared_in_the_amounts_of_its_policy() {
    let policy = json!({"default": "1", "validRange": {"min": "1", "step": "3", "max": "7"}});
    let link = json!({"name": "x", "allowMultipleAllocations": true, "capacity": {"band": {"value": "10", "requestPolicy": policy}}});
    let band = |amount: &str| only(json!({"capacity": {"requests": {"band": amount}}}));
    let mut fixture = Fixture::new(json!([link]));
    fixture.check(band("8"), NONE);
    fixture.check(band("2"), "r=x:4");
    fixture.check(band("5"), NONE);
    fixture.check(band("4"), "r=x:4");
    fixture.check(only(json!({"capacity": {"requests": {"other": "1"}}})), NONE);
    fixture.check(json!({"requests": [ask("r", json!({})), ask("s", json!({}))]}), "r=x:1 s=x:1");
    fixture.check(only(json!({})), NONE);
}

#[test]
fn an_allocation_reaches_as_far_as_its_devices() {
    let rack = json!({"nodeSelectorTerms": [{"matchExpressions": [{"key": "rack", "operator": "Exists"}]}]});
    let mut fixture = Fixture::new(json!([gpu("x", 0)]));
    fixture.slice("b-rack", json!({"nodeSelector": rack, "devices": [gpu("y", 0)]}));
    let everywhere = fixture.slice("c-all", json!({"allNodes": true, "devices": [gpu("z", 0), gpu("zz", 0)]}));
    let mut reach = || json!(fixture.allocate(only(json!({}))).expect("one is free").node_selector);
    assert_eq!(reach()["nodeSelectorTerms"][0]["matchFields"][0]["values"], json!(["a"]));
    assert_eq!((reach(), reach()), (rack, Value::Null));
    assert_eq!((fixture.fits("claim-1"), fixture.fits("claim-2")), (vec![true, false], vec![true, true]));
    fixture.0.devices.set_slice(Some(&everywhere), None);
    fixture.check(only(json!({})), NONE);
}

#[test]
fn an_endless_search_is_aborted() {
    let mut fixture = Fixture::new((0..31).map(|n| gpu(&format!("x{n}"), 0)).collect());
    let halves = json!({"requests": [ask("r", json!({"count": 16})), ask("s", json!({"count": 16}))]});
    fixture.check(halves, "timed out trying to allocate devices");
}

#[test]
fn a_pod_is_bound_when_its_claim_is_written_reserved_and_prepared() {
    let conditions = json!({"bindingConditions": ["Attached"], "bindingFailureConditions": ["Broken"]});
    let mut fixture = Fixture::new(json!([with(gpu("x", 0), conditions)]));
    let allocation = json!(*fixture.allocate(only(json!({}))).expect("one is free"));
    assert!(matches!(fixture.steps("claim-0").as_deref(), Ok([ClaimStep::Await(_)])));
    assert!(!fixture.claim("claim-0", only(json!({})), json!({"allocation": allocation})));
    assert!(!fixture.assume_nothing("claim-0"));
    assert!(matches!(fixture.steps("claim-0").as_deref(), Ok([ClaimStep::Reserve(_)])));
    let mut report = |condition: &str, consumer: &str| {
        let said = json!({"type": condition, "status": "True", "reason": "", "message": "", "lastTransitionTime": "2026-01-01T00:00:00Z"});
        let devices = json!([{"driver": "d.io", "pool": "a", "device": "x", "conditions": [said]}]);
        let reserved = json!([{"resource": "pods", "name": consumer, "uid": consumer}]);
        fixture.claim(
            "claim-0",
            only(json!({})),
            json!({"allocation": allocation, "reservedFor": reserved, "devices": devices}),
        );
        let outcome = schedule(&Profile::default(), &fixture.0, &user("claim-0"), 1).outcome;
        (fixture.steps("claim-0").expect("it has its devices").len(), outcome)
    };
    assert!(matches!(report("Other", "p"), (1, Outcome::Bind(_))));
    assert!(matches!(report("Attached", "p"), (0, Outcome::Bind(_))));
    assert!(matches!(report("Broken", "p").1, Outcome::Unfit(_, post) if post.release.is_some()));
    assert!(matches!(report("Broken", "other").1, Outcome::Unfit(_, post) if post.release.is_none()));
}

#[test]
fn a_stale_watch_event_does_not_undo_a_write_response() {
    let mut fixture = Fixture::new(json!([gpu("x", 0)]));
    let allocation = json!(*fixture.allocate(only(json!({}))).expect("one is free"));
    let at = |version: &str, status: Value| {
        Some(Arc::new(typed(
            json!({"metadata": {"uid": "claim-0", "resourceVersion": version}, "spec": {}, "status": status}),
        )))
    };
    fixture.0.devices.set_written_claim(&key("claim-0"), at("9", json!({"allocation": allocation})));
    fixture.assume_nothing("claim-0");
    assert!(!fixture.0.devices.set_claim(&key("claim-0"), at("8", Value::Null)));
    fixture.check(only(json!({})), NONE);
    assert!(fixture.0.devices.set_claim(&key("claim-0"), at("10", Value::Null)));
    assert!(!fixture.0.devices.has_allocations());
}

#[test]
fn combinations_that_cannot_be_completed_are_pruned() {
    let mut fixture = Fixture::new((0..43).map(|n| gpu(&format!("x{n}"), i64::from(n > 10))).collect());
    let alike = with(only(json!({"count": 12})), json!({"constraints": [{"matchAttribute": "d.io/numa"}]}));
    assert_eq!(results(&fixture.allocate(alike).expect("there are 32"))[0].device, "x11");
}

#[test]
fn each_pod_releases_devices_after_the_binding_timeout() {
    let step = |since: &str, consumers: &[&str]| {
        let result = json!({"request": "r", "driver": "d.io", "pool": "a", "device": "x", "bindingConditions": ["On"]});
        let allocation = json!({"allocationTimestamp": since, "devices": {"results": [result]}});
        let reserved: Value =
            consumers.iter().map(|uid| json!({"resource": "pods", "name": uid, "uid": uid})).collect();
        let mut fixture = Fixture::new(json!([]));
        fixture.claim("c", only(json!({})), json!({"allocation": allocation, "reservedFor": reserved}));
        fixture.steps("c").expect("it has its devices").remove(0)
    };
    assert!(matches!(step("2026-01-01T00:00:01Z", &["p"]), ClaimStep::Await(_)));
    assert!(matches!(step("2026-01-01T00:00:00Z", &["p", "q"]), ClaimStep::Release(_)));
    assert!(matches!(step("2026-01-01T00:00:00Z", &["q"]), ClaimStep::Await(_)), "it does not take hold again");
}

#[test]
fn a_pod_releases_a_terminating_claim() {
    let status = json!({"allocation": {}, "reservedFor": [{"resource": "pods", "name": "p", "uid": "p"}]});
    let going = json!({"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}, "spec": {}, "status": status});
    let mut fixture = Fixture::new(json!([]));
    fixture.0.devices.set_claim(&key("c"), Some(Arc::new(typed(going))));
    let outcome = schedule(&Profile::default(), &fixture.0, &user("c"), 1).outcome;
    assert!(matches!(outcome, Outcome::Unfit(_, post) if post.release.is_some()));
}

#[test]
fn a_record_includes_device_allocations() {
    let mut fixture = Fixture::new(json!([gpu("x", 0)]));
    fixture.claim("mine", only(json!({})), Value::Null);
    assert!(crate::record::tests::replayed(&fixture.0, &user("mine")).contains("goes to a"));
    fixture.check(only(json!({})), "r=x");
    assert!(crate::record::tests::replayed(&fixture.0, &user("mine")).iter().all(|said| said.contains(NONE)));
}

/// The class serves `x.io/gpu`.
fn serving(devices: Value) -> Fixture {
    let mut fixture = Fixture::new(devices);
    let class = json!({"metadata": {"name": "gpu"}, "spec": {"extendedResourceName": "x.io/gpu"}});
    fixture.0.devices.set_class("gpu", Some(&typed(class)));
    fixture
}

fn counting(name: &str, gpus: i64) -> Value {
    json!({"name": name, "resources": {"requests": {"cpu": "0", "x.io/gpu": gpus.to_string()}}})
}

#[test]
fn a_claim_is_made_where_no_plugin_serves_and_discarded_where_one_does() {
    let mut fixture = serving(json!([gpu("x", 0)]));
    let [p, q] = ["p", "q"].map(|name| pod(name, json!({"spec": {"containers": [counting("c", 1)]}})));
    let fits = |fixture: &Fixture, plugin, pod| {
        Vec::from_iter(verdicts(plugin, Value::Null, &fixture.0, pod).iter().map(Option::is_none))
    };
    assert_eq!(
        [fits(&fixture, "NodeResourcesFit", &p), fits(&fixture, "DynamicResources", &p)],
        [[true, true], [true, false]]
    );
    let (bare, now) = (fixture.0.nodes()[0].clone(), jiff::Timestamp::UNIX_EPOCH);
    let next = |fixture: &Fixture, node: &NodeInfo| {
        steps_before_binding(&fixture.0.devices, &p, node, 1, BINDING_TIMEOUT, now).expect("it fits").remove(0)
    };
    let ClaimStep::Allocate(new, allocation) = next(&fixture, &bare) else { panic!("it has no claim yet") };
    let name = key(new.metadata.name.as_deref().expect("a name"));
    fixture.0.devices.assume(&name, &new, Some(allocation));
    assert_eq!(fits(&fixture, "DynamicResources", &q), [false, false], "taken before the claim is made");
    let mut made = ResourceClaim::clone(&new);
    made.metadata.uid = Some("u".into());
    fixture.0.devices.set_claim(&name, Some(Arc::new(made)));
    assert_eq!(fits(&fixture, "DynamicResources", &q), [false, false], "and when it is seen");
    assert!(fixture.0.devices.assume(&name, &new, None), "the allocation was not written");
    assert!(matches!(next(&fixture, &bare), ClaimStep::Allocate(again, _) if again.metadata.uid.is_some()));

    let mut with_plugin = NodeInfo::clone(&bare);
    with_plugin.allocatable.scalars.insert("x.io/gpu".into(), 1);
    assert!(matches!(next(&fixture, &with_plugin), ClaimStep::Discard(_)));
    assert_eq!(extended_status(&fixture.0.devices, &p, &with_plugin), Some(None));
}

#[test]
fn an_allocation_error_on_one_node_fails_the_attempt() {
    let numa = only(selects("device.attributes['d.io'].numa == 0"));
    let all = only(json!({"allocationMode": "All"}));
    let alike = with(all.clone(), json!({"constraints": [{"matchAttribute": "d.io/numa"}]}));
    let partial = json!({"name": "b", "generation": 1, "resourceSliceCount": 2});
    let many = Value::from_iter((0..33).map(|n| gpu(&format!("x{n}"), 0)));
    for (claim, on_b, expected) in [
        (&numa, json!({"devices": [{"name": "x"}, gpu("y", 0)]}), Some("CEL runtime error: no such key: numa")),
        (&numa, json!({"devices": [gpu("x", 0), {"name": "y"}]}), None),
        (&numa, json!({"devices": [gpu("x", 0)], "pool": partial}), None),
        (&all, json!({"devices": [gpu("x", 0)], "pool": partial}), Some("pool d.io/b is currently being updated")),
        (&all, json!({"devices": many}), Some("33 exceeds the claim limit of 32")),
        (&alike, json!({"devices": [gpu("x", 0), gpu("y", 1)]}), Some("cannot add device d.io/b/y because")),
    ] {
        let mut fixture = Fixture::new(json!([gpu("x", 0)]));
        fixture.slice("b", with(on_b, json!({"nodeName": "b"})));
        fixture.claim("c", claim.clone(), Value::Null);
        for seed in 0..4 {
            let outcome = schedule(&Profile::default(), &fixture.0, &user("c"), seed).outcome;
            match (outcome.message(), expected) {
                (None, None) => {}
                (Some(message), Some(part)) if outcome.is_error() && message.contains(part) => {}
                other => panic!("{claim}: {other:?}"),
            }
        }
        let explanation = crate::explain::explain(&Profile::default(), &fixture.0, &user("c"), None);
        assert_eq!(explanation.anywhere.is_empty(), expected.is_none());
    }
}

#[test]
fn the_binding_timeout_is_configurable() {
    let result = json!({"request": "r", "driver": "d.io", "pool": "a", "device": "x", "bindingConditions": ["On"]});
    let allocation = json!({"allocationTimestamp": "2026-01-01T00:00:00Z", "devices": {"results": [result]}});
    let mut fixture = Fixture::new(json!([]));
    fixture.claim("c", only(json!({})), json!({"allocation": allocation}));
    let now = "2026-01-01T00:00:30Z".parse().expect("a time");
    for (seconds, is_late) in [(30, true), (31, false)] {
        let timeout = std::time::Duration::from_secs(seconds);
        let steps = steps_before_binding(&fixture.0.devices, &user("c"), &fixture.0.nodes()[0], 1, timeout, now);
        assert_eq!(matches!(steps.as_deref(), Ok([ClaimStep::Release(_)])), is_late);
    }
}
