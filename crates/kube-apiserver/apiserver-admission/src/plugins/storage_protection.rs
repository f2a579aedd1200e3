//! StorageObjectInUseProtection: adds finalizers that keep PVs, PVCs and VolumeAttributesClasses until their
//! controllers find them unused.

use api::{ApiError, meta};
use serde_json::Value;

use crate::config::PluginName;
use crate::operation::Operation;
use crate::plugin::{Attributes, Plugin};

const HELD: [(&str, &str, &str); 3] = [
    ("", "persistentvolumeclaims", "kubernetes.io/pvc-protection"),
    ("", "persistentvolumes", "kubernetes.io/pv-protection"),
    ("storage.k8s.io", "volumeattributesclasses", "kubernetes.io/vac-protection"),
];

/// Adds protection finalizers to storage objects.
pub struct StorageObjectInUseProtection;

impl Plugin for StorageObjectInUseProtection {
    const NAME: Option<PluginName> = Some(PluginName::StorageObjectInUseProtection);

    async fn admit(a: &Attributes<'_>, object: &mut Value) -> Result<(), ApiError> {
        if a.operation != Operation::Create || !a.subresource.is_empty() {
            return Ok(());
        }
        if let Some((_, _, finalizer)) = HELD.iter().find(|(group, plural, _)| a.kind.is(group, plural)) {
            hold(object, finalizer);
        }
        Ok(())
    }
}

pub(super) fn hold(object: &mut Value, finalizer: &str) {
    if meta::finalizers(object).contains(&finalizer) {
        return;
    }
    let held = meta::metadata_mut(object).entry("finalizers").or_insert(Value::Null);
    match held {
        Value::Array(names) => names.push(finalizer.into()),
        other => *other = vec![finalizer].into(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn held_once_beside_others() {
        let check = |given: Value, expected: Value| {
            let mut object = json!({"metadata": {"finalizers": given}});
            hold(&mut object, "f");
            assert_eq!(object["metadata"]["finalizers"], expected);
        };
        check(Value::Null, json!(["f"]));
        check(json!(["a"]), json!(["a", "f"]));
        check(json!(["f", "a"]), json!(["f", "a"]));
    }
}
