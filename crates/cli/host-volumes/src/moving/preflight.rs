//! Decides which PVCs move where, and refuses a move that could not be finished, before anything is changed.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use anyhow::{Context as _, anyhow, bail, ensure};
use api::volumes::{class_of, volume_name};
use host_setup::rest::{Api, has_condition};
use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::StorageClass;
use local_volumes::limited::{self, FreeCapacity, Report};
use local_volumes::moves::{self, Move, Phase};
use local_volumes::{node_name, parent_directory};
use serde_json::json;

use super::state::Job;
use super::{Options, manifests, placement, pods, quota};
use crate::inventory::PV_API_PATH;
use crate::objects::{self, claim_key, claim_path, is_ephemeral, print_progress};

const PVC_PROTECTION_FINALIZER: &str = "kubernetes.io/pvc-protection";

/// Returns the PVCs whose built-in volumes are on a node. An abort also concerns those that are being copied there.
pub fn claims_on(api: &Api, node: &str, aborts: bool) -> anyhow::Result<BTreeSet<String>> {
    let mut keys = BTreeSet::new();
    for volume in objects::list::<PersistentVolume>(api, PV_API_PATH)? {
        let is_here = local_volumes::is_provisioned(&volume) && node_name(&volume) == Some(node);
        let Some(key) = claim_key(&volume).filter(|_| is_here) else { continue };
        if moves::is_move_target(&volume) {
            keys.extend(aborts.then_some(key));
            continue;
        }
        let name = volume.metadata.name.as_deref().unwrap_or_default();
        match (Move::of(&volume), objects::bound_pvc_and_pv(api, &key)?.filter(|(claim, _)| volume_name(claim) == name))
        {
            (Some(Ok(Move { phase: Phase::Moved, .. })), None) => {}
            (None, None) => print_progress(&format!("Skipping {name}: it is not bound to a PVC")),
            (None, Some((claim, _))) if is_ephemeral(&claim) => {
                print_progress(&format!("Skipping {key}: it ends with its pod"))
            }
            _ => drop(keys.insert(key)),
        }
    }
    ensure!(!keys.is_empty() || api.find(&format!("/api/v1/nodes/{node}"))?.is_some(), "node {node} not found");
    Ok(keys)
}

/// A PVC of a group, and its planned move. The node in `state` is set last.
pub struct PlannedMove {
    pub key: String,
    pub claim: PersistentVolumeClaim,
    pub source: PersistentVolume,
    pub state: Move,
    is_resumed: bool,
}

impl PlannedMove {
    pub fn new(
        key: &str,
        claim: PersistentVolumeClaim,
        source: PersistentVolume,
        requested: Option<&Options>,
    ) -> anyhow::Result<Self> {
        let earlier = Move::of(&source).transpose()?;
        let mut state = earlier.clone().unwrap_or_default();
        ensure!(
            state.phase != Phase::Moved && !moves::is_move_target(&source),
            "PVC {key} {}",
            moves::blocking_reason(&source).unwrap_or_default()
        );
        if earlier.is_none() {
            state.target = format!("pvc-{}", uuid::Uuid::new_v4());
            state.class = class_of(&claim).to_owned();
        }
        if let Some(options) = requested {
            state.class = options.to_class.clone().unwrap_or(state.class);
            state.size = options.size.clone().or(state.size);
        }
        let member = Self { key: key.to_owned(), claim, source, state, is_resumed: earlier.is_some() };
        earlier.map_or(Ok(()), |earlier| member.ensure_matches_earlier(earlier == member.state, &earlier))?;
        Ok(member)
    }

    fn ensure_matches_earlier(&self, is_same: bool, earlier: &Move) -> anyhow::Result<()> {
        let Move { node, class, size, .. } = earlier;
        let size = size.as_ref().map(|size| format!(", size {size}")).unwrap_or_default();
        ensure!(
            is_same,
            "PVC {} is already moving to {node}, class {class}{size}; finish that move, or pass --abort",
            self.key
        );
        Ok(())
    }

    fn node(&self) -> &str {
        node_name(&self.source).unwrap_or_default()
    }

    fn bytes(&self) -> u64 {
        let size = self.state.size.as_deref().and_then(local_volumes::bytes);
        size.or(local_volumes::request(&self.claim)).unwrap_or_default()
    }

    /// Whether the PVC needs a new volume even if it stays on its node.
    fn needs_copy_on_same_node(&self) -> bool {
        self.is_resumed
            || self.state.class != class_of(&self.claim)
            || Some(self.bytes()) != local_volumes::request(&self.claim)
    }
}

