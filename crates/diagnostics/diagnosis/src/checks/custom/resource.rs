//! Custom resources. A failure is traced through the controller, references and owned objects to its first cause.

use serde_json::Value;

use crate::checks::custom::conditions;
use crate::checks::operators::controller;
use crate::cluster::object::Object as _;
use crate::cluster::source::{DAEMON_SET, DEPLOYMENT, JOB, Resource, STATEFUL_SET};
use crate::custom_resources::links::{self, Link};
use crate::custom_resources::operators::{self, is_built_in, is_same_project};
use crate::custom_resources::status::{self, Failure};
use crate::evidence::events::{Event, Events};
use crate::evidence::investigation::{Investigation, Lookup};
use crate::evidence::{missing, related};
use crate::findings::problem::Certainty;
use crate::findings::report::{Cause, Reference};

/// A controller gets this long to process a new object.
const PROCESSING_SECONDS: i64 = 30;
const MAX_FOLLOWED_OBJECTS: usize = 20;
const WORKLOADS: [&str; 5] = ["Deployment", "StatefulSet", "DaemonSet", "Job", "PersistentVolumeClaim"];

pub fn check(cx: &mut Investigation<'_>, object: &Value) {
    if check_status(cx, object) && !controller::check(cx, object) {
        cx.note_unexplained("has no conventional conditions and owns no workloads");
    }
}

/// Checks the status and dependents. Returns true if the user named the object and nothing shows whether it is healthy.
pub fn check_status(cx: &mut Investigation<'_>, object: &Value) -> bool {
    let (failures, events) = (status::failures(object), cx.read_optional(|cx| Events::notable_of(cx, object)));
    // Ignore PolicyViolation: Kyverno records other objects' violations as events of a policy that works.
    let warning = events.latest(|it| it.is_warning && it.reason != "PolicyViolation");
    let is_stopped = status::is_unreconciled(object) && check_unreconciled(cx, object);
    if status::is_suspended(object) {
        cx.note("is suspended");
    }
    if !failures.is_empty() {
        report_failures(cx, object, &failures, warning);
        return false;
    }
    // Skip the dependents of a healthy object that the user did not name: they cannot explain the failure, and a
    // scan examines them anyway.
    let (is_named, progress) = (cx.is_requested_object(), status::describe_progress(object));
    let dependents = if is_named || progress.is_some() { dependents(cx, object) } else { Vec::new() };
    if is_named && object.has("/spec/schedule") && !status::is_suspended(object) && check_schedule(cx, object) {
        return false;
    }
    // A renewal, for example, can be stuck while the object is still Ready.
    if cx.follow_all(&dependents)
        || is_stopped
        || (is_named && !object.has("/spec/schedule") && follow_children(cx, object, false))
    {
        return false;
    }
    if let Some(event) = warning.filter(|_| !status::is_ready(object)) {
        cx.suspect(Certainty::Latent, Cause::Condition, &format!("{} has a warning", Reference::to(object)))
            .fact(event.describe());
    }
    if let Some(progress) = progress.filter(|_| !cx.is_scan() && !status::is_suspended(object))
        && !follow_references(cx, object, "")
        && !controller::check(cx, object)
    {
        cx.note_unexplained(&progress);
    }
    is_named && !status::has_state(object) && dependents.is_empty() && !status::is_suspended(object)
}

/// Returns whether the controller is down.
fn check_unreconciled(cx: &mut Investigation<'_>, object: &Value) -> bool {
    if controller::check(cx, object) {
        return true;
    }
    if !status::has_state(object) && cx.age(object, "/metadata/creationTimestamp") > PROCESSING_SECONDS {
        let summary = format!("No controller has given {} a status", Reference::to(object));
        cx.suspect(Certainty::Latent, Cause::NoController, &summary)
            .fix("Check that its operator is installed, runs, and watches this namespace.");
    } else if !cx.is_scan() {
        cx.note_unexplained("has a change that its controller has not processed yet");
    }
    false
}

