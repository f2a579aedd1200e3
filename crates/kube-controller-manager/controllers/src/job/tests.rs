use serde_json::{Value, json};

use super::*;
use crate::plan::Verb;
use crate::testing::{at, event_lines, line, object, status, writes};

fn job(spec: Value, status: Value) -> Job {
    let mut full = json!({
        "completions": 3, "parallelism": 2, "backoffLimit": 6, "selector": {"matchLabels": {"job": "j"}},
        "template": {"metadata": {"labels": {"job": "j"}}, "spec": {"containers": [], "restartPolicy": "Never"}},
    });
    full.as_object_mut().expect("an object").extend(spec.as_object().expect("an object").clone());
    object(json!({
        "metadata": {"name": "j", "namespace": "ns", "uid": "u", "generation": 1}, "spec": full, "status": status,
    }))
}

fn pod(name: &str, phase: &str, tracked: bool) -> Arc<Pod> {
    let mut pod = (*crate::testing::pod(name, "u", json!({"job": "j"}), phase, phase == "Running")).clone();
    pod.metadata.finalizers = tracked.then(|| vec![TRACKING_FINALIZER.to_owned()]);
    Arc::new(pod)
}

fn run(job: &Job, pods: &[Arc<Pod>]) -> Plan {
    plan(&ObservedState { job, pods }, &mut FailureBackoff::default(), at(100_000))
}

fn check(spec: Value, pods: &[Arc<Pod>], expected: &[&str]) {
    assert_eq!(writes(&run(&job(spec, json!({})), pods)), expected);
}

#[test]
fn starting_and_stopping_pods() {
    check(json!({}), &[], &["create pods/j-", "create pods/j-"]);
    check(json!({"parallelism": 0}), &[pod("a", "Running", true)], &["patch pods/a", "delete pods/a"]);
    check(json!({"suspend": true}), &[pod("a", "Running", true)], &["patch pods/a", "delete pods/a"]);
    check(json!({"completions": 1}), &[pod("a", "Running", true)], &[]);
    check(json!({"completionMode": "Indexed"}), &[], &["create pods/j-0-", "create pods/j-1-"]);
}

#[test]
fn pods_are_created_only_while_the_job_exists() {
    let job = job(json!({}), json!({}));
    let guards: Vec<_> = run(&job, &[]).ops.into_iter().filter(Op::is_create).map(|op| op.guard).collect();
    assert_eq!(guards, vec![Some(Guard::Alive { target: Target::of(&job), uid: "u".into() }); 2]);
}

/// The three steps of counting one success.
#[test]
fn a_succeeded_pod_is_recorded_released_and_counted() {
    let first = run(&job(json!({"parallelism": 0}), json!({})), &[pod("a", "Succeeded", true)]);
    assert_eq!(writes(&first), ["patch pods/a"]);
    let recorded = status(&first).expect("written");
    assert_eq!(recorded["uncountedTerminatedPods"]["succeeded"], json!(["uid-a"]));
    assert!(recorded["succeeded"].is_null());
    let repeated = run(&job(json!({"parallelism": 0}), recorded.clone()), &[pod("a", "Succeeded", true)]);
    assert!(status(&repeated).is_none(), "nothing new to note");
    assert_eq!(writes(&repeated), ["patch pods/a"]);
    let counted =
        status(&run(&job(json!({"parallelism": 0}), recorded), &[pod("a", "Succeeded", false)])).expect("written");
    assert_eq!(counted["succeeded"], 1);
    assert!(counted["uncountedTerminatedPods"]["succeeded"].is_null());
    let again = run(&job(json!({"parallelism": 0}), counted), &[pod("a", "Succeeded", false)]);
    assert!(again.ops.is_empty(), "counted once: {again:?}");
}

#[test]
fn failures_back_off() {
    let mut failed = (*pod("a", "Failed", true)).clone();
    failed.metadata.creation_timestamp = None;
    let ended = json!({"containerStatuses": [{"name": "c", "image": "", "imageID": "", "ready": false, "restartCount": 0,
        "state": {"terminated": {"exitCode": 1, "finishedAt": at(99_995).to_string()}}}], "phase": "Failed"});
    failed.status = Some(object(ended));
    let plan = run(&job(json!({}), json!({})), &[Arc::new(failed)]);
    assert_eq!(plan.requeue_after.map(|after| after.as_secs()), Some(5));
    assert_eq!(writes(&plan), ["patch pods/a"]);
}

