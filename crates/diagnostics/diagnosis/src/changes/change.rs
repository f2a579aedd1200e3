//! Adds to each problem the recent change that explains it, and a command that reverts the change if that is safe.

use std::collections::BTreeSet;

use jiff::Timestamp;
use serde_json::Value;

use crate::changes::correlation::{Culprit, Timeline, object, operation};
use crate::changes::{helm_rollback, revert};
use crate::cluster::object::{Object as _, elapsed};
use crate::cluster::source::{Kind, NAMESPACE, Source};
use crate::evidence::investigation::Investigation;
use crate::evidence::managed_by::{self, Manager};
use crate::findings::problem::{Certainty, Change, Problem};
use crate::findings::report::Cause;
use crate::findings::risk;
use crate::syntax::text;

const MAX_FIELDS: usize = 5;
const MAX_PATCH_BYTES: usize = 2000;

pub fn author(change: &Value) -> &str {
    change["user"].as_str().unwrap_or(change.text("/manager"))
}

/// Adds to each problem the change that explains it, its undo command, and the tool that manages the object.
pub fn attach_causing_changes(cx: &mut Investigation<'_>, namespace: &str) {
    let mut timeline = Timeline::new(read_changes(cx, namespace));
    let mut problems = std::mem::take(&mut cx.findings);
    for problem in &mut problems {
        let culprit = needs_causing_change(problem).then(|| timeline.find_causing_change(cx, problem)).flatten();
        let names_manager = culprit.is_some_and(|culprit| describe(cx, &mut timeline, &culprit, problem));
        let is_deletion = matches!(problem.cause, Cause::Finalizer | Cause::StuckTerminating);
        if names_manager || is_deletion || problem.fix.is_empty() {
            continue;
        }
        let own = (!problem.meta.fix_names_location).then(|| managed_by::find(cx, &problem.object)).flatten();
        if let Some((object, manager)) = own.or_else(|| managed_by::find(cx, problem.meta.blamed.first()?)) {
            let place = manager.place_of(cx, &[&problem.summary]);
            problem.fix += &format!(" {object} is managed by {manager}: make any change to it {place}.");
        }
    }
    cx.findings = problems;
}

fn needs_causing_change(problem: &Problem) -> bool {
    problem.certainty > Certainty::Advice && problem.cause != Cause::FieldConflict
}

fn read_changes(cx: &mut Investigation<'_>, namespace: &str) -> Vec<Value> {
    let wanted = cx.findings.iter().filter(|problem| needs_causing_change(problem));
    let involved = wanted.flat_map(|it| it.meta.blamed.iter().chain(&it.meta.inputs).chain(&it.path));
    let namespaces = Vec::from_iter(BTreeSet::from_iter(involved.map(|object| object.namespace.as_str())));
    let own = || cx.source.changes(namespace, false);
    let changes = match namespace {
        _ if namespaces.is_empty() => return Vec::new(),
        "" => cx.source.changes_in_namespaces(&namespaces),
        _ if namespaces != [namespace] => cx.source.changes_in_namespaces(&namespaces).or_else(|_| own()),
        _ => own(),
    };
    cx.or_not_examined("recent changes", changes).unwrap_or_default()
}

fn summarize(change: &Value, now: Timestamp) -> String {
    let (ago, author) = (text::duration(elapsed(change.time("/time"), now)), author(change));
    let by = if author.is_empty() { "" } else { " by " };
    let limit = if change.flag("/redacted") { ". The history cannot restore Secret values" } else { "" };
    format!("{} was {} {ago} ago{by}{author}{limit}", object(change), operation(change).to_lowercase())
}

/// The command that prints the version before a change.
fn previous_version_command(change: &Value) -> String {
    let history = text::command("coxswain history", &object(change).to_string(), change.text("/namespace"));
    format!("{history} --before {}", text::shell_word(change.text("/resourceVersion")))
}

