//! The `MountOption` SELinux change policy and its feature gate.

use features::{Features, Version};
use registry::Context;
use serde_json::json;

use crate::support::Rules;

const MOUNT_OPTION: &str = "MountOption";

#[test]
fn mount_option_needs_the_gate_unless_the_object_has_it_already() {
    let errors = |version, policy: &str, old: Option<&str>| {
        let rules = Rules::find(Features::of(version), "", "v1", "PodTemplate").expect("a kind");
        let object = |policy: &str| {
            let containers = json!([{"name": "c", "image": "i"}]);
            let spec = json!({"containers": containers, "securityContext": {"seLinuxChangePolicy": policy}});
            let metadata = json!({"name": "a", "namespace": "default", "resourceVersion": "1"});
            let mut object = json!({"metadata": metadata, "template": {"spec": spec}});
            rules.default(&mut object).expect("a template");
            object
        };
        let (now, namespace) = (jiff::Timestamp::UNIX_EPOCH, "default".to_owned());
        let ctx = Context { now, namespace, status: false, approval: false };
        let (errors, _) = rules.check(&object(policy), old.map(object).as_ref(), &ctx).expect("a template");
        String::from_iter(errors.iter().map(ToString::to_string))
    };
    assert_eq!(errors(Version::V1_37, MOUNT_OPTION, None), "");
    assert_eq!(errors(Version::V1_36, MOUNT_OPTION, Some(MOUNT_OPTION)), "");
    assert!(errors(Version::V1_36, MOUNT_OPTION, Some("Recursive")).ends_with(r#"values: "Recursive""#));
    assert!(errors(Version::V1_37, "Other", None).ends_with(r#"values: "MountOption", "Recursive""#));
}
