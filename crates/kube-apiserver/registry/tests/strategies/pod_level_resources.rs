//! Defaults of pod-level resources in 1.37.

use features::{Features, Version};
use registry::Context;
use serde_json::{Value, json};

use crate::support::Rules;

/// Creates a pod with one container, to which admission adds a second. Returns its pod-level resources.
fn created(whole: Value, first: Value, injected: Value) -> Value {
    let rules = Rules::find(Features::of(Version::V1_37), "", "v1", "Pod").expect("built in");
    let container = |name, resources| json!({"name": name, "image": "i", "resources": resources});
    let spec = json!({"resources": whole, "containers": [container("a", first)]});
    let mut pod = json!({"metadata": {"name": "p"}, "spec": spec});
    rules.default(&mut pod).expect("a pod");
    pod["spec"]["containers"].as_array_mut().expect("a list").push(container("b", injected));
    rules.default(&mut pod).expect("a pod");
    let now = jiff::Timestamp::UNIX_EPOCH;
    let ctx = Context { now, namespace: "n".to_owned(), status: false, approval: false };
    let decoded = &mut registry::Decoded::default();
    rules.0.prepare_create(&mut pod, &ctx, decoded).expect("a pod");
    let (errors, _) = rules.0.check(&pod, None, &ctx, decoded).expect("a pod");
    assert!(errors.is_empty(), "{errors}");

    let mut at_1_36 = pod.clone();
    Rules::find(Features::DEFAULT, "", "v1", "Pod").expect("built in").default(&mut at_1_36).expect("a pod");
    assert_eq!(at_1_36["spec"], pod["spec"]);
    pod["spec"]["resources"].take()
}

#[test]
fn defaults_count_injected_containers() {
    let cpu = |list: &str, amount: &str| json!({list: {"cpu": amount}});
    let both = |request: &str, limit: &str| json!({"requests": {"cpu": request}, "limits": {"cpu": limit}});
    assert_eq!(created(cpu("limits", "4000m"), cpu("requests", "1"), cpu("requests", "2")), both("3", "4"));
    assert_eq!(created(cpu("requests", "2"), both("1", "2"), both("1", "3")), both("2", "5"));
    assert_eq!(created(cpu("requests", "9"), both("1", "2"), both("1", "3")), both("9", "9"));
    assert_eq!(created(cpu("requests", "2"), both("1", "2"), json!({})), cpu("requests", "2"));
    let memory = json!({"requests": {"memory": "1Gi"}});
    assert_eq!(created(cpu("requests", "2"), memory, json!({})), json!({"requests": {"cpu": "2", "memory": "1Gi"}}));
    assert_eq!(created(json!({}), both("1", "2"), both("1", "3")), json!({}));
}
