//! Deployments, ReplicaSets, ReplicationControllers, StatefulSets and DaemonSets.

use serde_json::Value;

use crate::checks::admission::rejection;
use crate::cluster::object::Object as _;
use crate::cluster::source::{LEASE, POD, REPLICA_SET};
use crate::evidence::investigation::Investigation;
use crate::evidence::pod_set::PodSet;
use crate::findings::problem::Certainty;
use crate::findings::report::{Cause, Reference};
use crate::syntax::text;

const STALE_LEASE_SECONDS: i64 = 30;

pub fn check_deployment(cx: &mut Investigation<'_>, deployment: &Value) {
    let [wanted, updated, available] =
        ["/spec/replicas", "/status/updatedReplicas", "/status/availableReplicas"].map(|at| deployment.int(at));
    let progress = format!("{updated} of {wanted} replicas updated and {available} available");
    let stalled = deployment.condition("Progressing", "False");
    let found = cx.finds_cause(|cx| {
        if deployment.flag("/spec/paused") && updated < wanted {
            cx.report(Cause::RolloutPaused, "The rollout is paused")
                .fact(progress.clone())
                .fix("Continue it with kubectl rollout resume.")
                .next(Reference::to(deployment).kubectl("rollout history"));
        }
        if let Some(condition) = stalled.filter(|condition| condition["reason"] == "ReplicaSetCreateError") {
            rejection::report(cx, deployment, text::condition(condition));
        }
        follow_replica_sets(cx, deployment);
    });
    if found {
        return;
    }
    if updated < wanted || available < wanted {
        let delay = deployment.int("/spec/minReadySeconds");
        if delay > 0 && deployment.int("/status/readyReplicas") > available {
            cx.suspect(
                Certainty::Advice,
                Cause::RolloutPaused,
                &format!("Ready pods wait for minReadySeconds: {delay}"),
            );
        }
        // The Recreate strategy waits for the pods of ReplicaSets that are already scaled to zero.
        let selector = deployment.selector().to_string();
        let leaving = cx.select(POD.within(deployment.namespace()).labels(&selector), &|pod| pod.is_deleted());
        if !cx.follow_all(&leaving.unwrap_or_default()) {
            cx.note_unexplained(&format!("has {progress}. {}", stalled.map(text::condition).unwrap_or_default()));
        }
    } else if wanted == 0 {
        cx.note("is scaled to zero");
    }
    check_observed_generation(cx, deployment);
}

fn follow_replica_sets(cx: &mut Investigation<'_>, deployment: &Value) {
    let selector = deployment.selector().to_string();
    let is_active = |set: &Value| set.is_owned_by(deployment) && set.int("/spec/replicas") > 0;
    if let Some(sets) = cx.select(REPLICA_SET.within(deployment.namespace()).labels(&selector), &is_active) {
        cx.follow_all(&sets);
        return;
    }
    // Without access to ReplicaSets, the Deployment's own condition and selector lead to the same causes.
    if let Some(condition) = deployment.condition("ReplicaFailure", "True") {
        rejection::report(cx, deployment, text::condition(condition));
    }
    let mut is_own = |pod: &Value| {
        let set = format!("{}-{}", deployment.name(), pod.text("/metadata/labels/pod-template-hash"));
        !pod.is_finished() && pod.items("/metadata/ownerReferences").any(|owner| owner["name"] == set)
    };
    if let Some(pods) = PodSet::of(cx, deployment, &mut is_own) {
        pods.diagnose_examples(cx);
    }
}

/// Checks a controller that owns pods directly.
pub fn check(cx: &mut Investigation<'_>, workload: &Value) {
    let is_daemon_set = workload["kind"] == "DaemonSet";
    let wanted = workload.int(if is_daemon_set { "/status/desiredNumberScheduled" } else { "/spec/replicas" });
    // Failed pods, such as evicted ones, stay around after they have been replaced.
    let mut is_current = |pod: &Value| pod.is_owned_by(workload) && (pod.is_deleted() || !pod.is_finished());
    let pods = PodSet::of(cx, workload, &mut is_current);
    let reported = workload.int(if is_daemon_set { "/status/currentNumberScheduled" } else { "/status/replicas" });
    // With maxSurge, a DaemonSet creates pods while all the old ones still run.
    let is_surging = is_daemon_set && workload.int("/status/updatedNumberScheduled") < wanted;
    let needs_pods = pods.as_ref().map_or(reported, |pods| pods.active) < wanted || is_surging;
    let is_rejected = needs_pods && cx.finds_cause(|cx| rejection::check(cx, workload));
    let Some(pods) = pods else { return };
    if needs_pods && pods.ready < pods.active && workload.text("/spec/podManagementPolicy") == "OrderedReady" {
        cx.note("has podManagementPolicy: OrderedReady, so its next pod waits until the earlier ones are ready");
    }
    if pods.diagnose_examples(cx) || is_rejected {
        return;
    }
    pods.diagnose_healthy_pods(cx);
    if pods.ready < wanted {
        cx.note_unexplained(&format!("has {} of {wanted} pods ready", pods.ready));
    } else if wanted == 0 && is_daemon_set {
        cx.note("runs no pods, because no node matches its nodeSelector, affinity and tolerations");
    } else if wanted == 0 {
        cx.note("is scaled to zero");
    }
    check_observed_generation(cx, workload);
}

fn check_observed_generation(cx: &mut Investigation<'_>, workload: &Value) {
    if workload.int("/status/observedGeneration") < workload.int("/metadata/generation") {
        cx.note_unexplained("has a change that kube-controller-manager has not processed yet");
        cx.optional(|cx| {
            let Some(lease) = cx.get(LEASE, "kube-system", "kube-controller-manager").found() else { return };
            let age = cx.age(&lease, "/spec/renewTime");
            if age > STALE_LEASE_SECONDS.max(lease.int("/spec/leaseDurationSeconds")) {
                cx.report(Cause::NoController, "kube-controller-manager is not running")
                    .group_by("cluster")
                    .fact(format!("Its leader Lease was last renewed {} ago", text::duration(age)))
                    .fix("Start it, or read its log.")
                    .next(Reference::to(&lease).kubectl("describe"));
            }
        });
    }
}
