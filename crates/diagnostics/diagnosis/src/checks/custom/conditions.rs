//! Kinds without a rule of their own, such as APIServices: conventional conditions, and owned objects.

use serde_json::Value;

use crate::checks::network::service;
use crate::cluster::object::Object as _;
use crate::cluster::source::{DAEMON_SET, DEPLOYMENT, JOB, POD, PVC, REPLICA_SET, SERVICE, STATEFUL_SET};
use crate::cluster::table::Key;
use crate::custom_resources::operators;
use crate::custom_resources::status::{BAD_IF_TRUE, GOOD_IF_TRUE};
use crate::evidence::investigation::Investigation;
use crate::findings::report::{Cause, Reference};
use crate::syntax::text;

pub const API_SERVICE_FIX: &str = "Check the pods of its Service. If they are ready, check that no firewall blocks the API server's connections to them.";

pub fn check(cx: &mut Investigation<'_>, object: &Value) {
    let is_built_in = operators::is_built_in(object.group());
    let dependents = if is_built_in { Vec::new() } else { dependents(cx, object) };
    let found = cx.follow_all(&dependents);
    let mut has_signal = found || !dependents.is_empty();
    for condition in object.items("/status/conditions") {
        let (name, status) = (condition.text("/type"), condition.text("/status"));
        let bad = match name {
            _ if GOOD_IF_TRUE.contains(&name) => "False",
            _ if BAD_IF_TRUE.contains(&name) => "True",
            _ => continue,
        };
        has_signal = true;
        let observed = condition["observedGeneration"].as_i64().or(object["status"]["observedGeneration"].as_i64());
        if observed.is_some_and(|observed| observed < object.int("/metadata/generation")) {
            cx.note_unexplained("has a change that its controller has not processed yet");
        }
        if status == "Unknown" {
            cx.note_unexplained(&format!("has condition {name}=Unknown {}", text::reason(condition)));
        } else if status == bad && condition["reason"] != "ScalingDisabled" {
            cx.report(Cause::Condition, &format!("{} reports {name}={status}", Reference::to(object)))
                .fact(text::condition(condition))
                .fix(if object["kind"] == "APIService" { API_SERVICE_FIX } else { "" })
                .meta
                .is_effect = found;
            if object["kind"] == "APIService" && object.has("/spec/service") {
                let target = object.at("/spec/service");
                cx.explain_last_finding(|cx| service::follow(cx, target.text("/namespace"), target.text("/name")));
            }
        }
    }
    match (has_signal, is_built_in) {
        (true, _) => {}
        (false, true) => cx.note("exists, and has no conditions that indicate health"),
        (false, false) => cx.note_unexplained("has no conventional conditions and owns no workloads"),
    }
}

/// The workloads, Services and PVCs that an object owns.
pub fn dependents(cx: &mut Investigation<'_>, owner: &Value) -> Vec<Value> {
    let kinds = [DEPLOYMENT, STATEFUL_SET, DAEMON_SET, REPLICA_SET, JOB, POD, SERVICE, PVC];
    let lists = kinds.map(|kind| {
        cx.select_by(kind.within(owner.namespace()), &[Key::Parent(owner.uid())], &|object| object.is_owned_by(owner))
    });
    lists.into_iter().flatten().flatten().collect()
}
