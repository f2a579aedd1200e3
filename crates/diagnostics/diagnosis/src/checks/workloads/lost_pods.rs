//! Pods that a controller has recently had to replace. Its current pods may look healthy.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use crate::checks::nodes::node;
use crate::cluster::object::{Object as _, elapsed, statuses};
use crate::cluster::source::POD;
use crate::cluster::table::Key;
use crate::evidence::events::Events;
use crate::evidence::investigation::Investigation;
use crate::findings::problem::Certainty;
use crate::findings::report::{Cause, Reference};
use crate::syntax::text;

const RECENT_SECONDS: i64 = 1200;
/// Evictions and deletions count as ongoing for this long, unless the pod exceeded its own limits.
const ONGOING_SECONDS: i64 = 300;
const MIN_DELETIONS: i64 = 3;

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct LostPod {
    age: i64,
    pod: String,
    reason: String,
    message: String,
    /// Empty if only an event is left.
    node: String,
}

/// The recently evicted or preempted pods, by UID. Events expire and failed pods are removed, so both are read.
fn recently_lost_pods(cx: &mut Investigation<'_>, owner: &Value, events: &Events) -> BTreeMap<String, LostPod> {
    let (mut lost, now) = (BTreeMap::new(), cx.now);
    for event in events.iter().filter(|event| !event.message.starts_with("Cancelling")) {
        if matches!(&*event.reason, "Evicted" | "Preempted" | "Preempting" | "TaintManagerEviction") {
            let [pod, reason, message] = [&event.name, &event.reason, &event.message].map(String::clone);
            lost.insert(event.uid.clone(), LostPod { age: event.age, pod, reason, message, node: String::new() });
        }
    }
    let selector = owner.selector().to_string();
    cx.list_by_index(POD.within(owner.namespace()).labels(&selector), &[Key::Failed], &mut |pod| {
        if pod.is_finished() && pod.has("/status/reason") && pod.is_owned_by(owner) {
            let ends = statuses(&pod).map(|status| status.time("/state/terminated/finishedAt"));
            let transitions = pod.items("/status/conditions").map(|condition| condition.time("/lastTransitionTime"));
            let age = elapsed(ends.chain(transitions).chain([pod.created()]).max().flatten(), now);
            let fields = ["/metadata/uid", "/metadata/name", "/status/reason", "/status/message", "/spec/nodeName"];
            let [uid, pod, reason, message, node] = fields.map(|at| pod.scalar(at));
            lost.insert(uid, LostPod { age, pod, reason, message, node });
        }
    });
    lost.retain(|_, loss| loss.age < RECENT_SECONDS);
    lost
}

pub fn check(cx: &mut Investigation<'_>, owner: &Value) {
    if owner.at("/spec/replicas") == 0 {
        return;
    }
    let mut events = Events::notable(cx, owner.namespace(), Key::PodsOf(owner.name()));
    events.retain_since_creation(owner, cx.now);
    let lost = recently_lost_pods(cx, owner, &events);
    let Some(last) = lost.values().min() else { return check_deletions(cx, owner, &events) };
    let is_own_limit = last.reason == "Evicted" && last.message.contains("limit");
    // A single incident can remove all replicas, so losses count as repeating only beyond the replica count.
    let wanted = owner.int("/spec/replicas").max(owner.int("/status/desiredNumberScheduled"));
    let is_repeating = lost.len() as i64 > wanted && last.age < ONGOING_SECONDS;
    // A ReplicaSet's template never changes, but other controllers may have been fixed since.
    let will_recur = is_own_limit && (owner["kind"] == "ReplicaSet" || last.age < ONGOING_SECONDS);
    let certainty = if will_recur || is_repeating { Certainty::Certain } else { Certainty::Advice };
    if certainty == Certainty::Advice && cx.is_scan() {
        return;
    }
    cx.suspect(
        certainty,
        Cause::PodFailed,
        &format!("Pods of {} were lost with reason {}", Reference::to(owner), last.reason),
    )
    .fact(format!("Pod {}, {} ago: {}", last.pod, text::duration(last.age), last.message))
    .fact(format!("{} lost in the last {}", text::count(lost.len(), "pod"), text::duration(RECENT_SECONDS)))
    .fix(match &*last.reason {
        _ if is_own_limit => "Raise the emptyDir sizeLimit or the ephemeral-storage limit, or write less.",
        "Evicted" => "Find out what uses that resource on the node, and set requests that cover what the pod uses.",
        "Preempted" | "Preempting" => "Add capacity, or give the pods a higher PriorityClass.",
        "TaintManagerEviction" => "Remove the node's NoExecute taint, or tolerate it without tolerationSeconds.",
        _ => "Remove the cause that the message names. New pods can fail in the same way.",
    })
    .next(text::kubectl("events --for", &format!("pod/{}", last.pod), owner.namespace()));
    node::explain_eviction(cx, &last.node, &last.message);
}

fn check_deletions(cx: &mut Investigation<'_>, owner: &Value, events: &Events) {
    let stops = events.iter().filter(|it| it.message.starts_with("Stopping container") && it.age < ONGOING_SECONDS);
    let deleted = BTreeSet::from_iter(stops.map(|event| &event.uid)).len() as i64;
    let wanted = owner.int("/spec/replicas").max(owner.int("/status/desiredNumberScheduled"));
    if deleted >= MIN_DELETIONS.max(wanted + 1)
        && Events::of(cx, owner).latest(|it| it.reason == "SuccessfulDelete").is_none()
    {
        cx.suspect(
            Certainty::Symptom,
            Cause::Restarting,
            &format!("Something keeps deleting the pods of {}", Reference::to(owner)),
        )
        .fact(format!("{deleted} pods were deleted and replaced in the last {}", text::duration(ONGOING_SECONDS)))
        .fix("Find the user or controller in the history or the audit log.")
        .next(text::command("coxswain history -n", owner.namespace(), ""));
    }
}