#[test]
fn the_deadline_ends_a_job_in_two_steps() {
    let late = |status| job(json!({"activeDeadlineSeconds": 10}), status);
    let first = run(&late(json!({"startTime": "1970-01-01T00:00:00Z"})), &[pod("a", "Running", true)]);
    assert_eq!(writes(&first), ["patch pods/a", "delete pods/a"]);
    let failure_action = status(&first).expect("written");
    assert_eq!(failure_action["uncountedTerminatedPods"]["failed"], json!(["uid-a"]));
    assert_eq!(failure_action["conditions"][0]["type"], "FailureTarget");
    let last = run(&late(failure_action), &[]);
    assert_eq!(status(&last).expect("written")["conditions"][1]["type"], "Failed");
    assert_eq!(event_lines(&last), ["DeadlineExceeded: Job was active longer than specified deadline"]);
    assert!(last.events.is_empty(), "it is said only if the status is written");
}

#[test]
fn pods_of_a_finished_job_are_released() {
    let finished = json!({"conditions": [{"type": "Complete", "status": "True"}]});
    assert_eq!(writes(&run(&job(json!({}), finished), &[pod("a", "Failed", true)])), ["patch pods/a"]);
}

fn failed(name: &str, index: i32, failures: i32) -> Arc<Pod> {
    let mut pod = (*pod(name, "Failed", true)).clone();
    let annotations = json!({COMPLETION_INDEX: index.to_string(),
        "batch.kubernetes.io/job-index-failure-count": failures.to_string()});
    pod.metadata.annotations = Some(object(annotations));
    Arc::new(pod)
}

#[test]
fn each_index_has_its_own_limit() {
    let spec = json!({"completionMode": "Indexed", "completions": 3, "parallelism": 3, "backoffLimitPerIndex": 1});
    let first = run(&job(spec.clone(), json!({})), &[failed("a", 0, 0), failed("b", 1, 1)]);
    // The first index can be retried, so its pod is kept until the replacement exists. The second cannot.
    assert_eq!(writes(&first), ["patch pods/b", "create pods/j-0-", "create pods/j-2-"]);
    assert_eq!(status(&first).expect("written")["failedIndexes"], "1");
    let Verb::Create(next) = &first.ops.iter().find(|op| line(op) == "create pods/j-0-").expect("made").verb else {
        panic!("it is a creation")
    };
    assert_eq!(next["metadata"]["annotations"]["batch.kubernetes.io/job-index-failure-count"], "1");

    let done = json!({"completedIndexes": "0,2", "failedIndexes": "1"});
    let last = status(&run(&job(spec.clone(), done), &[])).expect("written");
    assert_eq!(
        (&last["conditions"][0]["type"], &last["conditions"][0]["reason"]),
        (&json!("FailureTarget"), &json!("FailedIndexes"))
    );
    let mut strict = spec;
    strict["maxFailedIndexes"] = 0.into();
    let ended = status(&run(&job(strict, json!({"failedIndexes": "1"})), &[])).expect("written");
    assert_eq!(ended["conditions"][0]["reason"], "MaxFailedIndexesExceeded");
}

#[test]
fn an_index_in_backoff_keeps_its_parallelism_slot() {
    let mut recent = (*failed("a", 0, 0)).clone();
    (recent.status, recent.metadata.deletion_timestamp) = (None, Some(crate::meta::time(at(99_999))));
    let spec = json!({"completionMode": "Indexed", "completions": 9, "parallelism": 2, "backoffLimitPerIndex": 1});
    check(spec, &[Arc::new(recent)], &["create pods/j-1-"]);
}

