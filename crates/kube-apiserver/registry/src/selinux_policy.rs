//! Accepts `seLinuxChangePolicy: MountOption`, which the typed validation refuses because it knows no feature gates.

use api::ErrorList;
use api::field::{Error, Kind};
use serde_json::Value;

const FIELD: &str = ".securityContext.seLinuxChangePolicy";
const MOUNT_OPTION: &str = "MountOption";

/// Removes the error about that value. Call it while the `SELinuxMount` gate is on. Otherwise [`crate::ratchet`] still
/// accepts updates of the objects that have the value.
pub(crate) fn allow_mount_option(object: &Value, errors: &mut ErrorList) {
    for error in std::mem::take(errors).iter() {
        let path = error.path.to_string();
        let is_policy = error.kind == Kind::NotSupported && path.ends_with(FIELD);
        match object.pointer(&format!("/{}", path.replace('.', "/"))).filter(|_| is_policy) {
            Some(value) if value == MOUNT_OPTION => {}
            Some(value) => errors.push(Error::not_supported(&error.path, value.clone(), &[MOUNT_OPTION, "Recursive"])),
            None => errors.push(error.clone()),
        }
    }
}

#[cfg(test)]
mod tests {
    use features::{Features, Version};
    use serde_json::json;

    use super::*;
    use crate::kinds::strategy_with;
    use crate::strategy::Context;

    #[test]
    fn mount_option_needs_the_gate_unless_the_object_has_it_already() {
        let errors = |version, policy: &str, old: Option<&str>| {
            let rules = strategy_with(Features::of(version), "", "v1", "PodTemplate").expect("a kind");
            let object = |policy: &str| {
                let containers = json!([{"name": "c", "image": "i"}]);
                let spec = json!({"containers": containers, "securityContext": {"seLinuxChangePolicy": policy}});
                let metadata = json!({"name": "a", "namespace": "default", "resourceVersion": "1"});
                let mut object = json!({"metadata": metadata, "template": {"spec": spec}});
                rules.default(&mut object).expect("a template");
                object
            };
            let (now, namespace) = (jiff::Timestamp::UNIX_EPOCH, "default".to_owned());
            let ctx = Context { now, namespace, seed: 0, status: false, approval: false };
            let (errors, _) = rules.check(&object(policy), old.map(object).as_ref(), &ctx).expect("a template");
            String::from_iter(errors.iter().map(Error::to_string))
        };
        assert_eq!(errors(Version::V1_37, MOUNT_OPTION, None), "");
        assert_eq!(errors(Version::V1_36, MOUNT_OPTION, Some(MOUNT_OPTION)), "");
        assert!(errors(Version::V1_36, MOUNT_OPTION, Some("Recursive")).ends_with(r#"values: "Recursive""#));
        assert!(errors(Version::V1_37, "Other", None).ends_with(r#"values: "MountOption", "Recursive""#));
    }
}
