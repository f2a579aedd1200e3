//! VolumeBinding: filters for nodes that can reach a pod's bound PVs, and on which its WaitForFirstConsumer PVCs can be
//! bound or provisioned.

mod local_capacity;
pub(crate) mod scoring;

use std::sync::Arc;
use std::time::Duration;

use api::volumes::{NO_PROVISIONER, candidates, claim_ref, class_of, is_bound, selected_node, volume_name};
use features::{Features, Gate};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, TopologySelectorLabelRequirement};
use k8s_openapi::api::storage::v1::StorageClass;
use local_volumes::{is_built_in, moves};
use serde::Deserialize;
use serde_json::Value;

use self::local_capacity::LocalCapacity;
use super::node_resources_fit::ShapePoint;
use super::{ArgsError, parse_args};
use crate::event::Event;
use crate::framework::{Cycle, Filter, Plugin, PreFilter};
use crate::node::NodeInfo;
use crate::pod::PodInfo;
use crate::quantity;
use crate::rejection::Rejection;
use crate::selector::{NodeTerm, Selector};
use crate::storage::{Capacity, Storage};

pub const NAME: &str = "VolumeBinding";

pub struct VolumeBinding;

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Args {
    bind_timeout_seconds: Option<u32>,
    shape: Option<Vec<ShapePoint>>,
}

/// Returns how long a node stays reserved for a pod whose PVCs are being bound.
pub(crate) fn bind_timeout(features: Features, args: &Value) -> Result<Duration, ArgsError> {
    let args: Args = parse_args(args)?;
    if !features.is_on(Gate::StorageCapacityScoring) && args.shape.is_some_and(|points| !points.is_empty()) {
        return Err(ArgsError::Invalid("shape: remove it or turn on the feature gate StorageCapacityScoring".into()));
    }
    Ok(Duration::from_secs(args.bind_timeout_seconds.unwrap_or(600).into()))
}

/// A PV's node affinity, or `None` if every node can reach it.
type PvAffinity = Option<Vec<NodeTerm>>;

struct PodVolumes<'a> {
    bound: Vec<PvAffinity>,
    waiting: Vec<UnboundClaim<'a>>,
    /// Set only for filtering, if the pod needs a new size-limited local volume.
    local_capacity: Option<LocalCapacity<'a>>,
}

/// An unbound PVC with WaitForFirstConsumer.
struct UnboundClaim<'a> {
    claim: &'a Arc<PersistentVolumeClaim>,
    selected: Option<&'a str>,
    /// Whether the pod may run on another node than the PVC's selected one.
    is_shared: bool,
    /// The existing PVs that it could bind to, the best first.
    free_pvs: Vec<(&'a Arc<PersistentVolume>, PvAffinity)>,
    /// The StorageClass, if a new PV can be provisioned.
    provisioning_class: Option<&'a StorageClass>,
    /// The nodes with enough capacity for a new PV, or `None` if the driver reports no capacity.
    room: Option<Vec<&'a Selector>>,
}

/// A PVC, and the existing PV to bind it to.
pub type PvcPvPair = (Arc<PersistentVolumeClaim>, Arc<PersistentVolume>);

const NO_VOLUME_REASON: &str = "node(s) didn't find available persistent volumes to bind";

impl<'a> PodVolumes<'a> {
    fn new(storage: &'a Storage, pod: &PodInfo) -> Result<Self, String> {
        let mut volumes = PodVolumes { bound: Vec::new(), waiting: Vec::new(), local_capacity: None };
        // Report a missing PVC before the problems of other PVCs.
        pod.claims.iter().try_for_each(|name| usable_pvc(storage, pod, name).map(drop))?;
        for (_, name) in pod.claims.iter().enumerate().filter(|(at, name)| !pod.claims[..*at].contains(name)) {
            add_pvc(storage, pod, usable_pvc(storage, pod, name)?, &mut volumes)?;
        }
        // The smallest PVCs go first and take the smallest suitable PV, which leaves the most for the others.
        volumes.waiting.sort_by_key(|waiting| requested_bytes(waiting.claim));
        Ok(volumes)
    }

