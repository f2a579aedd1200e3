use serde_json::{Value, json};

use super::resource::request;
use super::*;
use crate::testing::{at, event_lines, object, status};

const NOW: i64 = 100_000;

fn pod(name: &str) -> Arc<Pod> {
    let resources = json!({"requests": {"cpu": "100m"}});
    Arc::new(object(
        json!({"metadata": {"name": name}, "spec": {"containers": [{"name": "c", "resources": resources}]},
        "status": {"phase": "Running", "startTime": "1970-01-01T00:00:00Z", "conditions": [
            {"type": "Ready", "status": "True", "lastTransitionTime": "1970-01-01T00:01:00Z"}]}}),
    ))
}

fn usage(cores: &[f64]) -> Usage {
    let reading = |value: f64| UsageSample { value, at: at(NOW), window: jiff::SignedDuration::from_secs(15) };
    let one = |(at, value): (usize, &f64)| {
        ((format!("p{at}"), "c".to_owned()), BTreeMap::from([("cpu".to_owned(), reading(*value))]))
    };
    cores.iter().enumerate().map(one).collect()
}

fn autoscaler(spec: Value) -> HorizontalPodAutoscaler {
    let resource = json!({"name": "cpu", "target": {"type": "Utilization", "averageUtilization": 50}});
    let mut full = json!({"scaleTargetRef": {"kind": "Deployment", "name": "web"}, "minReplicas": 1, "maxReplicas": 10,
        "metrics": [{"type": "Resource", "resource": resource}]});
    full.as_object_mut().expect("an object").extend(spec.as_object().expect("an object").clone());
    let before = json!({"desiredReplicas": 9, "currentMetrics": [{"type": "Resource"}]});
    object(json!({"metadata": {"name": "web", "generation": 2}, "spec": full, "status": before}))
}

fn run(spec: Value, replicas: i32, usage: Result<Usage, String>) -> ScalingDecision {
    run_with(spec, replicas, usage, &CustomMetrics::new())
}

fn run_with(spec: Value, replicas: i32, usage: Result<Usage, String>, custom: &CustomMetrics) -> ScalingDecision {
    run_changed(spec, replicas, usage, custom, |_| {})
}

fn run_changed(
    spec: Value,
    replicas: i32,
    usage: Result<Usage, String>,
    custom: &CustomMetrics,
    change: fn(&mut Observed),
) -> ScalingDecision {
    let pods: Vec<Arc<Pod>> = (0..replicas).map(|at| pod(&format!("p{at}"))).collect();
    let (scale, pods, usage) = (&Scale { wanted: replicas, current: replicas }, &pods, &usage);
    let mut observed = Observed {
        warm_up: CpuWarmUp::default(),
        scale,
        pods,
        usage,
        custom,
        tolerance: 0.1,
        selector: "app=web",
        selecting_hpas: &[],
        update_error: None,
    };
    change(&mut observed);
    let mut history = ScaleHistory::default();
    history.apply_behavior(None, replicas, replicas, at(0));
    plan(Features::DEFAULT, &autoscaler(spec), &observed, &mut history, at(NOW))
}

fn condition(decision: &ScalingDecision, kind: &str) -> Value {
    let status = status(&decision.plan).expect("a status");
    let all = status["conditions"].as_array().expect("conditions").clone();
    all.into_iter().find(|condition| condition["type"] == kind).expect("said")
}

#[test]
fn replicas_bring_the_usage_to_its_target() {
    let busy = run(json!({}), 2, Ok(usage(&[0.1, 0.1])));
    assert_eq!(busy.replicas, Some(4));
    let why = "SuccessfulRescale: New size: 4; reason: cpu resource utilization (percentage of request) above target";
    assert_eq!(event_lines(&busy.plan), [why]);
    let updated = status(&busy.plan).expect("a status");
    let metric = json!([{"type": "Resource", "resource": {"name": "cpu",
        "current": {"averageUtilization": 100, "averageValue": "100m"}}}]);
    assert_eq!((&updated["currentMetrics"], &updated["desiredReplicas"]), (&metric, &json!(4)));
    assert_eq!(run(json!({}), 2, Ok(usage(&[0.05, 0.05]))).replicas, None);
    assert_eq!(run(json!({"maxReplicas": 3}), 2, Ok(usage(&[0.1, 0.1]))).replicas, Some(3));
}

