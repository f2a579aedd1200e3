//! DeviceClasses, ResourceClaims and ResourceSlices.

use serde_json::{Value, json};

use crate::samples::{device_claim, device_slice};
use crate::support::{check, check_status, check_update, check_warnings, defaulted, prepared, updated, with};

const LABEL: &str = "a lowercase RFC 1123 label must consist of lower case alphanumeric characters or '-', and must start \
                     and end with an alphanumeric character (e.g. 'my-name',  or '123-abc', regex used for validation is \
                     '[a-z0-9]([-a-z0-9]*[a-z0-9])?')";
const NO_REQUEST: &str =
    "must be the name of a request in the claim or the name of a request and a subrequest separated by '/'";

fn claimed() -> Value {
    json!({"metadata": {"name": "c"}, "spec": device_claim()})
}

fn sliced() -> Value {
    json!({"metadata": {"name": "s"}, "spec": device_slice()})
}

#[test]
fn defaults() {
    let filled = defaulted("ResourceClaim", claimed());
    let request = &filled["spec"]["devices"]["requests"];
    assert_eq!(
        (&request[0]["exactly"]["allocationMode"], &request[0]["exactly"]["count"]),
        (&json!("ExactCount"), &json!(1))
    );
    assert_eq!(request[0]["exactly"]["tolerations"], json!([{"key": "a", "operator": "Equal"}]));
    assert_eq!(
        (&request[1]["firstAvailable"][0]["count"], &request[1]["firstAvailable"][1]["count"]),
        (&json!(2), &Value::Null)
    );
    assert_eq!(filled["status"], json!({}));
    let stored = prepared("ResourceSlice", with(sliced(), "/spec/devices/0/attributes/list", json!({"ints": [1]})));
    let device = &stored["spec"]["devices"][0];
    assert_eq!(device["taints"][0]["timeAdded"], "2026-01-02T03:04:05Z");
    assert_eq!(device["attributes"]["list"], json!({}), "its feature gate is off");
}

#[test]
fn classes() {
    let class = || json!({"metadata": {"name": "c"}, "spec": {"selectors": [{"cel": {"expression": "true"}}]}});
    let one =
        |pointer: &str, value: Value, expected: &str| check("DeviceClass", with(class(), pointer, value), expected);
    one("/spec/extendedResourceName", json!("example.com/gpu"), "");
    one(
        "/spec/extendedResourceName",
        json!("cpu"),
        "spec.extendedResourceName: Invalid value: \"cpu\": must be a valid extended resource name",
    );
    one("/spec/selectors/0", json!({}), "spec.selectors[0].cel: Required value");
    one(
        "/spec/selectors/0/cel/expression",
        json!("object.spec"),
        "spec.selectors[0].cel.expression: Invalid value: \"object.spec\": compilation failed: ERROR: <input>:1:1: \
         undeclared reference to 'object' (in container '')\n | object.spec\n | ^",
    );
    one(
        "/spec/selectors/0/cel/expression",
        json!("a".repeat(10241)),
        "spec.selectors[0].cel.expression: Too long: may not be more than 10240 bytes",
    );
    one("/spec/selectors", json!(vec![json!({}); 33]), "spec.selectors: Too many: 33: must have at most 32 items");
    one("/spec/config", json!([{}]), "spec.config[0].opaque: Required value");
    one(
        "/spec/config",
        json!([{"opaque": {"driver": "", "parameters": [1]}}]),
        "[spec.config[0].opaque.driver: Required value, spec.config[0].opaque.parameters: Invalid value: \"<value \
         omitted>\": must be a valid JSON object]",
    );
}

