//! Finishes or undoes a `volumes move` whose command stopped responding while pods wait for it.
//!
//! Every write has a precondition that the command's own writes change, so a command that was only slow does no harm.

use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim, Pod};
use local_volumes::HELD;
use local_volumes::moves::{DEADLINE, MOVE, MOVE_SOURCE_ANNOTATION, Move, Phase, SUPERSEDED, TAKEOVER_AFTER};
use local_volumes::switch::{self, ACCEPTED, Step};
use serde_json::json;

use super::release::policy;
use crate::meta::Meta;
use crate::plan::{Guard, Op, Plan, normal, reference, warning};
use crate::pods;

/// The polling interval, because changes of other PVs do not requeue the source.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

pub struct ObservedState<'a> {
    /// The PVC that the source PV's `claimRef` names.
    pub claim: Option<&'a PersistentVolumeClaim>,
    /// The node that holds the source PV's data.
    pub node: Option<&'a Node>,
    /// Looks up a PV by name.
    pub volume: &'a dyn Fn(&str) -> Option<Arc<PersistentVolume>>,
    /// Returns the pods that name the PVC.
    pub users: &'a dyn Fn() -> Vec<Arc<Pod>>,
}

/// Returns `None` unless the PV is the source of a move that is blocking pods, or still has the deadline annotation.
pub fn plan(source: &PersistentVolume, observed: &ObservedState, now: Timestamp) -> Option<Plan> {
    let mut plan = Plan::default();
    let state = Move::of(source).and_then(Result::ok).filter(|_| local_volumes::is_provisioned(source));
    let Some(state) = state.filter(|state| matches!(state.phase, Phase::Paused | Phase::Switching)) else {
        source.annotation(DEADLINE)?;
        return Some(Op::update(&with_annotation(source, DEADLINE, None)).into());
    };
    // Replace a deadline that is too far ahead, which comes from a leader whose clock was wrong.
    let (renewed, limit) = (now.checked_add(TAKEOVER_AFTER).ok()?, now.checked_add(TAKEOVER_AFTER * 2).ok()?);
    match source.annotation(DEADLINE).and_then(|text| text.parse::<Timestamp>().ok()).filter(|it| *it <= limit) {
        None => plan.push(Op::update(&with_annotation(source, DEADLINE, Some(renewed.to_string())))),
        Some(deadline) if deadline > now => plan.requeue_at(deadline, now),
        Some(_) if state.phase == Phase::Paused => resolve_paused_move(source, state, observed, &mut plan),
        Some(_) => continue_rebinding(source, &state, observed, &mut plan),
    }
    Some(plan)
}

/// Rolls back a paused move, unless it depends on another move (`follows`) that is already committed.
fn resolve_paused_move(source: &PersistentVolume, mut state: Move, observed: &ObservedState, plan: &mut Plan) {
    let leader = state.follows.as_ref().and_then(|name| Move::of(&*(observed.volume)(name)?)?.ok());
    let has_target = (observed.volume)(&state.target).is_some_and(|it| policy(&it) == "Retain" && !it.deleting());
    match leader.filter(|leader| leader.run == state.run) {
        Some(leader) if leader.phase == Phase::Paused => plan.requeue(POLL_INTERVAL),
        Some(leader) if leader.is_committed() && has_target => {
            (state.phase, state.follows, state.policy) = (Phase::Switching, None, Some(policy(source).to_owned()));
            plan.push(Op::update(&with_policy(with_move_state(source, &state), "Retain")));
        }
        _ => {
            // Clearing the run ID makes the kubelets reject further requests from the command.
            state.run.clear();
            let resumed = with_annotation(&with_move_state(source, &state.with_phase(Phase::Copying)), DEADLINE, None);
            let message = "The command stopped responding, so pods use the source again. Run `volumes move` again to \
                           continue, or with --abort to delete the partial copy";
            let about = observed.claim.map_or_else(|| reference(source), reference);
            plan.push(Op::update(&resumed).on_success(warning(&about, "VolumeMoveUndone", message)));
        }
    }
}

