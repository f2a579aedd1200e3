//! PersistentVolumes that are tied to a node that is gone.

use serde_json::Value;

use crate::checks::nodes::fit;
use crate::cluster::object::{Object as _, decode};
use crate::cluster::source::{NODE, PV};
use crate::cluster::table::Key;
use crate::evidence::investigation::Investigation;
use crate::findings::report::{Cause, Reference};
use crate::syntax::text;

fn expressions(volume: &Value) -> impl Iterator<Item = &Value> {
    let terms = volume.items("/spec/nodeAffinity/required/nodeSelectorTerms");
    terms.flat_map(|term| term.items("/matchExpressions").chain(term.items("/matchFields")))
}

pub fn describe_node_affinity(volume: &Value) -> String {
    text::list(expressions(volume).map(|it| format!("{} {} {}", it.text("/key"), it.text("/operator"), it["values"])))
}

pub fn check_claim(cx: &mut Investigation<'_>, claim: &Value) {
    if let Some(volume) = claim.at("/spec/volumeName").as_str().and_then(|name| cx.get(PV, "", name).found()) {
        cx.with_object(&volume, |cx| check(cx, &volume));
    }
}

pub fn check(cx: &mut Investigation<'_>, volume: &Value) {
    let required = volume.at("/spec/nodeAffinity/required");
    if required.is_null() || volume.phase() == "Released" {
        return;
    }
    let key = match Vec::from_iter(expressions(volume))[..] {
        [only] if only["operator"] == "In" && !only.has("/values/1") => {
            match (only.text("/key"), only.text("/values/0")) {
                ("metadata.name", name) => Some(Key::Name(name)),
                (key, value) => Some(Key::Label(key, value)),
            }
        }
        _ => None,
    };
    // A pod with the same affinity lets the scheduler's code decide.
    let affinity = serde_json::json!({"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": required}});
    let Ok(pod) = decode(&serde_json::json!({"spec": {"containers": [], "affinity": affinity}})) else { return };
    let (pod, mut has_node) = (scheduling::PodInfo::new(&pod), false);
    let listed = cx.list_by_index(NODE.within(""), key.as_slice(), &mut |node| {
        let fits = |node| fit::label_and_taint_reasons(&pod, &scheduling::NodeInfo::new(&node)).0.is_empty();
        has_node = has_node || decode(&node).ok().is_none_or(fits);
    });
    if listed.is_some() && !has_node {
        let wanted = describe_node_affinity(volume);
        let built_in = decode(volume).ok().filter(local_volumes::is_provisioned);
        let otherwise = match built_in.as_ref().and_then(local_volumes::node_name) {
            Some(node) => format!("run `kubeadm recover node {node}` to restore the volume from its newest copy"),
            None => "restore the data from a backup into a new PVC".to_owned(),
        };
        cx.report(
            Cause::VolumeNodeLost,
            &format!("PersistentVolume {} is on a node that does not exist", volume.name()),
        )
        .group_by(&wanted)
        .fact(format!("Its node affinity requires {wanted}"))
        .fix(&format!("Bring that node back. Otherwise, {otherwise}."))
        .next(Reference::to(volume).kubectl("describe"));
    }
}
