//! Summarizes any number of pods by keeping one example of each set of symptoms.

use std::collections::BTreeMap;

use jiff::Timestamp;
use serde_json::Value;

use crate::cluster::health::{is_deletion_stuck, is_healthy};
use crate::cluster::object::{Object as _, POD_COPIES_FIELD, statuses};
use crate::cluster::source::POD;
use crate::evidence::investigation::Investigation;
use crate::findings::report::Reference;

const MAX_EXAMPLES: usize = 10;
const MAX_HEALTHY: usize = 3;
const MAX_NAMES: usize = 100;

#[derive(Default)]
pub struct PodSet {
    /// Pods that are neither finished nor being deleted.
    pub active: i64,
    pub ready: i64,
    /// Some of the pods that are ready and stable. Those with more restarts come first.
    pub healthy: Vec<Value>,
    examples: BTreeMap<String, (Value, Vec<Reference>)>,
    is_truncated: bool,
}

impl PodSet {
    /// The pods that match the selector of `parent` and pass `keep`.
    pub fn of(cx: &mut Investigation<'_>, parent: &Value, keep: &mut dyn FnMut(&Value) -> bool) -> Option<Self> {
        let (mut set, selector, now) = (Self::default(), parent.selector(), cx.now);
        if !selector.is_nothing() {
            cx.list(POD.within(parent.namespace()).labels(&selector.to_string()), &mut |pod| {
                if keep(&pod) {
                    set.add(pod, now);
                }
            })?;
        }
        Some(set)
    }

    pub fn add(&mut self, pod: Value, now: Timestamp) {
        if pod.is_active() {
            let count = 1 + pod[POD_COPIES_FIELD].as_i64().unwrap_or(0);
            self.active += count;
            self.ready += count * i64::from(pod.is_ready());
        }
        let is_suspect = if pod.is_deleted() { is_deletion_stuck(&pod, now) } else { !is_healthy(&pod, now) };
        if !is_suspect {
            if pod.is_active() {
                self.add_healthy(pod);
            }
            return;
        }
        let symptoms = symptoms(&pod);
        if let Some((_, others)) = self.examples.get_mut(&symptoms) {
            others.push(Reference::to(&pod));
            others.truncate(MAX_NAMES);
        } else if self.examples.len() < MAX_EXAMPLES {
            self.examples.insert(symptoms, (pod, Vec::new()));
        } else {
            self.is_truncated = true;
        }
    }

    fn add_healthy(&mut self, pod: Value) {
        self.healthy.push(pod);
        self.healthy.sort_by_cached_key(|pod| -statuses(pod).map(|status| status.int("/restartCount")).sum::<i64>());
        if self.healthy.len() > MAX_HEALTHY {
            // Prefer to keep healthy pods that belong to different controllers.
            let owner = |index: usize| self.healthy[index].at("/metadata/ownerReferences/0/uid");
            let repeated = (1..=MAX_HEALTHY).rfind(|index| (0..*index).any(|earlier| owner(earlier) == owner(*index)));
            self.healthy.remove(repeated.unwrap_or(MAX_HEALTHY));
        }
    }

    /// Examines some of the healthy pods. Returns whether any led to a cause.
    pub fn diagnose_healthy_pods(&self, cx: &mut Investigation<'_>) -> bool {
        if cx.is_scan() {
            return self.healthy.first().is_some_and(|pod| cx.follow(pod));
        }
        if self.ready > MAX_HEALTHY as i64 {
            cx.not_examined(
                "the logs and ports of all ready pods",
                &format!("the limit is {MAX_HEALTHY} of each workload"),
            );
        }
        cx.follow_all(&self.healthy)
    }

    /// Diagnoses the examples. Returns whether any led to a cause.
    pub fn diagnose_examples(&self, cx: &mut Investigation<'_>) -> bool {
        if self.is_truncated {
            cx.unchecked("all unhealthy pods", &format!("the limit is {MAX_EXAMPLES} different sets of symptoms"));
        }
        cx.finds_cause(|cx| {
            for (example, others) in self.examples.values() {
                let first = cx.findings.len();
                cx.follow(example);
                cx.findings[first..].iter_mut().for_each(|finding| finding.also_affects.extend_from_slice(others));
            }
        })
    }
}

/// Pods with equal symptoms are assumed to have the same cause.
fn symptoms(pod: &Value) -> String {
    let owner = pod.at("/metadata/ownerReferences/0/uid").as_str().unwrap_or(pod.name());
    let revision = pod.text("/metadata/labels/controller-revision-hash");
    let mut parts = vec![owner, revision, pod.phase(), pod.text("/status/reason")];
    parts.extend(pod.condition("PodScheduled", "False").map(|condition| condition.text("/message")));
    parts.extend(pod.items("/metadata/finalizers").map(|finalizer| finalizer.text("")));
    parts.extend(pod.items("/spec/volumes").map(|volume| volume.text("/persistentVolumeClaim/claimName")));
    let mut has_failing_container = false;
    for status in statuses(pod) {
        let waiting = status.text("/state/waiting/reason");
        parts.extend([waiting, status.text("/state/terminated/reason"), status.text("/lastState/terminated/reason")]);
        has_failing_container |= !status.flag("/ready") && !matches!(waiting, "ContainerCreating" | "PodInitializing");
    }
    // Without a failing container, the cause may be the node.
    if pod.is_deleted() || !has_failing_container {
        parts.push(pod.text("/spec/nodeName"));
    }
    format!("{} {}", pod.is_deleted(), parts.join("/"))
}
