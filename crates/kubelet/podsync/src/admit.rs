//! Kubelet admission: checks that a pod fits on this node and satisfies its scheduling constraints.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{ContainerStateTerminated, Node, NodeSelector, Pod, PodStatus};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use scheduling::taints::{self, Effect};
use scheduling::{NodeInfo, PodInfo};

use crate::eviction::Pressure;
use crate::qos::Qos;
use crate::reason::Reason;
use crate::victim::{EVICTED, is_evictable};
use crate::{gated_fields, lost_containers, pod as spec, qos, quantity, resources, sysctl};

const COUNTED_RESOURCES: [&str; 3] = ["cpu", "memory", "ephemeral-storage"];

/// Checks a new pod. `running` are the admitted pods that have not terminated, and `sysctls` the allowed unsafe
/// sysctls.
pub fn admit<'a>(
    pod: &Pod,
    running: impl Iterator<Item = &'a Pod> + Clone,
    allocatable: &BTreeMap<String, Quantity>,
    node: Option<&Node>,
    sysctls: &[String],
) -> Result<(), Reason> {
    if pod.spec.as_ref().and_then(|spec| spec.os.as_ref()).is_some_and(|os| os.name != "linux") {
        return Err(Reason::new("PodOSNotSupported", "Failed to admit pod as the OS field doesn't match node OS"));
    }
    sysctl::admit(pod, sysctls)?;
    gated_fields::check_supported(pod, None)?;
    fits(pod, running.clone(), allocatable)?;
    if let Some(node) = node {
        check_placement(pod, &PodInfo::new(pod), &NodeInfo::new(node))?;
    }
    if has_port_conflict(pod, running) {
        return Err(predicate_failed("NodePorts", "node(s) didn't have free ports for the requested pod ports"));
    }
    Ok(())
}

/// Returns the pods whose resources count against `pod`: the `admitted` ones, and those of the `waiting` ones that are
/// older than `pod` and `fit`.
pub fn counted_pods<'a>(
    pod: &Pod,
    mut admitted: Vec<&'a Pod>,
    mut waiting: Vec<&'a Pod>,
    fit: impl Fn(&Pod, &[&Pod]) -> bool,
) -> Vec<&'a Pod> {
    let order = |pod: &Pod| (pod.metadata.creation_timestamp.clone(), spec::full_name(pod));
    waiting.retain(|other| order(other) < order(pod));
    waiting.sort_by_cached_key(|other| order(other));
    for other in waiting {
        admitted.extend(fit(other, &admitted).then_some(other));
    }
    admitted
}

/// Returns whether the node satisfies a volume's node affinity.
pub fn matches_node_affinity(node: &Node, required: &NodeSelector) -> bool {
    let info = NodeInfo::new(node);
    required
        .node_selector_terms
        .iter()
        .any(|term| scheduling::selector::NodeTerm::new(term).matches(&info.name, &info.labels))
}

/// The status reason of a pod that was preempted for a critical pod.
pub const PREEMPTING: &str = "Preempting";

fn priority(pod: &Pod) -> Option<i32> {
    pod.spec.as_ref().and_then(|spec| spec.priority)
}

/// Returns the pods to preempt for a critical pod that does not fit: as few as needed, lowest QoS class and priority
/// first. Returns none if preemption would not make it fit.
pub fn victims<'a>(pod: &Pod, running: &[&'a Pod], allocatable: &BTreeMap<String, Quantity>) -> Vec<&'a Pod> {
    let is_preemptible =
        |other: &Pod| is_evictable(other) || !spec::is_static(other) && priority(other) < priority(pod);
    let (preemptible, survivors): (Vec<&Pod>, Vec<&Pod>) = running.iter().partition(|other| is_preemptible(other));
    if is_evictable(pod) || fits(pod, survivors.iter().copied(), allocatable).is_err() {
        return Vec::new();
    }
    minimal_victims(pod, preemptible, survivors, allocatable)
}