#[test]
fn a_policy_ends_a_job_early() {
    let policy = json!({"rules": [{"action": "FailJob", "onPodConditions": [{"type": "Ready", "status": "False"}]}]});
    let ended = run(&job(json!({"podFailurePolicy": policy}), json!({})), &[pod("a", "Failed", true)]);
    let failure_action = &status(&ended).expect("written")["conditions"][0];
    let why = "Pod ns/a has condition Ready matching FailJob rule at index 0";
    assert_eq!((&failure_action["reason"], &failure_action["message"]), (&json!("PodFailurePolicy"), &json!(why)));

    let ignored = json!({"rules": [{"action": "Ignore", "onPodConditions": [{"type": "Ready", "status": "False"}]}]});
    let plan = run(&job(json!({"podFailurePolicy": ignored}), json!({})), &[pod("a", "Failed", true)]);
    assert!(writes(&plan).contains(&"patch pods/a".to_owned()), "it is let go");
    assert_eq!(status(&plan).expect("written")["uncountedTerminatedPods"], json!({}), "and not counted");

    let enough = json!({"completionMode": "Indexed", "successPolicy": {"rules": [{"succeededCount": 1}]}});
    let met = run(&job(enough, json!({"completedIndexes": "1"})), &[pod("a", "Running", true)]);
    assert_eq!(writes(&met), ["patch pods/a", "delete pods/a"]);
    assert_eq!(status(&met).expect("written")["uncountedTerminatedPods"], json!({}), "it has not failed");
    assert_eq!(status(&met).expect("written")["conditions"][0]["reason"], "SuccessPolicy");
}

#[test]
fn a_deleted_pod_counts_for_its_index_unless_it_was_surplus() {
    let spec = json!({"completionMode": "Indexed", "completions": 1, "backoffLimitPerIndex": 1});
    let deleted = |failures: i32, is_tracked: bool| {
        let mut pod = (*failed("a", 0, failures)).clone();
        (pod.status, pod.metadata.deletion_timestamp) = (None, Some(crate::meta::time(at(99_999))));
        pod.metadata.finalizers.take_if(|_| !is_tracked);
        run(&job(spec.clone(), json!({})), &[Arc::new(pod)])
    };
    assert_eq!(writes(&deleted(0, true)), [""; 0], "it stays for its successor, who waits");
    assert_eq!(status(&deleted(1, true)).expect("written")["failedIndexes"], "0");
    assert_eq!(writes(&deleted(1, false)), ["create pods/j-0-"]);
}

#[test]
fn a_limit_that_is_lowered_counts() {
    let plan = run(&job(json!({"backoffLimit": 0}), json!({"failed": 1})), &[]);
    assert_eq!(status(&plan).expect("written")["conditions"][0]["reason"], "BackoffLimitExceeded");
}

#[test]
fn a_deleted_pod_is_replaced_after_a_backoff() {
    let mut deleted = (*pod("a", "Running", true)).clone();
    deleted.metadata.deletion_timestamp = Some(crate::meta::time(at(99_999)));
    let plan = run(&job(json!({}), json!({})), &[Arc::new(deleted)]);
    assert_eq!(
        (writes(&plan), plan.requeue_after.map(|after| after.as_secs())),
        (vec!["patch pods/a".into()], Some(9))
    );
}

#[test]
fn a_long_name_is_truncated_to_keep_the_index() {
    let mut long = job(json!({"completionMode": "Indexed", "parallelism": 1}), json!({}));
    long.metadata.name = Some("x".repeat(60));
    assert_eq!(writes(&run(&long, &[])), [format!("create pods/{}-0-", "x".repeat(55))]);
}

#[test]
fn a_pod_is_released_when_its_job_uid_is_gone() {
    let is_released = |owner: Option<&str>, known: Option<Job>| {
        let mut pod = (*pod("a", "Running", true)).clone();
        let owners = |uid| {
            object(json!([{"apiVersion": "batch/v1", "kind": "Job", "name": "j", "uid": uid, "controller": true}]))
        };
        pod.metadata.owner_references = owner.map(owners);
        remove_orphan_finalizer(&pod, |_| known.map(Arc::new)).is_some()
    };
    let live = || Some(job(json!({}), json!({})));
    assert!(!is_released(Some("u"), live()));
    assert!(is_released(Some("u"), None) && is_released(Some("earlier"), live()) && is_released(None, live()));
}