#[test]
fn bounds_come_before_metrics() {
    assert_eq!(run(json!({"maxReplicas": 3}), 5, Err("none".to_owned())).replicas, Some(3));
    assert_eq!(run(json!({"minReplicas": 4}), 2, Err("none".to_owned())).replicas, Some(4));
    let off = run(json!({}), 0, Err("none".to_owned()));
    assert_eq!((off.replicas, &condition(&off, "ScalingActive")["reason"]), (None, &json!("ScalingDisabled")));
}

#[test]
fn without_metrics_nothing_changes() {
    let blind = run(json!({}), 2, Err("none".to_owned()));
    assert_eq!(blind.replicas, None);
    assert_eq!(condition(&blind, "ScalingActive")["reason"], "FailedGetResourceMetric");
}

/// Checks one custom or external metric with two pods. `expected` is the replicas, the metric's status and the reason.
fn check_custom(metric: Value, values: Values, expected: (Option<i32>, Value, &str)) {
    let custom = CustomMetrics::from([(0, Ok(values))]);
    let decision = run_with(json!({"metrics": [metric]}), 2, Ok(Usage::new()), &custom);
    let updated = status(&decision.plan).expect("a status")["currentMetrics"][0].clone();
    let kind = updated["type"].as_str().unwrap_or_default().to_lowercase();
    let why = event_lines(&decision.plan).first().cloned().unwrap_or_default();
    assert_eq!((decision.replicas, &updated[kind]["current"]), (expected.0, &expected.1));
    assert!(why.contains(expected.2), "{why}");
}

#[test]
fn custom_and_external_metrics() {
    let metric = |name: &str| json!({"name": name});
    let pods = |average: &str| json!({"type": "Pods", "pods": {"metric": metric("rps"), "target": {"type": "AverageValue", "averageValue": average}}});
    let values = Values::Pods([("p0".to_owned(), 30_000), ("p1".to_owned(), 10_000)].into());
    check_custom(pods("10"), values.clone(), (Some(4), json!({"averageValue": "20"}), "pods metric rps above target"));
    check_custom(pods("20"), values, (None, json!({"averageValue": "20"}), ""));
    let ingress = json!({"apiVersion": "networking.k8s.io/v1", "kind": "Ingress", "name": "main"});
    let object = |target: Value| json!({"type": "Object", "object": {"describedObject": ingress, "metric": metric("hits"), "target": target}});
    let whole = object(json!({"type": "Value", "value": "100"}));
    check_custom(whole, Values::One(250_000), (Some(4), json!({"value": "250"}), "Ingress metric hits above target"));
    let each = object(json!({"type": "AverageValue", "averageValue": "100"}));
    check_custom(
        each,
        Values::One(350_000),
        (Some(4), json!({"averageValue": "175"}), "external metric hits(nil) above target"),
    );
    let queue = json!({"type": "External", "external": {"target": {"type": "AverageValue", "averageValue": "5"},
        "metric": {"name": "depth", "selector": {"matchLabels": {"queue": "a"}}}}});
    let current = json!({"averageValue": "7500m"});
    check_custom(
        queue,
        Values::One(15_000),
        (Some(3), current, "external metric depth(&LabelSelector{MatchLabels:map[string]string{queue: a,},"),
    );
}

#[test]
fn an_unserved_metric_is_reported() {
    let custom = CustomMetrics::from([(0, Err("the server could not find the requested resource".to_owned()))]);
    let metric = json!({"type": "External", "external": {"target": {"type": "Value", "value": "5"}, "metric": {"name": "depth"}}});
    let blind = run_with(json!({"metrics": [metric]}), 2, Ok(Usage::new()), &custom);
    let updated = condition(&blind, "ScalingActive");
    assert_eq!((blind.replicas, &updated["reason"]), (None, &json!("FailedGetExternalMetric")));
}

