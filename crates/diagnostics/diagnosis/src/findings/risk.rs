//! Recognizes advice that removes capacity, data or a security control. Such a step is never suggested first, and is
//! followed by a warning about what it removes.
//!
//! Every fix passes through [`add_cautions`], and every undo through [`undo_harm`]. A test fails if a check's advice
//! has a verb such as "delete" or "lower" that is neither in [`RISKY_STEPS`] nor in the test's list of harmless phrases.

use std::fmt;

use serde_json::Value;

use crate::cluster::object::Object as _;
use crate::findings::report::Cause;
use LossKind::{Capacity, Data, Security};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LossKind {
    Capacity,
    Data,
    Security,
}

/// A loss and its consequence. `Display` prints it as "removes LOSS: CONSEQUENCE".
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Harm(pub LossKind, pub &'static str);

impl fmt::Display for Harm {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let lost = match self.0 {
            Capacity => "capacity",
            Data => "data",
            Security => "a security control",
        };
        write!(f, "removes {lost}: {}", self.1)
    }
}

/// The phrases by which advice is recognized, a name for the step, its harm, and a harmless step to put first.
type RiskyStep = (&'static [&'static str], &'static str, Harm, &'static str);

const ADD_NODE: &str = "Add a node that suits the pod, if it needs its current settings.";
const CHECK_NEED: &str = "Check whether the program can work without more privileges.";
const CHECK_DATA: &str = "Check whether the data is still needed, and back it up.";
const CHECK_REPLICAS: &str = "Check that the workload can lose a pod.";
const FEWER_PODS: Harm = Harm(Capacity, "fewer pods serve");
const PRIVILEGES: Harm = Harm(Security, "the pod can get more privileges");
const TAINT: Harm = Harm(Security, "the taint may keep workloads off a reserved or unsafe node");
const BUDGET: Harm = Harm(Capacity, "a drain can then evict pods that are needed");

#[rustfmt::skip]
pub(crate) const RISKY_STEPS: &[RiskyStep] = &[
    (&["reduce what the namespace"], "reducing it", Harm(Capacity, "workloads get fewer pods or resources"), CHECK_REPLICAS),
    (&["relax the budget", "lower minAvailable", "raise maxUnavailable"], "relaxing the budget", BUDGET, CHECK_REPLICAS),
    (&["stop the other pod", "remove a pod from", "move pods off"], "stopping a pod", FEWER_PODS, ADD_NODE),
    (&["delete the old pods", "delete the newer pod"], "deleting a pod", Harm(Capacity, "it is down until its successor is ready"), CHECK_REPLICAS),
    (&["lower the pod's"], "lowering the request", Harm(Capacity, "the pod can be starved or evicted"), ADD_NODE),
    (&["make the required pod affinity", "set whenUnsatisfiable"], "relaxing the rule", Harm(Capacity, "one failure can then stop several replicas"), ADD_NODE),
    (&["set maxUnavailable: 1"], "maxUnavailable", Harm(Capacity, "one pod fewer serves during each rollout"), CHECK_REPLICAS),
    (&["remove replicas from"], "removing replicas", Harm(Capacity, "the next client-side apply scales to 1"), CHECK_REPLICAS),
    (&["remove the setting to let it scale down"], "scaling down", FEWER_PODS, "Keep the setting if it is intended."),
    (&["recreate the StatefulSet"], "deleting it without --cascade=orphan", Harm(Capacity, "all of its pods stop"), "Check whether the program can start without its peers."),
    (&["recreate the PVC", "delete the PVC"], "deleting a PVC", Harm(Data, "a volume that it has can be erased"), CHECK_DATA),
    (&["delete the pods that use the PVC"], "that stops the pods and", Harm(Data, "the PVC is deleted, and its volume can be erased"), CHECK_DATA),
    (&["from a backup"], "restoring a backup", Harm(Data, "later writes are lost"), CHECK_DATA),
    (&["free space", "free disk space"], "deleting files", Harm(Data, "they cannot be restored"), "Find out what fills the disk, and enlarge it if you can."),
    (&["shorten the grace period"], "a shorter grace period", Harm(Data, "unsaved writes are lost"), CHECK_DATA),
    (&["remove the finalizer", "delete its APIService"], "that", Harm(Data, "the object is deleted without its cleanup"), CHECK_DATA),
    (&["delete its configuration"], "deleting it", Harm(Security, "its webhooks no longer check any request"), "Check the webhook's server."),
    (&["remove them from spec.schedulingGates"], "removing a gate", Harm(Security, "its controller no longer decides whether the pod may run"), CHECK_NEED),
    (&["tolerate the taint", "tolerate it", "add a toleration", "remove the node's NoExecute"], "bypassing a taint", TAINT, "Find out why the node is tainted, and prefer another node."),
    (&["add the capability", "NET_BIND_SERVICE capability", "set runAsUser", "or runAsUser", "change their mode"], "changing capabilities, users or modes", PRIVILEGES, CHECK_NEED),
    (&["remove readOnly"], "removing readOnly", Harm(Security, "the pod can change the volume's files"), CHECK_NEED),
    (&["set automountServiceAccountToken"], "mounting the token", Harm(Security, "the pod gets API credentials"), CHECK_NEED),
];

/// The position of the first of `phrases` in `text`, ignoring ASCII case.
pub fn find_first_phrase(text: &str, phrases: &[&str]) -> Option<usize> {
    let text = text.to_ascii_lowercase();
    phrases.iter().filter_map(|phrase| text.find(&phrase.to_ascii_lowercase())).min()
}

