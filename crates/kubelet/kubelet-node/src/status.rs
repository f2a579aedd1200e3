//! Builds the node's status from an observation of the runtime and the host.

use std::collections::BTreeMap;

use api::node_features;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{
    ContainerImage, DaemonEndpoint, Node, NodeAddress, NodeCondition, NodeDaemonEndpoints, NodeFeatures,
    NodeRuntimeHandler, NodeRuntimeHandlerFeatures, NodeStatus,
};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kubelet_common::machine::Machine;
use podsync::eviction::Pressure;

use crate::capacity;

const MAX_NAMES_PER_IMAGE: usize = 5;
/// The node's declared features, sorted. The API server refuses pod updates that need any other.
const DECLARED_FEATURES: [&str; 4] = [
    "ExtendWebSocketsToKubelet",
    node_features::POD_RESIZE,
    node_features::INIT_CONTAINER_RESIZE,
    node_features::RESTART_ALL,
];

/// The current state of the runtime and the host.
#[derive(Debug, Clone, Default)]
pub(crate) struct ObservedState {
    /// `None` when the runtime cannot be reached.
    pub runtime_version: Option<String>,
    /// Why the runtime, or its network, is not ready.
    pub not_ready: Vec<String>,
    /// The largest images.
    pub images: Vec<cri::v1::Image>,
    pub pressures: Vec<Pressure>,
    /// The number of devices and of healthy devices, by resource name.
    pub devices: BTreeMap<String, (usize, usize)>,
    pub volumes_in_use: Vec<String>,
    pub handlers: Vec<cri::v1::RuntimeHandler>,
    pub features: Option<cri::v1::RuntimeFeatures>,
}

pub fn build(
    machine: &Machine,
    name: &str,
    port: u16,
    old: Option<&Node>,
    observed: &ObservedState,
    now: Timestamp,
) -> NodeStatus {
    let before = old.and_then(|n| n.status.as_ref());
    let version = observed.runtime_version.clone();
    let known = before.and_then(|s| s.node_info.as_ref()).map(|i| i.container_runtime_version.clone());
    let mut addresses: Vec<NodeAddress> = machine.ips.iter().map(|ip| address("InternalIP", &ip.to_string())).collect();
    addresses.push(address("Hostname", name));
    let (capacity, allocatable) = amounts(machine, before, observed);
    NodeStatus {
        addresses: Some(addresses),
        capacity: Some(capacity),
        allocatable: Some(allocatable),
        volumes_in_use: Some(observed.volumes_in_use.clone()),
        conditions: Some(conditions(before, observed, now)),
        daemon_endpoints: Some(NodeDaemonEndpoints {
            kubelet_endpoint: Some(DaemonEndpoint { port: i32::from(port) }),
        }),
        declared_features: Some(DECLARED_FEATURES.map(str::to_owned).to_vec()),
        runtime_handlers: (!observed.handlers.is_empty()).then(|| observed.handlers.iter().map(handler).collect()),
        features: observed
            .features
            .map(|features| NodeFeatures { supplemental_groups_policy: Some(features.supplemental_groups_policy) }),
        images: Some(images(&observed.images)),
        node_info: Some(capacity::system_info(version.or(known).unwrap_or_default())),
        ..NodeStatus::default()
    }
}

type Amounts = BTreeMap<String, Quantity>;

/// Extended resources that an administrator added to the capacity are fully allocatable.
fn amounts(machine: &Machine, before: Option<&NodeStatus>, observed: &ObservedState) -> (Amounts, Amounts) {
    let (mut capacity, mut allocatable) = (machine.capacity.clone(), machine.allocatable.clone());
    let given = before.into_iter().flat_map(|status| status.capacity.iter().flatten());
    let given = given.filter(|(name, _)| podsync::devices::is_extended_resource(name));
    allocatable.extend(given.map(|(name, amount)| (name.clone(), amount.clone())));
    for (name, (all, healthy)) in &observed.devices {
        capacity.insert(name.clone(), Quantity(all.to_string()));
        allocatable.insert(name.clone(), Quantity(healthy.to_string()));
    }
    (capacity, allocatable)
}

/// Returns the extended resources that are still allocatable although their capacity was removed.
pub(crate) fn removed_resources<'a>(old: &'a NodeStatus, new: &NodeStatus) -> Vec<&'a str> {
    let is_kept = |name: &str| new.allocatable.as_ref().is_some_and(|all| all.contains_key(name));
    let names = old.allocatable.iter().flatten().map(|(name, _)| name.as_str());
    names.filter(|name| podsync::devices::is_extended_resource(name) && !is_kept(name)).collect()
}

