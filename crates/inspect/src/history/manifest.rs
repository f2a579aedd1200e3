//! Turns an earlier version into a manifest that can be applied again.

use serde_json::Value;

/// Removes the fields that the cluster sets. `exists` is false if the object has to be created again.
pub fn prepare(mut object: Value, exists: bool) -> Value {
    remove(&mut object, "/metadata", &["deletionGracePeriodSeconds", "deletionTimestamp"]);
    if let Some(finalizers) = object.pointer_mut("/metadata/finalizers").and_then(Value::as_array_mut) {
        finalizers.retain(|finalizer| finalizer != "orphan" && finalizer != "foregroundDeletion");
    }
    let counters = ["deployment.kubernetes.io/revision", "deprecated.daemonset.template.generation"];
    remove(&mut object, "/metadata/annotations", &counters);
    if !exists {
        remove_bindings(&mut object);
    }
    if let Some(metadata) = object.get_mut("metadata").and_then(Value::as_object_mut) {
        metadata.retain(|_, value| match value {
            Value::Array(items) => !items.is_empty(),
            Value::Object(members) => !members.is_empty(),
            _ => true,
        });
    }
    object
}

/// Removes the fields that tie a deleted object to its UID, its owners or its node.
fn remove_bindings(object: &mut Value) {
    // The garbage collector would delete the object again if its owner is gone.
    remove(object, "/metadata", &["ownerReferences"]);
    match (object["apiVersion"].as_str().unwrap_or_default(), object["kind"].as_str().unwrap_or_default()) {
        ("v1", "Pod") => remove(object, "/spec", &["ephemeralContainers", "nodeName"]),
        ("v1", "PersistentVolume") => remove(object, "/spec/claimRef", &["resourceVersion", "uid"]),
        ("v1", "PersistentVolumeClaim") => {
            let bound = ["pv.kubernetes.io/bind-completed", "pv.kubernetes.io/bound-by-controller"];
            remove(object, "/metadata/annotations", &bound);
        }
        ("batch/v1", "Job") if object["spec"]["manualSelector"] != true => {
            remove(object, "/spec", &["selector"]);
            for labels in ["/metadata/labels", "/spec/template/metadata/labels"] {
                remove(object, labels, &["batch.kubernetes.io/controller-uid", "controller-uid"]);
            }
        }
        _ => {}
    }
}

fn remove(object: &mut Value, pointer: &str, keys: &[&str]) {
    if let Some(members) = object.pointer_mut(pointer).and_then(Value::as_object_mut) {
        members.retain(|key, _| !keys.contains(&key.as_str()));
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_deleted_pod_loses_its_owner_and_node() {
        let pod = |metadata, spec| json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec});
        let metadata = json!({"ownerReferences": [{}], "deletionTimestamp": "t", "finalizers": ["orphan"]});
        let version = pod(metadata, json!({"nodeName": "n"}));
        assert_eq!(prepare(version.clone(), true), pod(json!({"ownerReferences": [{}]}), json!({"nodeName": "n"})));
        assert_eq!(prepare(version, false), pod(json!({}), json!({})));
    }
}