fn report_failures(cx: &mut Investigation<'_>, object: &Value, failures: &[Failure], warning: Option<&Event>) {
    let mut evidence = Vec::from_iter(failures.iter().map(|failure| failure.evidence.clone()));
    evidence.extend(status::status_details(object).into_iter().chain(warning.map(Event::describe)));
    evidence.retain(|line| !line.is_empty());
    let (first, message) = (cx.findings.len(), evidence.join("\n"));
    let lacks_input = follow_references(cx, object, &message);
    let (dependents, is_overall) = (dependents(cx, object), failures.iter().all(|failure| failure.is_overall));
    // Manifests that cannot be applied are not the effect of a broken workload.
    let is_own_failure =
        is_deployer(object) && failures.iter().all(|it| !it.evidence.is_empty()) && !is_readiness_timeout(&message);
    let has_broken_part = cx.finds_cause(|cx| {
        cx.follow_all(if is_own_failure { &[] } else { &dependents });
        follow_children(cx, object, dependents.is_empty());
    });
    let is_effect = lacks_input || (has_broken_part && is_overall);
    let main = failures.iter().find(|failure| !failure.is_overall && has_broken_part).unwrap_or(&failures[0]);
    let summary = format!("{} reports {}", Reference::to(object), main.state);
    if is_effect && !cx.is_requested_object() {
        let fact = evidence.first().map_or(summary, |line| format!("{}: {line}", Reference::to(object)));
        return cx.add_evidence_from(first, &fact);
    }
    if !is_effect && !status::is_unreconciled(object) {
        // The status may be stale, because the controller has stopped.
        controller::check(cx, object);
    }
    cx.report(Cause::Condition, &summary)
        .facts(evidence)
        .facts(status::is_suspended(object).then(|| "It is suspended, so its controller does not retry".to_owned()))
        .fix(if is_effect { "" } else { "Correct what its status names. Its operator's log has details." })
        .meta
        .is_effect = is_effect;
}

fn is_deployer(object: &Value) -> bool {
    operators::is_gitops_deployer(object.group(), object.text("/kind"))
}

/// Whether Flux or Helm gave up waiting for workloads.
fn is_readiness_timeout(message: &str) -> bool {
    let parts = ["HealthCheckFailed", "deadline exceeded", "timeout waiting", "timed out", "stalled resources"];
    parts.iter().any(|part| message.contains(part))
}

/// Follows the references that can explain `message`. Returns whether any led to a cause.
fn follow_references(cx: &mut Investigation<'_>, object: &Value, message: &str) -> bool {
    let words = Vec::from_iter(links::words(message).flat_map(|word| word.split('/')));
    let mut reasons = status::conditions(object).map(|it| it.text("/reason"));
    let is_own_failure =
        reasons.any(|reason| operators::rows_with("own-failure", object.group(), reason).next().is_some());
    let is_named = |link: &Link| {
        words.contains(&&*link.name)
            && (link.name != object.name() || words.iter().any(|word| word.eq_ignore_ascii_case(&link.kind)))
    };
    cx.finds_cause(|cx| {
        for link in links::inputs(object).iter().filter(|link| (link.is_required && !is_own_failure) || is_named(link))
        {
            let Some(resource) = related::resolve(cx, link, object.group()) else { continue };
            match related::get(cx, &resource, link) {
                Lookup::Found(target) if !is_built_in(&resource.group) => _ = cx.follow(&target),
                Lookup::Missing => report_missing(cx, object, &resource, link),
                _ => {}
            }
        }
        for link in links::objects_in_message(message).iter().filter(|_| !object.has("/spec/kubeConfig")) {
            let target = related::find(cx, link, object.group());
            cx.follow_all(target.filter(|it| !is_built_in(it.group()) || WORKLOADS.contains(&&*link.kind)).as_slice());
        }
    })
}