/// Builds the status patch. The address list is replaced as a whole, because a merge would match addresses by type, and
/// two can have the same type.
pub fn patch(status: &NodeStatus) -> serde_json::Value {
    let mut patch = serde_json::json!({"status": status});
    if let Some(list) = patch.pointer_mut("/status/addresses").and_then(serde_json::Value::as_array_mut) {
        list.push(serde_json::json!({"$patch": "replace"}));
    }
    if status.node_info.as_ref().is_some_and(|info| info.swap.is_none()) {
        // A null removes the swap capacity from the Node's status after `swapoff`.
        patch["status"]["nodeInfo"]["swap"] = serde_json::Value::Null;
    }
    patch
}

fn handler(of: &cri::v1::RuntimeHandler) -> NodeRuntimeHandler {
    let features = of.features.map(|features| NodeRuntimeHandlerFeatures {
        recursive_read_only_mounts: Some(features.recursive_read_only_mounts),
        user_namespaces: Some(features.user_namespaces),
    });
    NodeRuntimeHandler { name: Some(of.name.clone()), features }
}

fn address(type_: &str, address: &str) -> NodeAddress {
    NodeAddress { type_: type_.into(), address: address.into() }
}

/// Converts the image list. Empty fields are omitted as the API server does, or the status would always look changed.
fn images(all: &[cri::v1::Image]) -> Vec<ContainerImage> {
    let names = |image: &cri::v1::Image| {
        let both = image.repo_digests.iter().chain(&image.repo_tags);
        both.take(MAX_NAMES_PER_IMAGE).cloned().collect::<Vec<_>>()
    };
    all.iter()
        .map(|image| ContainerImage {
            names: Some(names(image)).filter(|names| !names.is_empty()),
            size_bytes: i64::try_from(image.size).ok().filter(|size| *size > 0),
        })
        .collect()
}

/// Returns only the kubelet's conditions. Copying those of other controllers could undo their concurrent updates.
fn conditions(before: Option<&NodeStatus>, observed: &ObservedState, now: Timestamp) -> Vec<NodeCondition> {
    let old = before.and_then(|s| s.conditions.as_deref()).unwrap_or_default();
    let pressure = |of: Pressure, yes: (&str, &str), no: (&str, &str)| {
        let bad = observed.pressures.contains(&of);
        let (reason, message) = if bad { yes } else { no };
        condition(old, of.condition_type(), bad, reason, message, now)
    };
    let (ready, reason, message) = match (&observed.runtime_version, observed.not_ready.is_empty()) {
        (None, _) => (false, "KubeletNotReady", "container runtime is down".to_owned()),
        (_, false) => (false, "KubeletNotReady", observed.not_ready.join(", ")),
        _ => (true, "KubeletReady", "kubelet is posting ready status".to_owned()),
    };
    vec![
        pressure(
            Pressure::Memory,
            ("KubeletHasInsufficientMemory", "kubelet has insufficient memory available"),
            ("KubeletHasSufficientMemory", "kubelet has sufficient memory available"),
        ),
        pressure(
            Pressure::Disk,
            ("KubeletHasDiskPressure", "kubelet has disk pressure"),
            ("KubeletHasNoDiskPressure", "kubelet has no disk pressure"),
        ),
        pressure(
            Pressure::Pid,
            ("KubeletHasInsufficientPID", "kubelet has insufficient PID available"),
            ("KubeletHasSufficientPID", "kubelet has sufficient PID available"),
        ),
        condition(old, "Ready", ready, reason, &message, now),
    ]
}

fn condition(
    old: &[NodeCondition],
    type_: &str,
    status: bool,
    reason: &str,
    message: &str,
    now: Timestamp,
) -> NodeCondition {
    let status = if status { "True" } else { "False" };
    let same = old.iter().find(|c| c.type_ == type_ && c.status == status);
    NodeCondition {
        type_: type_.into(),
        status: status.into(),
        reason: Some(reason.into()),
        message: Some(message.into()),
        last_heartbeat_time: Some(Time(now)),
        last_transition_time: same.and_then(|c| c.last_transition_time.clone()).or(Some(Time(now))),
    }
}

/// Returns the event reasons for changes of the pressure and Ready conditions. For a new node, every condition is a
/// change.
pub(crate) fn condition_events(old: &NodeStatus, new: &NodeStatus) -> Vec<&'static str> {
    let condition_status = |status: &NodeStatus, kind: &str| {
        let found = status.conditions.iter().flatten().find(|c| c.type_ == kind);
        found.map(|c| c.status == "True")
    };
    let kinds = [
        ("MemoryPressure", "NodeHasInsufficientMemory", "NodeHasSufficientMemory"),
        ("DiskPressure", "NodeHasDiskPressure", "NodeHasNoDiskPressure"),
        ("PIDPressure", "NodeHasInsufficientPID", "NodeHasSufficientPID"),
    ];
    let changed = kinds.into_iter().filter(|(kind, ..)| condition_status(old, kind) != condition_status(new, kind));
    let pressures = changed.map(|(kind, yes, no)| if condition_status(new, kind) == Some(true) { yes } else { no });
    let [was_ready, is_ready] = [old, new].map(|status| condition_status(status, "Ready") == Some(true));
    pressures.chain((was_ready != is_ready).then_some(if is_ready { "NodeReady" } else { "NodeNotReady" })).collect()
}

