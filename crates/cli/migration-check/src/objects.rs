//! Finds the fields and volume types of an object that Coxswain does not implement.

use api::meta;
use api::table::Resource;
use apiserver_storage::gated_fields::GatedFields;
use features::{Features, Gate};
use host_setup::rest::each;
use serde_json::Value;

use crate::finding::Finding;
use crate::finding::Severity::{Blocker, Warning};

/// The kinds that can have findings, each with the pointer of its pod spec, if any.
const KINDS: &[(&str, Option<&str>)] = &[
    ("CSIDriver", None),
    ("CronJob", Some("/spec/jobTemplate/spec/template/spec")),
    ("DaemonSet", TEMPLATE_SPEC_POINTER),
    ("Deployment", TEMPLATE_SPEC_POINTER),
    ("HorizontalPodAutoscaler", None),
    ("Job", TEMPLATE_SPEC_POINTER),
    ("Lease", None),
    ("PersistentVolume", None),
    ("PersistentVolumeClaim", None),
    ("Pod", Some("/spec")),
    ("PodGroup", None),
    ("PodTemplate", Some("/template/spec")),
    ("ReplicaSet", TEMPLATE_SPEC_POINTER),
    ("ReplicationController", TEMPLATE_SPEC_POINTER),
    ("ResourceSlice", None),
    ("StatefulSet", TEMPLATE_SPEC_POINTER),
    ("Workload", None),
];
const TEMPLATE_SPEC_POINTER: Option<&str> = Some("/spec/template/spec");

/// Upstream's kubelet waits for the controller manager to attach volumes of these types.
const ATTACHABLE_VOLUME_TYPES: [&str; 3] = ["fc", "flexVolume", "iscsi"];
/// Upstream has removed or disabled these volume types too.
const REMOVED_VOLUME_TYPES: [&str; 9] =
    ["cephfs", "flocker", "gitRepo", "glusterfs", "photonPersistentDisk", "quobyte", "rbd", "scaleIO", "storageos"];

/// Returns whether the objects of a kind need to be read.
pub fn is_checked(row: &Resource) -> bool {
    KINDS.iter().any(|(kind, _)| *kind == &*row.kind) || features::fields::can_have_gated_fields(&row.kind)
}

pub fn check(features: Features, row: &Resource, object: &Value) -> Vec<Finding> {
    let subject = match meta::namespace(object) {
        "" => format!("{} {}", row.kind, meta::name(object)),
        namespace => format!("{} {namespace}/{}", row.kind, meta::name(object)),
    };
    let pointer = KINDS.iter().find(|(kind, _)| *kind == &*row.kind).and_then(|(_, pointer)| *pointer);
    let pod = pointer.and_then(|pointer| object.pointer(pointer)).unwrap_or(&Value::Null);
    // An old revision of a Deployment matters only after a rollback.
    let severity = if &*row.kind == "ReplicaSet" && object["spec"]["replicas"] == 0 { Warning } else { Blocker };
    let mut findings = Vec::new();
    for field in gated_fields(features, row, object, pod) {
        let problem = format!("{field} needs a feature gate that is off or not implemented");
        findings.push(severity.finding(&subject, problem, "remove the field; new objects could not have it"));
    }
    let persistent = (&*row.kind == "PersistentVolume").then_some(&object["spec"]);
    for volume in each(&pod["volumes"]).chain(persistent) {
        for source in
            ATTACHABLE_VOLUME_TYPES.iter().chain(&REMOVED_VOLUME_TYPES).filter(|source| volume[**source].is_object())
        {
            let severity = if ATTACHABLE_VOLUME_TYPES.contains(source) { severity } else { Warning };
            findings.push(severity.finding(
                &subject,
                format!("{source} volumes are not supported"),
                "use a CSI driver",
            ));
        }
    }
    if persistent.is_some_and(|spec| spec["persistentVolumeReclaimPolicy"] == "Recycle") {
        let problem = "when released, it would become Failed instead of being recycled";
        findings.push(Warning.finding(&subject, problem, "use the Retain reclaim policy"));
    }
    findings
}

