//! Objects and namespaces that are being deleted.

use serde_json::Value;

use crate::checks::custom::conditions;
use crate::checks::nodes::node;
use crate::checks::storage::volume;
use crate::cluster::health::{LONG_GRACE_SECONDS, is_deletion_stuck};
use crate::cluster::object::{Object as _, containers};
use crate::evidence::investigation::Investigation;
use crate::findings::problem::Certainty;
use crate::findings::report::{Cause, Reference};
use crate::syntax::text::{self, kubectl};

pub fn check(cx: &mut Investigation<'_>, object: &Value) {
    let found = is_deletion_stuck(object, cx.now)
        && cx.finds_cause(|cx| {
            match (object.group(), object.text("/kind")) {
                ("", "Namespace") => check_namespace(cx, object),
                // The kubelet sets the grace period to zero once the containers have stopped.
                ("", "Pod") if object.int("/metadata/deletionGracePeriodSeconds") > 0 => check_pod(cx, object),
                _ => {}
            }
            object.items("/metadata/finalizers").for_each(|finalizer| check_finalizer(cx, object, finalizer.text("")));
        });
    if !found && (!cx.is_scan() || is_deletion_stuck(object, cx.now)) {
        let (grace, left) =
            (object.int("/metadata/deletionGracePeriodSeconds"), -cx.age(object, "/metadata/deletionTimestamp"));
        if left > LONG_GRACE_SECONDS {
            let hooks = containers(object).filter(|it| it.has("/lifecycle/preStop"));
            cx.suspect(
                Certainty::Symptom,
                Cause::StuckTerminating,
                &format!("The pod may take another {} to stop", text::duration(left)),
            )
            .fact(format!("Its grace period (terminationGracePeriodSeconds) is {grace}"))
            .facts(hooks.map(|it| format!("Container {} has a preStop hook", it.text("/name"))))
            .fix("Make the program and its hooks exit on SIGTERM, or shorten the grace period.");
        }
        cx.note_unexplained("is being deleted");
    }
}

fn overdue_text(cx: &Investigation<'_>, object: &Value) -> String {
    format!("Deletion has been due for {}", text::duration(cx.age(object, "/metadata/deletionTimestamp")))
}

fn check_pod(cx: &mut Investigation<'_>, pod: &Value) {
    let (node, overdue_text) = (pod.text("/spec/nodeName"), overdue_text(cx, pod));
    if !node::report_if_not_ready(cx, node) {
        cx.report(Cause::StuckTerminating, &format!("The kubelet on node {node} has not finished stopping the pod"))
            .fact(overdue_text)
            .fix("Look in the kubelet's log for a container or volume that cannot be removed.");
    }
}

fn check_finalizer(cx: &mut Investigation<'_>, object: &Value, finalizer: &str) {
    let (evidence, fix) = match finalizer {
        "kubernetes.io/pvc-protection" => {
            let users = volume::pods_using_claim(cx, object).map(|pods| text::list(pods.iter().map(|pod| pod.name())));
            (users.map(|pods| format!("Pods that use it: {pods}")), "Delete the pods that use the PVC.")
        }
        "kubernetes.io/pv-protection" => {
            let claim = object.at("/spec/claimRef");
            let bound = format!("It is bound to PVC {}/{}", claim.text("/namespace"), claim.text("/name"));
            (claim.is_object().then_some(bound), "Delete the PVC first, if its data is no longer needed.")
        }
        "foregroundDeletion" => {
            let dependents = conditions::dependents(cx, object);
            cx.follow_all(&dependents);
            if !dependents.is_empty() {
                return;
            }
            (None, "Check the objects that it owns, and that kube-controller-manager is running.")
        }
        "customresourcecleanup.apiextensions.k8s.io" if follow_remaining(cx, object.name(), "") => return,
        _ => (None, "Restore the controller that handles this finalizer. If it was uninstalled, remove the finalizer."),
    };
    let (reference, overdue_text) = (Reference::to(object), overdue_text(cx, object));
    cx.report(Cause::Finalizer, &format!("Finalizer {finalizer} blocks the deletion of {reference}"))
        .fact(overdue_text)
        .facts(evidence)
        .fix(fix);
}

fn check_namespace(cx: &mut Investigation<'_>, namespace: &Value) {
    let mut found = false;
    if let Some(condition) = namespace.condition("NamespaceContentRemaining", "True") {
        // For example "Some resources are remaining: pods. has 2 resource instances, jobs.batch has 1 ...".
        let counts = condition.text("/message").split_once(": ").map_or("", |(_, counts)| counts);
        for (resource, _) in counts.split(", ").filter_map(|count| count.split_once(" has ")) {
            found |= follow_remaining(cx, resource, namespace.name());
        }
    }
    if let Some(condition) = namespace.condition("NamespaceFinalizersRemaining", "True").filter(|_| !found) {
        cx.report(Cause::Finalizer, "Objects in the namespace still have finalizers")
            .fact(text::condition(condition))
            .fix("Check the controllers that handle these finalizers.");
    }
    if let Some(condition) = namespace.condition("NamespaceDeletionDiscoveryFailure", "True") {
        cx.report(Cause::StuckTerminating, "The namespace cannot be emptied, because an API group is unavailable")
            .fact(text::condition(condition))
            .fix("Restore the aggregated API server, or delete its APIService if it was uninstalled.")
            .next(kubectl("get", "apiservices", ""));
    }
    if let Some(condition) = namespace.condition("NamespaceDeletionContentFailure", "True").filter(|_| !found) {
        cx.report(Cause::StuckTerminating, "Objects in the namespace cannot be deleted")
            .fact(text::condition(condition));
    }
    for finalizer in namespace.items("/spec/finalizers").filter(|finalizer| *finalizer != "kubernetes") {
        check_finalizer(cx, namespace, finalizer.text(""));
    }
}

/// Follows the objects of a resource type that are being deleted. Returns whether any led to a cause.
fn follow_remaining(cx: &mut Investigation<'_>, resource: &str, namespace: &str) -> bool {
    let Some(resource) = cx.or_unchecked(resource, cx.source.resolve_resource(resource)) else { return false };
    let remaining = cx.select(resource.as_kind().within(namespace), &|object| object.is_deleted());
    cx.follow_all(&remaining.unwrap_or_default())
}
