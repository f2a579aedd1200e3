//! The probe pods: where they run, their manifest, and what their status means. No IO.

use std::net::IpAddr;

use api::meta::name;
use api::selector::Selector;
use host_setup::rest::{each, has_condition};
use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};

/// Every probe pod has this label. Its value identifies the run.
pub const LABEL: &str = "coxswain.io/doctor";
pub const NAME_PREFIX: &str = "kubeadm-doctor-";
/// Bounds the load on a large cluster.
pub const MAX_NODES: usize = 20;
/// The kubelet stops a pod this long after the end of its run, in case `doctor` was killed.
const DEADLINE_MARGIN_SECONDS: u64 = 30;
/// A finished pod of another run is deleted only after this time, because that run may still read its status.
const LEFTOVER_AGE: SignedDuration = SignedDuration::from_secs(30);

/// Chooses Ready Linux nodes: this one, even if it is cordoned, and then the newest, which are the most likely to be
/// broken.
pub fn choose_nodes<'a>(nodes: &'a [Value], own: &str) -> Vec<&'a Value> {
    let is_usable = |node: &&Value| {
        let system = node["metadata"]["labels"]["kubernetes.io/os"].as_str().unwrap_or("linux");
        has_condition(node, "Ready")
            && system == "linux"
            && (name(node) == own || node["spec"]["unschedulable"] != true)
    };
    let mut chosen = Vec::from_iter(nodes.iter().filter(is_usable));
    chosen.sort_by_key(|node| (name(node) != own, std::cmp::Reverse(node["metadata"]["creationTimestamp"].as_str())));
    chosen.truncate(MAX_NODES);
    chosen.sort_by_key(|node| name(node));
    chosen
}

/// Prefers this host's sandbox image. Another runtime version has another tag, which its Node may list.
fn image<'a>(node: &'a Value, own: &'a str) -> &'a str {
    let listed = || each(&node["status"]["images"]).flat_map(|image| each(&image["names"])).filter_map(Value::as_str);
    let is_pause = |name: &&str| name.rsplit('/').next().is_some_and(|last| last.starts_with("pause:"));
    listed().find(|name| *name == own).or_else(|| listed().find(is_pause)).unwrap_or(own)
}

/// A pod that meets the restricted Pod Security Standard, needs no registry and reserves nothing.
pub fn manifest(run: &str, node: &Value, sandbox_image: &str, run_seconds: u64) -> Value {
    json!({
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {"generateName": NAME_PREFIX, "labels": {LABEL: run}},
        "spec": {
            "nodeName": name(node),
            "tolerations": [{"operator": "Exists"}],
            "restartPolicy": "Never",
            "activeDeadlineSeconds": run_seconds + DEADLINE_MARGIN_SECONDS,
            "terminationGracePeriodSeconds": 0,
            "automountServiceAccountToken": false,
            "enableServiceLinks": false,
            "securityContext": {"runAsNonRoot": true, "runAsUser": 65535, "seccompProfile": {"type": "RuntimeDefault"}},
            "containers": [{
                "name": "pause",
                "image": image(node, sandbox_image),
                "imagePullPolicy": "Never",
                "resources": {"requests": {"cpu": "0", "memory": "0"}, "limits": {"cpu": "500m", "memory": "64Mi"}},
                "securityContext": {
                    "allowPrivilegeEscalation": false,
                    "readOnlyRootFilesystem": true,
                    "capabilities": {"drop": ["ALL"]},
                },
            }],
        },
    })
}

/// The state of a probe pod. Every state but `Starting` is final.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum State {
    /// It has not started yet, and this is what it waits for.
    Starting(String),
    Running,
    /// Its network is up, but the node lacks the container's image.
    SandboxOnly,
    /// The result is inconclusive, for example because admission rejected the pod or the node is full.
    NotRun(String),
    Failed(String),
}