#[test]
fn claims() {
    let one = |pointer: &str, value: Value, expected: &str| {
        check("ResourceClaim", with(claimed(), &format!("/spec/devices/{pointer}"), value), expected);
    };
    one(
        "requests/0/exactly",
        Value::Null,
        "spec.devices.requests[0]: Required value: exactly one of `exactly` or `firstAvailable` is required",
    );
    one(
        "requests/0/firstAvailable",
        json!([{"name": "a", "deviceClassName": "b"}]),
        "spec.devices.requests[0]: Invalid value: null: exactly one of `exactly` or `firstAvailable` is required, but \
         multiple fields are set",
    );
    one(
        "requests/0/exactly/deviceClassName",
        json!(""),
        "spec.devices.requests[0].exactly.deviceClassName: Required value",
    );
    one(
        "requests/0/exactly/allocationMode",
        json!("Some"),
        "spec.devices.requests[0].exactly.allocationMode: Unsupported value: \"Some\": supported values: \"All\", \
         \"ExactCount\"",
    );
    one(
        "requests/0/exactly/count",
        json!(-1),
        "spec.devices.requests[0].exactly.count: Invalid value: -1: must be greater than zero",
    );
    one(
        "requests/1/firstAvailable/1/count",
        json!(1),
        "spec.devices.requests[1].firstAvailable[1].count: Invalid value: 1: must not be specified when allocationMode is \
         'All'",
    );
    one(
        "requests/1/firstAvailable/1/name",
        json!("fast"),
        "spec.devices.requests[1].firstAvailable[1]: Duplicate value: \"fast\"",
    );
    one(
        "requests/0/exactly/tolerations",
        json!([{"operator": "Exists", "value": "a", "effect": "Never"}]),
        "[spec.devices.requests[0].exactly.tolerations[0].value: Invalid value: \"a\": must be empty for operator `Exists`, \
         spec.devices.requests[0].exactly.tolerations[0].effect: Unsupported value: \"Never\": supported values: \
         \"NoExecute\", \"NoSchedule\", \"None\"]",
    );
    one(
        "constraints/0/requests",
        json!(["nic/none"]),
        &format!("spec.devices.constraints[0].requests[0]: Invalid value: \"nic/none\": {NO_REQUEST}"),
    );
    one(
        "constraints/0/matchAttribute",
        json!("numa"),
        "spec.devices.constraints[0].matchAttribute: Invalid value: \"numa\": a fully qualified name must be a domain and a \
         name separated by a slash",
    );
    one("config/0/requests", json!(["nic", "nic"]), "spec.devices.config[0].requests[1]: Duplicate value: \"nic\"");
}

#[test]
fn what_is_asked_for_does_not_change() {
    let none = r#"{"Devices":{"Requests":null,"Constraints":null,"Config":null}}"#;
    let expected = format!("spec: Invalid value: {none}: field is immutable");
    check_update("ResourceClaim", claimed(), json!({"metadata": {"name": "c"}, "spec": {}}), &expected);
    let template = |spec: Value| json!({"metadata": {"name": "t"}, "spec": {"spec": spec}});
    let expected = format!("spec: Invalid value: {{\"Spec\":{none}}}: field is immutable");
    check_update("ResourceClaimTemplate", template(device_claim()), template(json!({})), &expected);
    check_update(
        "ResourceClaimTemplate",
        template(device_claim()),
        with(template(device_claim()), "/metadata/labels", json!({"a": "b"})),
        "",
    );
}

fn allocated() -> Value {
    json!({"allocation": {"devices": {"results": [
        {"request": "gpu", "driver": "gpu.example.com", "pool": "n", "device": "gpu-0"}]}},
        "reservedFor": [{"resource": "pods", "name": "p", "uid": "u"}]})
}

#[test]
fn allocations() {
    let one = |pointer: &str, value: Value, expected: &str| {
        let new = with(with(claimed(), "/status", allocated()), &format!("/status/{pointer}"), value);
        check_status("ResourceClaim", claimed(), new, expected);
    };
    one("reservedFor", json!([]), "");
    one("allocation", Value::Null, "status.reservedFor: Forbidden: may not be specified when `allocated` is not set");
    one("reservedFor/0/uid", json!(""), "status.reservedFor[0].uid: Required value");
    let consumers: Vec<_> = (0..257).map(|i| json!({"resource": "pods", "name": "p", "uid": i.to_string()})).collect();
    one("reservedFor", json!(consumers), "status.reservedFor: Too many: 257: must have at most 256 items");
    one(
        "allocation/devices/results/0/request",
        json!("cpu"),
        &format!("status.allocation.devices.results[0].request: Invalid value: \"cpu\": {NO_REQUEST}"),
    );
    one(
        "allocation/devices/results/0/device",
        json!("GPU"),
        &format!("status.allocation.devices.results[0].device: Invalid value: \"GPU\": {LABEL}"),
    );
    one(
        "allocation/devices/results/0/shareID",
        json!("1"),
        "status.allocation.devices.results[0].shareID: Invalid value: \"1\": error validating uid: invalid UUID length: 1",
    );
    one(
        "allocation/devices/config",
        json!([{"source": "", "opaque": {"driver": "a.io", "parameters": {}}}]),
        "status.allocation.devices.config[0].source: Required value",
    );
    one(
        "devices",
        json!([{"driver": "gpu.example.com", "pool": "n", "device": "gpu-1", "networkData": {"ips": ["10.0.0.1"]}}]),
        "[status.devices[0]: Invalid value: \
         {\"Driver\":\"gpu.example.com\",\"Pool\":\"n\",\"Device\":\"gpu-1\",\"ShareID\":\"\"}: must be an allocated device in \
         the claim, status.devices[0].networkData.ips[0]: Invalid value: \"10.0.0.1\": must be a valid address in CIDR form, \
         (e.g. 10.9.8.7/24 or 2001:db8::1/64)]",
    );
}

