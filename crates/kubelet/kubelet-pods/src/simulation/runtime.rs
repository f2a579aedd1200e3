//! A fake container runtime. Calls take time, and can fail before or after they take effect.

use std::collections::HashMap;
use std::time::Duration;

use cri::events::{Event, EventSource};
use cri::fake::{FakeRuntime, Message};
use cri::v1::*;
use futures::StreamExt as _;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use podsync::labels;
use tokio::time::sleep;
use tonic::{Result, Status};

use super::faults::Fault;
use super::invariants;
use super::network::Plugin;
use super::world::{INIT, Instance, POST_START, PRE_STOP, SharedWorld, World, now_nanos};
use crate::clock;

/// Calls that are slow enough for other faults to interrupt.
const SLOW_CALLS: [&str; 6] = [
    "run_pod_sandbox",
    "stop_pod_sandbox",
    "create_container",
    "start_container",
    "stop_container",
    "update_container_resources",
];

const HOOK_DURATION: Duration = Duration::from_millis(1200);

pub struct Runtime(pub SharedWorld);

impl FakeRuntime for Runtime {
    fn call(&self, name: &'static str, request: Message) -> BoxFuture<'static, Result<Message>> {
        let world = self.0.clone();
        Box::pin(async move {
            if let Some(exec) = request.downcast_ref::<ExecSyncRequest>().cloned()
                && let Some(hook) = [POST_START, PRE_STOP].into_iter().find(|hook| exec.cmd == [*hook])
            {
                return run_hook(&world, &exec.container_id, hook).await.map(boxed);
            }
            if name == "version" {
                return Ok(boxed(cri::v1::VersionResponse { runtime_name: "simulated".into(), ..Default::default() }));
            }
            let _call = InFlight::new(&world, name);
            delay_or_drop(&world, name, Fault::FailedCall).await?;
            let response = match name {
                "stop_container" => boxed(stop_container(&world, downcast_request(request)).await?),
                _ => dispatch(&mut world.lock(), name, request)?,
            };
            delay_or_drop(&world, name, Fault::LostReply).await?;
            Ok(response)
        })
    }

    fn subscribe(&self, source: EventSource) -> Result<BoxStream<'static, Event>> {
        if source == EventSource::Cri {
            return Err(Status::unimplemented("as in containerd 1.6"));
        }
        let (sender, events) = futures::channel::mpsc::unbounded();
        self.0.lock().events = Some(sender);
        Ok(events.boxed())
    }
}

/// Lists a call in [`World::in_flight`] until it returns or is cancelled.
struct InFlight<'a>(&'a SharedWorld, &'static str);

impl<'a> InFlight<'a> {
    fn new(world: &'a SharedWorld, name: &'static str) -> Self {
        world.lock().in_flight.push(name);
        Self(world, name)
    }
}

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        let calls = &mut self.0.lock().in_flight;
        let index = calls.iter().position(|name| *name == self.1).expect("listed");
        calls.remove(index);
    }
}

/// Delays a request or a response, and may lose it while the runtime is flaky.
async fn delay_or_drop(world: &SharedWorld, name: &str, fault: Fault) -> Result<()> {
    let (max_millis, one_in) = if SLOW_CALLS.contains(&name) { (150, 4) } else { (5, 16) };
    let latency = world.lock().latency(name, max_millis);
    sleep(latency).await;
    let mut world = world.lock();
    if clock::simulated::true_time() < world.cri_flaky_until && world.random_below("failure", one_in) == 0 {
        world.record(fault, name);
        world.faults.extend((name == "update_container_resources").then_some(Fault::FailedResize));
        return Err(Status::unavailable("injected failure"));
    }
    Ok(())
}

fn downcast_request<T: 'static>(request: Message) -> T {
    *request.downcast().expect("the request type of the call")
}

fn boxed(response: impl Send + 'static) -> Message {
    Box::new(response)
}