/// Reduces `victims` to those that must be preempted for `pod` to fit.
fn minimal_victims<'a>(
    pod: &Pod,
    mut victims: Vec<&'a Pod>,
    mut survivors: Vec<&'a Pod>,
    allocatable: &BTreeMap<String, Quantity>,
) -> Vec<&'a Pod> {
    victims.sort_by_key(|other| {
        let class = qos::class(other);
        Reverse((!is_evictable(other), class != Qos::BestEffort, class == Qos::Guaranteed, priority(other)))
    });
    victims.retain(|&other| {
        let is_spared = fits(pod, survivors.iter().copied().chain([other]), allocatable).is_ok();
        survivors.extend(is_spared.then_some(other));
        !is_spared
    });
    victims
}

/// Returns the pods to preempt for static pods that were admitted before the API server's pods were known. Static pods
/// take precedence over all others for resources and host ports.
pub fn victims_for_static_pods<'a>(
    pods: impl Iterator<Item = &'a Pod>,
    allocatable: &BTreeMap<String, Quantity>,
) -> Vec<&'a Pod> {
    let (statics, others): (Vec<&Pod>, Vec<&Pod>) = pods.partition(|pod| spec::is_static(pod));
    let (mut victims, mut survivors): (Vec<&Pod>, Vec<&Pod>) =
        others.into_iter().partition(|other| has_port_conflict(other, statics.iter().copied()));
    for (nth, pod) in statics.iter().enumerate() {
        let other_static_pods = [&statics[..nth], &statics[nth + 1..]].concat();
        // If the static pods alone do not fit, preemption cannot help.
        if fits(pod, other_static_pods.iter().copied(), allocatable).is_ok() {
            victims.extend(minimal_victims(pod, survivors.clone(), other_static_pods, allocatable));
            survivors.retain(|other| victims.iter().all(|victim| spec::uid(victim) != spec::uid(other)));
        }
    }
    victims
}

fn has_port_conflict<'a>(pod: &Pod, others: impl Iterator<Item = &'a Pod>) -> bool {
    let wanted = PodInfo::new(pod).host_ports;
    !wanted.is_empty()
        && others
            .flat_map(|other| PodInfo::new(other).host_ports)
            .any(|taken| wanted.iter().any(|port| port.conflicts_with(&taken)))
}

pub(crate) fn fits<'a>(
    pod: &Pod,
    running: impl Iterator<Item = &'a Pod> + Clone,
    allocatable: &BTreeMap<String, Quantity>,
) -> Result<(), Reason> {
    let max_pods = quantity::get(Some(allocatable), "pods").map_or(i64::MAX, quantity::value);
    let count = i64::try_from(running.clone().count()).unwrap_or(i64::MAX);
    if count + 1 > max_pods {
        return Err(insufficient_resource("pods", 1, count, max_pods));
    }
    let huge = resources::resource_names(pod).into_iter().filter(|name| name.starts_with(resources::HUGE_PAGES));
    for name in COUNTED_RESOURCES.into_iter().filter(|name| allocatable.contains_key(*name)).chain(huge) {
        let total = allocatable.get(name).map_or(0, quantity::milli);
        let wanted = resources::pod_request_milli(pod, name);
        let used = if wanted > 0 { resources::requested_milli(running.clone(), name) } else { continue };
        if used.saturating_add(wanted) > total {
            // The message has CPU in millicores, and other resources in whole units.
            let unit = if name == "cpu" { 1 } else { 1000 };
            return Err(insufficient_resource(name, wanted / unit, used / unit, total / unit));
        }
    }
    Ok(())
}

/// Checks a pod against the node's pressure conditions. Under pressure only critical pods are admitted. Under memory
/// pressure alone, so are pods that are not BestEffort or that tolerate its taint. The scheduler does the same with
/// taints, but not every pod goes through the scheduler.
pub fn check_pressure(pod: &Pod, pressures: &[Pressure]) -> Result<(), Reason> {
    let taint = taints::Taint {
        key: "node.kubernetes.io/memory-pressure".into(),
        value: "".into(),
        effect: Effect::NoSchedule,
    };
    let tolerates_memory_pressure =
        || qos::class(pod) != Qos::BestEffort || PodInfo::new(pod).tolerations.iter().any(|one| one.tolerates(&taint));
    if pressures.is_empty() || !is_evictable(pod) || pressures == [Pressure::Memory] && tolerates_memory_pressure() {
        return Ok(());
    }
    let names = pressures.iter().map(|pressure| pressure.condition_type());
    Err(Reason::new(EVICTED, format!("The node had condition: [{}]. ", Vec::from_iter(names).join(" "))))
}

