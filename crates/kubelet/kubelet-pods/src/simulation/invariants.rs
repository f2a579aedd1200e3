//! Rules checked against the true state of the fakes: at each call, after convergence, and after deletion.

use anyhow::{Context as _, Result, anyhow, ensure};
use cri::v1::{LinuxContainerResources, PodSandboxState};
use k8s_openapi::api::core::v1::{Container, ContainerStatus, Lifecycle, Pod, PodCondition, ResourceRequirements};
use podsync::pod::{self as spec, RestartPolicy};
use podsync::quantity;

use super::world::{INIT, Instance, NODE_MILLI_CPU, POST_START, PRE_STOP, SIDECAR, World};
use crate::clock;

pub fn phase(pod: &Pod) -> &str {
    pod.status.as_ref().and_then(|status| status.phase.as_deref()).unwrap_or_default()
}

pub fn has_ended(pod: &Pod) -> bool {
    matches!(phase(pod), "Succeeded" | "Failed")
}

pub fn condition<'a>(pod: &'a Pod, name: &str) -> Option<&'a PodCondition> {
    pod.status.as_ref()?.conditions.as_ref()?.iter().find(|it| it.type_ == name && it.status == "True")
}

pub fn statuses(pod: &Pod) -> impl Iterator<Item = &ContainerStatus> {
    pod.status.iter().flat_map(|it| it.init_container_statuses.iter().chain(&it.container_statuses)).flatten()
}

/// The instances of a container that were ever started, oldest first.
fn started_instances<'a>(world: &'a World, uid: &str, name: &str) -> Vec<&'a Instance> {
    let current = world.instances.iter().filter(|it| !(world.reuses_uids && it.is_removed));
    current.filter(|it| it.uid == uid && it.name == name && it.status.started_at > 0).collect()
}

fn is_regular_container(name: &str) -> bool {
    name != INIT && name != SIDECAR
}

fn attempt(instance: &Instance) -> u32 {
    instance.status.metadata.as_ref().map_or(0, |metadata| metadata.attempt)
}

/// The limits in millicores and bytes. Requests equal limits in all simulated pods.
fn limits(resources: Option<&ResourceRequirements>) -> (i64, i64) {
    let get = |name| quantity::get(resources.and_then(|it| it.limits.as_ref()), name);
    (get("cpu").map_or(0, quantity::milli), get("memory").map_or(0, quantity::value))
}

fn enforced(resources: &LinuxContainerResources) -> (i64, i64) {
    (resources.cpu_quota * 1000 / resources.cpu_period.max(1), resources.memory_limit_in_bytes)
}

fn hooks(pod: &Pod, instance: &Instance) -> Lifecycle {
    spec::container(pod, &instance.name).and_then(|it| it.lifecycle).unwrap_or_default()
}

fn awaits_post_start(pod: &Pod, instance: &Instance) -> bool {
    instance.is_running() && hooks(pod, instance).post_start.is_some() && !instance.hooks.contains(&POST_START)
}

pub fn check_hook_allowed(instance: &Instance, hook: &str) -> Result<()> {
    ensure!(!instance.hooks.contains(&hook), "{hook} ran again after it had succeeded");
    Ok(())
}

pub fn check_sandbox_allowed(world: &World, uid: &str) -> Result<()> {
    ensure!(!world.expects_idle, "an idle kubelet created a sandbox");
    ensure!(world.ready_sandbox(uid).is_none(), "the pod has two ready sandboxes");
    ensure!(world.running(uid).next().is_none(), "containers still run in the previous sandbox");
    let mut ready = world.sandboxes.values().filter(|it| it.state() == PodSandboxState::SandboxReady);
    ensure!(ready.all(|it| world.network.knows(&it.id)), "the CNI plugin could reuse the address of a ready sandbox");
    Ok(())
}

pub fn check_resources_allowed(world: &World, resources: &LinuxContainerResources) -> Result<()> {
    ensure!(!world.expects_idle, "an idle kubelet created or resized a container");
    ensure!(enforced(resources).0 <= NODE_MILLI_CPU, "an infeasible resize was applied");
    Ok(())
}

pub fn check_start_allowed(world: &World, new: &Instance) -> Result<()> {
    let earlier = started_instances(world, &new.uid, &new.name);
    ensure!(!earlier.iter().any(|it| it.is_running()), "the container runs twice at once");
    ensure!(earlier.iter().all(|it| attempt(it) < attempt(new)), "a restart count was reused");
    let Some(pod) = world.pods.get(&new.uid) else { return Ok(()) };
    ensure!(!has_ended(pod), "started in a pod that was reported as ended");
    for init in spec::init_containers(pod).iter().take_while(|init| init.name != new.name) {
        let is_done = |it: &&Instance| {
            it.sandbox == new.sandbox && ((it.name == SIDECAR && !awaits_post_start(pod, it)) || it.has_succeeded())
        };
        ensure!(started_instances(world, &new.uid, &init.name).iter().any(is_done), "started before {}", init.name);
    }
    if let Some(last) = earlier.last().filter(|_| is_regular_container(&new.name)) {
        let policy = spec::restart_policy(pod);
        ensure!(policy != RestartPolicy::Never, "restarted despite restartPolicy Never");
        let has_completed = last.has_succeeded() && !last.was_signalled && !may_be_replaced(world, pod, last);
        ensure!(policy == RestartPolicy::Always || !has_completed, "restarted after it completed");
    }
    Ok(())
}

