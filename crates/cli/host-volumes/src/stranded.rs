//! The volumes that removing a node leaves without a way to reach their data.

use std::time::Duration;

use anyhow::bail;
use api::meta;
use host_setup::rest::{Api, each};
use serde_json::Value;

use crate::inventory::{PV_API_PATH, VolumeHost};

const PROBE_TIMEOUT: Duration = Duration::from_secs(10);

/// Checks the PVs that only `node` can mount, before it is removed. `command` is the program that has `volumes move`.
///
/// Fails if the kubelet is reachable, so that they can still be moved, unless the user chose to `abandon` them. Otherwise it
/// only warns, also if the check fails, because a node may have to be removed while the API server is unavailable.
pub fn check_stranded(api: anyhow::Result<Api>, node: &str, command: &str, abandon: bool) -> anyhow::Result<()> {
    let list = |api: Api| {
        let object = api.find(&format!("/api/v1/nodes/{node}"))?.unwrap_or_default();
        let lines = describe_pinned_pvs(&api.list(PV_API_PATH)?, node, &object);
        // The Ready condition lags behind a reset, and is stale after a restore.
        let is_reachable =
            || api.with_timeout(PROBE_TIMEOUT).get(&format!("/api/v1/nodes/{node}/proxy/healthz")).is_ok();
        let refuses = !abandon && !lines.is_empty() && is_reachable();
        anyhow::Ok((lines, refuses))
    };
    warn_or_refuse(api.and_then(list), node, command)
}

impl VolumeHost {
    /// Like [`check_stranded`], before `kubeadm reset` on the node itself. Passes if the cluster is unreachable or has no
    /// such Node.
    pub fn check_reset(&self, node: &str, abandon: bool) -> anyhow::Result<()> {
        let Ok(object) = self.api.with_timeout(PROBE_TIMEOUT).get(&format!("/api/v1/nodes/{node}")) else {
            return Ok(());
        };
        let refuses = !abandon && is_leaving(&object, self.may_list);
        let volumes = self.volume_records().and_then(|records| self.fetch_pvs(&records));
        warn_or_refuse(volumes.map(|volumes| (describe_pinned_pvs(&volumes, node, &object), refuses)), node, "kubeadm")
    }
}

/// A restore resets the control-plane nodes too, but does not drain them, and they return to their volumes.
fn is_leaving(node: &Value, is_control_plane: bool) -> bool {
    !is_control_plane || node["spec"]["unschedulable"] == true
}

/// `found` has the lines of the stranded volumes, and whether to refuse because of them.
fn warn_or_refuse(found: anyhow::Result<(String, bool)>, node: &str, command: &str) -> anyhow::Result<()> {
    let advice =
        format!("To keep using those of the built-in StorageClasses, run `{command} volumes move --from-node {node}`");
    match found {
        Ok((volumes, _)) if volumes.is_empty() => {}
        Ok((volumes, true)) => bail!(
            "{node} has the only copy of these volumes, so it was not removed:\n  {volumes}\n{advice} first. To remove \
             the node without them, add --abandon-volumes"
        ),
        Ok((volumes, false)) => eprintln!(
            "warning: removing {node} strands these volumes; their data stays on its disk:\n  {volumes}\n{advice} after \
             adding the node again under the same name. If it is lost, `kubeadm recover node {node}` uses their backups."
        ),
        Err(error) => eprintln!("warning: failed to list the volumes of {node}: {error:#}"),
    }
    Ok(())
}

fn describe_pinned_pvs(volumes: &[Value], node: &str, object: &Value) -> String {
    let hostname = meta::label(object, "kubernetes.io/hostname").unwrap_or(node);
    Vec::from_iter(volumes.iter().filter_map(|volume| describe_pinned_pv(volume, node, hostname))).join("\n  ")
}

/// Returns a line for a PV that is pinned to the node, unless its data has been moved or is being deleted.
fn describe_pinned_pv(volume: &Value, node: &str, hostname: &str) -> Option<String> {
    let (spec, phase) = (&volume["spec"], volume["status"]["phase"].as_str().unwrap_or("Pending"));
    let is = |requirement: &Value, key: &str, value: &str| {
        requirement["key"] == key
            && requirement["operator"] == "In"
            && requirement["values"] == serde_json::json!([value])
    };
    let pins = |term: &Value| match term["matchFields"].get(0) {
        Some(field) => is(field, "metadata.name", node),
        // CSI drivers of node-local storage have topology keys of their own.
        None => each(&term["matchExpressions"]).any(|it| {
            let key = it["key"].as_str().unwrap_or_default();
            is(it, "kubernetes.io/hostname", hostname) || (key.contains("node") && is(it, key, node))
        }),
    };
    let terms = spec["nodeAffinity"]["required"]["nodeSelectorTerms"].as_array().filter(|terms| !terms.is_empty())?;
    let annotated = |key| meta::annotation(volume, key).is_some();
    let is_obsolete = phase == "Released"
        && (spec["persistentVolumeReclaimPolicy"] == "Delete"
            || annotated(local_volumes::moves::MOVE)
            || annotated(local_volumes::moves::MOVE_SOURCE_ANNOTATION));
    let claim = [&spec["claimRef"]["namespace"], &spec["claimRef"]["name"]].map(Value::as_str);
    let [Some(namespace), Some(name)] = claim else { return None };
    let size = spec["capacity"]["storage"].as_str().unwrap_or_default();
    (terms.iter().all(pins) && !is_obsolete)
        .then(|| format!("PVC {namespace}/{name}: {}, {size}, {phase}", meta::name(volume)))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_data_that_no_other_node_can_reach_is_listed() {
        let label = |key: &str, values: Value| json!({"required": {"nodeSelectorTerms": [{"matchExpressions": [{"key": key, "operator": "In", "values": values}]}]}});
        let (ours, moved) = (json!(local_volumes::affinity("n", Some("h"))), json!({local_volumes::moves::MOVE: "{}"}));
        for (affinity, phase, annotations, expected) in [
            (ours.clone(), "Bound", json!({}), true),
            (ours.clone(), "Released", json!({}), true),
            (ours, "Released", moved, false),
            (json!(local_volumes::affinity("other", Some("h"))), "Bound", json!({}), false),
            (label("kubernetes.io/hostname", json!(["h"])), "Bound", json!({}), true),
            (label("topology.topolvm.io/node", json!(["n"])), "Bound", json!({}), true),
            (label("kubernetes.io/hostname", json!(["h", "other"])), "Bound", json!({}), false),
            (Value::Null, "Bound", json!({}), false),
        ] {
            let volume = json!({"metadata": {"name": "v", "annotations": annotations}, "status": {"phase": phase},
                "spec": {"nodeAffinity": affinity, "claimRef": {"namespace": "a", "name": "b"}}});
            assert_eq!(describe_pinned_pv(&volume, "n", "h").is_some(), expected, "{volume}");
        }
    }

    #[test]
    fn only_a_control_plane_node_that_is_not_drained_may_be_reset_for_a_restore() {
        let (drained, serving) = (json!({"spec": {"unschedulable": true}}), json!({"spec": {}}));
        assert!(is_leaving(&drained, true) && is_leaving(&drained, false) && is_leaving(&serving, false));
        assert!(!is_leaving(&serving, true));
    }
}
