//! NodeRestriction: a kubelet may write only its own Node, the pods bound to it, and its own Lease.

use std::collections::{BTreeMap, BTreeSet};

use api::{ApiError, meta};
use serde_json::Value;

use super::{certificates, node_certificate};
use crate::operation::Operation;
use crate::plugin::Attributes;

const LEASE_NAMESPACE: &str = "kube-node-lease";
pub const MIRROR: &str = "kubernetes.io/config.mirror";
const SIGNERS: [&str; 2] = ["kubernetes.io/kube-apiserver-client-kubelet", "kubernetes.io/kubelet-serving"];
/// The fields of a PVC's status that report a volume expansion.
const RESIZE_STATUS_FIELDS: [&str; 4] = ["capacity", "conditions", "allocatedResources", "allocatedResourceStatuses"];
/// The labels that a kubelet may set on its Node, besides those in its own domains.
const KUBELET_LABELS: &[&str] = &[
    "beta.kubernetes.io/arch",
    "beta.kubernetes.io/instance-type",
    "beta.kubernetes.io/os",
    "failure-domain.beta.kubernetes.io/region",
    "failure-domain.beta.kubernetes.io/zone",
    "kubernetes.io/arch",
    "kubernetes.io/hostname",
    "kubernetes.io/os",
    "topology.kubernetes.io/region",
    "topology.kubernetes.io/zone",
];

pub async fn check(a: &Attributes<'_>, object: &Value) -> Result<(), ApiError> {
    let user = a.writer.user;
    if user.name == "system:node:" && user.in_group("system:nodes") {
        return Err(a.forbidden(meta::name(object), &format!("could not determine node from user {:?}", user.name)));
    }
    let Some(node) = user.node_name() else { return Ok(()) };
    let row = &a.kind.row;
    let is_collection = a.writer.request.is_some_and(|request| request.info.verb == "deletecollection");
    match (&*row.group, &*row.plural, a.subresource) {
        // Reject collection deletes: upstream checks these resources by the request's name, which is then empty.
        ("", "nodes" | "pods", _) | ("coordination.k8s.io", "leases", _) | ("storage.k8s.io", "csinodes", _)
            if is_collection =>
        {
            Err(a.forbidden("", &format!("node {node:?} can only delete its own {} by name", row.plural)))
        }
        ("", "nodes", _) => check_node(a, object, node),
        ("", "pods", "") => {
            a.listers.caches().wait_for_own_writes(a.listers.cached("minions")).await?;
            check_pod(a, object, node)
        }
        ("", "pods", "status") => check_status(a, object, node),
        ("", "pods", other) => {
            let why = format!("unexpected pod subresource {other:?}, only 'status' and 'eviction' are allowed");
            Err(a.forbidden(meta::name(object), &why))
        }
        ("coordination.k8s.io", "leases", _) => check_lease(a, object, node),
        ("storage.k8s.io", "csinodes", _) if meta::name(object) != node => {
            Err(a.forbidden(meta::name(object), "can only access CSINode with the same name as the requesting node"))
        }
        ("", "persistentvolumeclaims", "status") => check_claim(a, object, node),
        ("", "persistentvolumeclaims", _) => Err(a.forbidden(meta::name(object), "may only update PVC status")),
        ("certificates.k8s.io", "certificatesigningrequests", "") if a.old.is_none() => check_csr(a, object),
        ("certificates.k8s.io", "podcertificaterequests", _) => {
            Box::pin(node_certificate::check(a, object, node)).await
        }
        ("resource.k8s.io", "resourceslices", _) if object["spec"]["nodeName"] != node => {
            let verb = a.operation.name().to_lowercase();
            let why = format!("can only {verb} ResourceSlice with the same NodeName as the requesting node");
            Err(a.forbidden(meta::name(object), &why))
        }
        _ => Ok(()),
    }
}