/// Repeats the scheduler's filters, because the pod may have been bound directly, or the node may have changed since.
fn check_placement(pod: &Pod, pod_info: &PodInfo, node: &NodeInfo) -> Result<(), Reason> {
    let is_no_execute = |t: &&taints::Taint| t.effect == Effect::NoExecute;
    let tolerated = |t: &taints::Taint| pod_info.tolerations.iter().any(|toleration| toleration.tolerates(t));
    if !spec::is_static(pod) && node.taints.iter().filter(is_no_execute).any(|t| !tolerated(t)) {
        return Err(predicate_failed("TaintToleration", "node(s) had taints that the pod didn't tolerate"));
    }
    if !pod_info.matches_node_affinity(&node.name, &node.labels) {
        return Err(predicate_failed("NodeAffinity", "node(s) didn't match Pod's node affinity/selector"));
    }
    Ok(())
}

fn predicate_failed(plugin: &str, why: &str) -> Reason {
    Reason::new(plugin, format!("Predicate {plugin} failed: {why}"))
}

fn insufficient_resource(name: &str, wanted: i64, used: i64, capacity: i64) -> Reason {
    Reason::new(
        format!("OutOf{name}"),
        format!("Node didn't have enough resource: {name}, requested: {wanted}, used: {used}, capacity: {capacity}"),
    )
}