pub fn state(pod: &Value) -> State {
    let (status, text) = (&pod["status"], |value: &Value| value.as_str().unwrap_or_default().to_owned());
    let own = each(&status["containerStatuses"]).find(|container| container["name"] == "pause");
    let container = &own.unwrap_or(&Value::Null)["state"];
    let describe = |of: &Value| format!("{}: {}", text(&of["reason"]), text(&of["message"]));
    let has_network = addresses(pod).next().is_some();
    match (text(&status["reason"]).as_str(), text(&container["waiting"]["reason"]).as_str()) {
        // Injected containers make the probe inconclusive: their images may be missing, or they may redirect traffic.
        _ if each(&pod["spec"]["containers"]).chain(each(&pod["spec"]["initContainers"])).count() > 1 => {
            State::NotRun("admission adds containers to pods: pass another --namespace".to_owned())
        }
        (reason, _) if reason.starts_with("OutOf") => State::NotRun(format!("the node is full ({reason})")),
        (reason, _) if status["phase"] == "Failed" && !reason.is_empty() => State::Failed(describe(status)),
        _ if container["terminated"].is_object() => State::Failed(describe(&container["terminated"])),
        _ if container["running"].is_object() && has_network => State::Running,
        (_, "ErrImageNeverPull" | "ErrImagePull" | "ImagePullBackOff") if has_network => State::SandboxOnly,
        _ if own.is_none() => State::Starting("its kubelet has not reported it".to_owned()),
        _ if container["waiting"]["message"].is_string() => State::Starting(describe(&container["waiting"])),
        _ if has_network => State::Starting("its container is not running yet: the node may be overloaded".to_owned()),
        _ => State::Starting(
            "it has no sandbox yet: the node is overloaded, or its runtime or CNI plugin is stuck".to_owned(),
        ),
    }
}

pub fn addresses(pod: &Value) -> impl Iterator<Item = IpAddr> {
    each(&pod["status"]["podIPs"]).filter_map(|entry| entry["ip"].as_str()?.parse().ok())
}

/// Returns the latest Warning Event of a pod.
pub fn latest_warning_event(pod: &Value, events: &[Value]) -> Option<String> {
    let own = events.iter().filter(|event| event["involvedObject"]["uid"] == pod["metadata"]["uid"]);
    let event = own.filter(|event| event["type"] == "Warning").max_by_key(|event| event["lastTimestamp"].as_str())?;
    Some(format!("{}: {}", event["reason"].as_str()?, event["message"].as_str()?))
}

/// Whether a probe pod belongs to a run that was killed, or lost the API before it could clean up.
pub fn is_leftover(pod: &Value, now: Timestamp) -> bool {
    let created = pod["metadata"]["creationTimestamp"].as_str().and_then(|text| text.parse::<Timestamp>().ok());
    let limit = match pod["spec"]["activeDeadlineSeconds"].as_i64() {
        _ if pod["status"]["phase"] == "Failed" => LEFTOVER_AGE,
        Some(seconds) => SignedDuration::from_secs(seconds),
        None => return false,
    };
    pod["metadata"]["generateName"] == NAME_PREFIX && created.is_some_and(|at| now.duration_since(at) > limit)
}

