use serde_json::json;

use super::*;

const NOW: Timestamp = Timestamp::UNIX_EPOCH;

fn read(resource: &str, object: &Value) -> QuotaObject<'static> {
    QuotaObject::read(resource, object).expect("the right shape")
}

fn quota(spec: &Value, hard: &Value, used: &Value) -> ResourceQuota {
    let object = json!({"metadata": {"name": "q"}, "spec": spec, "status": {"hard": hard, "used": used}});
    serde_json::from_value(object).expect("a quota")
}

#[test]
fn names_and_whom_they_count() {
    let check = |name: &str, expected: Option<TrackedKind<'_>>| assert_eq!(tracked(name), expected, "{name}");
    for name in ["pods", "count/pods", "cpu", "limits.memory", "requests.hugepages-2Mi", "requests.example.com/gpu"] {
        check(name, Some(TrackedKind::Pods));
    }
    check("services.nodeports", Some(TrackedKind::Services));
    for name in ["requests.storage", "gold.storageclass.storage.k8s.io/requests.storage", "persistentvolumeclaims"] {
        check(name, Some(TrackedKind::Claims));
    }
    for name in ["gpu.deviceclass.resource.k8s.io/devices", "count/resourceclaims.resource.k8s.io"] {
        check(name, Some(TrackedKind::DeviceClaims));
    }
    check("secrets", Some(TrackedKind::Objects("secrets")));
    check("count/secrets", Some(TrackedKind::Objects("secrets")));
    check("count/deployments.apps", Some(TrackedKind::Objects("deployments.apps")));
    check("example.com/gpu", None);
    check("storage", None);
}

#[test]
fn usage_of_objects() {
    let check = |resource: &str, object: Value, expected: &str| {
        assert_eq!(read(resource, &object).usage(NOW).to_string(), expected, "{object}");
    };
    let resources = json!({
        "requests": {"cpu": "1", "example.com/gpu": "2"}, "limits": {"cpu": "2", "example.com/gpu": "2"},
    });
    let spec = json!({"containers": [{"name": "c", "resources": resources}]});
    let running = "count/pods=1,cpu=1,limits.cpu=2,pods=1,requests.cpu=1,requests.example.com/gpu=2";
    check("pods", json!({"spec": spec}), running);
    check("pods", json!({"spec": spec, "status": {"phase": "Succeeded"}}), "count/pods=1");
    let late = json!({"deletionTimestamp": "1969-12-31T23:00:00Z", "deletionGracePeriodSeconds": 30});
    check("pods", json!({"metadata": late, "spec": spec}), "count/pods=1");

    let service = |kind: &str, allocates: bool| {
        let ports = json!([{"port": 1}, {"port": 2, "nodePort": 30000}]);
        json!({"spec": {"type": kind, "ports": ports, "allocateLoadBalancerNodePorts": allocates}})
    };
    let counts = |ports: u8, balancers: u8| {
        format!("count/services=1,services=1,services.loadbalancers={balancers},services.nodeports={ports}")
    };
    check("services", service("ClusterIP", true), &counts(0, 0));
    check("services", service("NodePort", true), &counts(2, 0));
    check("services", service("LoadBalancer", true), &counts(2, 1));
    check("services", service("LoadBalancer", false), &counts(1, 1));

    let claim = json!({"spec": {"storageClassName": "gold", "resources": {"requests": {"storage": "1Gi"}}}});
    let expected = "count/persistentvolumeclaims=1,gold.storageclass.storage.k8s.io/persistentvolumeclaims=1,\
                    gold.storageclass.storage.k8s.io/requests.storage=1Gi,persistentvolumeclaims=1,requests.storage=1Gi";
    check("persistentvolumeclaims", claim, expected);
    check("deployments.apps", json!({}), "count/deployments.apps=1,deployments.apps=1");
}

#[test]
fn a_claim_costs_the_most_devices_that_it_may_get() {
    let check = |requests: Value, expected: i64| {
        let claim = read(DEVICE_CLAIMS, &json!({"spec": {"devices": {"requests": requests}}}));
        let expected = format!("count/{DEVICE_CLAIMS}=1,gpu.deviceclass.resource.k8s.io/devices={expected}");
        assert_eq!(claim.usage(NOW).to_string(), expected);
    };
    let some = |count: i64| json!({"deviceClassName": "gpu", "allocationMode": "ExactCount", "count": count});
    check(json!([{"exactly": some(3)}]), 3);
    check(json!([{"exactly": {"deviceClassName": "gpu", "allocationMode": "All"}}]), 32);
    check(json!([{"firstAvailable": [some(3), some(4)]}, {"exactly": some(1)}]), 5);
}