/// Returns the complete status of a rejected pod, which has no containers in the runtime.
pub fn rejected_status(pod: &Pod, why: &Reason, now: jiff::Timestamp) -> PodStatus {
    let mut old = pod.status.clone().unwrap_or_default();
    // The pod may have run on this node before a reboot.
    let conditions = old.conditions.iter_mut().flatten();
    for ready in conditions.filter(|it| matches!(it.type_.as_str(), "Ready" | "ContainersReady") && it.status == "True")
    {
        (ready.status, ready.reason) = ("False".into(), Some("PodFailed".into()));
        ready.last_transition_time = Some(Time(now));
    }
    let all = [&mut old.init_container_statuses, &mut old.container_statuses, &mut old.ephemeral_container_statuses];
    for reported in all.into_iter().flatten().flatten() {
        let state = reported.state.get_or_insert_default();
        if let Some(running) = state.running.take() {
            state.terminated = Some(ContainerStateTerminated {
                started_at: running.started_at,
                ..lost_containers::unknown_termination()
            });
            (reported.ready, reported.started) = (false, Some(false));
        }
    }
    PodStatus {
        phase: Some("Failed".into()),
        reason: Some(why.reason.clone()),
        message: Some(format!("Pod was rejected: {}", why.message)),
        qos_class: Some(qos::class(pod).name().into()),
        start_time: old.start_time.or(Some(Time(now))),
        conditions: old.conditions,
        init_container_statuses: old.init_container_statuses,
        container_statuses: old.container_statuses,
        ephemeral_container_statuses: old.ephemeral_container_statuses,
        observed_generation: pod.metadata.generation,
        ..PodStatus::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::pod_of;
    use serde_json::json;

    fn pod(cpu: &str) -> Pod {
        pod_of(json!({"containers": [{"name": "c", "image": "i", "resources": {"requests": {"cpu": cpu}}}]}))
    }

    #[test]
    fn a_rejected_pod_is_not_ready() {
        let ran = json!({"name": "c", "image": "", "imageID": "", "ready": true, "restartCount": 0, "state": {"running": {}}});
        let status = json!({"conditions": [{"type": "Ready", "status": "True"}], "containerStatuses": [ran]});
        let status = serde_json::from_value(status).ok();
        let reported =
            rejected_status(&Pod { status, ..pod("1") }, &Reason::new("OutOfcpu", ""), crate::testing::at(0));
        assert_eq!(reported.conditions.unwrap_or_default()[0].status, "False");
        let container = &reported.container_statuses.unwrap_or_default()[0];
        let state = container.state.clone().unwrap_or_default();
        assert_eq!(
            (container.ready, state.running, state.terminated),
            (false, None, Some(lost_containers::unknown_termination()))
        );
    }

    #[test]
    fn node_pressure_rejects_most_pods() {
        let tolerant = pod_of(json!({"tolerations": [{"operator": "Exists"}]}));
        let pods = [pod_of(json!({})), pod("1"), tolerant, pod_of(json!({"priority": 2_000_000_000}))];
        let admitted = |pressures: &[Pressure]| pods.each_ref().map(|pod| check_pressure(pod, pressures).is_ok());
        assert_eq!(admitted(&[]), [true; 4]);
        assert_eq!(admitted(&[Pressure::Memory]), [false, true, true, true]);
        assert_eq!(admitted(&[Pressure::Memory, Pressure::Disk]), [false, false, false, true]);
    }

    #[test]
    fn resource_requests_must_fit() {
        let allocatable: BTreeMap<String, Quantity> =
            [("cpu", "2"), ("pods", "2")].map(|(k, v)| (k.to_owned(), Quantity(v.into()))).into();
        let check = |wanted: &str, running: &[&str], expected: Result<(), &str>| {
            let others: Vec<Pod> = running.iter().map(|cpu| pod(cpu)).collect();
            let result = admit(&pod(wanted), others.iter(), &allocatable, None, &[]);
            assert_eq!(result.as_ref().map_err(|r| r.reason.as_str()).copied(), expected, "{wanted} {running:?}");
        };
        check("1", &["1"], Ok(()));
        check("1", &["1500m"], Err("OutOfcpu"));
        check("0", &["0", "0"], Err("OutOfpods"));
        let full = admit(&pod("1"), [pod("1500m")].iter(), &allocatable, None, &[]).expect_err("full");
        let message = "Node didn't have enough resource: cpu, requested: 1000, used: 1500, capacity: 2000";
        assert_eq!(full.message, message);
    }

    #[test]
    fn taints_and_affinity_are_checked() {
        let node: Node = serde_json::from_value(json!({
            "metadata": {"name": "n", "labels": {"disk": "ssd"}},
            "spec": {"taints": [{"key": "maintenance", "effect": "NoExecute"}, {"key": "soon", "effect": "NoSchedule"}]},
        }))
        .expect("a node");
        let tolerations = json!([{"key": "maintenance", "operator": "Exists"}]);
        let check = |mut spec: serde_json::Value, expected: Result<(), &str>| {
            spec["containers"] = json!([{"name": "c", "image": "i"}]);
            let result = admit(&pod_of(spec.clone()), [].iter(), &BTreeMap::new(), Some(&node), &[]);
            assert_eq!(result.as_ref().map_err(|r| r.message.as_str()).copied(), expected, "{spec}");
        };
        let term = |value: &str| {
            let terms = json!([{"matchExpressions": [{"key": "disk", "operator": "In", "values": [value]}]}]);
            json!({"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": terms}}})
        };
        let elsewhere = Err("Predicate NodeAffinity failed: node(s) didn't match Pod's node affinity/selector");
        check(json!({"tolerations": tolerations}), Ok(()));
        check(json!({}), Err("Predicate TaintToleration failed: node(s) had taints that the pod didn't tolerate"));
        check(json!({"tolerations": tolerations, "nodeSelector": {"disk": "hdd"}}), elsewhere);
        check(json!({"tolerations": tolerations, "affinity": term("hdd")}), elsewhere);
        check(json!({"tolerations": tolerations, "affinity": term("ssd")}), Ok(()));
    }

    #[test]
    fn host_ports_are_taken_once() {
        let on = |port: i32| {
            let ports = json!([{"containerPort": 80, "hostPort": port}]);
            pod_of(json!({"containers": [{"name": "c", "image": "i", "ports": ports}]}))
        };
        let check = |port: i32, expected: Result<(), &str>| {
            let result = admit(&on(port), [on(8080)].iter(), &BTreeMap::new(), None, &[]);
            assert_eq!(result.as_ref().map_err(|r| r.reason.as_str()).copied(), expected, "{port}");
        };
        check(8080, Err("NodePorts"));
        check(8081, Ok(()));
    }

    #[test]
    fn a_rejected_pod_shows_why() {
        let why = Reason::new("NodePorts", "taken");
        let status = rejected_status(&pod("1"), &why, jiff::Timestamp::UNIX_EPOCH);
        assert_eq!(status.phase.as_deref(), Some("Failed"));
        assert_eq!(status.reason.as_deref(), Some("NodePorts"));
        assert_eq!(status.message.as_deref(), Some("Pod was rejected: taken"));
        assert_eq!(status.container_statuses, None);
    }

    #[test]
    fn only_a_critical_pod_preempts() {
        let (allocatable, running) = ([("cpu".to_owned(), Quantity("3".into()))].into(), [pod("2"), pod("1")]);
        let check = |cpu: &str, priority: i32, expected: &[&Pod]| {
            let mut new = pod(cpu);
            new.spec.get_or_insert_default().priority = Some(priority);
            assert_eq!(victims(&new, &running.each_ref(), &allocatable), expected);
        };
        check("1", 1_000, &[]);
        check("1", 2_000_000_000, &[&running[1]]);
        check("3", 2_000_000_000, &running.each_ref());
        check("4", 2_000_000_000, &[]);
    }

    #[test]
    fn static_pods_preempt_for_resources_and_ports() {
        let all = [("small", "1", 81), ("big", "2", 82), ("static", "1", 83), ("static too", "0", 81)];
        let [small, big, first, second] = all.map(|(uid, cpu, port)| {
            let container =
                json!({"resources": {"requests": {"cpu": cpu}}, "ports": [{"containerPort": 1, "hostPort": port}]});
            let mut pod = pod_of(json!({"containers": [container]}));
            let source = if uid.starts_with("static") { "file" } else { "api" };
            pod.metadata.annotations = Some([(crate::labels::CONFIG_SOURCE.into(), source.into())].into());
            pod.metadata.uid = Some(uid.into());
            pod
        });
        let check = |cpu: &str, pods: &[&Pod], expected: &[&Pod]| {
            let allocatable = [("cpu".to_owned(), Quantity(cpu.into()))].into();
            assert_eq!(victims_for_static_pods(pods.iter().copied(), &allocatable), expected);
        };
        check("4", &[&big, &small, &first], &[]);
        check("3", &[&big, &small, &first], &[&small]);
        check("1", &[&big, &small], &[]);
        check("500m", &[&big, &first], &[]);
        let mut critical = big.clone();
        critical.spec.get_or_insert_default().priority = Some(2_000_001_000);
        check("2", &[&critical, &first], &[&critical]);
        check("3", &[&small, &big, &first, &second], &[&small]);
    }

    #[test]
    fn the_critical_pod_with_lower_priority_is_preempted() {
        let [low, high] = [2_000_000_000, 2_000_001_000].map(|priority| {
            let mut critical = pod("1");
            critical.spec.get_or_insert_default().priority = Some(priority);
            critical
        });
        let allocatable = [("cpu".to_owned(), Quantity("1".into()))].into();
        assert_eq!(victims(&high, &[&low], &allocatable), [&low]);
        assert!(victims(&low, &[&low], &allocatable).is_empty());
    }

    #[test]
    fn another_os_and_missing_huge_pages_are_rejected() {
        let reason = |spec| {
            admit(&crate::testing::pod_of(spec), [].into_iter(), &BTreeMap::new(), None, &[])
                .expect_err("refused")
                .reason
        };
        assert_eq!(reason(serde_json::json!({"os": {"name": "windows"}})), "PodOSNotSupported");
        assert_eq!(
            reason(serde_json::json!({"containers": [{"resources": {"limits": {"hugepages-2Mi": "2Mi"}}}]})),
            "OutOfhugepages-2Mi"
        );
    }

    #[test]
    fn a_pod_that_will_be_rejected_is_not_counted() {
        let room = BTreeMap::from([("memory".to_owned(), Quantity("3Mi".into()))]);
        let [a, b, c, d] = [("a", "1Mi"), ("b", "7Ei"), ("c", "1Mi"), ("d", "1Mi")].map(|(name, memory)| {
            let mut pod = crate::testing::pod_of(
                serde_json::json!({"containers": [{"resources": {"requests": {"memory": memory}}}]}),
            );
            pod.metadata.name = Some(name.into());
            pod
        });
        assert_eq!(
            counted_pods(&c, Vec::new(), vec![&d, &b, &a], |pod, others| fits(pod, others.iter().copied(), &room)
                .is_ok()),
            [&a]
        );
    }
}