    /// Assigns distinct existing PVs to the unbound PVCs. Fails unless the remaining PVCs can be provisioned on the
    /// node.
    fn match_pvs(&self, node: &NodeInfo) -> Result<Vec<PvcPvPair>, &'static str> {
        let mut matches: Vec<PvcPvPair> = Vec::new();
        for waiting in &self.waiting {
            if !waiting.is_shared && waiting.selected.is_some_and(|selected| *selected != *node.name) {
                return Err(NO_VOLUME_REASON);
            }
            let is_free = |volume| matches.iter().all(|(_, taken)| !Arc::ptr_eq(taken, volume));
            match waiting
                .free_pvs
                .iter()
                .find(|(volume, pv_affinity)| node_can_use(pv_affinity, node) && is_free(volume))
            {
                Some((volume, _)) => matches.push((waiting.claim.clone(), Arc::clone(volume))),
                None => waiting.check_provisioning(node)?,
            }
        }
        Ok(matches)
    }
}

/// Returns the existing PVs that a pod's PVCs get on a node that passed the filter.
pub fn matching_pvs(storage: &Storage, pod: &PodInfo, node: &NodeInfo) -> Vec<PvcPvPair> {
    PodVolumes::new(storage, pod).ok().and_then(|volumes| volumes.match_pvs(node).ok()).unwrap_or_default()
}

impl UnboundClaim<'_> {
    fn check_provisioning(&self, node: &NodeInfo) -> Result<(), &'static str> {
        if !self.provisioning_class.is_some_and(|class| allows_topology(class, node)) {
            return Err(NO_VOLUME_REASON);
        }
        let is_full = |room: &Vec<&Selector>| !room.iter().any(|nodes| nodes.matches(&node.labels));
        if self.selected != Some(&*node.name) && self.room.as_ref().is_some_and(is_full) {
            return Err("node(s) did not have enough free storage");
        }
        Ok(())
    }
}

fn allows_topology(class: &StorageClass, node: &NodeInfo) -> bool {
    let holds = |asked: &TopologySelectorLabelRequirement| {
        node.labels.get(&asked.key).is_some_and(|value| asked.values.iter().any(|allowed| allowed == value))
    };
    let terms = class.allowed_topologies.as_deref().unwrap_or_default();
    let mut lists = terms.iter().filter_map(|term| term.match_label_expressions.as_ref());
    terms.is_empty() || lists.any(|all| !all.is_empty() && all.iter().all(holds))
}

fn requested_bytes(claim: &PersistentVolumeClaim) -> Option<i64> {
    claim.spec.as_ref()?.resources.as_ref()?.requests.as_ref()?.get("storage").map(quantity::value)
}

fn nodes_with_capacity<'a>(
    storage: &'a Storage,
    class: &StorageClass,
    claim: &PersistentVolumeClaim,
) -> Option<Vec<&'a Selector>> {
    storage.measured.get(&*class.provisioner)?;
    let bytes = requested_bytes(claim)?;
    // A volume that is being provisioned may itself have used up the capacity, so any reported storage there is enough.
    let is_provisioning = selected_node(claim).is_some();
    let enough = |capacity: &&Capacity| {
        *capacity.class == *class_of(claim) && (is_provisioning || capacity.largest >= Some(bytes))
    };
    let room = Vec::from_iter(storage.capacities.values().filter(enough).map(|capacity| &capacity.nodes));
    (!is_provisioning || !room.is_empty()).then_some(room)
}

/// Parses a PV's node affinity. As upstream, only labels are matched. For hostPath and built-in PVs `matchFields`
/// applies too, because several nodes can have the same hostname label.
fn pv_affinity(volume: &PersistentVolume) -> PvAffinity {
    let affinity = volume.spec.as_ref()?.node_affinity.as_ref()?.required.as_ref()?;
    let is_node_local = volume.spec.as_ref()?.host_path.is_some() || local_volumes::is_provisioned(volume);
    let terms = affinity.node_selector_terms.iter().map(NodeTerm::new);
    terms.map(|term| if is_node_local { Some(term) } else { term.without_fields() }).collect()
}