/// Names the command that restores a namespace, or one of its PVCs, with the data of the volumes.
pub fn restore_advice(namespace: &str, claim: Option<&str>) -> String {
    let mut command = format!("restore-namespace {}", text::shell_word(namespace));
    command.extend(claim.map(|claim| format!(" --pvc {}", text::shell_word(claim))));
    format!("To restore it with its data, run `kubeadm {command}` (in a local cluster, `coxswain {command}`)")
}

/// Says who deleted an object, or else its namespace, and how to restore it, if the history knows. `flags` are added to
/// the commands.
pub fn describe_deletion(
    source: &dyn Source,
    kind: Kind<'_>,
    namespace: &str,
    name: &str,
    flags: &[String],
    now: Timestamp,
) -> Option<String> {
    if !namespace.is_empty()
        && matches!(source.get(NAMESPACE, "", namespace), Ok(None))
        && let Some(description) = describe_deletion(source, NAMESPACE, "", namespace, flags, now)
    {
        return Some(description);
    }
    let changes =
        if namespace.is_empty() { source.changes_in_namespaces(&[""]) } else { source.changes(namespace, false) }
            .ok()?;
    let is_own = |it: &&Value| it["kind"] == kind.kind && it.group() == kind.group && it["name"] == name;
    let change = changes.iter().rfind(is_own).filter(|change| operation(change) == "Deleted")?;
    let last = source.object_history(kind, namespace, name).unwrap_or_default().pop().unwrap_or_default();
    let flags = String::from_iter(flags.iter().map(|flag| format!(" {}", text::shell_word(flag))));
    let advice = match (risk::undo_harm(kind.kind, "Deleted", &[], None), Manager::of(&last["object"])) {
        _ if change.flag("/redacted") => String::new(),
        _ if let Some(advice) = restore_advice_for(change) => format!(". {advice}"),
        (Some(harm), _) => format!(". No undo is offered, because it {harm}"),
        (_, Some(manager)) => format!(". It was managed by {manager}: restore it {}", manager.where_to_edit()),
        _ => format!(". Undo: {}{flags} | kubectl apply -f -{flags}", previous_version_command(change)),
    };
    Some(summarize(change, now) + &advice)
}

/// Returns the advice for the deletion of a namespace or a PVC, whose manifest alone would bring back no data.
fn restore_advice_for(change: &Value) -> Option<String> {
    match (change.group(), change.text("/kind"), operation(change)) {
        ("", "Namespace", "Deleted") => Some(restore_advice(change.text("/name"), None)),
        ("", "PersistentVolumeClaim", "Deleted") => {
            Some(restore_advice(change.text("/namespace"), Some(change.text("/name"))))
        }
        _ => None,
    }
}