/// Puts a harmless step before advice that starts with a harmful one, and appends what each harmful step removes.
pub(crate) fn add_cautions(advice: &mut String) {
    // Steps that are joined by "; and" are all required, so they all count as the first step.
    let separators: &[&str] = if advice.contains("; and ") { &[". "] } else { &[". ", " or "] };
    let end_of_first = find_first_phrase(advice, separators).unwrap_or(advice.len());
    let found = Vec::from_iter(RISKY_STEPS.iter().filter_map(|step| Some((find_first_phrase(advice, step.0)?, step))));
    if let Some((_, (.., first))) = found.iter().find(|(position, _)| *position < end_of_first) {
        advice.insert_str(0, &format!("{first} "));
    }
    advice.extend(found.iter().map(|(_, (_, name, harm, _))| format!(" Caution: {name} {harm}.")));
}

/// The harm of undoing an `operation` on an object of this kind. `fields` are those that the undo of an update reverts.
pub(crate) fn undo_harm(kind: &str, operation: &str, fields: &[Value], cause: Option<Cause>) -> Option<Harm> {
    let moves_webhook = !fields.is_empty() && fields.iter().all(|it| it.text("/path").contains(".clientConfig"));
    match kind {
        "NetworkPolicy" if operation == "Created" => {
            Some(Harm(Security, "deleting the policy can open the pods that it selects to all traffic"))
        }
        "NetworkPolicy" => Some(Harm(Security, "it allows traffic that is now denied")),
        "Role" | "ClusterRole" | "RoleBinding" | "ClusterRoleBinding" | "ReferenceGrant" => {
            Some(Harm(Security, "it grants access that was revoked"))
        }
        "ValidatingWebhookConfiguration" | "MutatingWebhookConfiguration"
            if operation != "Deleted" && !moves_webhook =>
        {
            Some(Harm(Security, "the webhooks stop checking requests"))
        }
        "ResourceQuota" | "LimitRange" if operation == "Created" => {
            Some(Harm(Security, "deleting it lifts its limits for the whole namespace"))
        }
        "PersistentVolumeClaim" | "Secret" if operation == "Created" => Some(Harm(Data, "it deletes a PVC or Secret")),
        "Deployment" | "StatefulSet" | "DaemonSet" if operation == "Created" => Some(FEWER_PODS),
        "PodDisruptionBudget" if operation == "Updated" => Some(BUDGET),
        _ => fields.iter().find_map(|field| field_undo_harm(kind, field, cause)),
    }
}

/// The harm of setting a field back from `after` to `before`. Custom resources are judged by the same names.
fn field_undo_harm(kind: &str, field: &Value, cause: Option<Cause>) -> Option<Harm> {
    let [path, before, after] = ["/path", "/before", "/after"].map(|at| field.text(at).to_ascii_lowercase());
    let leaf = path.rsplit('.').next().unwrap_or_default();
    let has = |names: &[&str]| names.iter().any(|name| path.contains(name));
    let ends = |names: &[&str]| names.iter().any(|name| leaf.ends_with(name));
    // For an added or removed list item, the field names are in the JSON value and not in the path.
    let drops = |name: &str| after.contains(name) && !before.contains(name);
    let shrinks = field.quantity("/before").unwrap_or(0.0) < field.quantity("/after").unwrap_or(0.0);
    let was_off = matches!(&*before, "" | "0" | "false" | "no" | "off" | "none" | "disable" | "disabled");
    if matches!(kind, "ResourceQuota" | "LimitRange") {
        return before.is_empty().then_some(Harm(Security, "it lifts a limit for the whole namespace"));
    }
    // If Pod Security rejected the change, undoing it removes privileges instead of adding them.
    let adds_privileges = cause != Some(Cause::PodSecurity)
        && ((has(&["securitycontext"]) && !has(&["fsgroup"]))
            || (has(&["hostnetwork", "hostpid", "hostipc", "hostpath"]) && !was_off)
            || (before.contains("hostpath") && !after.contains("hostpath"))
            || (has(&["automount", "hostusers"]) && after == "false")
            || (has(&["readonly", "runtimeclass"]) && was_off));
    let rules = [
        (ends(&["replicas", "instances", "parallelism", "shards", "members"]) && shrinks, FEWER_PODS),
        (ends(&["suspend", "unschedulable"]) && before == "true", Harm(Capacity, "no new pods start")),
        (has(&["storage"]) && ends(&["storage", "size"]) && shrinks, Harm(Data, "it shrinks the storage")),
        (
            drops("persistentvolumeclaim") || (has(&["persistentvolumeclaim.claimname"]) && before.is_empty()),
            Harm(Data, "the pods no longer write to the PVC"),
        ),
        (has(&["pod-security.kubernetes.io"]), Harm(Security, "the namespace admits pods with more privileges")),
        (kind == "Node" && has(&["taints"]), TAINT),
        (adds_privileges, PRIVILEGES),
        (
            has(&["labels."]) && matches!(cause, Some(Cause::NetworkPolicy | Cause::DNSBlocked)),
            Harm(Security, "other policies then apply to the pods"),
        ),
        (
            has(&["sourceranges"]) || (path == "spec.type" && matches!(&*before, "nodeport" | "loadbalancer")),
            Harm(Security, "more clients can reach the Service"),
        ),
        (
            was_off && path.split(|c: char| !c.is_ascii_alphanumeric()).any(is_security_keyword),
            Harm(Security, "it can turn off encryption or authentication"),
        ),
    ];
    rules.into_iter().find_map(|(applies, harm)| applies.then_some(harm))
}

fn is_security_keyword(word: &str) -> bool {
    ["tls", "mtls", "ssl", "auth", "encrypt"].iter().any(|start| word.starts_with(start))
}
