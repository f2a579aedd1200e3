//! Names the change that preceded each problem, and the command that reverts it.

use std::collections::BTreeMap;

use jiff::Timestamp;
use serde_json::Value;

use crate::events::Events;
use crate::investigation::Investigation;
use crate::object::{Object as _, elapsed};
use crate::problem::{Certainty, Change, Problem};
use crate::report::{Cause, Reference};
use crate::table::Key;
use crate::text;

const MAX_FIELDS: usize = 5;
/// Allows for a controller that acts before the change's time is recorded.
const SLACK_SECONDS: i64 = 5;
/// A crash loop repeats its event at least this often.
const BACK_OFF_SECONDS: i64 = 300;
/// Creating one of these can break what worked before.
const RESTRICTIONS: [&str; 5] =
    ["NetworkPolicy", "ResourceQuota", "LimitRange", "ValidatingWebhookConfiguration", "MutatingWebhookConfiguration"];

pub fn object(change: &Value) -> Reference {
    let [api_version, kind, namespace, name] =
        ["/apiVersion", "/kind", "/namespace", "/name"].map(|at| change.text(at).to_owned());
    Reference { api_version, kind, namespace, name }
}

pub fn author(change: &Value) -> &str {
    change["user"].as_str().unwrap_or(change.text("/manager"))
}

fn is_deletion(change: &Value) -> bool {
    matches!(change.text("/operation"), "Deleted" | "Terminating")
}

pub fn attach(cx: &mut Investigation<'_>, namespace: &str) {
    let is_wanted = |problem: &Problem| problem.certainty > Certainty::Advice && problem.cause != Cause::FieldConflict;
    if !cx.findings.iter().any(is_wanted) {
        return;
    }
    let is_outside = |object: &Reference| !namespace.is_empty() && object.namespace != namespace;
    let reaches_out = cx.findings.iter().any(|it| it.trace.blamed.iter().chain(&it.path).any(is_outside));
    let everywhere = reaches_out.then(|| cx.source.changes("", false).ok()).flatten();
    let changes = everywhere.or_else(|| cx.available("recent changes", cx.source.changes(namespace, false)));
    let changes = changes.unwrap_or_default();
    // Positions in `changes`. An empty name stands for any deleted object of the kind.
    let mut index: BTreeMap<_, Vec<usize>> = BTreeMap::new();
    for (position, change) in changes.iter().enumerate() {
        let Reference { kind, namespace, name, .. } = object(change);
        let own = index.entry((kind.clone(), namespace.clone(), name)).or_default();
        let obsolete = if change["operation"] == "Created" { std::mem::take(own) } else { Vec::new() };
        own.push(position);
        let deleted = index.entry((kind, namespace, String::new())).or_default();
        deleted.retain(|position| !obsolete.contains(position));
        deleted.extend(is_deletion(change).then_some(position));
    }
    let mut problems = std::mem::take(&mut cx.findings);
    for problem in problems.iter_mut().filter(|problem| is_wanted(problem)) {
        let latest = |objects: &[Reference]| {
            let known =
                objects.iter().filter_map(|it| index.get(&(it.kind.clone(), it.namespace.clone(), it.name.clone())));
            known.flatten().copied().filter(|position| could_cause(&changes[*position], problem)).max()
        };
        let inputs = || latest(&problem.path).max(latest(&problem.trace.inputs));
        if let Some(position) = latest(&problem.trace.blamed).or_else(inputs) {
            if problem.cause == Cause::CrashLoop && crashed_before(cx, &changes[position], &changes[..position]) {
                problem.fact(format!("The pods also crashed before the last change of {}", object(&changes[position])));
            } else {
                describe(problem, &changes[position], cx.now);
            }
        }
    }
    cx.findings = problems;
}

