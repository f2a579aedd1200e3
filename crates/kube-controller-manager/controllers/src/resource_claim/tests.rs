use serde_json::Value;

use super::*;
use crate::plan::Verb;
use crate::testing::{event_lines, line, object};

fn user(entry: Value, node: &str, status: Value) -> Arc<Pod> {
    let spec = json!({"containers": [], "nodeName": node, "resourceClaims": [entry]});
    Arc::new(object(json!({"metadata": {"name": "p", "namespace": "ns", "uid": "p"}, "spec": spec, "status": status})))
}

fn from_template(status: Value) -> Arc<Pod> {
    user(json!({"name": "gpu", "resourceClaimTemplateName": "t"}), "", status)
}

fn created(finalizers: &[&str], status: Value) -> Arc<ResourceClaim> {
    let owner = json!({"apiVersion": "v1", "kind": "Pod", "name": "p", "uid": "p", "controller": true});
    let metadata = json!({"name": "c", "namespace": "ns", "ownerReferences": [owner], "finalizers": finalizers,
        "annotations": {POD_CLAIM_NAME: "gpu"}});
    Arc::new(object(json!({"metadata": metadata, "spec": {}, "status": status})))
}

fn used_by(uids: &[&str]) -> Value {
    let consumers: Value = uids.iter().map(|uid| json!({"resource": "pods", "name": uid, "uid": uid})).collect();
    json!({"allocation": {}, "reservedFor": consumers})
}

fn for_pod(of: &Pod, claims: &[Arc<ResourceClaim>], has_template: bool) -> Plan {
    let template = json!({"spec": {"metadata": {"labels": {"a": "b"}}, "spec": {}}});
    let template = |_: &str| has_template.then(|| Arc::new(object(template.clone())));
    plan_pod(of, &PodContext { owned: claims, claim: &|_| claims.first().cloned(), template: &template })
}

fn for_claim(of: &ResourceClaim, pods: &[Arc<Pod>], is_awaited: bool) -> Plan {
    let pod = |name: &str| pods.iter().find(|pod| pod.name() == name).cloned();
    plan_claim(of, &ClaimContext { pod: &pod, is_awaited: &|| is_awaited })
}

fn lines(plan: &Plan) -> Vec<String> {
    plan.ops.iter().map(line).collect()
}

fn body(plan: &Plan) -> &Value {
    let (Verb::Create(body) | Verb::Update { object: body, .. } | Verb::Patch { patch: body, .. }) = &plan.ops[0].verb
    else {
        panic!("a deletion has no body")
    };
    body
}

#[test]
fn a_claim_is_made_once_and_then_named() {
    let new = from_template(json!({}));
    let first = for_pod(&new, &[], true);
    assert_eq!(lines(&first), ["create resourceclaims/p-gpu-"]);
    assert_eq!(body(&first)["metadata"]["labels"], json!({"a": "b"}));
    let statuses = json!({"resourceClaimStatuses": [{"name": "gpu", "resourceClaimName": "c"}]});
    assert_eq!(body(&for_pod(&new, &[created(&[], json!({}))], true))["status"], statuses);
    let named = from_template(statuses);
    assert!(for_pod(&named, &[created(&[], json!({}))], true).is_empty());
    assert!(matches!(for_pod(&named, &[], true).ops[0].guard, Some(Guard::Absent { .. })));
    assert!(for_pod(&from_template(json!({"phase": "Failed"})), &[], true).is_empty());
    let missing = "FailedResourceClaimCreation: PodResourceClaim gpu: resource claim template \"t\": resourceclaimtemplate.resource.k8s.io \"t\" not found";
    assert_eq!(event_lines(&for_pod(&new, &[], false)), [missing]);
    assert!(generate_name_prefix(&"p".repeat(253), &"e".repeat(63)).len() <= MAX_NAME_PREFIX_LENGTH + 2);
}

#[test]
fn a_pod_bound_without_the_scheduler_gets_a_reservation() {
    let on = |node: &str| user(json!({"name": "gpu", "resourceClaimName": "c"}), node, json!({}));
    assert_eq!(body(&for_pod(&on("n"), &[created(&[], used_by(&[]))], true))["status"], used_by(&["p"]));
    assert!(for_pod(&on("n"), &[created(&[], used_by(&["p"]))], true).is_empty());
    assert!(for_pod(&on(""), &[created(&[], used_by(&[]))], true).is_empty());
    assert!(for_pod(&on("n"), &[created(&[], json!({}))], true).is_empty());
}

#[test]
fn devices_are_deallocated_after_their_last_consumer() {
    let (runs, ended) = ([from_template(json!({}))], [from_template(json!({"phase": "Succeeded"}))]);
    assert!(for_claim(&created(&[FINALIZER], used_by(&["p"])), &runs, false).is_empty());
    let other_gone = for_claim(&created(&[FINALIZER], used_by(&["p", "q"])), &runs, false);
    assert_eq!(body(&other_gone)["status"], used_by(&["p"]));
    assert!(matches!(&other_gone.ops[0].guard, Some(Guard::Absent { uid, .. }) if uid == "q"));
    let last = for_claim(&created(&[FINALIZER], used_by(&["p"])), &ended, false);
    assert_eq!((&body(&last)["status"], &last.ops[0].guard), (&json!({"reservedFor": []}), &None));
    assert_eq!(body(&for_claim(&created(&[], used_by(&["p"])), &ended, false))["status"], used_by(&[]));
}

#[test]
fn an_unused_claim_loses_its_finalizer() {
    let (runs, ended) = ([from_template(json!({}))], [from_template(json!({"phase": "Succeeded"}))]);
    let held = created(&["other", FINALIZER], json!({}));
    assert!(for_claim(&held, &runs, true).is_empty(), "the scheduler is between its two writes");
    assert_eq!(body(&for_claim(&held, &ended, false))["metadata"]["finalizers"], json!(["other"]));
    assert_eq!(lines(&for_claim(&created(&[], json!({})), &ended, false)), ["delete resourceclaims/c"]);
    let mut going = ResourceClaim::clone(&created(&[FINALIZER], used_by(&[])));
    assert!(for_claim(&going, &runs, true).is_empty());
    going.metadata.deletion_timestamp = Some(crate::meta::time(crate::testing::at(1)));
    assert_eq!(body(&for_claim(&going, &runs, true))["status"], Value::Null);
}

#[test]
fn a_claim_ends_with_the_pod_that_controls_it_whoever_made_it() {
    let mut by_hand = created(&[], json!({}));
    Arc::make_mut(&mut by_hand).metadata.annotations = None;
    let ended = [from_template(json!({"phase": "Failed"}))];
    assert_eq!(lines(&for_claim(&by_hand, &ended, false)), ["delete resourceclaims/c"]);
}
