//! Handles the pod fields that are behind feature gates.

use features::{Gate, fields};
use k8s_openapi::api::core::v1::{EmptyDirVolumeSource, Pod};

use crate::reason::Reason;

/// The gate and declared feature of `bindMountOptions`, which is not implemented.
const BIND_MOUNT_OPTIONS: &str = "VolumeBindMountOptions";
/// The gates whose fields are not reported as ignored, because a kubelet does not use them or rejects the pod instead.
const NOT_IGNORED: [&str; 4] =
    ["EvictionRequestAPI", BIND_MOUNT_OPTIONS, "ClusterTrustBundleProjection", "PodCertificateRequest"];

/// Returns the `mode` of an emptyDir volume.
///
/// Fails if it is out of range, which only a static pod's can be.
pub fn empty_dir_mode(source: &EmptyDirVolumeSource) -> Result<Option<u32>, String> {
    match source.mode {
        Some(mode @ (..0 | 0o2000..)) => {
            Err(format!("emptyDir.mode {mode} must be a number between 0 and 01777 (octal)"))
        }
        mode => Ok(mode.map(i32::unsigned_abs)),
    }
}

/// Refuses a pod that would run with fewer restrictions than it asks for. `container` limits the check to one container.
///
/// Fails as upstream does for a feature that the node does not declare.
pub fn check_supported(pod: &Pod, container: Option<&str>) -> Result<(), Reason> {
    let Some(spec) = &pod.spec else { return Ok(()) };
    let regular = spec.init_containers.iter().flatten().chain(&spec.containers).map(|it| (&it.name, &it.volume_mounts));
    let ephemeral = spec.ephemeral_containers.iter().flatten().map(|it| (&it.name, &it.volume_mounts));
    let chosen = regular.chain(ephemeral).filter(|(name, _)| container.is_none_or(|wanted| *name == wanted));
    let mut mounts = chosen.flat_map(|(_, mounts)| mounts.iter().flatten());
    if mounts.all(|mount| mount.bind_mount_options.as_ref().is_none_or(Vec::is_empty)) {
        return Ok(());
    }
    let message = format!("Pod requires node features that are not available: {BIND_MOUNT_OPTIONS}");
    Err(Reason::new("PodFeatureUnsupported", message))
}

/// Describes the fields that a node ignores because their gate is off, as upstream's does. `None` if there are none.
pub fn describe_ignored_fields(pod: &Pod, is_on: impl Fn(Gate) -> bool) -> Option<String> {
    let is_ignored =
        |field: &fields::GatedField| !NOT_IGNORED.contains(&field.gate) && !Gate::named(field.gate).is_some_and(&is_on);
    let spec = serde_json::json!({"spec": codec::to_value(pod.spec.as_ref()?).ok()?});
    let found = fields::find("Pod", &spec).into_iter().filter(is_ignored);
    let list = Vec::from_iter(found.map(|field| format!("{} ({})", field.path(), field.gate))).join(", ");
    (!list.is_empty()).then(|| format!("Ignoring fields whose feature gate is off on this node: {list}"))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn decoded(spec: &Value) -> Pod {
        serde_json::from_value(json!({"spec": spec})).expect("a pod")
    }

    #[test]
    fn a_mode_must_be_in_range() {
        let mode = |mode| empty_dir_mode(&EmptyDirVolumeSource { mode, ..Default::default() }).ok();
        assert_eq!([None, Some(0), Some(0o1777)].map(mode), [Some(None), Some(Some(0)), Some(Some(0o1777))]);
        assert_eq!([Some(0o2000), Some(-1)].map(mode), [None; 2]);
    }

    #[test]
    fn bind_mount_options_are_refused_in_every_kind_of_container() {
        for list in ["initContainers", "containers", "ephemeralContainers"] {
            let container = |name: &str, options: &[&str]| json!({"name": name, "volumeMounts": [{"name": "v", "mountPath": "/v", "bindMountOptions": options}]});
            let pod = decoded(&json!({list: [container("plain", &[]), container("strict", &["noexec"])]}));
            let is_refused = [None, Some("strict"), Some("plain")].map(|name| check_supported(&pod, name).is_err());
            assert_eq!(is_refused, [true, true, false], "{list}");
        }
    }

    #[test]
    fn a_field_is_reported_as_ignored_while_its_gate_is_off() {
        let pod =
            decoded(&json!({"volumes": [{"name": "a", "emptyDir": {}}, {"name": "b", "emptyDir": {"mode": 0o700}}]}));
        let message = describe_ignored_fields(&pod, |_| false).expect("ignored");
        assert!(message.ends_with(": spec.volumes[1].emptyDir.mode (EmptyDirVolumeMode)"), "{message}");
        assert_eq!(describe_ignored_fields(&pod, |_| true), None);
    }
}