#[test]
fn an_allocation_stays_until_it_is_given_back() {
    let old = with(defaulted("ResourceClaim", claimed()), "/status", allocated());
    let reported = json!([{"driver": "gpu.example.com", "pool": "n", "device": "gpu-0", "conditions": null}]);
    let old = with(old, "/status/devices", reported);
    let mut other = old.clone();
    other["metadata"]["labels"] = json!({"a": "b"});
    other["status"]["allocation"] = Value::Null;
    other["status"]["reservedFor"] = Value::Null;
    let new = updated("ResourceClaim", &old, other, true);
    assert_eq!((&new["status"], &new["metadata"]), (&json!({}), &old["metadata"]), "and its devices are forgotten");
    assert_eq!(updated("ResourceClaim", &old, claimed(), false)["status"], old["status"]);

    let ctx = registry::Context { status: true, ..crate::support::context() };
    let other = with(old.clone(), "/status/allocation/devices/results/0/device", json!("gpu-1"));
    let found =
        crate::support::rules("ResourceClaim").validate_update(&other, &old, &ctx).expect("decodes").to_string();
    assert!(found.contains("status.allocation: Invalid value: ") && found.contains(": field is immutable"), "{found}");
}

#[test]
fn slices() {
    let one = |pointer: &str, value: Value, expected: &str| {
        check("ResourceSlice", with(sliced(), &format!("/spec/{pointer}"), value), expected);
    };
    let nodes = "exactly one of `nodeName`, `nodeSelector`, `allNodes`, `perDeviceNodeSelection` is required";
    one("nodeName", Value::Null, &format!("spec: Required value: {nodes}"));
    one(
        "allNodes",
        json!(true),
        &format!("spec: Invalid value: \"{{`nodeName`, `allNodes`}}\": {nodes}, but multiple fields are set"),
    );
    one("allNodes", json!(false), "spec.allNodes: Invalid value: false: must be either unset or set to true");
    one(
        "pool",
        json!({"name": "a//b", "generation": -1}),
        "[spec.pool.name: Invalid value: \"\": a lowercase RFC 1123 subdomain must consist of lower case alphanumeric \
         characters, '-' or '.', and must start and end with an alphanumeric character (e.g. 'example.com', regex used for \
         validation is '[a-z0-9]([-a-z0-9]*[a-z0-9])?(\\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*'), spec.pool.resourceSliceCount: \
         Invalid value: 0: must be greater than zero, spec.pool.generation: Invalid value: -1: must be greater than or equal \
         to zero]",
    );
    one(
        "sharedCounters",
        json!([{"name": "a", "counters": {"b": {"value": "1"}}}]),
        "spec: Invalid value: \"\": only one of `sharedCounters` or `devices` is allowed",
    );
    let plain: Vec<_> = (0..129).map(|i| json!({"name": format!("d{i}")})).collect();
    one("devices", json!(plain), "spec.devices: Too many: 129: must have at most 128 items");
    check_update(
        "ResourceSlice",
        sliced(),
        with(sliced(), "/spec/nodeName", json!("m")),
        "spec.nodeName: Invalid value: \"m\": field is immutable",
    );
    check_warnings(
        "ResourceSlice",
        with(sliced(), "/spec/driver", json!("GPU.example.com")),
        &["spec.driver: driver names should be lowercase; \"GPU.example.com\" contains uppercase characters"],
    );
}

#[test]
fn offered_devices() {
    let one = |pointer: &str, value: Value, expected: &str| {
        check("ResourceSlice", with(sliced(), &format!("/spec/devices/0/{pointer}"), value), expected);
    };
    one(
        "nodeName",
        json!("n"),
        "spec.devices[0]: Invalid value: null: `nodeName`, `nodeSelector` and `allNodes` can only be set if \
         `perDeviceNodeSelection` is set to true in the ResourceSlice spec",
    );
    one(
        "attributes/model",
        json!({}),
        "spec.devices[0].attributes[model]: Invalid value: \"\": exactly one value must be specified",
    );
    one(
        "attributes/model",
        json!({"version": "1.02.3"}),
        "spec.devices[0].attributes[model].version: Invalid value: \"1.02.3\": must be a string compatible with semver.org \
         spec 2.0.0",
    );
    one(
        "attributes",
        json!({"a/b/c": {"int": 1}}),
        "spec.devices[0].attributes: Invalid value: \"a/b/c\": must not contain more than one slash",
    );
    one("taints/0/effect", json!(""), "spec.devices[0].taints[0].effect: Required value");
    one(
        "bindingConditions",
        json!(["ready"]),
        "spec.devices[0].bindingFailureConditions: Invalid value: null: bindingFailureConditions are required to use \
         bindingConditions",
    );
    one(
        "consumesCounters",
        json!([{"counterSet": "a"}]),
        "spec.devices[0].consumesCounters[0].counters: Required value",
    );
}