#[test]
fn a_pods_request_includes_its_sidecars() {
    let asking = |name: &str, policy: Option<&str>| json!({"name": name, "restartPolicy": policy, "resources": {"requests": {"cpu": "1"}}});
    let mut spec =
        json!({"initContainers": [asking("i", None), asking("s", Some("Always"))], "containers": [asking("c", None)]});
    let asked = |spec: &Value, container| request(&object(json!({"spec": spec})), "cpu", container);
    assert_eq!((asked(&spec, None), asked(&spec, Some("s"))), (Ok(2.0), Ok(1.0)));
    spec["resources"] = json!({"requests": {"cpu": "5"}});
    assert_eq!((asked(&spec, None), asked(&spec, Some("c"))), (Ok(5.0), Ok(1.0)));
    spec["overhead"] = json!({"cpu": "2"});
    assert_eq!(asked(&spec, None), Ok(7.0));
    spec["resources"] = json!({"requests": {"memory": "1Gi"}});
    spec["containers"] = json!([{"name": "c"}]);
    assert_eq!(asked(&spec, None), Ok(3.0), "not every container has to ask");
}

#[test]
fn the_reason_for_not_scaling_is_reported() {
    let busy = |change| run_changed(json!({}), 2, Ok(usage(&[0.1, 0.1])), &CustomMetrics::new(), change);
    let refused = busy(|observed| observed.update_error = Some("denied"));
    assert_eq!((refused.replicas, &condition(&refused, "AbleToScale")["reason"]), (None, &json!("FailedUpdateScale")));
    assert!(event_lines(&refused.plan)[0].starts_with("FailedRescale: New size: 4;"));
    let shared = busy(|observed| observed.selecting_hpas = vec!["ns/a".into(), "ns/b".into()].leak());
    assert_eq!((shared.replicas, &condition(&shared, "ScalingActive")["reason"]), (None, &json!("AmbiguousSelector")));
}

#[test]
fn a_failed_metric_keeps_its_position_and_is_reported() {
    let target = json!({"type": "Utilization", "averageUtilization": 50});
    let metrics = json!([
        {"type": "ContainerResource", "containerResource": {"name": "cpu", "container": "none", "target": target}},
        {"type": "Resource", "resource": {"name": "cpu", "target": target}},
    ]);
    let decision = run(json!({"metrics": metrics}), 2, Ok(usage(&[0.1, 0.1])));
    assert_eq!(decision.replicas, Some(4));
    assert_eq!(status(&decision.plan).expect("a status")["currentMetrics"][1]["type"], "Resource");
    assert!(event_lines(&decision.plan)[0].starts_with("FailedGetContainerResourceMetric"));
    assert!(event_lines(&decision.plan)[0].ends_with("container none not found in Pod p0"));
}

#[test]
fn a_target_whose_pods_are_not_found_is_not_scaled_to_the_least() {
    let external = json!({"metric": {"name": "q"}, "target": {"type": "Value", "value": "1"}});
    let (spec, custom) = (
        json!({"metrics": [{"type": "External", "external": external}]}),
        CustomMetrics::from([(0, Ok(Values::One(5_000)))]),
    );
    let decision = run_changed(spec, 4, Ok(Usage::new()), &custom, |observed| observed.pods = &[]);
    assert_eq!(decision.replicas, None);
    assert!(
        event_lines(&decision.plan)[1]
            .contains("q external metric value: failed to get external metric q: unable to calculate ready")
    );
}

fn external(name: &str, average: &str) -> Value {
    let target = json!({"type": "AverageValue", "averageValue": average});
    json!({"type": "External", "external": {"metric": {"name": name}, "target": target}})
}