fn node_can_use(pv_affinity: &PvAffinity, node: &NodeInfo) -> bool {
    pv_affinity.as_ref().is_none_or(|terms| terms.iter().any(|term| term.matches(&node.name, &node.labels)))
}

impl Plugin for VolumeBinding {
    fn pre_filter<'a>(&'a self, cycle: Cycle<'a>) -> PreFilter<'a> {
        let Cycle { snapshot, pod } = cycle;
        if pod.claims.is_empty() {
            return PreFilter::Skip;
        }
        match PodVolumes::new(&snapshot.storage, pod) {
            Ok(volumes) => {
                let new = volumes.waiting.iter().filter_map(|it| Some((&**it.claim, it.provisioning_class?)));
                PreFilter::Check(Box::new(PodVolumes { local_capacity: LocalCapacity::new(snapshot, new), ..volumes }))
            }
            Err(reason) => PreFilter::Reject(Rejection::unresolvable(reason)),
        }
    }

    fn queueing_hint(&self, pod: &PodInfo, event: Event<'_>) -> bool {
        match event {
            Event::ClaimChanged { namespace, name } => {
                *pod.namespace == *namespace && pod.claims.iter().any(|claim| **claim == *name)
            }
            Event::VolumesChanged => true,
            // A waiting pod gives up its reserved node if that is cordoned or tainted.
            _ => event.node_changed(|node| (&node.labels, &node.taints, node.unschedulable)),
        }
    }
}

/// Returns the PVC of that name, if the pod may use it.
fn usable_pvc<'a>(storage: &'a Storage, pod: &PodInfo, name: &str) -> Result<&'a Arc<PersistentVolumeClaim>, String> {
    let is_ephemeral = pod.own_claims.iter().any(|own| **own == *name);
    let claim = storage.claim(pod, name).ok_or_else(|| match is_ephemeral {
        true => format!("waiting for ephemeral volume controller to create the persistentvolumeclaim {name:?}"),
        false => format!("persistentvolumeclaim {name:?} not found"),
    })?;
    let mut owners = claim.metadata.owner_references.iter().flatten();
    if claim.status.as_ref().is_some_and(|status| status.phase.as_deref() == Some("Lost")) {
        Err(format!("persistentvolumeclaim {name:?} bound to non-existent persistentvolume {:?}", volume_name(claim)))
    } else if claim.metadata.deletion_timestamp.is_some() {
        Err(format!("persistentvolumeclaim {name:?} is being deleted"))
    } else if is_ephemeral && !owners.any(|owner| owner.controller == Some(true) && *owner.uid == *pod.uid) {
        Err(format!("PVC {}/{name} was not created for pod {} (pod is not owner)", pod.namespace, pod.key()))
    } else {
        Ok(claim)
    }
}

fn add_pvc<'a>(
    storage: &'a Storage,
    pod: &PodInfo,
    claim: &'a Arc<PersistentVolumeClaim>,
    volumes: &mut PodVolumes<'a>,
) -> Result<(), String> {
    let check_hold = |volume: &PersistentVolume| {
        let name = claim.metadata.name.as_deref().unwrap_or_default();
        moves::blocking_reason(volume).map_or(Ok(()), |why| Err(format!("persistentvolumeclaim {name:?} {why}")))
    };
    if is_bound(claim) {
        let found = storage
            .volumes
            .get(volume_name(claim))
            .ok_or_else(|| format!("persistentvolume {:?} not found", volume_name(claim)))?;
        check_hold(found)?;
        let translated =
            csi_translation::translate_pv(found).map_err(|error| format!("could not translate pv: {error}"))?;
        volumes.bound.push(pv_affinity(&translated));
        return Ok(());
    }
    storage
        .volumes
        .values()
        .filter(|volume| moves::is_reserved_for(volume, claim))
        .try_for_each(|volume| check_hold(volume))?;
    // A PVC with a `volumeName` waits for the PV controller, not for a pod.
    let class = storage.classes.get(class_of(claim)).filter(|_| volume_name(claim).is_empty());
    let Some(class) = class.filter(|class| class.volume_binding_mode.as_deref() == Some("WaitForFirstConsumer")) else {
        return Err("pod has unbound immediate PersistentVolumeClaims".to_owned());
    };
    let (selected, mut free_pvs) = (selected_node(claim), candidates(claim, storage.volumes.values()));
    let mut provisioning_class = (class.provisioner != NO_PROVISIONER).then_some(&**class);
    if free_pvs.first().is_some_and(|first| claim_ref(first).is_some()) {
        // A pre-bound PV is the only option.
        (free_pvs, provisioning_class) = (vec![free_pvs[0]], None);
    } else if selected.is_some() && provisioning_class.is_some() {
        free_pvs.clear();
    }
    // A pod group cannot schedule one member early to provision a shared volume. Its members may therefore run on nodes
    // other than the PVC's selected node, and the volume is assumed to be reachable from those.
    let mut modes = claim.spec.iter().flat_map(|spec| spec.access_modes.iter().flatten());
    let is_shared = pod.group.is_some() && !is_built_in(&class.provisioner) && modes.any(|mode| mode.ends_with("Many"));
    let room = nodes_with_capacity(storage, class, claim);
    let free_pvs = free_pvs.into_iter().map(|volume| (volume, pv_affinity(volume))).collect();
    volumes.waiting.push(UnboundClaim { claim, selected, is_shared, free_pvs, provisioning_class, room });
    Ok(())
}