fn report_missing(cx: &mut Investigation<'_>, object: &Value, resource: &Resource, link: &Link) {
    // Many kinds have a cluster-scoped counterpart, such as Issuer and ClusterIssuer.
    let counterpart =
        resource.kind.strip_prefix("Cluster").map_or_else(|| format!("Cluster{}", resource.kind), str::to_owned);
    let counterpart = Link { kind: counterpart, group: Some(resource.group.clone()), ..link.clone() };
    let has_counterpart = !is_built_in(&resource.group) && related::find(cx, &counterpart, object.group()).is_some();
    let namespace = if resource.namespaced { &link.namespace } else { "" };
    let problem = missing::report(cx, missing::cause(&resource.kind), resource.as_kind(), namespace, &link.name);
    problem.fact(format!("Required by {} of {}", link.field, Reference::to(object))).blame([Reference::to(object)]);
    if has_counterpart {
        problem
            .fact(format!("{} {} exists", counterpart.kind, counterpart.name))
            .fix(&format!("Set {}.kind to {} in {}.", link.field, counterpart.kind, Reference::to(object)))
            .next(Reference::to(object).kubectl("describe"));
    }
}

/// The workloads, Services and PVCs that an object owns or deploys.
fn dependents(cx: &mut Investigation<'_>, object: &Value) -> Vec<Value> {
    let mut all = if is_deployer(object) { Vec::new() } else { conditions::dependents(cx, object) };
    let has_health =
        |link: &&Link| WORKLOADS.contains(&&*link.kind) || link.group.as_ref().is_some_and(|group| !is_built_in(group));
    for link in links::deployed_objects(object).iter().filter(has_health).take(MAX_FOLLOWED_OBJECTS) {
        let target = related::find(cx, link, object.group());
        all.extend(target.filter(|it| is_built_in(it.group()) || status::needs_attention(it)));
    }
    // A HelmRelease has no inventory before its first success.
    if all.is_empty() && is_deployer(object) && object["kind"] == "HelmRelease" && !object.has("/spec/kubeConfig") {
        let labels = format!("{0}/name={1},{0}/namespace={2}", object.group(), object.name(), object.namespace());
        let namespace = object.at("/spec/targetNamespace").as_str().unwrap_or(object.namespace());
        for kind in [DEPLOYMENT, STATEFUL_SET, DAEMON_SET, JOB] {
            let query = kind.within(namespace).labels(&labels);
            cx.optional(|cx| all.extend(cx.select(query, &|_| true).unwrap_or_default()));
        }
    }
    all
}

/// Follows the failing custom resources that an object's controller created for it, such as a CertificateRequest. Of
/// those that have ended, at most the last one counts.
fn follow_children(cx: &mut Investigation<'_>, parent: &Value, with_ended: bool) -> bool {
    let mut children = failing_children(cx, parent);
    let last = children.iter().map(status::end_time).max().flatten().filter(|_| with_ended);
    children.retain(|child| status::end_time(child).is_none_or(|time| Some(time) == last));
    children.truncate(MAX_FOLLOWED_OBJECTS);
    cx.follow_all(&children)
}

/// Checks the runs of a schedule, such as a backup's, because its own status omits them. Returns whether the next or
/// the last run has a problem.
fn check_schedule(cx: &mut Investigation<'_>, schedule: &Value) -> bool {
    if follow_references(cx, schedule, "") {
        return true;
    }
    let Some(failed) = failing_children(cx, schedule).into_iter().max_by_key(Value::created) else { return false };
    let mut is_last = true;
    for kind in related::custom_kinds(cx, &|it| it.group == failed.group() && failed["kind"] == it.kind) {
        cx.list(kind.as_kind().within(schedule.namespace()), &mut |run| {
            let has_succeeded = status::is_ready(&run) && !status::needs_attention(&run);
            is_last &= !(has_succeeded && is_child(&run, schedule) && run.created() > failed.created());
        });
    }
    is_last && cx.follow(&failed)
}

fn is_child(object: &Value, parent: &Value) -> bool {
    let key = format!("{}/{}-name", parent.group(), parent.text("/kind").to_lowercase());
    object.is_owned_by(parent)
        || ["annotations", "labels"].iter().any(|map| object["metadata"][map][&key] == parent.name())
}

fn failing_children(cx: &mut Investigation<'_>, parent: &Value) -> Vec<Value> {
    let kinds = related::custom_kinds(cx, &|kind| kind.namespaced && is_same_project(&kind.group, parent.group()));
    let mut children = Vec::new();
    related::visit_catalog_entries(cx, &kinds, parent.namespace(), &mut |entry| {
        children.extend(entry.failing_object_containing(parent.name()).filter(|it| is_child(it, parent)));
    });
    children
}