fn is_broken(world: &World, instance: &Instance) -> bool {
    instance.is_unhealthy
        || !world.network.knows(&instance.sandbox)
        || instance.failed_hooks.contains(&POST_START)
        || world.ready_sandbox(&instance.uid) != Some(&instance.sandbox)
}

fn may_be_replaced(world: &World, pod: &Pod, instance: &Instance) -> bool {
    let restarts_on_resize = spec::container(pod, &instance.name).is_some_and(|it| it.resize_policy.is_some());
    is_broken(world, instance) || (restarts_on_resize && world.resized.contains(&instance.uid))
}

pub fn is_stopped_only_to_resize(world: &World, instance: &Instance) -> bool {
    let stays = world.pods.get(&instance.uid).is_some_and(|pod| pod.metadata.deletion_timestamp.is_none());
    stays && is_regular_container(&instance.name) && !is_broken(world, instance)
}

pub fn check_stop_allowed(world: &World, instance: &Instance, grace_seconds: i64) -> Result<()> {
    ensure!(!world.expects_idle, "an idle kubelet stopped a container");
    let Some(pod) = world.pods.get(&instance.uid) else { return Ok(()) };
    let is_sidecar = instance.name == SIDECAR;
    let is_last =
        is_sidecar && spec::restart_policy(pod) != RestartPolicy::Always && world.running(&instance.uid).count() == 1;
    let is_deleted = world.is_evicting || pod.metadata.deletion_timestamp.is_some();
    ensure!(is_deleted || is_last || may_be_replaced(world, pod, instance), "stopped without a reason");
    let cap = if world.network.knows(&instance.sandbox) { i64::MAX } else { podsync::restore::MAX_GRACE_SECONDS };
    let (whole, pre_stop) = (spec::grace_period(pod).min(cap), hooks(pod, instance).pre_stop);
    let is_right = match instance.deadline {
        _ if is_sidecar => true,
        Some(deadline) => {
            (deadline.duration_since(clock::simulated::true_time()).as_secs()..=whole).contains(&grace_seconds)
        }
        None if pre_stop.is_some() => (2..=whole).contains(&grace_seconds),
        None => grace_seconds == whole,
    };
    ensure!(is_right, "stopped with {grace_seconds} s of grace");
    let has_run = instance.hooks.contains(&PRE_STOP) || instance.failed_hooks.contains(&PRE_STOP);
    ensure!(has_run || pre_stop.is_none_or(|hook| hook.exec.is_none()), "signalled before its preStop hook ended");
    Ok(())
}

/// Removing a container or stopping its sandbox kills it at once.
pub fn check_removal_allowed(instance: &Instance) -> Result<()> {
    ensure!(!instance.is_running(), "{} was killed without a grace period", instance.status.id);
    Ok(())
}

pub fn check_status_update(world: &World, old: &Pod, new: &Pod) -> Result<()> {
    let (uid, mut errors) = (spec::uid(new), api::field::ErrorList::default());
    registry::validation::pod_update::status_update(new, old, &mut errors);
    ensure!(errors.is_empty(), "the API server would reject the status: {errors}");
    ensure!(!has_ended(old) || phase(old) == phase(new), "the phase changed from {} to {}", phase(old), phase(new));
    ensure!(!has_ended(new) || world.running(uid).next().is_none(), "reported as ended while a container runs");
    for instance in world.running(uid).filter(|it| awaits_post_start(new, it)) {
        let id = Some(format!("simulated://{}", instance.status.id));
        let is_started = statuses(new).any(|it| it.container_id == id && (it.ready || it.started == Some(true)));
        ensure!(!is_started, "reported as started before its postStart hook succeeded");
    }
    let mut pairs = statuses(old).zip(statuses(new));
    ensure!(pairs.all(|(old, new)| old.restart_count <= new.restart_count), "a restart count decreased");
    let has_succeeded =
        |main: &Container| started_instances(world, uid, &main.name).last().is_some_and(|it| it.has_succeeded());
    ensure!(phase(new) != "Succeeded" || spec::containers(new).iter().all(has_succeeded), "reported a false success");
    let is_rejected = statuses(new).next().is_none() && world.instances.iter().all(|it| it.uid != uid);
    let is_evictable =
        is_rejected || new.metadata.deletion_timestamp.is_some() || spec::restart_policy(new) == RestartPolicy::Never;
    ensure!(
        phase(new) != "Failed" || is_evictable || world.is_evicting,
        "failed although its containers should restart"
    );
    Ok(())
}

