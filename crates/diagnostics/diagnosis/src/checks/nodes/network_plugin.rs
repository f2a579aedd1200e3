//! Pods that fail because the CNI plugin's pod on their node does.

use serde_json::Value;

use crate::cluster::object::Object as _;
use crate::cluster::source::DAEMON_SET;
use crate::evidence::investigation::Investigation;
use crate::evidence::pod_set::PodSet;
use crate::findings::report::{Cause, Reference};

/// Fragments of lowercase errors that a broken pod network causes.
const ERRORS: [&str; 7] = ["cni", "network", "no route", "timeout", "timed out", "deadline", "name resolution"];

/// Whether a DaemonSet is a CNI plugin that has unready pods.
fn is_broken(set: &Value) -> bool {
    let pod = set.at("/spec/template/spec");
    pod.flag("/hostNetwork")
        && pod.items("/volumes").any(|volume| volume.text("/hostPath/path").contains("/cni"))
        && set.int("/status/numberReady") < set.int("/status/desiredNumberScheduled")
}

/// Checks the CNI plugin's pod on the node of `object`, if a broken pod network could explain the finding at `index`.
pub fn find_root_cause(cx: &mut Investigation<'_>, object: &Value, index: usize) {
    let problem = &cx.findings[index];
    let lines = || problem.evidence.iter().chain(&problem.meta.errors).filter(|line| !line.starts_with("Probe: "));
    let has = |part: &&str| lines().any(|line| line.to_lowercase().contains(part));
    let could_be_network = match problem.cause {
        // A 4xx status comes from the program itself. Any other probe failure could be caused by the network.
        Cause::ReadinessProbe | Cause::LivenessProbe | Cause::StartupProbe => !has(&"statuscode: 4"),
        Cause::PodSetup | Cause::NodeNotReady | Cause::CrashLoop | Cause::InitContainer => ERRORS.iter().any(has),
        _ => false,
    };
    if !could_be_network || object.flag("/spec/hostNetwork") || problem.meta.is_effect {
        return;
    }
    let node = if object["kind"] == "Node" { object.name() } else { object.text("/spec/nodeName") };
    let (certainty, first) = (problem.certainty, cx.findings.len());
    cx.cap_certainty(certainty, |cx| {
        let search = |cx: &mut Investigation<'_>| cx.select(DAEMON_SET.within(""), &is_broken).unwrap_or_default();
        for plugin in cx.search_once("CNI plugins".to_owned(), search).iter() {
            let mut is_here = |pod: &Value| pod.text("/spec/nodeName") == node && !pod.is_ready();
            let Some(pods) = PodSet::of(cx, plugin, &mut is_here) else { continue };
            if cx.with_object(plugin, |cx| pods.diagnose_examples(cx)) {
                let plugin = Reference::to(plugin);
                let problem = cx.findings[index].fix(&format!("Fix the CNI plugin {plugin} on node {node} first."));
                problem.meta.is_effect = true;
                let fact = format!("{plugin} is the CNI plugin, so other pods on node {node} may have no network");
                cx.add_evidence_from(first, &fact);
            }
        }
    });
}
