//! Turns an earlier version into a manifest that can be applied again.

use serde_json::Value;

/// Removes the fields that the cluster sets. `current` is the existing object of that name, if any, and `is_same_uid`
/// says whether the version belongs to it.
pub fn prepare(mut object: Value, current: Option<&Value>, is_same_uid: bool) -> Value {
    remove(&mut object, "/metadata", &["deletionGracePeriodSeconds", "deletionTimestamp"]);
    if let Some(finalizers) = object.pointer_mut("/metadata/finalizers").and_then(Value::as_array_mut) {
        finalizers.retain(|finalizer| finalizer != "orphan" && finalizer != "foregroundDeletion");
    }
    let counters = ["deployment.kubernetes.io/revision", "deprecated.daemonset.template.generation"];
    remove(&mut object, "/metadata/annotations", &counters);
    if !is_same_uid {
        remove_uid_node_fields(&mut object);
    }
    if let Some(metadata) = object.get_mut("metadata").and_then(Value::as_object_mut) {
        // An earlier owner may be gone, which would make the garbage collector delete the object.
        metadata.remove("ownerReferences");
        if let Some(current) = current {
            for field in ["finalizers", "ownerReferences"] {
                metadata.insert(field.to_owned(), current["metadata"][field].clone());
            }
        }
        metadata.retain(|_, value| match value {
            Value::Array(items) => !items.is_empty(),
            Value::Object(members) => !members.is_empty(),
            other => !other.is_null(),
        });
    }
    object
}

/// Returns a warning if the manifest of a deleted object depends on something that is often deleted with it.
pub(super) fn warning(manifest: &Value) -> Option<String> {
    let volume = manifest["spec"]["volumeName"].as_str().filter(|_| manifest["kind"] == "PersistentVolumeClaim")?;
    let [namespace, name] = ["namespace", "name"].map(|field| manifest["metadata"][field].as_str().unwrap_or_default());
    Some(format!(
        "this PVC stays Pending if PersistentVolume {volume} is Released or was deleted. {}. To get a new, empty \
         volume, remove spec.volumeName",
        diagnosis::restore_advice(namespace, Some(name))
    ))
}

/// Removes the fields that tie a deleted object to its UID or its node.
fn remove_uid_node_fields(object: &mut Value) {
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

/// Removes `keys` from the map at `pointer`, if there is one.
pub fn remove(object: &mut Value, pointer: &str, keys: &[&str]) {
    if let Some(members) = object.pointer_mut(pointer).and_then(Value::as_object_mut) {
        members.retain(|key, _| !keys.contains(&key.as_str()));
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn earlier_owners_are_never_restored() {
        let pod = |metadata, spec| json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec});
        let metadata = json!({"ownerReferences": [{}], "deletionTimestamp": "t", "finalizers": ["orphan"]});
        let version = pod(metadata, json!({"nodeName": "n"}));
        for metadata in [json!({}), json!({"ownerReferences": [{"uid": "new"}], "finalizers": ["a/b"]})] {
            let current = pod(metadata.clone(), json!({"nodeName": "n"}));
            assert_eq!(prepare(version.clone(), Some(&current), true), current);
            assert_eq!(prepare(version.clone(), Some(&current), false), pod(metadata, json!({})));
        }
        assert_eq!(prepare(version, None, false), pod(json!({}), json!({})));
    }

    #[test]
    fn only_a_bound_pvc_gets_a_warning() {
        let of = |spec| warning(&json!({"kind": "PersistentVolumeClaim", "spec": spec}));
        let text = of(json!({"volumeName": "pv-1"})).expect("a warning");
        assert!(text.contains("pv-1") && text.contains("restore-namespace") && of(json!({})).is_none());
    }
}