fn dispatch(world: &mut World, name: &str, request: Message) -> Result<Message> {
    Ok(match name {
        "status" => {
            let config = serde_json::json!({"cni": {"confDir": world.network.conf_dir}});
            boxed(StatusResponse { info: [("config".to_owned(), config.to_string())].into(), ..Default::default() })
        }
        "runtime_config" => boxed(RuntimeConfigResponse::default()),
        "container_stats" => boxed(ContainerStatsResponse::default()),
        "reopen_container_log" => boxed(ReopenContainerLogResponse {}),
        "image_status" => boxed(ImageStatusResponse { image: Some(Image::default()), ..Default::default() }),
        "run_pod_sandbox" => boxed(run_sandbox(world, downcast_request(request))?),
        "stop_pod_sandbox" => {
            stop_sandbox(world, &downcast_request::<StopPodSandboxRequest>(request).pod_sandbox_id);
            boxed(StopPodSandboxResponse {})
        }
        "remove_pod_sandbox" => boxed(remove_sandbox(world, downcast_request(request))),
        "list_pod_sandbox" => boxed(list_sandboxes(world, downcast_request(request))),
        "pod_sandbox_status" => boxed(sandbox_status(world, downcast_request(request))?),
        "create_container" => boxed(create_container(world, downcast_request(request))?),
        "start_container" => boxed(start_container(world, downcast_request(request))?),
        "remove_container" => boxed(remove_container(world, downcast_request(request))?),
        "list_containers" => boxed(list_containers(world, downcast_request(request))),
        "container_status" => {
            let index = find_instance(world, &downcast_request::<ContainerStatusRequest>(request).container_id)?;
            boxed(ContainerStatusResponse { status: Some(world.instances[index].status.clone()), ..Default::default() })
        }
        "update_container_resources" => boxed(update_resources(world, downcast_request(request))?),
        "exec_sync" => boxed(probe(world, downcast_request(request))?),
        _ => panic!("the fake runtime does not implement {name}"),
    })
}

fn find_instance(world: &World, id: &str) -> Result<usize> {
    world.instances.iter().position(|it| !it.is_removed && it.status.id == id).ok_or_else(|| Status::not_found(id))
}

fn selects(selector: &HashMap<String, String>, labels: &HashMap<String, String>) -> bool {
    selector.iter().all(|(key, value)| labels.get(key) == Some(value))
}

fn run_sandbox(world: &mut World, request: RunPodSandboxRequest) -> Result<RunPodSandboxResponse> {
    let PodSandboxConfig { metadata, labels, annotations, .. } = request.config.expect("a configuration");
    if world.sandboxes.values().any(|other| other.metadata == metadata) {
        return Err(Status::unknown("the sandbox name is reserved"));
    }
    let uid = &labels[labels::POD_UID];
    let id = format!("{uid}-sandbox-{}", world.next_serial());
    world.log(&format!("run {id}"));
    world.record_violation(&id, invariants::check_sandbox_allowed(world, uid));
    world.network.add(&id);
    if let Some(pod) = world.pods.get(uid).filter(|_| world.network.plugin == Plugin::Calico) {
        let mut pod = k8s_openapi::api::core::v1::Pod::clone(pod);
        pod.metadata.annotations.get_or_insert_default().insert("cni.projectcalico.org/containerID".into(), id.clone());
        world.store_pod(pod);
    }
    let sandbox =
        PodSandbox { id: id.clone(), metadata, labels, annotations, created_at: now_nanos(), ..Default::default() };
    world.sandboxes.insert(id.clone(), sandbox);
    Ok(RunPodSandboxResponse { pod_sandbox_id: id })
}

fn stop_sandbox(world: &mut World, id: &str) {
    world.log(&format!("stop {id}"));
    for index in 0..world.instances.len() {
        if world.instances[index].sandbox == id {
            world.record_violation(id, invariants::check_removal_allowed(&world.instances[index]));
            world.exit(index, 137);
        }
    }
    world.stop_sandbox(id);
    world.network.delete(id);
}

fn remove_sandbox(world: &mut World, request: RemovePodSandboxRequest) -> RemovePodSandboxResponse {
    let id = request.pod_sandbox_id;
    stop_sandbox(world, &id);
    world.log(&format!("remove {id}"));
    world.instances.iter_mut().filter(|it| it.sandbox == id).for_each(|it| it.is_removed = true);
    world.sandboxes.remove(&id);
    RemovePodSandboxResponse {}
}