fn check_node(a: &Attributes<'_>, object: &Value, node: &str) -> Result<(), ApiError> {
    let name = meta::name(object);
    if name != node {
        return Err(a.forbidden(name, &format!("node {node:?} is not allowed to modify node {name:?}")));
    }
    let source = &object["spec"]["configSource"];
    if !source.is_null() && a.old.is_none_or(|old| old["spec"]["configSource"] != *source) {
        let what = if a.old.is_some() { "update configSource to a new" } else { "create pods with a" };
        return Err(a.forbidden(name, &format!("node {node:?} is not allowed to {what} non-nil configSource")));
    }
    if a.operation == Operation::Create {
        return check_labels(a, name, &BTreeMap::new(), &meta::labels(object), "set the following labels");
    }
    let Some(old) = a.old.filter(|_| a.operation == Operation::Update) else { return Ok(()) };
    // With a nonexistent owner, the Node would be garbage collected and could register again without its taints.
    for (part, field) in [("spec", "taints"), ("metadata", "ownerReferences")] {
        if old[part][field] != object[part][field] {
            return Err(a.forbidden(name, &format!("node {node:?} is not allowed to modify {field}")));
        }
    }
    check_labels(a, name, &meta::labels(old), &meta::labels(object), "modify labels")
}

fn check_labels(
    a: &Attributes<'_>,
    name: &str,
    before: &BTreeMap<String, String>,
    after: &BTreeMap<String, String>,
    what: &str,
) -> Result<(), ApiError> {
    let changed = before.keys().chain(after.keys()).filter(|key| before.get(*key) != after.get(*key));
    let restricted: BTreeSet<&str> = changed.map(String::as_str).filter(|key| is_restricted(key)).collect();
    if restricted.is_empty() {
        return Ok(());
    }
    let restricted: Vec<&str> = restricted.into_iter().collect();
    Err(a.forbidden(name, &format!("is not allowed to {what}: {}", restricted.join(", "))))
}

/// Returns whether a kubelet may not set this label: those reserved for node isolation, and Kubernetes labels that are
/// not the kubelet's.
fn is_restricted(label: &str) -> bool {
    let prefix = label.split_once('/').map_or("", |(prefix, _)| prefix);
    let within = |domain: &str| prefix == domain || prefix.strip_suffix(domain).is_some_and(|rest| rest.ends_with('.'));
    if within("node-restriction.kubernetes.io") {
        return true;
    }
    let own = KUBELET_LABELS.contains(&label) || within("kubelet.kubernetes.io") || within("node.kubernetes.io");
    (within("kubernetes.io") || within("k8s.io")) && !own
}

fn check_pod(a: &Attributes<'_>, object: &Value, node: &str) -> Result<(), ApiError> {
    match a.operation {
        Operation::Create => check_mirror(a, object, node),
        Operation::Delete => check_pod_on_node(a, object, node),
        Operation::Update | Operation::Connect => {
            let why = format!("unexpected operation \"UPDATE\", node {node:?} can only create and delete mirror pods");
            Err(a.forbidden(meta::name(object), &why))
        }
    }
}

/// A kubelet may create only mirror pods that are bound to its own node and refer to no API objects.
fn check_mirror(a: &Attributes<'_>, object: &Value, node: &str) -> Result<(), ApiError> {
    let name = meta::name(object);
    if meta::annotation(object, MIRROR).is_none() {
        let why = format!("pod does not have {MIRROR:?} annotation, node {node:?} can only create mirror pods");
        return Err(a.forbidden(name, &why));
    }
    check_pod_on_node(a, object, node)?;
    let refuse = |why: &str| Err(a.forbidden(name, &format!("node {node:?} {why}")));
    let owners = object["metadata"]["ownerReferences"].as_array().map(Vec::as_slice).unwrap_or_default();
    let [owner] = owners else {
        let only = if owners.is_empty() { "an owner" } else { "a single owner" };
        return refuse(&format!("can only create pods with {only} reference set to itself"));
    };
    if owner["apiVersion"] != "v1" || owner["kind"] != "Node" || owner["name"] != node {
        return refuse("can only create pods with an owner reference set to itself");
    }
    let nodes = a.listers.cached("minions");
    let own = nodes.get(node).ok_or_else(|| ApiError::not_found(nodes.kind.row.group_resource(), node))?;
    if owner["uid"] != *own.uid {
        return refuse("can only create pods with an owner reference that has the node's UID");
    }
    if owner["controller"] != true {
        return refuse("can only create pods with a controller owner reference set to itself");
    }
    if owner["blockOwnerDeletion"] == true {
        return refuse("must not set blockOwnerDeletion on an owner reference");
    }
    match referenced_api_kind(&object["spec"]) {
        Some(what) => refuse(&format!("can not create pods that reference {what}")),
        None => Ok(()),
    }
}

