//! The rules that the gates of storage migration, device taint rules, autoscaling and volume limits turn on.

use features::{Features, Version};
use registry::Context;
use serde_json::{Value, json};

use crate::support::Rules;

const V1_37: Features = Features::of(Version::V1_37);
const THEN: &str = "1970-01-01T00:00:00Z";
const NOW: &str = "2026-01-01T00:00:00Z";

fn rules(features: Features, kind: &str) -> Rules {
    let (group, version) = match kind {
        "StorageVersionMigration" => ("storagemigration.k8s.io", "v1"),
        "DeviceTaintRule" => ("resource.k8s.io", "v1"),
        "CSIDriver" => ("storage.k8s.io", "v1"),
        _ => ("autoscaling", "v2"),
    };
    Rules::find(features, group, version, kind).expect("a built-in kind")
}

/// Returns the object as it would be stored, and its errors.
fn write(rules: Rules, mut new: Value, old: Option<&Value>, status: bool) -> (Value, Vec<String>) {
    let ctx = Context { now: NOW.parse().expect("a time"), namespace: String::new(), status, approval: false };
    rules.default(&mut new).expect("the right shape");
    let errors = match old {
        Some(old) => rules.prepare_update(&mut new, old, &ctx).and_then(|()| rules.validate_update(&new, old, &ctx)),
        None => rules.prepare_create(&mut new, &ctx).and_then(|()| rules.validate_create(&new, &ctx)),
    };
    (new, errors.expect("the right shape").iter().map(ToString::to_string).collect())
}

#[track_caller]
fn assert_errors((_, errors): (Value, Vec<String>), expected: &[&str]) {
    let matches = errors.len() == expected.len() && errors.iter().zip(expected).all(|(it, part)| it.contains(part));
    assert!(matches, "{errors:?}");
}

#[test]
fn a_migration_names_one_resource_for_good() {
    let rules = rules(V1_37, "StorageVersionMigration");
    let of = |group, resource| json!({"spec": {"resource": {"group": group, "resource": resource}}});
    assert_errors(write(rules, of("", "secrets"), None, false), &[]);
    assert_errors(write(rules, json!({}), None, false), &["spec.resource.resource: Required"]);
    assert_errors(write(rules, of("A", "pods/exec"), None, false), &["resource.resource: Inv", "resource.group: Inv"]);
    assert_errors(write(rules, of("", "pods"), Some(&of("", "secrets")), false), &["immutable"]);
}

#[test]
fn the_outcome_and_resource_version_of_a_migration_are_final() {
    let rules = rules(V1_37, "StorageVersionMigration");
    let of = |version: &str, types: &[&str]| {
        let one = |type_| json!({"type": type_, "status": "True", "reason": "R", "lastTransitionTime": NOW});
        let status = json!({"resourceVersion": version, "conditions": Vec::from_iter(types.iter().map(one))});
        json!({"spec": {"resource": {"resource": "pods"}}, "status": status})
    };
    let update = |old: Value, new| write(rules, new, Some(&old), true);
    assert_eq!(write(rules, of("7", &["Succeeded"]), None, false).0["status"], json!({}));
    assert_errors(update(of("", &[]), of("7", &["Succeeded"])), &[]);
    assert_errors(update(of("", &[]), of("x", &[])), &["not well formed"]);
    assert_errors(update(of("7", &[]), of("8", &[])), &["immutable"]);
    assert_errors(update(of("7", &[]), of("7", &["Succeeded", "Failed"])), &["Both"]);
    assert_errors(update(of("7", &["Succeeded"]), of("7", &[])), &["Success condition"]);
    assert_errors(update(of("7", &["Failed"]), of("7", &[])), &["Failed condition"]);
}

#[test]
fn a_taint_rule_is_validated_and_dated_by_its_effect() {
    let rules = rules(V1_37, "DeviceTaintRule");
    let of = |effect, time: Option<&str>| json!({"spec": {"taint": {"key": "k", "effect": effect, "timeAdded": time}}});
    let time = |new, old| write(rules, new, old, false).0["spec"]["taint"]["timeAdded"].take();
    let old = of("None", Some(THEN));
    assert_eq!(time(of("None", None), None), NOW);
    assert_eq!(time(of("None", Some(THEN)), Some(&old)), THEN);
    assert_eq!(time(of("NoExecute", Some(THEN)), Some(&old)), NOW);
    let mut bad = of("Sometimes", None);
    bad["spec"]["deviceSelector"] = json!({"driver": "a b", "pool": "a/b", "device": "X"});
    assert_errors(write(rules, bad, None, false), &["Selector.driver", "Selector.device", "taint.effect"]);
    let mut crowded = old.clone();
    let one = |n| json!({"type": format!("T{n}"), "status": "True", "reason": "R", "lastTransitionTime": NOW});
    crowded["status"] = json!({"conditions": Vec::from_iter((0..9).map(one))});
    assert_errors(write(rules, crowded, Some(&old), true), &["Too many"]);
}

#[test]
fn an_autoscaler_scales_to_zero_on_external_metrics_with_the_gate() {
    let [old, new] = [Features::DEFAULT, V1_37].map(|features| rules(features, "HorizontalPodAutoscaler"));
    let external = json!({"metric": {"name": "jobs"}, "target": {"type": "Value", "value": "1"}});
    let of = |least: i32, metrics: &Value| {
        let target = json!({"apiVersion": "apps/v1", "kind": "Deployment", "name": "a"});
        json!({"spec": {"scaleTargetRef": target, "minReplicas": least, "maxReplicas": 2, "metrics": metrics}})
    };
    let metrics = json!([{"type": "External", "external": external}]);
    assert_errors(write(new, of(0, &metrics), None, false), &[]);
    assert_errors(write(new, of(-1, &metrics), None, false), &["greater than or equal to 0"]);
    assert_errors(write(new, of(0, &json!([])), None, false), &["at least one Object or External"]);
    assert_errors(write(old, of(0, &metrics), None, false), &["greater than or equal to 1"]);
    assert_errors(write(old, of(0, &metrics), Some(&of(0, &metrics)), false), &[]);
    assert_eq!([old.flags().has_generation, new.flags().has_generation], [false, true]);
}

#[test]
fn a_csi_driver_allows_scheduling_by_default() {
    let default = |features| {
        let (mut driver, _) = write(rules(features, "CSIDriver"), json!({"spec": {}}), None, false);
        driver["spec"]["preventPodSchedulingIfMissing"].take()
    };
    assert_eq!([Features::DEFAULT, V1_37].map(default), [Value::Null, false.into()]);
}

#[test]
fn a_csi_driver_update_repeats_the_token_warning_only_if_it_changes_the_token_requests() {
    assert!(V1_37.is_on(features::Gate::VolumeLimitScaling));
    for features in [Features::DEFAULT, V1_37] {
        let rules = rules(features, "CSIDriver");
        let driver =
            |audience| write(rules, json!({"spec": {"tokenRequests": [{"audience": audience}]}}), None, false).0;
        let warnings = |new| rules.check(&new, Some(&driver("a")), &crate::support::context()).expect("a driver").1;
        assert_eq!([warnings(driver("a")).len(), warnings(driver("b")).len()], [0, 1]);
    }
}