fn list_sandboxes(world: &World, request: ListPodSandboxRequest) -> ListPodSandboxResponse {
    let selector = request.filter.unwrap_or_default().label_selector;
    ListPodSandboxResponse {
        items: world.sandboxes.values().filter(|it| selects(&selector, &it.labels)).cloned().collect(),
    }
}

fn sandbox_status(world: &World, request: PodSandboxStatusRequest) -> Result<PodSandboxStatusResponse> {
    let found = world.sandboxes.get(&request.pod_sandbox_id).cloned();
    let PodSandbox { id, state, labels, .. } = found.ok_or_else(|| Status::not_found(request.pod_sandbox_id))?;
    let is_known = !(world.network.reports_addresses_late && world.in_flight.contains(&"run_pod_sandbox"));
    let network =
        is_known.then(|| PodSandboxNetworkStatus { ip: world.network.addresses[&id].clone(), ..Default::default() });
    let status = Some(PodSandboxStatus { id, state, labels, network, ..Default::default() });
    Ok(PodSandboxStatusResponse { status, ..Default::default() })
}

fn create_container(world: &mut World, request: CreateContainerRequest) -> Result<CreateContainerResponse> {
    let ContainerConfig { metadata, image, labels, annotations, linux, .. } = request.config.expect("a configuration");
    let [uid, name] = [labels::POD_UID, labels::CONTAINER_NAME].map(|key| labels[key].clone());
    if world.ready_sandbox(&uid) != Some(&request.pod_sandbox_id) {
        return Err(Status::unknown("the sandbox is not running"));
    }
    if world.instances.iter().any(|it| !it.is_removed && it.uid == uid && it.status.metadata == metadata) {
        return Err(Status::unknown("the container name is reserved"));
    }
    let id = format!("{uid}-{name}-{}", world.next_serial());
    let resources = linux.and_then(|linux| linux.resources).expect("resources");
    world.log(&format!("create {id} with {}m", resources.cpu_quota / 100));
    world.record_violation(&id, invariants::check_resources_allowed(world, &resources));
    let status = ContainerStatus {
        id: id.clone(),
        metadata,
        image,
        labels,
        annotations,
        created_at: now_nanos(),
        ..Default::default()
    };
    world.instances.push(Instance {
        uid,
        name,
        sandbox: request.pod_sandbox_id,
        status,
        resources,
        ..Default::default()
    });
    Ok(CreateContainerResponse { container_id: id })
}

fn start_container(world: &mut World, request: StartContainerRequest) -> Result<StartContainerResponse> {
    let (index, id) = (find_instance(world, &request.container_id)?, &request.container_id);
    if world.ready_sandbox(&world.instances[index].uid) != Some(&world.instances[index].sandbox) {
        return Err(Status::unknown("the sandbox is not running"));
    }
    world.log(&format!("start {id}"));
    world.record_violation(id, invariants::check_start_allowed(world, &world.instances[index]));
    let done_at = clock::simulated::true_time() + world.latency("init", 3000);
    let instance = &mut world.instances[index];
    instance.status.set_state(ContainerState::ContainerRunning);
    instance.status.started_at = now_nanos();
    instance.exits_at = (instance.name == INIT).then_some(done_at);
    Ok(StartContainerResponse {})
}

/// As with containerd, a cancelled call has sent the stop signal but does not kill the process.
async fn stop_container(world: &SharedWorld, request: StopContainerRequest) -> Result<StopContainerResponse> {
    let index = send_stop_signal(&mut world.lock(), &request)?;
    let deadline = clock::simulated::true_time() + Duration::from_secs(request.timeout.unsigned_abs());
    while world.lock().instances[index].is_running() && clock::simulated::true_time() < deadline {
        sleep(Duration::from_millis(100)).await;
    }
    world.lock().exit(index, 137);
    Ok(StopContainerResponse {})
}