#[test]
fn custom_metrics_are_whole_milli_values() {
    let custom = CustomMetrics::from([(0, Ok(Values::One(2100)))]);
    let decision = run_with(json!({"metrics": [external("q", "300m")]}), 9, Ok(Usage::new()), &custom);
    assert_eq!(decision.replicas, Some(7));
    let updated = status(&decision.plan).expect("a status");
    assert_eq!(updated["currentMetrics"][0]["external"]["current"]["averageValue"], "234m");
}

#[test]
fn the_type_of_an_objects_target_says_which_amount_counts() {
    let metric = |kind: &str| {
        json!({"type": "Object", "object": {"describedObject": {"kind": "Service", "name": "s"},
            "metric": {"name": "m"}, "target": {"type": kind, "value": "1", "averageValue": "5"}}})
    };
    check_custom(metric("Value"), Values::One(2000), (Some(4), json!({"value": "2"}), "Service metric m"));
    check_custom(metric("Utilization"), Values::One(2000), (None, Value::Null, "invalid object metric source"));
}

#[test]
fn a_pending_pod_is_not_taken_to_be_busy() {
    let of = json!({"metric": {"name": "m"}, "target": {"type": "AverageValue", "averageValue": "10"}});
    let custom = CustomMetrics::from([(0, Ok(Values::Pods([("p0".to_owned(), 2000)].into())))]);
    let spec = json!({"metrics": [{"type": "Pods", "pods": of}]});
    let decision = run_changed(spec, 2, Ok(Usage::new()), &custom, |observed| {
        let pending: Pod = object(json!({"metadata": {"name": "p1"}, "status": {"phase": "Pending"}}));
        observed.pods = vec![pod("p0"), Arc::new(pending)].leak();
    });
    assert_eq!(decision.replicas, Some(1));
}

#[test]
fn only_a_pod_that_is_said_not_to_be_ready_is_still_starting() {
    let counted = |ready: &str, since: i64| {
        let conditions = json!([{"type": "Ready", "status": ready, "lastTransitionTime": time(at(since))}]);
        let status = json!({"phase": "Running", "startTime": time(at(0)), "conditions": conditions});
        replicas::is_ready(&object(json!({"status": status})), None, Some(CpuWarmUp::default()), at(NOW))
    };
    assert_eq!([counted("False", 29), counted("False", 30), counted("Unknown", 0)], [false, true, true]);
}

#[test]
fn partial_container_metrics_do_not_count_for_the_pod() {
    let mut used = usage(&[0.001, 0.001]);
    used.insert(("p1".to_owned(), "other".to_owned()), BTreeMap::new());
    assert_eq!(run(json!({}), 2, Ok(used)).replicas, None);
}

#[test]
fn of_metrics_that_agree_the_first_is_named() {
    let custom = CustomMetrics::from([(0, Ok(Values::One(4000))), (1, Ok(Values::One(4000)))]);
    let spec = json!({"metrics": [external("a", "1"), external("b", "1")]});
    assert!(event_lines(&run_with(spec, 2, Ok(Usage::new()), &custom).plan)[0].contains("external metric a("));
}

#[test]
fn metrics_that_were_not_computed_are_not_in_the_status() {
    let off = run(json!({}), 0, Ok(Usage::new()));
    assert!(status(&off.plan).expect("a status")["currentMetrics"].is_null());
    let confused =
        run_changed(json!({}), 2, Ok(Usage::new()), &CustomMetrics::new(), |observed| observed.selector = "");
    assert_eq!(status(&confused.plan).expect("a status")["desiredReplicas"], 9);
}

#[test]
fn a_bound_is_named_before_a_policy_that_ends_there() {
    let reason = |most: i32| {
        let decision = run(json!({"maxReplicas": most}), 2, Ok(usage(&[1.0, 1.0])));
        condition(&decision, "ScalingLimited")["reason"].clone()
    };
    assert_eq!(reason(4), "TooManyReplicas");
    assert_eq!(reason(5), "ScaleUpLimit");
}