impl Filter for PodVolumes<'_> {
    fn filter(&self, node: &NodeInfo) -> Result<(), Rejection> {
        let has_unreachable_pv = !self.bound.iter().all(|pv_affinity| node_can_use(pv_affinity, node));
        let unbound = self.match_pvs(node).and_then(|matches| {
            let is_new = |claim: &PersistentVolumeClaim| matches.iter().all(|(it, _)| !std::ptr::eq(&**it, claim));
            self.local_capacity.as_ref().map_or(Ok(()), |room| room.check(&node.name, is_new))
        });
        let both =
            [has_unreachable_pv.then_some("node(s) didn't match PersistentVolume's node affinity"), unbound.err()];
        let reasons = Vec::from_iter(both.into_iter().flatten().map(Into::into));
        if reasons.is_empty() { Ok(()) } else { Err(Rejection { reasons, resolvable: false }) }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use serde_json::{Value, json};

    use crate::plugins::testing::{cluster, verdicts};
    use crate::snapshot::Snapshot;
    use crate::testing::{node, pod};

    const CONFLICT: &str = "node(s) didn't match PersistentVolume's node affinity";
    const NO_VOLUME_REASON: &str = "node(s) didn't find available persistent volumes to bind";

    fn snapshot(claim: Value, provisioner: &str, mode: &str) -> Snapshot {
        let mut snapshot = cluster([node("a", json!({})), node("b", json!({}))], []);
        let storage = &mut snapshot.storage;
        let of = |value: Value| Arc::new(serde_json::from_value(value).expect("a claim"));
        storage.claims.insert(("default".into(), "x".into()), of(claim));
        let terms = json!([{"matchFields": [{"key": "metadata.name", "operator": "In", "values": ["a"]}]}]);
        let volume = json!({"metadata": {"name": "v"}, "spec": {"capacity": {"storage": "1Gi"}, "storageClassName": "c",
            "hostPath": {"path": "/v"}, "nodeAffinity": {"required": {"nodeSelectorTerms": terms}}}});
        storage.volumes.insert("v".into(), Arc::new(serde_json::from_value(volume).expect("a volume")));
        let class = json!({"metadata": {"name": "c"}, "provisioner": provisioner, "volumeBindingMode": mode});
        storage.classes.insert("c".into(), Arc::new(serde_json::from_value(class).expect("a class")));
        snapshot
    }

    #[test]
    fn an_in_tree_pv_follows_the_topology_of_its_csi_driver() {
        let zoned = |name| node(name, json!({"metadata": {"labels": {"topology.gke.io/zone": name}}}));
        let mut snapshot = cluster([zoned("a"), zoned("b")], []);
        let claim = json!({"metadata": {"annotations": {api::volumes::BOUND: "yes"}}, "spec": {"volumeName": "v"}});
        let volume = json!({"metadata": {"labels": {"failure-domain.beta.kubernetes.io/zone": "b"}},
            "spec": {"gcePersistentDisk": {"pdName": "d"}}});
        let storage = &mut snapshot.storage;
        storage.claims.insert(("default".into(), "x".into()), Arc::new(serde_json::from_value(claim).expect("a PVC")));
        storage.volumes.insert("v".into(), Arc::new(serde_json::from_value(volume).expect("a PV")));
        let user = pod("p", json!({"spec": {"volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": "x"}}]}}));
        let found = verdicts("VolumeBinding", Value::Null, &snapshot, &user);
        assert_eq!(Vec::from_iter(found.iter().map(Option::as_deref)), [Some(CONFLICT), None]);
    }

    #[test]
    fn filter() {
        let claiming = pod(
            "p",
            json!({"spec": {"volumes": [
            {"name": "v", "persistentVolumeClaim": {"claimName": "x"}}]}}),
        );
        let check = |claim: Value, provisioner: &str, mode: &str, expected: [Option<&str>; 2]| {
            let found = verdicts("VolumeBinding", Value::Null, &snapshot(claim.clone(), provisioner, mode), &claiming);
            assert_eq!(found.iter().map(Option::as_deref).collect::<Vec<_>>(), expected, "{claim}");
        };
        let (waits, by_hand) = ("WaitForFirstConsumer", "kubernetes.io/no-provisioner");
        let claim = |annotations: Value, volume: Value| json!({"metadata": {"annotations": annotations}, "spec": {"storageClassName": "c", "volumeName": volume}});
        let bound = || json!({"pv.kubernetes.io/bind-completed": "yes"});
        check(claim(bound(), json!("v")), "p", "Immediate", [None, Some(CONFLICT)]);
        let missing = "persistentvolumeclaim \"x\" bound to non-existent persistentvolume \"v\"";
        check(claim(bound(), json!("w")), "p", "Immediate", [Some("persistentvolume \"w\" not found"); 2]);
        let immediate = "pod has unbound immediate PersistentVolumeClaims";
        check(claim(json!({}), Value::Null), "p", "Immediate", [Some(immediate); 2]);
        check(claim(json!({}), json!("v")), "p", waits, [Some(immediate); 2]);
        let mut lost = claim(bound(), json!("v"));
        lost["status"] = json!({"phase": "Lost"});
        check(lost, "p", waits, [Some(missing); 2]);
        check(claim(json!({}), Value::Null), "p", waits, [None, None]);
        check(claim(json!({}), Value::Null), by_hand, waits, [None, Some(NO_VOLUME_REASON)]);
        let selected = json!({"volume.kubernetes.io/selected-node": "b"});
        check(claim(selected, Value::Null), "p", waits, [Some(NO_VOLUME_REASON), None]);
    }

    #[test]
    fn a_new_volume_is_made_where_the_class_allows_and_there_is_room() {
        let zoned = |zone: &str| node(zone, json!({"metadata": {"labels": {"zone": zone}}}));
        let mut snapshot = cluster(["a", "b", "c"].map(zoned), []);
        let storage = &mut snapshot.storage;
        let claim = json!({"spec": {"storageClassName": "c", "resources": {"requests": {"storage": "2Gi"}}}});
        storage
            .claims
            .insert(("default".into(), "x".into()), Arc::new(serde_json::from_value(claim).expect("a claim")));
        let class = json!({"provisioner": "p", "volumeBindingMode": "WaitForFirstConsumer",
            "allowedTopologies": [{"matchLabelExpressions": [{"key": "zone", "values": ["a", "b"]}]}]});
        storage.classes.insert("c".into(), Arc::new(serde_json::from_value(class).expect("a class")));
        for (zone, largest) in [("a", "2Gi"), ("b", "1Gi"), ("c", "2Gi")] {
            let said = json!({"storageClassName": "c", "capacity": "1Ti", "maximumVolumeSize": largest,
                "nodeTopology": {"matchLabels": {"zone": zone}}});
            let capacity = super::Capacity::new(&serde_json::from_value(said).expect("a capacity"));
            storage.capacities.insert(("default".into(), zone.into()), capacity);
        }
        let claiming =
            pod("p", json!({"spec": {"volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": "x"}}]}}));
        let found = |snapshot: &Snapshot| verdicts("VolumeBinding", Value::Null, snapshot, &claiming);
        assert_eq!(
            found(&snapshot),
            [None, None, Some(NO_VOLUME_REASON.into())],
            "the driver does not say that it measures"
        );
        snapshot.storage.measured.insert("p".into());
        assert_eq!(
            found(&snapshot),
            [None, Some("node(s) did not have enough free storage".into()), Some(NO_VOLUME_REASON.into())]
        );
        let claim = Arc::make_mut(snapshot.storage.claims.values_mut().next().expect("one"));
        claim.metadata.annotations = Some([(api::volumes::SELECTED_NODE.into(), "b".into())].into());
        claim.spec.get_or_insert_default().access_modes = Some(vec!["ReadWriteMany".into()]);
        snapshot.storage.capacities.values_mut().for_each(|capacity| capacity.largest = Some(0));
        for (group, on_another) in [(None, Some(NO_VOLUME_REASON.into())), (Some("g".into()), None)] {
            let member = crate::pod::PodInfo { group, ..claiming.clone() };
            let found = verdicts("VolumeBinding", Value::Null, &snapshot, &member);
            assert_eq!(found, [on_another, None, Some(NO_VOLUME_REASON.into())], "while it is being made");
        }
        snapshot.storage.capacities.retain(|(_, zone), _| &**zone == "c");
        let found = verdicts(
            "VolumeBinding",
            Value::Null,
            &snapshot,
            &crate::pod::PodInfo { group: Some("g".into()), ..claiming },
        );
        assert!(found[0].is_some() && found[1].is_none(), "not where the driver has no storage: {found:?}");
    }

    #[test]
    fn two_claims_need_two_volumes() {
        let claim = json!({"spec": {"storageClassName": "c"}});
        let mut snapshot = snapshot(claim, "kubernetes.io/no-provisioner", "WaitForFirstConsumer");
        let same = snapshot.storage.claims.values().next().cloned().expect("one");
        snapshot.storage.claims.insert(("default".into(), "y".into()), same);
        let fits = |snapshot: &Snapshot, claims: [&str; 2]| {
            let volumes = claims.map(|name| json!({"name": name, "persistentVolumeClaim": {"claimName": name}}));
            verdicts("VolumeBinding", Value::Null, snapshot, &pod("p", json!({"spec": {"volumes": volumes}})))[0]
                .is_none()
        };
        assert_eq!((fits(&snapshot, ["x", "x"]), fits(&snapshot, ["x", "y"])), (true, false));
        let second = Arc::new((*snapshot.storage.volumes["v"]).clone());
        snapshot.storage.volumes.insert("w".into(), second);
        assert!(fits(&snapshot, ["x", "y"]));
    }

    #[test]
    fn an_ephemeral_volume_is_its_pods_own() {
        let claiming = pod("p", json!({"spec": {"volumes": [{"name": "v", "ephemeral": {}}]}}));
        let verdict = |owner: Option<&str>| {
            let owners = json!([{"apiVersion": "v1", "kind": "Pod", "name": "p", "uid": owner.unwrap_or_default(), "controller": true}]);
            let claim = json!({"metadata": {"ownerReferences": owners}, "spec": {"storageClassName": "c"}});
            let mut snapshot = snapshot(claim, "p", "WaitForFirstConsumer");
            let claim = snapshot.storage.claims.values().next().cloned().filter(|_| owner.is_some());
            snapshot.storage.claims.extend(claim.map(|claim| (("default".into(), "p-v".into()), claim)));
            verdicts("VolumeBinding", Value::Null, &snapshot, &claiming).remove(0).unwrap_or_default()
        };
        assert_eq!(verdict(Some(&claiming.uid)), "");
        assert!(verdict(Some("another")).ends_with("(pod is not owner)"));
        assert!(verdict(None).starts_with("waiting for ephemeral volume controller"));
    }
}