#[test]
fn scopes() {
    let check = |scopes: Value, spec: Value, expected: bool| {
        let mut pod = json!({"spec": spec});
        pod["spec"]["containers"] = json!([{"name": "c", "resources": spec["resources"]}]);
        let quota = quota(&scopes, &json!({}), &json!({}));
        assert_eq!(read("pods", &pod).is_covered_by(&quota), expected, "{scopes} {pod}");
    };
    let scope = |name: &str| json!({"scopes": [name]});
    let asking = || json!({"resources": {"requests": {"cpu": "1"}}});
    check(json!({}), json!({}), true);
    check(scope("Terminating"), json!({"activeDeadlineSeconds": 5}), true);
    check(scope("Terminating"), json!({}), false);
    check(scope("NotTerminating"), json!({}), true);
    check(scope("BestEffort"), json!({}), true);
    check(scope("BestEffort"), asking(), false);
    check(scope("NotBestEffort"), asking(), true);
    check(scope("VolumeAttributesClass"), json!({}), false);
    let class = |operator: &str, values: Value| json!({"scopeSelector": {"matchExpressions": [{"scopeName": "PriorityClass", "operator": operator, "values": values}]}});
    let high = || json!({"priorityClassName": "high"});
    check(class("In", json!(["high"])), high(), true);
    check(class("In", json!(["high"])), json!({}), false);
    check(class("NotIn", json!(["high"])), high(), false);
    check(class("NotIn", json!(["high"])), json!({}), true);
    check(class("Exists", json!([])), high(), true);
    check(class("DoesNotExist", json!([])), high(), false);
    let term = json!({"topologyKey": "k", "namespaces": ["other"]});
    let affinity = json!({"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [term]}});
    check(scope("CrossNamespacePodAffinity"), json!({"affinity": affinity}), true);
    check(scope("CrossNamespacePodAffinity"), json!({}), false);
}

#[test]
fn charges() {
    let check = |hard: Value, used: Value, pod: Value, expected: Result<&str, &str>| {
        let demand = Demand { new: read("pods", &pod), old: None, lenient: false };
        let got = charge(&quota(&json!({}), &hard, &used), &demand, NOW).map(|added| added.to_string());
        assert_eq!(got.as_deref().map_err(String::as_str), expected, "{hard} {used}");
    };
    let pod = |resources: Value| json!({"spec": {"containers": [{"name": "c", "resources": resources}]}});
    check(json!({"secrets": "1"}), json!({}), pod(json!({})), Ok(""));
    check(json!({"pods": "1"}), json!({"pods": "0"}), pod(json!({})), Ok("pods=1"));
    check(
        json!({"pods": "1", "count/pods": "5"}),
        json!({"pods": "1", "count/pods": "1"}),
        pod(json!({})),
        Err("exceeded quota: q, requested: pods=1, used: pods=1, limited: pods=1"),
    );
    check(json!({"pods": "1"}), json!({}), pod(json!({})), Err("status unknown for quota: q, resources: pods"));
    check(
        json!({"limits.cpu": "1", "memory": "1Gi", "pods": "1"}),
        json!({"limits.cpu": "0", "memory": "0", "pods": "0"}),
        pod(json!({"requests": {"cpu": "1"}})),
        Err("failed quota: q: must specify limits.cpu for: c; memory for: c"),
    );
}

#[test]
fn a_change_is_charged_for_the_difference() {
    let service = |kind: &str| json!({"spec": {"type": kind, "ports": [{"port": 1}]}});
    let check = |old: &str, new: &str, lenient: bool, expected: Result<&str, &str>| {
        let (new, old) = (read("services", &service(new)), Some(read("services", &service(old))));
        let demand = Demand { new, old, lenient };
        let counts = json!({"services": "1", "services.nodeports": "0"});
        let got = charge(&quota(&json!({}), &counts, &counts), &demand, NOW).map(|added| added.to_string());
        assert_eq!(got.as_deref().map_err(String::as_str), expected);
    };
    check("NodePort", "ClusterIP", false, Ok(""));
    let why =
        "exceeded quota: q, requested: services.nodeports=1, used: services.nodeports=0, limited: services.nodeports=0";
    check("ClusterIP", "NodePort", false, Err(why));
    check("ClusterIP", "NodePort", true, Ok("services.nodeports=1"));

    // An object that enters a quota's scope is charged in full.
    let pod = |deadline: Value| json!({"spec": {"activeDeadlineSeconds": deadline, "containers": [{"name": "c"}]}});
    let (new, old) = (read("pods", &pod(json!(5))), Some(read("pods", &pod(Value::Null))));
    let ending = quota(&json!({"scopes": ["Terminating"]}), &json!({"pods": "1"}), &json!({"pods": "0"}));
    let added = charge(&ending, &Demand { new, old, lenient: false }, NOW).expect("there is room");
    assert_eq!(added.to_string(), "pods=1");
}

#[test]
fn what_was_charged_is_given_back() {
    let mut quota = quota(&json!({}), &json!({"pods": "3"}), &json!({"pods": "1"}));
    let mut one = Amounts::default();
    one.set_count("pods", 1);
    add_usage(&mut quota, &one);
    assert_eq!(serde_json::to_value(&quota.status).expect("writes")["used"], json!({"pods": "2"}));
    refund(&mut quota, &one);
    assert_eq!(serde_json::to_value(&quota.status).expect("writes")["used"], json!({"pods": "1"}));
}

#[test]
fn a_claim_counts_as_an_extended_resource_unless_its_pod_has() {
    fn typed<T: serde::de::DeserializeOwned>(value: Value) -> T {
        serde_json::from_value(value).expect("the right shape")
    }
    let class = typed(json!({"metadata": {"name": "gpu"}, "spec": {"extendedResourceName": "x.io/gpu"}}));
    let containers = json!([{"name": "c", "resources": {"requests": {"x.io/gpu": "2"}}}]);
    let pod = typed(json!({"metadata": {"name": "p", "uid": "u"}, "spec": {"containers": containers}}));
    let check = |name: &str, count: i64, expected: Option<&str>| {
        let requests = json!([{"name": "r", "exactly": {"deviceClassName": "gpu", "count": count}}]);
        let claim = typed(json!({"metadata": {"name": name}, "spec": {"devices": {"requests": requests}}}));
        let amounts = as_extended(&claim, &[&class], Some(&pod), Timestamp::UNIX_EPOCH);
        assert_eq!(amounts.get("requests.x.io/gpu").map(|amount| amount.to_string()).as_deref(), expected);
        assert!(amounts.names().all(|name| TrackedKind::DeviceClaims.is_limited_by(name)), "{amounts}");
    };
    let own = api::extended::claim_name("p", "u");
    check(&own, 2, None);
    check(&own, 3, Some("1"));
    check("another", 2, Some("2"));
}

#[test]
fn repeated_scopes_cover_a_pod_with_many_containers() {
    let containers = vec![json!({"name": "c"}); 10_000];
    let pod = read("pods", &json!({"spec": {"containers": containers, "priorityClassName": "high"}}));
    let class = |name: &str| json!({"scopeName": "PriorityClass", "operator": "In", "values": [name]});
    for (last, expected) in [("high", true), ("low", false)] {
        let mut expressions = vec![json!({"scopeName": "BestEffort", "operator": "Exists"}); 10_000];
        expressions.extend([class("high"), class(last)]);
        let scopes = vec!["BestEffort"; 10_000];
        let spec = json!({"scopes": scopes, "scopeSelector": {"matchExpressions": expressions}});
        assert_eq!(pod.is_covered_by(&quota(&spec, &json!({}), &json!({}))), expected);
    }
}

#[test]
fn many_containers_are_checked_against_many_limits() {
    let mut limited = Amounts::default();
    (0..50_000).for_each(|n| limited.set_count(format!("requests.example.com/r{n}"), 1));
    limited.set_count("cpu", 1);
    let containers = vec![json!({"name": "c"}); 20_000];
    let many: Pod = serde_json::from_value(json!({"spec": {"containers": containers}})).expect("a pod");
    assert_eq!(pod::check_specified(&many, &limited), Err("must specify cpu for: c".to_owned()));
}