/// Whether two statuses differ in more than their heartbeats.
pub(crate) fn differs(one: &NodeStatus, other: &NodeStatus) -> bool {
    let without_heartbeats = |status: &NodeStatus| {
        let mut status = status.clone();
        for condition in status.conditions.iter_mut().flatten() {
            condition.last_heartbeat_time = None;
        }
        status
    };
    without_heartbeats(one) != without_heartbeats(other)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_patch_replaces_all_addresses() {
        let status = NodeStatus { addresses: Some(vec![address("InternalIP", "::1")]), ..NodeStatus::default() };
        assert_eq!(patch(&status)["status"]["addresses"][1]["$patch"], "replace");
    }

    #[test]
    fn the_ready_condition_gives_the_reason() {
        let check = |observed: ObservedState, status: &str, reason: &str, word: &str| {
            let all = conditions(None, &observed, Timestamp::UNIX_EPOCH);
            let ready = all.iter().find(|c| c.type_ == "Ready").expect("a Ready condition");
            assert_eq!((ready.status.as_str(), ready.reason.as_deref()), (status, Some(reason)));
            assert!(ready.message.as_deref().is_some_and(|m| m.contains(word)), "{ready:?}");
        };
        let up = ObservedState { runtime_version: Some("containerd://1".into()), ..ObservedState::default() };
        check(up.clone(), "True", "KubeletReady", "posting ready status");
        let network = "container runtime network not ready: NetworkReady=false reason:NetworkPluginNotReady message:x";
        check(
            ObservedState { not_ready: vec![network.into()], ..up },
            "False",
            "KubeletNotReady",
            "NetworkPluginNotReady",
        );
        check(ObservedState::default(), "False", "KubeletNotReady", "runtime is down");
    }

    #[test]
    fn pressure_changes_cause_events() {
        let with = |memory: &str| NodeStatus {
            conditions: Some(vec![NodeCondition {
                type_: "MemoryPressure".into(),
                status: memory.into(),
                ..NodeCondition::default()
            }]),
            ..NodeStatus::default()
        };
        let check = |old: NodeStatus, new: &str, expected: &[&str]| {
            assert_eq!(condition_events(&old, &with(new)), expected);
        };
        check(NodeStatus::default(), "False", &["NodeHasSufficientMemory"]);
        check(with("False"), "False", &[]);
        check(with("False"), "True", &["NodeHasInsufficientMemory"]);
        check(with("True"), "False", &["NodeHasSufficientMemory"]);
    }

    #[test]
    fn a_node_that_stays_ready_has_no_event() {
        let with = |status: &str| {
            let status = serde_json::json!({"conditions": [{"type": "Ready", "status": status}]});
            serde_json::from_value::<NodeStatus>(status).expect("a status")
        };
        let told = [("True", "True"), ("Unknown", "True"), ("True", "False"), ("Unknown", "False")]
            .map(|(old, new)| condition_events(&with(old), &with(new)).concat());
        assert_eq!(told, ["", "NodeReady", "NodeNotReady", ""]);
    }

    #[test]
    fn heartbeats_are_not_compared() {
        let machine = Machine {
            ips: vec![],
            capacity: Default::default(),
            enforced: Default::default(),
            allocatable: Default::default(),
            memory_bytes: 1,
        };
        let observed = ObservedState::default();
        let at = |second| Timestamp::from_second(second).expect("in range");
        let first = build(&machine, "n", 1, None, &observed, at(0));
        assert_eq!(first.declared_features.as_deref().unwrap_or_default(), DECLARED_FEATURES);
        assert!(DECLARED_FEATURES.is_sorted());
        let node = Node { status: Some(first.clone()), ..Node::default() };
        let second = build(&machine, "n", 1, Some(&node), &observed, at(60));
        assert!(!differs(&first, &second));
        let up = ObservedState { runtime_version: Some("v".into()), ..ObservedState::default() };
        assert!(differs(&first, &build(&machine, "n", 1, Some(&node), &up, at(60))));
    }

    #[test]
    fn addresses_that_are_left_to_a_cloud_are_not_deleted() {
        assert_eq!(patch(&NodeStatus::default()), serde_json::json!({"status": {}}));
    }

    #[test]
    fn conditions_of_other_controllers_are_not_written() {
        let foreign = NodeCondition { type_: "NetworkUnavailable".into(), ..NodeCondition::default() };
        let before = NodeStatus { conditions: Some(vec![foreign.clone()]), ..NodeStatus::default() };
        assert!(!conditions(Some(&before), &ObservedState::default(), Timestamp::UNIX_EPOCH).contains(&foreign));
    }

    #[test]
    fn an_unnamed_image_is_reported_as_the_server_stores_it() {
        assert_eq!(images(&[cri::v1::Image::default()]), [ContainerImage::default()]);
    }
}
