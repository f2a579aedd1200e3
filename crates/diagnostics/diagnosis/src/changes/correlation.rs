//! Chooses the change that explains a problem. Preceding the problem is not enough: the changed field must match it.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use serde_json::Value;

use crate::changes::relevance::{self, Relevance};
use crate::changes::revert;
use crate::cluster::object::{Object as _, elapsed};
use crate::cluster::source::Kind;
use crate::cluster::table::Key;
use crate::evidence::events::Events;
use crate::evidence::investigation::Investigation;
use crate::evidence::{managed_by, references};
use crate::findings::problem::Problem;
use crate::findings::report::{Cause, Reference};
use crate::syntax::address::mentions;

/// Tolerance for comparing times: a controller can act on a change before its time is recorded.
const SLACK_SECONDS: i64 = 5;
/// A crash loop repeats its event at least this often.
const BACK_OFF_SECONDS: i64 = 300;
/// A version that has run this long without a warning is considered working.
const STABLE_RUN_SECONDS: i64 = 600;
/// The limit of changes whose timing is checked for one problem.
const MAX_CANDIDATES: usize = 5;
/// The limit of objects whose history is cached.
const MAX_HISTORIES: usize = 20;
/// Kinds whose creation can break a working workload.
const RESTRICTING_KINDS: [&str; 5] =
    ["NetworkPolicy", "ResourceQuota", "LimitRange", "ValidatingWebhookConfiguration", "MutatingWebhookConfiguration"];

pub fn object(change: &Value) -> Reference {
    let [api_version, kind, namespace, name] =
        ["/apiVersion", "/kind", "/namespace", "/name"].map(|at| change.text(at).to_owned());
    Reference { api_version, kind, namespace, name }
}

pub fn operation(change: &Value) -> &str {
    if change["operation"] == "Terminating" { "Deleted" } else { change.text("/operation") }
}

/// The type of the changed object.
pub fn kind(change: &Value) -> Kind<'_> {
    let version = change.text("/apiVersion").rsplit('/').next().unwrap_or_default();
    Kind { group: change.group(), version, kind: change.text("/kind"), plural: change.text("/resource") }
}

/// A position in the timeline, and the fields of that change that explain the problem.
pub struct Culprit {
    pub position: usize,
    pub fields: Vec<Value>,
}

/// The changes that users made, oldest first.
pub struct Timeline {
    pub changes: Vec<Value>,
    /// Indexes into `changes`, by kind, namespace and name. An empty name stands for any deleted object of the kind.
    index: BTreeMap<[String; 3], Vec<usize>>,
    versions: BTreeMap<Reference, Rc<[Value]>>,
}

impl Timeline {
    pub fn new(changes: Vec<Value>) -> Self {
        let mut index: BTreeMap<_, Vec<usize>> = BTreeMap::new();
        for (position, change) in changes.iter().enumerate() {
            let Reference { kind, namespace, name, .. } = object(change);
            let own = index.entry([kind.clone(), namespace.clone(), name]).or_default();
            let obsolete = if change["operation"] == "Created" { std::mem::take(own) } else { Vec::new() };
            own.push(position);
            let deleted = index.entry([kind, namespace, String::new()]).or_default();
            deleted.retain(|position| !obsolete.contains(position));
            deleted.extend((operation(change) == "Deleted").then_some(position));
        }
        Self { changes, index, versions: BTreeMap::new() }
    }

    /// The object before and after a change, and its last version.
    pub fn object_versions(&mut self, cx: &mut Investigation<'_>, position: usize) -> Option<[Value; 3]> {
        let change = &self.changes[position];
        if self.versions.len() > MAX_HISTORIES {
            self.versions.clear();
        }
        let versions = self.versions.entry(object(change)).or_insert_with(|| {
            let versions = cx.source.object_history(kind(change), change.text("/namespace"), change.text("/name"));
            cx.or_not_examined("earlier versions", versions).unwrap_or_default().into()
        });
        let after = versions.iter().rposition(|version| version["resourceVersion"] == change["resourceVersion"])?;
        Some([&versions[after.checked_sub(1)?], &versions[after], versions.last()?].map(|it| it["object"].clone()))
    }

