//! StorageObjectInUseProtection: adds finalizers that keep PVs, PVCs and VolumeAttributesClasses until their
//! controllers find them unused.

use api::ApiError;
use apiserver_model::object::add_finalizer;
use serde_json::Value;

use crate::operation::Operation;
use crate::plugin::Attributes;

const PROTECTED_KINDS: [(&str, &str, &str); 3] = [
    ("", "persistentvolumeclaims", "kubernetes.io/pvc-protection"),
    ("", "persistentvolumes", "kubernetes.io/pv-protection"),
    ("storage.k8s.io", "volumeattributesclasses", "kubernetes.io/vac-protection"),
];

pub async fn admit(a: &Attributes<'_>, object: &mut Value) -> Result<(), ApiError> {
    if a.operation != Operation::Create || !a.subresource.is_empty() {
        return Ok(());
    }
    if let Some((_, _, finalizer)) = PROTECTED_KINDS.iter().find(|(group, plural, _)| a.kind.is(group, plural)) {
        add_finalizer(object, finalizer);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_finalizer_is_added_once_and_others_are_kept() {
        let check = |given: Value, expected: Value| {
            let mut object = json!({"metadata": {"finalizers": given}});
            add_finalizer(&mut object, "f");
            assert_eq!(object["metadata"]["finalizers"], expected);
        };
        check(Value::Null, json!(["f"]));
        check(json!(["a"]), json!(["a", "f"]));
        check(json!(["f", "a"]), json!(["f", "a"]));
    }
}