/// Returns a kind of API object that the pod refers to, if any.
pub fn referenced_api_kind(spec: &Value) -> Option<&'static str> {
    let all = |field: &'static str| spec[field].as_array().into_iter().flatten();
    let containers = || ["initContainers", "containers", "ephemeralContainers"].into_iter().flat_map(all);
    let part = |container: &'_ Value, field: &str| container[field].as_array().cloned().unwrap_or_default();
    let from = |source: &str, key: &str| {
        containers().any(|container| {
            part(container, "envFrom").iter().any(|env| !env[source].is_null())
                || part(container, "env").iter().any(|env| !env["valueFrom"][key].is_null())
        })
    };
    let projected = |source: &str| {
        all("volumes").any(|volume| {
            volume["projected"]["sources"].as_array().into_iter().flatten().any(|from| !from[source].is_null())
        })
    };
    let mounted = |source: &str| all("volumes").any(|volume| !volume[source].is_null()) || projected(source);
    let opened = all("volumes")
        .filter_map(Value::as_object)
        .flat_map(|volume| volume.values())
        .any(|source| ["secretRef", "nodePublishSecretRef", "secretName"].iter().any(|field| !source[field].is_null()));
    let named = |field: &str| spec[field].as_str().is_some_and(|name| !name.is_empty());
    [
        ("a service account", named("serviceAccountName") || projected("serviceAccountToken")),
        (
            "secrets",
            opened
                || mounted("secret")
                || from("secretRef", "secretKeyRef")
                || all("imagePullSecrets").next().is_some(),
        ),
        ("configmaps", mounted("configMap") || from("configMapRef", "configMapKeyRef")),
        ("persistentvolumeclaims", mounted("persistentVolumeClaim") || mounted("ephemeral")),
        ("csidrivers (via CSI volumes)", mounted("csi")),
        ("endpoints (via glusterFS volumes)", mounted("glusterfs")),
        ("clustertrustbundles", projected("clusterTrustBundle")),
        ("podcertificates", projected("podCertificate")),
        ("resourceclaims", all("resourceClaims").next().is_some()),
    ]
    .into_iter()
    .find_map(|(what, found)| found.then_some(what))
}

fn check_status(a: &Attributes<'_>, object: &Value, node: &str) -> Result<(), ApiError> {
    check_pod_on_node(a, object, node)?;
    let kept = [
        ("metadata", "labels", "labels through pod status"),
        ("status", "resourceClaimStatuses", "resource claim statuses"),
        ("status", "extendedResourceClaimStatus", "extended resource claim status"),
    ];
    match kept.iter().find(|(part, field, _)| a.old.is_some_and(|old| old[part][field] != object[part][field])) {
        Some((.., what)) => Err(a.forbidden(meta::name(object), &format!("node {node:?} cannot update {what}"))),
        None => Ok(()),
    }
}