/// Plans the next step in rebinding the PVC to the target PV.
fn continue_rebinding(source: &PersistentVolume, state: &Move, observed: &ObservedState, plan: &mut Plan) {
    let blocked = |why: String| warning(&reference(source), "VolumeMoveBlocked", why);
    let wanted = state.claim.as_ref().and_then(|claim| codec::from_value::<PersistentVolumeClaim>(claim).ok());
    let (Some(target), Some(wanted)) = ((observed.volume)(&state.target), wanted) else {
        return plan.events.push(blocked(format!("PersistentVolume {} or the saved PVC is gone", state.target)));
    };
    if let Some(node) = observed.node.filter(|node| has_unmarked_stale_copy(node, source)) {
        let name = node.name();
        return plan
            .events
            .push(blocked(format!("Node {name} must record that its copy is stale; start or remove it")));
    }
    let (target_json, claim_json) = (json!(*target), observed.claim.map(|claim| json!(claim)));
    let unchanged = Guard::unchanged(&*target);
    match (switch::next(state, source.name(), &target_json, claim_json.as_ref(), false), observed.claim) {
        (Step::Reserve, _) => {
            let mut reserved = PersistentVolume::clone(&target);
            reserved.spec.get_or_insert_default().claim_ref.get_or_insert_default().uid = None;
            plan.push(Op::update(&reserved));
        }
        (Step::Delete, Some(claim)) if !claim.deleting() => plan.push(Op::delete_unchanged(claim).guarded(unchanged)),
        // Pods that wait for the move would keep the finalizer. None of them can have the volume mounted.
        (Step::Delete, Some(claim)) => {
            let mut released = claim.clone();
            released.metadata.finalizers = None;
            plan.push(Op::update(&released).guarded(unchanged));
        }
        (Step::Create, _) => plan.push(Op::create(&wanted).tolerate_exists().guarded(unchanged)),
        (Step::Release, Some(claim)) => {
            let mut accepted = claim.clone();
            accepted.metadata.annotations.get_or_insert_default().insert(ACCEPTED.to_owned(), state.target.clone());
            accepted.metadata.managed_fields = wanted.metadata.managed_fields;
            plan.push(Op::update(&accepted));
            // Delete pods that were bound to the old node just as the move began, because they can never start there.
            let is_misplaced =
                |pod: &&Arc<Pod>| pods::is_active(pod) && !["", &*state.node].contains(&pods::node_name(pod));
            plan.ops.extend((observed.users)().iter().filter(is_misplaced).map(|pod| Op::delete(&**pod)));
            let released = with_annotation(&target, MOVE_SOURCE_ANNOTATION, None);
            plan.push(Op::update(&with_policy(released, state.policy.as_deref().unwrap_or("Retain"))));
        }
        (Step::Done, claim) => {
            let retired = with_annotation(&with_move_state(source, &state.with_phase(Phase::Moved)), DEADLINE, None);
            let message =
                format!("Finished an interrupted move to {}; the old copy {} is kept", state.node, source.name());
            let about = claim.map_or_else(|| reference(source), reference);
            plan.push(Op::update(&retired).on_success(normal(&about, "VolumeMoveFinished", message)));
        }
        (Step::Foreign, _) => {
            return plan
                .events
                .push(blocked("A PVC of that name is bound to another PersistentVolume; delete it".into()));
        }
        _ => {}
    }
    plan.requeue(POLL_INTERVAL);
}

/// Whether the node has the source's data and has not marked it as superseded. Older kubelets never mark it, and are
/// exempt.
fn has_unmarked_stale_copy(node: &Node, source: &PersistentVolume) -> bool {
    let lists = |key| node.annotation(key).map(|list| list.split(',').any(|uid| uid == source.uid()));
    lists(HELD) == Some(true) && lists(SUPERSEDED) == Some(false)
}

fn with_annotation(volume: &PersistentVolume, key: &str, value: Option<String>) -> PersistentVolume {
    let mut changed = volume.clone();
    let all = changed.metadata.annotations.get_or_insert_default();
    all.remove(key);
    all.extend(value.map(|value| (key.to_owned(), value)));
    changed
}