fn send_stop_signal(world: &mut World, request: &StopContainerRequest) -> Result<usize> {
    let (index, id) = (find_instance(world, &request.container_id)?, &request.container_id);
    let instance = world.instances[index].clone();
    if instance.is_running() {
        world.log(&format!("signal {id} with {} s of grace", request.timeout));
        world.record_violation(id, invariants::check_stop_allowed(world, &instance, request.timeout));
        world.faults.extend(invariants::is_stopped_only_to_resize(world, &instance).then_some(Fault::RestartingResize));
        world.instances[index].was_signalled = true;
        world.instances[index]
            .deadline
            .get_or_insert(clock::simulated::true_time() + Duration::from_secs(request.timeout.unsigned_abs()));
        if world.ignores_signals.unwrap_or(world.random_below(id, 3) == 0) {
            world.record(Fault::IgnoredSignal, id);
        } else {
            world.instances[index].exits_at = Some(clock::simulated::true_time() + world.latency("exit", 1000));
        }
    }
    Ok(index)
}

fn remove_container(world: &mut World, request: RemoveContainerRequest) -> Result<RemoveContainerResponse> {
    let (index, id) = (find_instance(world, &request.container_id)?, &request.container_id);
    world.log(&format!("remove {id}"));
    world.record_violation(id, invariants::check_removal_allowed(&world.instances[index]));
    world.exit(index, 137);
    world.instances[index].is_removed = true;
    Ok(RemoveContainerResponse {})
}

fn list_containers(world: &World, request: ListContainersRequest) -> ListContainersResponse {
    let selector = request.filter.unwrap_or_default().label_selector;
    let listed = world.instances.iter().filter(|it| !it.is_removed && selects(&selector, &it.status.labels));
    let containers = listed.map(|Instance { status, sandbox, .. }| Container {
        id: status.id.clone(),
        pod_sandbox_id: sandbox.clone(),
        state: status.state,
        labels: status.labels.clone(),
        annotations: status.annotations.clone(),
        ..Default::default()
    });
    ListContainersResponse { containers: containers.collect() }
}

fn update_resources(
    world: &mut World,
    request: UpdateContainerResourcesRequest,
) -> Result<UpdateContainerResourcesResponse> {
    let (index, id) = (find_instance(world, &request.container_id)?, &request.container_id);
    let resources = request.linux.expect("resources");
    world.record(Fault::InPlaceResize, &format!("{id} to {}m", resources.cpu_quota / 100));
    world.record_violation(id, invariants::check_resources_allowed(world, &resources));
    world.instances[index].resources = resources;
    Ok(UpdateContainerResourcesResponse {})
}

/// As with containerd, a cancelled call kills the hook's process.
async fn run_hook(world: &SharedWorld, id: &str, hook: &'static str) -> Result<ExecSyncResponse> {
    let _call = InFlight::new(world, "hook");
    let index = find_instance(&world.lock(), id)?;
    let sent = delay_or_drop(world, hook, Fault::FailedHook).await;
    world.lock().log(&format!("{hook} of {id} begins"));
    let is_allowed = invariants::check_hook_allowed(&world.lock().instances[index], hook);
    world.lock().record_violation(id, is_allowed);
    if sent.is_ok() {
        sleep(HOOK_DURATION).await;
    }
    let mut world = world.lock();
    let has_failed = sent.is_err() || (hook == POST_START && world.fails_post_start);
    world.log(&format!("{hook} of {id} ends"));
    let Instance { hooks, failed_hooks, .. } = &mut world.instances[index];
    let results = if has_failed { failed_hooks } else { hooks };
    results.push(hook);
    sent.map(|()| ExecSyncResponse { exit_code: has_failed.into(), ..Default::default() })
}

fn probe(world: &mut World, request: ExecSyncRequest) -> Result<ExecSyncResponse> {
    let is_unhealthy = world.instances[find_instance(world, &request.container_id)?].is_unhealthy;
    if is_unhealthy {
        world.record(Fault::FailedProbe, &request.container_id);
    }
    Ok(ExecSyncResponse { exit_code: is_unhealthy.into(), ..Default::default() })
}