    /// Prefers the change that explains the problem best, and then the latest.
    pub fn find_causing_change(&mut self, cx: &mut Investigation<'_>, problem: &mut Problem) -> Option<Culprit> {
        let involved = problem.meta.blamed.iter().chain(&problem.path).chain(&problem.meta.inputs);
        let known = involved.filter_map(|it| self.index.get(&[&it.kind, &it.namespace, &it.name].map(String::clone)));
        let positions = BTreeSet::from_iter(known.flatten().copied());
        let mut rated = Vec::from_iter(positions.into_iter().filter_map(|position| self.rate(cx, position, problem)));
        rated.sort_by_key(|(strength, culprit)| Reverse((*strength, culprit.position)));
        let mut too_late = None;
        for (strength, culprit) in rated.into_iter().take(MAX_CANDIDATES) {
            let change = &self.changes[culprit.position];
            if operation(change) != "Updated" {
                return Some(culprit);
            } else if failed_before(cx, change, &self.changes[..culprit.position], problem) {
                too_late = too_late.or(Some(object(change)));
            } else if !worked_after(cx, change, &culprit.fields, strength, problem) && !self.is_undone(cx, &culprit) {
                return Some(culprit);
            }
        }
        problem.facts(too_late.map(|object| format!("The pods also failed before the last change of {object}")));
        None
    }

    fn rate(&mut self, cx: &mut Investigation<'_>, position: usize, problem: &Problem) -> Option<(Relevance, Culprit)> {
        let change = self.changes[position].clone();
        let (mut object, blamed) = (object(&change), &problem.meta.blamed);
        // The history may use another API version than the problem's references. Use theirs, so that they match.
        if let Some(known) = blamed.iter().chain(&problem.path).find(|it| it.kind == object.kind) {
            object.api_version.clone_from(&known.api_version);
        }
        let is_blamed = blamed.contains(&object);
        let whole_object = |strength| (strength, Culprit { position, fields: Vec::new() });
        // Seconds from the creation of the failing object to the change.
        let delay = change.time("/time").map_or(0, |time| elapsed(problem.meta.created, time));
        match operation(&change) {
            "Created" => {
                return (is_blamed && RESTRICTING_KINDS.contains(&&*object.kind) && delay > 0)
                    .then(|| whole_object(Relevance::Typical));
            }
            "Deleted" if is_blamed => return Some(whole_object(Relevance::Named)),
            "Deleted" if blamed.iter().any(|it| it.kind == object.kind) => {
                let [last, ..] = self.object_versions(cx, position)?;
                return granted_access(cx, &last, problem).then(|| whole_object(Relevance::Typical));
            }
            // A problem that is the effect of another one is matched only with changes of the objects that it blames.
            "Updated" if is_blamed || !problem.meta.is_effect => {}
            _ => return None,
        }
        let all = (change.int("/omittedFields") > 0).then(|| self.object_versions(cx, position)).flatten();
        let all =
            all.map_or_else(|| change.items("/fields").cloned().collect(), |[old, new, _]| revert::fields(&old, &new));
        let is_data = matches!(&*object.kind, "ConfigMap" | "Secret") && !is_blamed;
        let pod =
            problem.path.iter().rfind(|step| step.kind == "Pod" && is_data).and_then(|it| managed_by::read(cx, it));
        let applies = |field: &Value| match (field.text("/path"), &pod) {
            // Without a status subresource, a controller's report of the failure is in the timeline too.
            (path, _) if path == "status" || path.starts_with("status.") => false,
            (path, Some(pod)) => references::may_read(pod, &object, path.split_once('.').unwrap_or_default().1),
            _ if problem.object.kind != "Pod" || is_blamed => true,
            // A scale-up explains only the pods that it created, and a template change only pods created after it.
            ("spec.replicas", _) => delay.abs() <= SLACK_SECONDS,
            (path, _) => !path.contains("emplate") || delay <= SLACK_SECONDS,
        };
        let rate = |field: &Value| relevance::field_relevance(&object, field, problem).filter(|_| applies(field));
        let best = all.iter().filter_map(rate).max()?;
        let group_of = |field: &Value| revert::field_group(field.text("/path"));
        let groups = BTreeSet::from_iter(all.iter().filter(|field| rate(field) == Some(best)).map(group_of));
        Some((
            best,
            Culprit { position, fields: all.iter().filter(|it| groups.contains(&group_of(it))).cloned().collect() },
        ))
    }