/// Whether the pods of the Deployment's previous version were in a crash loop too, so that an undo would not help.
fn crashed_before(cx: &mut Investigation<'_>, change: &Value, earlier: &[Value]) -> bool {
    if change["kind"] != "Deployment" {
        return false;
    }
    let previous = earlier.iter().rfind(|other| other["uid"] == change["uid"]);
    let ages = cx.age(change, "/time") + 1..previous.map_or(i64::MAX, |previous| cx.age(previous, "/time"));
    let mut has_crashed = false;
    cx.optional(&mut |cx| {
        has_crashed = Events::notable(cx, change.text("/namespace"), Key::Any).iter().any(|event| {
            event.message.starts_with("Back-off restarting")
                && event.name.rsplitn(3, '-').last() == change["name"].as_str()
                && ages.contains(&(event.age + event.span))
                && event.age <= ages.start + BACK_OFF_SECONDS
        });
    });
    has_crashed
}

fn could_cause(change: &Value, problem: &Problem) -> bool {
    let is_blamed = problem.trace.blamed.iter().any(|object| change["kind"] == object.kind);
    let delay = change.time("/time").map_or(0, |time| elapsed(problem.trace.created, time));
    let kind = change.text("/kind");
    match change.text("/operation") {
        "Created" => return is_blamed && RESTRICTIONS.contains(&kind) && delay > 0,
        "Updated" => {}
        _ => return is_blamed,
    }
    let is_about_pod = problem.path.iter().any(|step| step.kind == "Pod");
    let is_relevant = |path: &str| match (kind, problem.cause) {
        (_, Cause::NodeNotReady | Cause::NodePressure | Cause::VolumeNodeLost) => false,
        (_, Cause::Finalizer | Cause::StuckTerminating) => false,
        _ if path.starts_with("metadata") => is_blamed && path.starts_with("metadata.labels"),
        _ if path.contains("restartedAt") => false,
        (_, cause) if path == "spec.replicas" => {
            matches!(cause, Cause::Unschedulable | Cause::Quota | Cause::NoEndpoints | Cause::DisruptionBudget)
        }
        (_, Cause::ImagePull) => is_blamed || path.contains("image") || path.ends_with(']'),
        // A template applies only to later pods.
        ("Deployment" | "StatefulSet" | "DaemonSet" | "ReplicaSet" | "CronJob", _) if is_about_pod && !is_blamed => {
            path.contains("emplate") && (problem.object.kind != "Pod" || delay <= SLACK_SECONDS)
        }
        ("Service" | "Ingress" | "HTTPRoute", _) => is_blamed || problem.object.kind != "Pod",
        _ => true,
    };
    change.items("/fields").any(|field| is_relevant(field.text("/path")))
}

fn describe(problem: &mut Problem, change: &Value, now: Timestamp) {
    let (object, author) = (object(change), author(change).to_owned());
    let operation = if is_deletion(change) { "Deleted" } else { change.text("/operation") };
    let (ago, by) = (text::duration(elapsed(change.time("/time"), now)), if author.is_empty() { "" } else { " by " });
    let mut summary = format!("{object} was {} {ago} ago{by}{author}", operation.to_lowercase());
    let history = text::command("coxswain history", &object.to_string(), &object.namespace);
    let earlier = format!("{history} --before {}", text::shell_word(change.text("/resourceVersion")));
    if is_deletion(change)
        && let Some(hint) = problem.trace.hint.take()
    {
        problem.evidence.retain(|line| *line != hint);
    }
    match operation {
        _ if change.flag("/redacted") => summary += ". The history cannot restore Secret values",
        "Created" => problem.undo = object.kubectl("delete"),
        "Updated" => {
            problem.undo = format!("{earlier} | kubectl replace -f -");
            problem.finding.fix =
                format!("Review or undo the change of {object}. {}", problem.fix).trim_end().to_owned();
        }
        _ => {
            problem.undo = format!("{earlier} | kubectl apply -f -");
            problem.fix(&format!("Restore {object} with the undo command, unless it was deleted on purpose."));
        }
    }
    let fields = change.items("/fields").filter(|field| !field.text("/path").starts_with("metadata.annotations"));
    let fields = Vec::from_iter(fields.take(MAX_FIELDS).map(|field| {
        let [before, after] = ["before", "after"].map(|side| field[side].as_str().unwrap_or("(absent)"));
        format!("{}: {before} -> {after}", field.text("/path"))
    }));
    let (operation, time) = (operation.to_owned(), change.text("/time").to_owned());
    problem.change = Some(Change { object, operation, time, author, summary, fields });
}