fn check_claim(a: &Attributes<'_>, object: &Value, node: &str) -> Result<(), ApiError> {
    let rest = |claim: &Value| {
        let mut claim = claim.clone();
        meta::metadata_mut(&mut claim).retain(|name, _| name != "managedFields" && name != "resourceVersion");
        RESIZE_STATUS_FIELDS.iter().for_each(|field| claim["status"][field] = Value::Null);
        claim
    };
    if a.old.is_none_or(|old| rest(old) == rest(object)) {
        return Ok(());
    }
    let why = format!("node {node:?} is not allowed to update fields other than status.quantity and status.conditions");
    Err(a.forbidden(meta::name(object), &why))
}

fn check_csr(a: &Attributes<'_>, request: &Value) -> Result<(), ApiError> {
    let user = a.writer.user.name.as_str();
    let is_own =
        certificates::subject_matches(a, request, |of| of.iter_common_name().map(|name| name.as_str()).eq([Ok(user)]))?;
    if is_own || SIGNERS.iter().all(|signer| request["spec"]["signerName"] != *signer) {
        return Ok(());
    }
    Err(a.forbidden(meta::name(request), &format!("can only create a node CSR with CN={user}")))
}

fn check_pod_on_node(a: &Attributes<'_>, object: &Value, node: &str) -> Result<(), ApiError> {
    let pod = a.old.unwrap_or(object);
    let bound = pod.pointer("/spec/nodeName").and_then(Value::as_str).unwrap_or_default();
    if bound == node {
        return Ok(());
    }
    // An eviction arrives here as the deletion that it causes.
    if a.writer.request.is_some_and(|request| request.info.subresource == "eviction") {
        let why = format!("node {node} can only evict pods with spec.nodeName set to itself");
        return Err(a.forbidden(meta::name(object), &why));
    }
    let verb = match a.operation {
        Operation::Create => "create pods with",
        Operation::Update | Operation::Connect => "update pod status for pods with",
        Operation::Delete => "delete pods with",
    };
    Err(a.forbidden(meta::name(object), &format!("node {node:?} can only {verb} spec.nodeName set to itself")))
}

fn check_lease(a: &Attributes<'_>, object: &Value, node: &str) -> Result<(), ApiError> {
    let name = meta::name(object);
    if meta::namespace(object) != LEASE_NAMESPACE {
        return Err(a.forbidden(name, &format!("can only access leases in the {LEASE_NAMESPACE:?} system namespace")));
    }
    if name != node {
        return Err(a.forbidden(name, "can only access node lease with the same name as the requesting node"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn restricted_node_labels() {
        for own in ["kubernetes.io/os", "node.kubernetes.io/x", "a.kubelet.kubernetes.io/x", "example.com/role", "role"]
        {
            assert!(!is_restricted(own), "{own}");
        }
        for other in
            ["node-role.kubernetes.io/master", "kubernetes.io/x", "x.k8s.io/y", "a.node-restriction.kubernetes.io/x"]
        {
            assert!(is_restricted(other), "{other}");
        }
    }

    #[test]
    fn mirror_pod_references_are_found() {
        let check = |spec: Value, expected: Option<&str>| assert_eq!(referenced_api_kind(&spec), expected, "{spec}");
        check(json!({"containers": [{"env": [{"name": "a", "value": "b"}]}], "volumes": [{"hostPath": {}}]}), None);
        check(json!({"containers": [{"envFrom": [{"secretRef": {"name": "a"}}]}]}), Some("secrets"));
        check(json!({"initContainers": [{"env": [{"valueFrom": {"configMapKeyRef": {}}}]}]}), Some("configmaps"));
        check(json!({"volumes": [{"projected": {"sources": [{"secret": {}}]}}]}), Some("secrets"));
        check(
            json!({"volumes": [{"projected": {"sources": [{"serviceAccountToken": {}}]}}]}),
            Some("a service account"),
        );
        check(json!({"volumes": [{"csi": {"nodePublishSecretRef": {}}}]}), Some("secrets"));
        check(json!({"volumes": [{"ephemeral": {}}]}), Some("persistentvolumeclaims"));
        check(json!({"serviceAccountName": "a"}), Some("a service account"));
    }
}