/// Returns the first NetworkPolicy that selects a probe pod for this direction, `Ingress` or `Egress`.
pub fn isolating_policy<'a>(pod: &Value, policies: &'a [Value], direction: &str) -> Option<&'a str> {
    let selects = |policy: &&Value| {
        let selector = Selector::from_value(&policy["spec"]["podSelector"]);
        each(&policy["spec"]["policyTypes"]).any(|kind| kind == direction)
            && selector.is_ok_and(|selector| selector.matches_by(|key| pod["metadata"]["labels"][key].as_str()))
    };
    policies.iter().find(selects).map(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(name: &str, created: &str) -> Value {
        json!({"metadata": {"name": name, "creationTimestamp": created},
            "status": {"conditions": [{"type": "Ready", "status": "True"}]}})
    }

    #[test]
    fn this_node_and_the_newest_usable_ones_are_probed() {
        let mut nodes = Vec::from_iter((10..40).map(|n| node(&format!("n{n}"), &format!("20{n}"))));
        nodes[0]["spec"]["unschedulable"] = true.into();
        nodes[29]["spec"]["unschedulable"] = true.into();
        nodes[28]["status"]["conditions"][0]["status"] = "Unknown".into();
        nodes[27]["metadata"]["labels"]["kubernetes.io/os"] = "windows".into();
        let chosen = Vec::from_iter(choose_nodes(&nodes, "n10").into_iter().map(name));
        assert_eq!((chosen.len(), &chosen[..2], chosen.last()), (MAX_NODES, &["n10", "n18"][..], Some(&"n36")));
    }

    #[test]
    fn a_node_with_another_sandbox_image_uses_its_own() {
        let with = |names: &[&str]| json!({"status": {"images": [{"names": names}]}});
        assert_eq!(image(&with(&["a.test/pause:1", "a.test/pause:2"]), "a.test/pause:2"), "a.test/pause:2");
        assert_eq!(image(&with(&["a.test/pause@sha256:0", "a.test/pause:1"]), "a.test/pause:2"), "a.test/pause:1");
        assert_eq!(image(&with(&["a.test/pause:5000/web"]), "a.test/pause:2"), "a.test/pause:2");
    }

    #[test]
    fn a_full_node_or_a_missing_image_is_no_failure() {
        let container = |state: Value, ips: &[Value]| json!({"podIPs": ips, "containerStatuses": [{"name": "injected"}, {"name": "pause", "state": state}]});
        let ip = [json!({"ip": "10.0.0.2"})];
        for (status, expected) in [
            (json!({}), "Starting(\"its kubelet has not"),
            (container(json!({"waiting": {"reason": "ContainerCreating"}}), &[]), "Starting(\"it has no sandbox"),
            (container(json!({"running": {}}), &[]), "Starting"),
            (container(json!({"running": {}}), &ip), "Running"),
            (container(json!({"waiting": {"reason": "ErrImageNeverPull"}}), &ip), "SandboxOnly"),
            (container(json!({"terminated": {"reason": "StartError", "message": "m"}}), &ip), "Failed(\"StartError: m"),
            (json!({"phase": "Failed", "reason": "OutOfpods"}), "NotRun"),
            (json!({"phase": "Failed", "reason": "Evicted", "message": "DiskPressure"}), "Failed(\"Evicted: Disk"),
        ] {
            let found = format!("{:?}", state(&json!({"status": status})));
            assert!(found.starts_with(expected), "{status}: {found}");
        }
        assert!(matches!(state(&json!({"spec": {"containers": [{}], "initContainers": [{}]}})), State::NotRun(_)));
    }

    #[test]
    fn the_pods_of_a_concurrent_run_and_of_users_are_not_leftovers() {
        let mut pod = manifest("a", &node("n", ""), "pause:1", 18);
        pod["metadata"]["creationTimestamp"] = Timestamp::UNIX_EPOCH.to_string().into();
        let at = |pod: &Value, seconds| is_leftover(pod, Timestamp::UNIX_EPOCH + SignedDuration::from_secs(seconds));
        assert_eq!([at(&pod, 40), at(&pod, 49)], [false, true]);
        pod["status"]["phase"] = "Failed".into();
        assert_eq!([at(&pod, 10), at(&pod, 40)], [false, true]);
        pod["metadata"]["generateName"] = "web-".into();
        assert!(!at(&pod, 1000));
    }

    #[test]
    fn a_policy_isolates_only_the_pods_and_directions_that_it_names() {
        let policy = |name, selector, kind| json!({"metadata": {"name": name}, "spec": {"podSelector": selector, "policyTypes": [kind]}});
        let policies =
            [policy("dns", json!({"matchLabels": {"a": "b"}}), "Egress"), policy("all", json!({}), "Ingress")];
        let pod = manifest("a", &node("n", ""), "pause:1", 18);
        assert_eq!(["Ingress", "Egress"].map(|kind| isolating_policy(&pod, &policies, kind)), [Some("all"), None]);
    }
}
