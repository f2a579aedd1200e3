//! The pod fields that the Rust types lack, which a decoded pod carries in its metadata. See [`features::carry`].

use features::{Gate, carry, fields};
use k8s_openapi::api::core::v1::Pod;
use serde_json::Value;

use crate::reason::Reason;

/// The gate and declared feature of `bindMountOptions`, which is not implemented.
const BIND_MOUNT_OPTIONS: &str = "VolumeBindMountOptions";
/// The gates of the fields that mean nothing to a kubelet.
const NOT_FOR_NODES: [&str; 1] = ["EvictionRequestAPI"];

/// Encodes a pod with its newer fields in place. Use it for every pod that leaves the kubelet.
pub fn encode(pod: &Pod) -> Value {
    let mut encoded = serde_json::to_value(pod).unwrap_or_default();
    carry::restore(&mut encoded);
    encoded
}

/// Like [`encode`], but returns null at no cost for a pod without newer fields.
fn encode_if_any(pod: &Pod) -> Value {
    if pod.metadata.self_link.is_some() { encode(pod) } else { Value::Null }
}

/// Returns the `mode` of an emptyDir volume.
///
/// # Errors
/// Fails if it is out of range, which only a static pod's can be.
pub fn empty_dir_mode(pod: &Pod, volume: &str) -> Result<Option<u32>, String> {
    let path = ["spec", "volumes", volume, "emptyDir", "mode"];
    let Some(value) = carry::get(pod.metadata.self_link.as_deref(), &path) else { return Ok(None) };
    let mode = value.as_u64().and_then(|mode| u32::try_from(mode).ok()).filter(|mode| *mode <= 0o1777);
    mode.map(Some).ok_or_else(|| format!("emptyDir.mode {value} must be a number between 0 and 01777 (octal)"))
}

/// Refuses a pod that would run with fewer restrictions than it asks for. `container` limits the check to one container.
///
/// # Errors
/// Fails as upstream does for a feature that the node does not declare.
pub fn check_supported(pod: &Pod, container: Option<&str>) -> Result<(), Reason> {
    let encoded = encode_if_any(pod);
    let lists = ["initContainers", "containers", "ephemeralContainers"].map(|list| encoded["spec"][list].as_array());
    let chosen = lists.into_iter().flatten().flatten().filter(|it| container.is_none_or(|name| it["name"] == name));
    let mut options = chosen.filter_map(|it| it["volumeMounts"].as_array()).flatten().map(|it| &it["bindMountOptions"]);
    if options.all(|options| options.is_null() || options.as_array().is_some_and(Vec::is_empty)) {
        return Ok(());
    }
    let message = format!("Pod requires node features that are not available: {BIND_MOUNT_OPTIONS}");
    Err(Reason::new("PodFeatureUnsupported", message))
}

/// Describes the fields that a node ignores because their gate is off, as upstream's does. `None` if there are none.
pub fn ignored(pod: &Pod, is_on: impl Fn(Gate) -> bool) -> Option<String> {
    let is_ignored = |field: &fields::Found| {
        let is_handled = field.gate == BIND_MOUNT_OPTIONS || Gate::named(field.gate).is_some_and(&is_on);
        field.is_newer && !field.is_in_status() && !is_handled && !NOT_FOR_NODES.contains(&field.gate)
    };
    let found = fields::find("Pod", &encode_if_any(pod)).into_iter().filter(is_ignored);
    let list = Vec::from_iter(found.map(|field| format!("{} ({})", field.path(), field.gate))).join(", ");
    (!list.is_empty()).then(|| format!("Ignoring fields whose feature gate is off on this node: {list}"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn decoded(spec: &Value) -> Pod {
        let mut pod = json!({"metadata": {}, "spec": spec});
        carry::stash("Pod", &mut pod);
        serde_json::from_value(pod).expect("a pod")
    }

    fn with_mode(mode: &Value) -> Value {
        json!({"containers": [], "volumes": [{"name": "a", "emptyDir": {}}, {"name": "b", "emptyDir": {"mode": mode}}]})
    }

    #[test]
    fn an_encoded_pod_has_its_fields_and_no_stash() {
        let spec = with_mode(&json!(0o700));
        assert_eq!(encode(&decoded(&spec)), json!({"apiVersion": "v1", "kind": "Pod", "metadata": {}, "spec": spec}));
    }

    #[test]
    fn a_mode_belongs_to_one_volume_and_must_be_in_range() {
        let mode = |mode: Value, volume| empty_dir_mode(&decoded(&with_mode(&mode)), volume).ok();
        assert_eq!([mode(json!(0), "a"), mode(json!(0), "b")], [Some(None), Some(Some(0))]);
        assert_eq!(mode(json!(0o1777), "b"), Some(Some(0o1777)));
        assert_eq!([json!(0o2000), json!(-1), json!("0700")].map(|bad| mode(bad, "b")), [None; 3]);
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
        let pod = decoded(&with_mode(&json!(0o700)));
        let message = ignored(&pod, |_| false).expect("ignored");
        assert!(message.ends_with(": spec.volumes[1].emptyDir.mode (EmptyDirVolumeMode)"), "{message}");
        assert_eq!(ignored(&pod, |_| true), None);
    }
}