pub fn check_deletion_allowed(world: &World, pod: &Pod) -> Result<()> {
    ensure!(pod.metadata.deletion_timestamp.is_some(), "deleted without a request");
    ensure!(has_ended(pod), "deleted in phase {}", phase(pod));
    check_pod_stopped(world, spec::uid(pod))
}

fn check_pod_stopped(world: &World, uid: &str) -> Result<()> {
    ensure!(world.running(uid).next().is_none() && world.ready_sandbox(uid).is_none(), "the pod still runs");
    Ok(())
}

/// Checks that spec, runtime and status agree once faults have stopped.
pub fn check_converged(world: &mut World) {
    for (uid, pod) in world.pods.clone() {
        world.record_violation(&uid, pod_converged(world, &pod));
    }
    world.record_violation("node", node_converged(world));
}

fn node_converged(world: &World) -> Result<()> {
    ensure!(world.instances.iter().all(|it| it.is_removed || world.pods.contains_key(&it.uid)), "an orphan remains");
    let used: i64 = world.instances.iter().filter(|it| it.is_running()).map(|it| enforced(&it.resources).0).sum();
    ensure!(used <= NODE_MILLI_CPU, "running containers request {used}m CPU");
    Ok(())
}

fn pod_converged(world: &World, pod: &Pod) -> Result<()> {
    ensure!(pod.metadata.deletion_timestamp.is_none(), "the deletion never completed");
    if has_ended(pod) {
        return check_pod_stopped(world, spec::uid(pod));
    }
    ensure!(phase(pod) == "Running", "stuck in phase {}", phase(pod));
    ensure!(world.running(spec::uid(pod)).any(|it| is_regular_container(&it.name)), "Running without a container");
    ensure!(condition(pod, "PodResizeInProgress").is_none(), "a resize never completed");
    if condition(pod, "PodResizePending").is_some() {
        let others = world.pods.values().filter(|other| spec::uid(other) != spec::uid(pod) && !has_ended(other));
        let allocated = others
            .flat_map(|other| statuses(other))
            .filter(|it| it.name != INIT)
            .filter_map(|it| quantity::get(it.allocated_resources.as_ref(), "cpu"));
        let needed = podsync::resources::pod_request_milli(pod, "cpu") + allocated.map(quantity::milli).sum::<i64>();
        ensure!(needed > NODE_MILLI_CPU, "a resize that fits is still pending");
    }
    let mut all = spec::init_and_regular_containers(pod).filter(|it| it.name != INIT);
    all.try_for_each(|it| container_converged(world, pod, it).map_err(|error| anyhow!("{}: {error}", it.name)))
}

fn container_converged(world: &World, pod: &Pod, container: &Container) -> Result<()> {
    let last = started_instances(world, spec::uid(pod), &container.name).pop().context("never started")?;
    let status = statuses(pod).find(|status| status.name == container.name).context("no status")?;
    ensure!(status.container_id == Some(format!("simulated://{}", last.status.id)), "the status has an old ID");
    ensure!(status.restart_count.unsigned_abs() == attempt(last), "the restart count is wrong");
    ensure!(status.ready == last.is_running(), "the readiness is wrong");
    if !last.is_running() {
        let (code, ended) = (last.status.exit_code, status.state.as_ref().and_then(|it| it.terminated.as_ref()));
        ensure!(is_regular_container(&last.name) && !spec::restart_policy(pod).restarts(code), "never restarted");
        ensure!(ended.is_some_and(|ended| ended.exit_code == code), "the exit code is wrong");
        return Ok(());
    }
    ensure!(world.ready_sandbox(&last.uid) == Some(&last.sandbox), "runs in a lost sandbox");
    ensure!(!last.is_unhealthy || container.liveness_probe.is_none(), "survived its liveness probe");
    let (actual, reported) = (enforced(&last.resources), limits(status.resources.as_ref()));
    ensure!(actual == reported, "has limits {actual:?}, but the status says {reported:?}");
    let is_pending = condition(pod, "PodResizePending").is_some();
    ensure!(is_pending || actual == limits(container.resources.as_ref()), "a resize was lost");
    Ok(())
}

/// Checks that nothing remains after all pods have been deleted.
pub fn check_cleaned_up(world: &mut World, of_kubelet: &[String]) {
    let containers = world.instances.iter().filter(|it| !it.is_removed).map(|it| &it.status.id);
    let left = Vec::from_iter(world.pods.keys().chain(world.sandboxes.keys()).chain(containers).chain(of_kubelet));
    let outcome = if left.is_empty() { Ok(()) } else { Err(anyhow!("left after deletion: {left:?}")) };
    world.record_violation("node", outcome);
}