/// Returns the moves for a group of PVCs. `has_finished` is true if this run has just finished one of theirs.
pub fn plan_moves<'a>(
    api: &'a Api,
    options: &Options,
    named: &BTreeSet<String>,
    group: &BTreeSet<String>,
    has_finished: bool,
) -> anyhow::Result<Vec<Job<'a>>> {
    let mut members = Vec::new();
    for key in group {
        let requested = named.contains(key).then_some(options);
        match objects::bound_pvc_and_pv(api, key)? {
            Some((claim, source)) if local_volumes::directory(&source).is_some() && node_name(&source).is_some() => {
                members.push(PlannedMove::new(key, claim, source, requested)?);
            }
            _ if requested.is_none() => {}
            Some(_) => bail!("its volume is not of a built-in StorageClass"),
            None if api.find(&claim_path(key))?.is_some() => bail!("it is not bound, so it has no data yet"),
            None => bail!("it does not exist"),
        }
    }
    let resumed = members.iter().find(|member| member.is_resumed).map(|member| &member.state.node);
    let current = members.iter().find(|member| named.contains(&member.key)).map(PlannedMove::node).unwrap_or_default();
    let stays = options.to_class.is_some() || options.size.is_some();
    // If some of the group have left the node already, the others follow them.
    let left_for = members.iter().map(PlannedMove::node).find(|node| Some(*node) != options.from_node.as_deref());
    let node = match options.to_node.as_ref().or(resumed) {
        Some(node) => Some(node.clone()),
        None if stays || has_finished => Some(current.to_owned()),
        None if options.from_node.is_some() => left_for.map(str::to_owned),
        None => bail!("pass --to-node, --to-class or --size"),
    };
    members.retain(|member| member.needs_copy_on_same_node() || Some(member.node()) != node.as_deref());
    if members.is_empty() {
        return Ok(Vec::new());
    }
    let keys = BTreeSet::from_iter(members.iter().map(|member| member.key.clone()));
    let (users, nodes) = (pods::pods_using(api, &keys)?, objects::list::<Node>(api, "/api/v1/nodes")?);
    for source in members.iter().map(PlannedMove::node) {
        find_node(&nodes, source)
            .and_then(storage_report)
            .with_context(|| format!("cannot read from node {source}"))?;
    }
    let classes = members.iter().map(|member| check_member(api, member)).collect::<anyhow::Result<Vec<_>>>()?;
    let leaves = members.iter().any(|member| Some(member.node()) != node.as_deref());
    let unfit_nodes =
        placement::unfit_nodes(api, &nodes, if leaves && !options.force { &users } else { &[] }, &keys, &[])?;
    let volumes = objects::list::<PersistentVolume>(api, PV_API_PATH)?;
    let room = |candidate: &Node| {
        let name = candidate.metadata.name.as_deref().unwrap_or_default();
        let room = check_free_space(candidate, &members, &classes, &volumes).with_context(|| format!("node {name}"))?;
        unfit_nodes.get(name).map_or(Ok(room), |why| Err(anyhow!("node {name}: {why} (--force moves anyway)")))
    };
    let chosen = match &node {
        Some(name) => find_node(&nodes, name).and_then(|node| room(node).map(|_| node))?,
        None => choose_node(&nodes, options.from_node.as_deref(), room)?,
    };
    pods::check_evictable(api, options, &users)?;
    check_quotas(api, &members)?;
    let job = |(mut member, class): (PlannedMove, StorageClass)| {
        let name = chosen.metadata.name.clone().unwrap_or_default();
        member.ensure_matches_earlier(!member.is_resumed || member.state.node == name, &member.state)?;
        member.state.node = name;
        let target = manifests::target_pv(&member.state, (&member.claim, &member.source), &class, chosen);
        check_admission(api, &member, &target)?;
        let has_group = users.iter().any(|pod| pod["spec"]["securityContext"].get("fsGroup").is_some());
        if has_group && limited::is_size_limited(&target) && json!(member.source.spec).get("hostPath").is_some() {
            print_progress(&format!(
                "warning: fsGroup will apply to the files of PVC {}, which were on a hostPath",
                member.key
            ));
        }
        Ok(Job { api, key: member.key, source: member.source, state: member.state, target: Some(target) })
    };
    members.into_iter().zip(classes).map(job).collect()
}

fn find_node<'a>(nodes: &'a [Node], name: &str) -> anyhow::Result<&'a Node> {
    nodes
        .iter()
        .find(|node| node.metadata.name.as_deref() == Some(name))
        .with_context(|| format!("node {name} not found"))
}

/// Returns the schedulable node with the most free space.
pub fn choose_node<'a>(
    nodes: &'a [Node],
    except: Option<&str>,
    room: impl Fn(&Node) -> anyhow::Result<u64>,
) -> anyhow::Result<&'a Node> {
    let is_open = |node: &&Node| node.spec.as_ref().is_none_or(|spec| spec.unschedulable != Some(true));
    let others = nodes.iter().filter(|node| node.metadata.name.as_deref() != except).filter(is_open);
    let (mut fitting, mut refusals) = (Vec::new(), Vec::new());
    for node in others {
        match room(node) {
            Ok(bytes) => fitting.push((bytes, node)),
            Err(error) => refusals.push(format!("\n  {error:#}")),
        }
    }
    let best = fitting.into_iter().min_by_key(|(bytes, _)| Reverse(*bytes));
    best.map(|(_, node)| node)
        .with_context(|| format!("no other node can take it{}", String::from_iter(refusals.into_iter().take(10))))
}

