//! The invariants, from <https://kubernetes.io/docs/concepts/workloads/pods/pod-lifecycle/> and the API server's
//! validation.

use k8s_openapi::api::core::v1::{Container as Spec, ContainerStatus, Pod, PodStatus};
use podsync::{Container, pod as spec, restart};

use crate::node::Node;

macro_rules! require {
    ($holds:expr, $($broken:tt)+) => {
        if !$holds {
            return Err(format!($($broken)+));
        }
    };
}

fn phase(status: &PodStatus) -> &str {
    status.phase.as_deref().unwrap_or_default()
}

pub fn has_ended(status: &PodStatus) -> bool {
    matches!(phase(status), "Succeeded" | "Failed")
}

fn is_true(status: &PodStatus, condition: &str) -> bool {
    status.conditions.iter().flatten().any(|one| one.type_ == condition && one.status == "True")
}

fn containers(status: &PodStatus) -> impl Iterator<Item = &ContainerStatus> {
    status.init_container_statuses.iter().chain(&status.container_statuses).flatten()
}

fn exit_code(of: &ContainerStatus) -> Option<i32> {
    Some(of.state.as_ref()?.terminated.as_ref()?.exit_code)
}

pub fn words(status: &PodStatus) -> String {
    let word = |one: &ContainerStatus| {
        let waits = one.state.as_ref().and_then(|state| state.waiting.as_ref()?.reason.clone());
        let state = waits.or(exit_code(one).map(|code| code.to_string())).unwrap_or_else(|| "runs".to_owned());
        format!("{}({})={state}", one.name, one.restart_count)
    };
    let conditions = ["Initialized", "Ready"].into_iter().filter(|one| is_true(status, one)).map(str::to_owned);
    format!("{} {}", phase(status), Vec::from_iter(containers(status).map(word).chain(conditions)).join(" "))
}

fn runs<'n>(node: &'n Node, name: &'n str) -> impl Iterator<Item = &'n Container> {
    node.started.iter().filter(move |one| one.name == name)
}

/// Returns whether an init container has succeeded or a sidecar has started: in the sandbox and round of `ahead_of`, or
/// ever.
fn has_done_its_part(node: &Node, init: &Spec, ahead_of: Option<&Container>) -> bool {
    let is_with =
        |one: &Container, next: &Container| one.sandbox_id == next.sandbox_id && Some(one.created_at) > next.round;
    let mut here = runs(node, &init.name).filter(|one| ahead_of.is_none_or(|next| is_with(one, next)));
    here.any(|one| spec::is_sidecar(init) || one.exit().is_some_and(|exit| exit.code == 0))
}

pub fn of_a_start(node: &Node, new: &Container) -> Result<(), String> {
    let pod = &node.pod;
    require!(!pod.status.as_ref().is_some_and(has_ended), "a container starts in a pod that has ended");
    require!(!runs(node, &new.name).any(Container::is_running), "a container runs twice at once");
    let is_of_this_round = |one: &Container| one.round == new.round || new.name.starts_with('e');
    let has_run = runs(node, &new.name).any(is_of_this_round) && !node.has_forgotten;
    if new.name.starts_with('e') {
        require!(!has_run, "an ephemeral container runs again");
        return Ok(());
    }
    let mut before = spec::init_containers(pod).iter().take_while(|init| init.name != new.name);
    require!(before.all(|init| has_done_its_part(node, init, Some(new))), "a container starts out of turn");
    let is_main = spec::containers(pod).iter().any(|main| main.name == new.name);
    require!(!is_main || node.running_init().is_none(), "a container starts beside an init container");
    let own = spec::container(pod, &new.name).expect("one of the pod's");
    let is_once = is_main && own.restart_policy_rules.is_none();
    let is_once = is_once && restart::policy(pod, &own) == spec::RestartPolicy::Never;
    require!(!(is_once && has_run && own.image.as_deref() == Some("i")), "what is never restarted runs again");
    Ok(())
}

pub fn of_a_write(node: &Node, new: &PodStatus) -> Result<(), String> {
    let [new, old] = [Some(new.clone()), node.published.clone()].map(|status| Pod { status, ..node.pod.clone() });
    let mut refusals = api::field::ErrorList::default();
    registry::validation::pod_update::status_update(&new, &old, &mut refusals);
    require!(refusals.is_empty(), "the API server refuses the report: {refusals}");
    Ok(())
}

pub fn of_a_report(node: &Node, new: &PodStatus) -> Result<(), String> {
    let (pod, old) = (&node.pod, node.pod.status.clone().unwrap_or_default());
    require!(!has_ended(&old) || phase(&old) == phase(new), "a pod that has ended has another phase");
    require!(!has_ended(new) || !node.runtime.any_running(), "a pod has ended of which something runs");
    require!(!node.is_finished || has_ended(new), "a pod of which nothing will run has not ended");
    let mut counts = containers(&old).zip(containers(new));
    require!(counts.all(|(old, new)| old.restart_count <= new.restart_count), "a count of restarts goes down");
    let is_initialized = spec::init_containers(pod).iter().all(|init| has_done_its_part(node, init, None));
    require!(is_initialized || !is_true(new, "Initialized"), "a pod is initialized before its time");
    require!(is_initialized || phase(new) != "Running", "a pod is running before its time");
    require!(!is_true(new, "Ready") || phase(new) == "Running", "a pod is ready that is not running");
    let all_run = spec::containers(pod).iter().all(|main| runs(node, &main.name).any(Container::is_running));
    require!(all_run || !is_true(new, "Ready"), "a pod is ready that lacks a container");
    let has_succeeded =
        |main: &Spec| runs(node, &main.name).last().and_then(Container::exit).is_some_and(|e| e.code == 0);
    require!(
        phase(new) != "Succeeded" || node.has_forgotten || spec::containers(pod).iter().all(has_succeeded),
        "a success that was none"
    );
    Ok(())
}

/// Checks the state after a long time without faults: the pod has terminated, or every container that should run does.
pub fn at_rest(node: &Node) -> Result<(), String> {
    let (pod, status) = (&node.pod, node.pod.status.clone().unwrap_or_default());
    if has_ended(&status) {
        return at_the_end(node);
    }
    require!(node.published == pod.status, "the API server has an old report");
    require!(!is_true(&status, "AllContainersRestarting"), "a restart of all stays under way");
    require!(phase(&status) == "Running", "a pod stays {}", phase(&status));
    for one in containers(&status).filter(|one| !node.is_plain_init(&one.name)) {
        let own = spec::container(pod, &one.name).expect("one of the pod's");
        let is_through = exit_code(one).is_some_and(|code| !restart::should_restart(pod, &own, code));
        require!(is_through || one.ready, "a container neither runs nor is through");
    }
    let has_work = spec::containers(pod).iter().any(|main| runs(node, &main.name).any(Container::is_running));
    require!(has_work, "a pod stays Running without a container");
    Ok(())
}

pub fn at_the_end(node: &Node) -> Result<(), String> {
    require!(node.published == node.pod.status, "the API server has an old report");
    require!(node.is_finished, "a pod that is to end is not finished");
    require!(node.runtime.sandboxes.iter().all(|sandbox| !sandbox.ready), "a sandbox is left");
    Ok(())
}