/// Records the change and its undo in the problem. Returns whether the advice names the changed object's manager.
fn describe(cx: &mut Investigation<'_>, timeline: &mut Timeline, culprit: &Culprit, problem: &mut Problem) -> bool {
    let states = timeline.object_versions(cx, culprit.position);
    let change = &timeline.changes[culprit.position];
    let (object, operation, is_redacted) = (object(change), operation(change), change.flag("/redacted"));
    // Find the manager in the live object: the history lacks `managedFields`, and a Secret's labels and annotations.
    let current = managed_by::read(cx, &object);
    let last = states.as_ref().map(|[.., last]| last).filter(|_| !is_redacted);
    let manager = current.as_ref().or(last).and_then(Manager::of);
    let mut summary = summarize(change, cx.now);
    if operation == "Deleted"
        && let Some(hint) = problem.meta.name_hint.take()
    {
        problem.evidence.retain(|line| *line != hint);
    }
    let mut names_manager = false;
    if let Some(harm) = risk::undo_harm(&object.kind, operation, &culprit.fields, Some(problem.cause)) {
        summary += &format!(". No undo is offered, because it {harm}");
    } else if let Some(advice) = restore_advice_for(change) {
        prepend_fix(problem, &format!("{object} was deleted. {advice}."));
    } else if problem.cause == Cause::StaleConfiguration {
        // No undo is offered: the pod has stale configuration, and the new values are probably the intended ones.
    } else if let Some(manager) = &manager {
        let place = manager.place_of(cx, &Vec::from_iter(culprit.fields.iter().map(|field| field.text("/after"))));
        summary += &advise_revert_via_manager(manager, place, &timeline.changes, culprit, problem);
        names_manager = true;
    } else if is_redacted {
        // `summarize` already says that Secret values cannot be restored.
    } else if operation == "Deleted" {
        problem.undo = format!("{} | kubectl apply -f -", previous_version_command(change));
        problem.fix(&format!("Restore {object} with the undo command, unless it was deleted on purpose."));
    } else {
        problem.undo = states.and_then(|states| undo_update(change, culprit, &states)).unwrap_or_default();
        let restart = if object.kind == "ConfigMap" { ", then restart the pods that use it" } else { "" };
        prepend_fix(problem, &format!("Review or undo the change of {object}{restart}."));
    }
    let mut fields = Vec::from_iter(culprit.fields.iter().take(MAX_FIELDS).map(|field| {
        let shown = change.items("/fields").find(|it| it["path"] == field["path"]).unwrap_or(field);
        let [before, after] = ["before", "after"].map(|side| shown[side].as_str().unwrap_or("(absent)"));
        format!("{}: {before} -> {after}", field.text("/path"))
    }));
    fields.iter_mut().for_each(text::shorten);
    let more = culprit.fields.len() - fields.len();
    fields.extend((more > 0).then(|| format!("and {more} more")));
    let (operation, time, author) = (operation.to_owned(), change.scalar("/time"), author(change).to_owned());
    problem.change = Some(Change { object, operation, time, author, summary, fields });
    names_manager
}

fn prepend_fix(problem: &mut Problem, step: &str) {
    problem.fix = format!("{step} {}", problem.fix).trim_end().to_owned();
}

/// Advises to revert a change through the object's manager. Returns more sentences for the change's summary.
fn advise_revert_via_manager(
    manager: &Manager,
    place: &str,
    changes: &[Value],
    culprit: &Culprit,
    problem: &mut Problem,
) -> String {
    let change = &changes[culprit.position];
    let rollback = match manager {
        Manager::Helm { name, namespace } => helm_rollback::find_exact_rollback(changes, culprit, name, namespace),
        _ => None,
    };
    let reapply = manager.restore_advice();
    let step = match change["manager"].as_str() {
        Some(writer) if writer.starts_with("kubectl") => format!(", but was edited directly: {reapply}"),
        None if rollback.is_none() => format!(": revert the change {place}. If it was made directly, {reapply}"),
        _ => format!(": revert the change {place}"),
    };
    if operation(change) == "Deleted" {
        problem.fix.clear();
    }
    prepend_fix(problem, &format!("{} is managed by {manager}{step}.", object(change)));
    let Some(rollback) = rollback else { return String::new() };
    if rollback.others.is_empty() {
        problem.undo = rollback.command;
        return String::new();
    }
    let harm = rollback.harm.map(|harm| format!(", which {harm}")).unwrap_or_default();
    format!(". No undo is offered, because helm rollback also reverts {}{harm}", text::list(&rollback.others))
}

/// A command that reverts the culprit's fields and no others.
fn undo_update(change: &Value, culprit: &Culprit, [before, after, current]: &[Value; 3]) -> Option<String> {
    let target = revert::apply(before, after, current, &culprit.paths());
    let patch = text::json_line(&revert::patch(current, &target));
    if patch.len() <= MAX_PATCH_BYTES {
        return Some(format!("{} --type=json -p {}", object(change).kubectl("patch"), text::shell_word(&patch)));
    }
    (target == *before).then(|| format!("{} | kubectl replace -f -", previous_version_command(change)))
}