/// Fails unless the node's kubelet can take part in a move.
fn storage_report(node: &Node) -> anyhow::Result<Report> {
    ensure!(has_condition(&json!(node), "Ready"), "it is not Ready");
    Report::of(&node.metadata).context("its kubelet must be upgraded")
}

/// Checks that the size-limited volumes fit, and returns the node's free space for the first PVC, if that is known.
pub fn check_free_space(
    node: &Node,
    members: &[PlannedMove],
    classes: &[StorageClass],
    volumes: &[PersistentVolume],
) -> anyhow::Result<u64> {
    let report = storage_report(node)?;
    let new = || {
        members
            .iter()
            .zip(classes)
            .filter(|(member, class)| !member.is_resumed && class.provisioner == limited::PROVISIONER)
    };
    for parent in new().map(|(_, class)| parent_directory(class)) {
        let promised = volumes.iter().filter_map(|volume| limited::pending_image(volume, parent));
        let promised = promised.filter(|(name, _)| Some(*name) == node.metadata.name.as_deref()).map(|it| it.1);
        let wanted =
            new().filter(|(_, class)| parent_directory(class) == parent).map(|it| limited::image_bytes(it.0.bytes()));
        let [promised, wanted] = [promised.fold(0, u64::saturating_add), wanted.fold(0, u64::saturating_add)];
        limited::check_capacity(Some(&report), parent, promised, wanted).map_err(|refusal| anyhow!("it {refusal}"))?;
    }
    Ok(match classes.first().and_then(|class| report.directories.get(parent_directory(class))) {
        Some(FreeCapacity::Bytes(bytes)) => *bytes,
        _ => 0,
    })
}

/// Checks that a PVC can be recreated, and returns its new class.
pub fn check_member(api: &Api, member: &PlannedMove) -> anyhow::Result<StorageClass> {
    let (key, metadata, name) = (&member.key, &member.claim.metadata, &member.state.class);
    ensure!(metadata.deletion_timestamp.is_none(), "PVC {key} is being deleted");
    ensure!(!is_ephemeral(&member.claim), "PVC {key} is an ephemeral volume, which ends with its pod");
    if let Some(other) = metadata.finalizers.iter().flatten().find(|it| *it != PVC_PROTECTION_FINALIZER) {
        bail!("PVC {key} must be recreated, but has the finalizer {other}");
    }
    ensure!(!name.is_empty(), "PVC {key} has no StorageClass; pass --to-class");
    let class = objects::find::<StorageClass>(api, &format!("/apis/storage.k8s.io/v1/storageclasses/{name}"))?;
    let class = class.with_context(|| format!("StorageClass {name} not found"))?;
    ensure!(local_volumes::is_built_in(&class.provisioner), "StorageClass {name} does not have a built-in provisioner");
    Ok(class)
}

fn check_quotas(api: &Api, members: &[PlannedMove]) -> anyhow::Result<()> {
    let namespace = members.first().and_then(|member| member.claim.metadata.namespace.as_deref()).unwrap_or_default();
    let replacements = Vec::from_iter(members.iter().map(|member| {
        let old = (class_of(&member.claim), local_volumes::request(&member.claim).unwrap_or_default());
        [old, (&*member.state.class, member.bytes())]
    }));
    let mut quotas = api.list_paged(&format!("/api/v1/namespaces/{namespace}/resourcequotas"));
    quotas.try_for_each(|it| quota::check(&it?, &replacements))
}

/// Tries to create the new objects in a dry run. If admission refused the PVC later, its pods would stay paused.
pub fn check_admission(api: &Api, member: &PlannedMove, target: &PersistentVolume) -> anyhow::Result<()> {
    let (path, state) = (claim_path(&member.key), &member.state);
    let claim = manifests::replacement_pvc(&json!(member.claim), state);
    // The old PVC has the same name, and still counts against quotas.
    let is_harmless =
        |error: &anyhow::Error| ["already exists", "exceeded quota"].iter().any(|it| error.to_string().contains(it));
    for (list, object) in [(path.rsplit_once('/').unwrap_or_default().0, claim), (PV_API_PATH, json!(target))] {
        if let Some(error) = api.post(&format!("{list}?dryRun=All"), &object).err().filter(|error| !is_harmless(error))
        {
            return Err(
                error.context(format!("the new {} would be refused", object["kind"].as_str().unwrap_or_default()))
            );
        }
    }
    Ok(())
}