#[test]
fn more_successes_than_one_status_takes_are_not_run_again() {
    let pods = Vec::from_iter((0..600).map(|n| pod(&n.to_string(), "Succeeded", true)));
    assert!(
        !run(&job(json!({"completions": 600, "parallelism": 600}), json!({})), &pods).ops.iter().any(Op::is_create)
    );
}

#[test]
fn not_all_indexes_are_looked_at() {
    let vast = json!({"completionMode": "Indexed", "completions": i32::MAX, "backoffLimitPerIndex": 1});
    check(vast, &[], &["create pods/j-0-", "create pods/j-1-"]);
}

#[test]
fn a_pod_that_is_adopted_is_tracked_before_another_is_made() {
    let mut orphan = pod("a", "Succeeded", false);
    Arc::make_mut(&mut orphan).metadata.owner_references = None;
    let plan = run(&job(json!({}), json!({})), &[orphan]);
    let [Op { verb: Verb::Patch { patch, .. }, .. }] = &plan.ops[..] else { panic!("{plan:?}") };
    assert_eq!(patch["metadata"]["finalizers"], json!([TRACKING_FINALIZER]));
}

#[test]
fn an_index_that_is_cut_off_takes_its_failures_along() {
    let spec = |to_i32: i32| json!({"completionMode": "Indexed", "completions": to_i32, "backoffLimitPerIndex": 0});
    let mut pods = [failed("a", 1, 0)];
    let shrunk = run(&job(spec(1), json!({})), &pods);
    assert_eq!(writes(&shrunk), ["patch pods/a", "create pods/j-0-"]);
    assert_eq!(status(&shrunk).expect("written")["uncountedTerminatedPods"], json!({}));
    Arc::make_mut(&mut pods[0]).metadata.finalizers = None;
    check(spec(2), &pods, &["create pods/j-0-", "create pods/j-1-"]);
}

#[test]
fn a_job_that_is_being_deleted_holds_no_pod_and_keeps_its_deadline() {
    let deleting = |deadline: i32| {
        let mut job = job(json!({"activeDeadlineSeconds": deadline}), json!({"startTime": at(99_990)}));
        job.metadata.deletion_timestamp = Some(crate::meta::time(at(99_999)));
        writes(&run(&job, &[pod("a", "Running", true)]))
    };
    assert_eq!(deleting(20), ["patch pods/a"]);
    assert_eq!(deleting(5), ["patch pods/a", "delete pods/a"]);
}

#[test]
fn the_pod_with_the_least_progress_is_deleted() {
    let mut younger = pod("b", "Running", true);
    Arc::make_mut(&mut younger).metadata.creation_timestamp = Some(crate::meta::time(at(3600)));
    let one = || json!({"parallelism": 1});
    check(one(), &[pod("a", "Running", true), younger.clone()], &["patch pods/b", "delete pods/b"]);
    check(one(), &[pod("a", "Running", false), younger], &["delete pods/a"]);
}

#[test]
fn a_pod_has_ended_when_its_sidecars_have() {
    let ended = |second: i64| json!([{"state": {"terminated": {"finishedAt": at(second)}}}]);
    let pod: Pod = object(json!({"status": {"containerStatuses": ended(5), "initContainerStatuses": ended(35)}}));
    assert_eq!(manage::finished_at(&pod), at(35));
}

#[test]
fn a_rejected_finalizer_removal_blocks_no_other_deletion() {
    let plan = run(&job(json!({"suspend": true}), json!({})), &[pod("a", "Running", true)]);
    assert!(plan.ops.iter().any(|op| op.target.name == "a" && !op.is_delete() && op.is_independent), "{plan:?}");
}

#[test]
fn a_denied_status_holds_up_only_the_counting() {
    let plan = run(&job(json!({"parallelism": 1}), json!({})), &[pod("a", "Succeeded", true)]);
    let [noting, release, creation] = &plan.ops[..] else { panic!("{plan:?}") };
    assert!(noting.denied_is_ok && release.depends_on.contains(&noting.target) && creation.depends_on.is_empty());
}

#[test]
fn a_finished_job_releases_its_pods_independently() {
    let finished = job(json!({}), json!({"conditions": [{"type": "Complete", "status": "True"}]}));
    assert!(run(&finished, &[pod("a", "Succeeded", true)]).ops[0].is_independent);
}
