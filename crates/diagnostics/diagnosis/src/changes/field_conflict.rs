//! Writers that keep reverting each other's changes.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use crate::changes::{change, correlation};
use crate::cluster::object::Object as _;
use crate::evidence::events::Events;
use crate::evidence::investigation::Investigation;
use crate::findings::problem::Certainty;
use crate::findings::report::{Cause, Reference};
use crate::syntax::text;

/// Fewer reverts are normal: a change, its undo, and the change again.
const MIN_REVERTS: usize = 3;
const ONGOING_SECONDS: i64 = 120;
/// Kinds that change back and forth as a result of other problems, and so are ignored.
const DERIVED_KINDS: [&str; 5] = ["Endpoints", "EndpointSlice", "ReplicaSet", "Pod", "Node"];
const FIX: &str = "Let only one writer set the field. With an autoscaler, remove replicas from the applied manifest.";

/// Checks the objects that the investigation has read, or all objects in a scan.
pub fn check_history(cx: &mut Investigation<'_>, namespace: &str) {
    let changes = cx.or_not_examined("recent changes", cx.source.changes(namespace, true)).unwrap_or_default();
    let mut writes: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for change in changes.iter().filter(|it| !DERIVED_KINDS.contains(&it.text("/kind")) && !it.flag("/redacted")) {
        for field in change.items("/fields").filter(|field| !field.text("/path").contains("last-applied")) {
            writes.entry((correlation::object(change), field.text("/path"))).or_default().push((change, field));
        }
    }
    for ((object, path), writes) in writes {
        let reverts = writes.windows(2).filter(|pair| pair[0].1["before"] == pair[1].1["after"]).count();
        let is_ongoing = writes.last().is_some_and(|(change, _)| cx.age(change, "/time") < ONGOING_SECONDS);
        if reverts < MIN_REVERTS || !is_ongoing || path.starts_with("status") || !(cx.is_scan() || cx.has_read(&object))
        {
            continue;
        }
        let writers = BTreeSet::from_iter(writes.iter().map(|(change, _)| match change["manager"].as_str() {
            Some(manager) if change.has("/user") => format!("{} ({manager})", change::author(change)),
            _ => change::author(change).to_owned(),
        }));
        let values = BTreeSet::from_iter(writes.iter().map(|(_, field)| field["after"].as_str().unwrap_or("(absent)")));
        let certainty = if writers.len() > 1 { Certainty::Certain } else { Certainty::Latent };
        let metadata = json!({"namespace": object.namespace, "name": object.name});
        let affects = Vec::from_iter(cx.is_scan().then(|| object.clone()));
        cx.with_object(&json!({"apiVersion": object.api_version, "kind": object.kind, "metadata": metadata}), |cx| {
            cx.suspect(certainty, Cause::FieldConflict, &summary(&object, path))
                .fact(format!("It was reverted {reverts} times, between the values {}", text::list(&values)))
                .fact(format!("Writers: {}", text::list(&writers)))
                .fix(FIX)
                .next(text::command("coxswain history", &object.to_string(), &object.namespace))
                .affects
                .clone_from(&affects);
        });
    }
}

fn summary(object: &Reference, path: &str) -> String {
    format!("Writers are fighting over {path} of {object}, which changes back and forth")
}

/// Finds conflicts over `replicas` in a Deployment's events, which needs no history.
pub fn check_scaling(cx: &mut Investigation<'_>, deployment: &Value) {
    if deployment.int("/metadata/generation") <= 2 * MIN_REVERTS as i64 {
        return;
    }
    let events = Events::notable_of(cx, deployment);
    let repeated = |verb| {
        events.latest(|it| it.message.starts_with(verb) && it.count >= MIN_REVERTS as i64 && it.age < ONGOING_SECONDS)
    };
    if let (Some(up), Some(down)) = (repeated("Scaled up"), repeated("Scaled down")) {
        cx.suspect(Certainty::Latent, Cause::FieldConflict, &summary(&Reference::to(deployment), "spec.replicas"))
            .facts([up, down].map(|event| format!("{}, {} times", event.describe(), event.count)))
            .fix(FIX)
            .next(Reference::to(deployment).kubectl("get -o yaml --show-managed-fields"));
    }
}