fn gated_fields(features: Features, row: &Resource, object: &Value, pod: &Value) -> Vec<String> {
    let spec = &object["spec"];
    let compares = |toleration: &Value| matches!(toleration["operator"].as_str(), Some("Gt" | "Lt"));
    let others = [
        ("a toleration with Gt or Lt", each(&pod["tolerations"]).any(compares)),
        ("hostUsers: false with hostNetwork", pod["hostUsers"] == false && pod["hostNetwork"] == true),
        ("spec.minReplicas: 0", spec["minReplicas"] == 0 && !features.is_on(Gate::HPAScaleToZero)),
        ("spec.dataSourceRef.namespace", spec["dataSourceRef"]["namespace"].as_str().is_some_and(|it| !it.is_empty())),
        ("spec.strategy", &*row.kind == "Lease" && spec["strategy"].is_string()),
    ];
    let others = others.into_iter().filter(|(_, is_used)| *is_used).map(|(field, _)| field.to_owned());
    let dotted = |pointer: &str| pointer.trim_start_matches('/').replace('/', ".");
    let gated = GatedFields::extract_from(features, row, object);
    // Upstream's kubelet reports `runningInUserNamespace` on every node, and nothing here reads it.
    gated.pointers().filter(|pointer| !pointer.starts_with("/status/nodeInfo/")).map(dotted).chain(others).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_fields_of_1_37_are_accepted_at_that_version() {
        let volume = json!({"projected": {"sources": [{"podCertificate": {"signerName": "example.com/a"}}]}});
        for (kind, spec) in
            [("Pod", json!({"volumes": [volume]})), ("HorizontalPodAutoscaler", json!({"minReplicas": 0}))]
        {
            let row = api::resources::all().into_iter().find(|row| &*row.kind == kind).expect(kind);
            let count = |version| check(Features::of(version), &row, &json!({"spec": spec})).len();
            assert_eq!([features::Version::V1_36, features::Version::V1_37].map(count), [1, 0], "{kind}");
        }
    }

    #[test]
    fn a_node_of_upstream_1_37_has_no_finding() {
        let row = api::resources::all().into_iter().find(|row| &*row.kind == "Node").expect("a built-in kind");
        let node = json!({"status": {"nodeInfo": {"runningInUserNamespace": false}}});
        assert!(check(Features::of(features::Version::V1_37), &row, &node).is_empty());
    }

    #[test]
    fn gated_fields_and_volume_types_are_found() {
        let pod = json!({"containers": [{"lifecycle": {"stopSignal": "SIGUSR1"}}], "volumes": [{"nfs": {}}]});
        let template = json!({"template": {"spec": {"volumes": [{"fc": {}}]}}, "replicas": 0});
        let rows = api::resources::all();
        for (kind, spec, severity, problem) in [
            ("Pod", pod, Blocker, "spec.containers.0.lifecycle.stopSignal needs"),
            ("Pod", json!({"tolerations": [{"operator": "Gt"}]}), Blocker, "a toleration"),
            ("Pod", json!({"volumes": [{"gitRepo": {}}]}), Warning, "gitRepo"),
            ("CronJob", json!({"jobTemplate": {"spec": template}}), Blocker, "fc"),
            ("ReplicaSet", template, Warning, "fc"),
            ("PersistentVolume", json!({"iscsi": {}}), Blocker, "iscsi"),
            ("PersistentVolume", json!({"persistentVolumeReclaimPolicy": "Recycle"}), Warning, "when released"),
            ("HorizontalPodAutoscaler", json!({"minReplicas": 0}), Blocker, "spec.minReplicas"),
        ] {
            let row = rows.iter().find(|row| &*row.kind == kind && is_checked(row)).expect(kind);
            let found = check(Features::DEFAULT, row, &json!({"metadata": {"name": "a"}, "spec": spec}));
            assert!(
                matches!(&found[..], [it] if it.severity == severity && it.problem.starts_with(problem)),
                "{found:?}"
            );
            assert!(check(Features::DEFAULT, row, &json!({"spec": {}})).is_empty());
        }
    }
}
