//! Pods that cannot start because their node fails to set them up.

use serde_json::Value;

use crate::cluster::object::Object as _;
use crate::evidence::events::Event;
use crate::evidence::investigation::Investigation;
use crate::findings::report::Cause;

/// How containerd and CRI-O report that a CNI plugin failed.
const CNI_ERRORS: [&str; 2] = ["failed to setup network for sandbox", "failed to create pod network sandbox"];
/// With these annotations, a pod passes settings to CNI plugins, which may reject them.
const CNI_ANNOTATIONS: [&str; 5] =
    ["cni.cncf.io/networks", "multus-cni.io/", "gress-bandwidth", "cni.projectcalico.org/ip", "ipam.cilium.io/"];

/// Reports a setup failure if the node caused it, and returns whether it did.
pub fn report(cx: &mut Investigation<'_>, pod: &Value, event: &Event) -> bool {
    let (node, message) = (pod.text("/spec/nodeName"), &event.message);
    let is_setting = |(key, _): &(&str, &str)| CNI_ANNOTATIONS.iter().any(|part| key.contains(part));
    let is_cni = CNI_ERRORS.iter().any(|part| message.contains(part));
    let (summary, fix) = if is_cni && !pod.pairs("/metadata/annotations").iter().any(is_setting) {
        (
            format!("The CNI plugin on node {node} cannot set up the network of pods"),
            "Fix the plugin that the event names: check its daemon, /opt/cni/bin and /etc/cni/net.d on the node.",
        )
    } else if message.contains(" of PersistentVolume ") && message.contains(" is missing") {
        (
            format!("Node {node} has lost the directory of a PersistentVolume"),
            "Mount the disk that has the directory. Otherwise, restore the data from a backup.",
        )
    } else {
        return false;
    };
    cx.report(Cause::PodSetup, &summary).group_by(&summary).fact(event.describe()).fix(fix);
    true
}