fn with_move_state(source: &PersistentVolume, state: &Move) -> PersistentVolume {
    with_annotation(source, MOVE, Some(json!(state).to_string()))
}

fn with_policy(mut volume: PersistentVolume, policy: &str) -> PersistentVolume {
    volume.spec.get_or_insert_default().persistent_volume_reclaim_policy = Some(policy.to_owned());
    volume
}

#[cfg(test)]
mod tests {
    use api::volumes::{LOCAL, PROVISIONED_BY};
    use serde_json::Value;

    use super::*;
    use crate::testing::{at, event_lines, object, writes, written};

    /// Returns a source whose deadline is second 60.
    fn source(phase: &str, run: &str, follows: Option<&str>) -> PersistentVolume {
        let state = json!({"phase": phase, "run": run, "target": "new", "follows": follows, "claim": {"metadata": {"name": "x"}}});
        let annotations = json!({PROVISIONED_BY: LOCAL, MOVE: state.to_string(), DEADLINE: at(60).to_string()});
        let metadata = json!({"name": "old", "uid": "u", "annotations": annotations});
        with_policy(object(json!({"metadata": metadata})), "Delete")
    }

    fn plan_at(second: i64, source: &PersistentVolume, leader: Option<PersistentVolume>, node: Value) -> Plan {
        let target = object(json!({"metadata": {"name": "new", "annotations": {MOVE_SOURCE_ANNOTATION: "old"}}}));
        let (target, node) = (with_policy(target, "Retain"), object(json!({"metadata": {"annotations": node}})));
        let volume = |name: &str| if name == "new" { Some(target.clone()) } else { leader.clone() }.map(Arc::new);
        let observed = ObservedState { claim: None, node: Some(&node), volume: &volume, users: &Vec::new };
        plan(source, &observed, at(second)).unwrap_or_default()
    }

    fn state_after(plan: &Plan) -> Option<Move> {
        Move::of(&written(plan.ops.first()?))?.ok()
    }

    #[test]
    fn a_pause_is_undone_only_after_a_minute_without_a_heartbeat() {
        let (paused, plan) = (source("Paused", "r", None), |second, it: &_| plan_at(second, it, None, json!({})));
        assert_eq!(written::<PersistentVolume>(&plan(0, &with_annotation(&paused, DEADLINE, None)).ops[0]), paused);
        assert_eq!(plan(59, &paused), Plan { requeue_after: Some(Duration::from_secs(1)), ..Plan::default() });
        let undone = plan(60, &paused);
        assert_eq!(state_after(&undone).map(|it| (it.phase, it.run)), Some((Phase::Copying, String::new())));
        assert!(plan(60, &written(&undone.ops[0])).is_empty());
    }

    #[test]
    fn the_volumes_of_a_pod_switch_together_or_not_at_all() {
        for (phase, run, expected) in [
            ("Paused", "r", None),
            ("Switching", "r", Some(Phase::Switching)),
            ("Moved", "r", Some(Phase::Switching)),
            ("Copying", "r", Some(Phase::Copying)),
            ("Switching", "later", Some(Phase::Copying)),
        ] {
            let plan = plan_at(60, &source("Paused", "r", Some("leader")), Some(source(phase, run, None)), json!({}));
            assert_eq!(state_after(&plan).map(|it| it.phase), expected, "{phase} {run}");
            let is_retained = plan.ops.iter().any(|op| policy(&written(op)) == "Retain");
            assert_eq!(is_retained, expected == Some(Phase::Switching));
        }
    }

    #[test]
    fn the_switch_waits_until_the_source_node_knows_of_it() {
        let plan = |node| plan_at(60, &source("Switching", "r", None), None, node);
        let waiting = plan(json!({HELD: "u", SUPERSEDED: ""}));
        assert!(waiting.ops.is_empty() && event_lines(&waiting)[0].starts_with("VolumeMoveBlocked"));
        for node in [json!({HELD: "u", SUPERSEDED: "u"}), json!({HELD: "u"}), json!({HELD: "", SUPERSEDED: ""})] {
            assert_eq!(writes(&plan(node)), ["create persistentvolumeclaims/x"]);
        }
    }
}