#[test]
fn parts_of_shared_devices() {
    let policy = |policy: Value, expected: &str| {
        let shared = with(sliced(), "/spec/devices/0/allowMultipleAllocations", json!(true));
        let path = "spec.devices[0].capacity[memory].requestPolicy";
        let expected = if expected.is_empty() { String::new() } else { format!("{path}{expected}") };
        check("ResourceSlice", with(shared, "/spec/devices/0/capacity/memory/requestPolicy", policy), &expected);
    };
    policy(json!({"default": "1Gi", "validValues": ["1Gi", "2Gi"]}), "");
    policy(json!({"default": "2Gi", "validRange": {"min": "1Gi", "max": "8Gi", "step": "1Gi"}}), "");
    policy(json!({"validValues": ["1Gi"]}), ".default: Required value: required when validValues is defined");
    policy(
        json!({"default": "3Gi", "validValues": ["1Gi", "2Gi"]}),
        ".validValues: Invalid value: \"3Gi\": default value is not valid according to the requestPolicy",
    );
    policy(
        json!({"default": "1Gi", "validRange": {"min": "1Gi", "max": "90Gi"}}),
        ".validRange.max: Invalid value: \"90Gi\": max is larger than capacity value: 80Gi",
    );
    policy(
        json!({"default": "1536Mi", "validRange": {"min": "1Gi", "step": "1Gi"}}),
        ".validRange.step: Invalid value: \"1536Mi\": value is not a multiple of a given step (1Gi) from (1Gi)",
    );
    check(
        "ResourceSlice",
        with(sliced(), "/spec/devices/0/capacity/memory/requestPolicy", json!({"default": "1Gi"})),
        "spec.devices[0].capacity[memory].requestPolicy: Forbidden: allowMultipleAllocations must be true",
    );
}

#[test]
fn claims_of_pods() {
    let pod = || {
        json!({"metadata": {"name": "p"}, "spec": {
            "resourceClaims": [{"name": "gpu", "resourceClaimTemplateName": "t"}, {"name": "nic", "resourceClaimName": "c"}],
            "containers": [{"name": "c", "image": "i", "resources": {"claims": [{"name": "gpu", "request": "a"}]}}]}})
    };
    let one = |pointer: &str, value: Value, expected: &str| {
        check("Pod", with(pod(), &format!("/spec/{pointer}"), value), expected);
    };
    let used = "containers/0/resources/claims";
    one(used, json!([{"name": "gpu", "request": "a"}, {"name": "gpu", "request": "b"}, {"name": "nic"}]), "");
    one(
        used,
        json!([{"name": "gpu", "request": "a"}, {"name": "gpu"}]),
        "spec.containers[0].resources.claims[1]: Duplicate value: \"gpu\"",
    );
    one(
        used,
        json!([{"name": "cpu"}]),
        "spec.containers[0].resources.claims[0]: Not found: \"cpu\": must be one of the names in pod.spec.resourceClaims: \
         gpu, nic",
    );
    one(
        "resourceClaims/1",
        json!({"name": "nic"}),
        "spec.resourceClaims[1]: Invalid value: {\"Name\":\"nic\",\"ResourceClaimName\":null,\
         \"ResourceClaimTemplateName\":null}: must specify one of: `resourceClaimName`, \
         `resourceClaimTemplateName`",
    );
    one("resourceClaims/1/name", json!("gpu"), "spec.resourceClaims[1].name: Duplicate value: \"gpu\"");
    one(
        "resources",
        json!({"claims": [{"name": "gpu"}]}),
        "spec.resources.claims: Forbidden: claims may not be set for Resources at pod-level",
    );
    check_status(
        "Pod",
        pod(),
        with(pod(), "/status", json!({"resourceClaimStatuses": [{"name": "cpu", "resourceClaimName": "x"}]})),
        "status.resourceClaimStatuses[0].name: Invalid value: \"cpu\": must match the name of an entry in \
         `spec.resourceClaims`",
    );
}

#[test]
fn too_many_binding_conditions_are_not_compared() {
    let device =
        json!({"name": "d", "bindingConditions": ["a", "b", "c", "d", "e"], "bindingFailureConditions": ["a"]});
    let many = "spec.devices[0].bindingConditions: Too many: 5: must have at most 4 items";
    check("ResourceSlice", with(sliced(), "/spec/devices", json!([device])), many);
}

#[test]
fn a_template_does_not_name_its_claims() {
    let template = json!({"spec": {"metadata": {"name": "a"}, "spec": {}}});
    check("ResourceClaimTemplate", template, "spec.metadata.name: Forbidden: cannot be set");
}