    /// Whether the fields have their earlier values again.
    fn is_undone(&mut self, cx: &mut Investigation<'_>, culprit: &Culprit) -> bool {
        !self.changes[culprit.position].flag("/redacted")
            && self.object_versions(cx, culprit.position).is_some_and(|[before, after, current]| {
                revert::apply(&before, &after, &current, &culprit.paths()) == current
            })
    }
}

impl Culprit {
    pub fn paths(&self) -> Vec<&str> {
        self.fields.iter().map(|field| field.text("/path")).collect()
    }
}

/// Whether a deleted NetworkPolicy, RoleBinding or ReferenceGrant allowed something for the objects of the problem.
fn granted_access(cx: &mut Investigation<'_>, deleted: &Value, problem: &Problem) -> bool {
    if deleted["kind"] != "NetworkPolicy" {
        let mut names = deleted.items("/subjects").map(|subject| format!("ServiceAccount {}", subject.text("/name")));
        let is_from = |from: &Value| problem.path.iter().any(|step| from["namespace"] == step.namespace);
        return names.any(|it| mentions(&problem.summary, &it)) || deleted.items("/spec/from").any(is_from);
    }
    let Ok(selector) = api::selector::Selector::from_value(deleted.at("/spec/podSelector")) else { return false };
    let steps = problem.path.iter().filter(|step| step.namespace == deleted.namespace());
    (deleted.has("/spec/ingress/0") || deleted.has("/spec/egress/0"))
        && steps.filter_map(|step| managed_by::read(cx, step)).any(|it| match it.text("/kind") {
            "Service" => selector.matches_by(|key| it["spec"]["selector"][key].as_str()),
            kind => kind == "Pod" && it.is_selected_by(&selector),
        })
}

/// Whether this pod, or those of the Deployment's previous version, failed in the same way before the change.
fn failed_before(cx: &mut Investigation<'_>, change: &Value, earlier: &[Value], problem: &Problem) -> bool {
    let message = match problem.cause {
        Cause::CrashLoop | Cause::OOMKilled => "Back-off restarting",
        Cause::ImagePull => "Back-off pulling",
        _ => return false,
    };
    let age = cx.age(change, "/time");
    let previous = earlier.iter().rfind(|other| other["uid"] == change["uid"]);
    let ages = age + 1..previous.map_or(i64::MAX, |previous| cx.age(previous, "/time"));
    let events = cx.read_optional(|cx| Events::notable(cx, &problem.object.namespace, Key::Any));
    events.iter().any(|event| {
        let first = event.age + event.span;
        let is_previous = change["kind"] == "Deployment"
            && event.name.rsplitn(3, '-').last() == change["name"].as_str()
            && ages.contains(&first);
        let is_own =
            change["kind"] != "StatefulSet" && event.name == problem.object.name && first > age + SLACK_SECONDS;
        event.message.starts_with(message) && (is_previous || is_own) && event.age <= age + BACK_OFF_SECONDS
    })
}

/// Whether a workload's template was rolled out and worked, so that something later broke it.
fn worked_after(
    cx: &mut Investigation<'_>,
    change: &Value,
    fields: &[Value],
    strength: Relevance,
    problem: &Problem,
) -> bool {
    let is_template = fields.iter().all(|field| field.text("/path").starts_with("spec.template."));
    let Some(workload) = is_template.then(|| managed_by::read(cx, &object(change))).flatten() else { return false };
    let status = &workload["status"];
    let is_rolled_out =
        workload.condition("Progressing", "True").is_some_and(|it| it["reason"] == "NewReplicaSetAvailable")
            || (status.has("/updateRevision") && status["currentRevision"] == status["updateRevision"]);
    let age = cx.age(change, "/time");
    match problem.cause {
        _ if !is_rolled_out => false,
        Cause::Unschedulable | Cause::Quota | Cause::PodSecurity | Cause::Webhook | Cause::CreateRejected => true,
        Cause::ImagePull | Cause::PodSetup => true,
        // A pod without probes counts as available until it exits, so its events must confirm that it worked.
        _ if strength > Relevance::Possible || age < STABLE_RUN_SECONDS => false,
        _ => {
            let owner = problem.object.name.rsplit_once('-').unwrap_or_default().0;
            let events = cx.read_optional(|cx| Events::notable(cx, &problem.object.namespace, Key::PodsOf(owner)));
            !events.iter().any(|it| it.is_warning && (age - STABLE_RUN_SECONDS..=age).contains(&(it.age + it.span)))
        }
    }
}
