//! Draws pods and faults from the seed.

use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use rand::RngExt as _;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom as _, IteratorRandom as _};
use serde_json::{Value, json};

use super::invariants::has_ended;
use super::world::{GRACE_SECONDS, INIT, NODE_MILLI_CPU, POST_START, PRE_STOP, SIDECAR, World};
use crate::clock;

macro_rules! faults {
    ($($name:ident),+ $(,)?) => {
        /// A fault or a rare consequence of one. Each is recorded when it takes effect, and must occur in a default run.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Fault { $($name),+ }

        impl Fault {
            pub const ALL: &[Fault] = &[$(Fault::$name),+];
        }
    };
}

faults! {
    Crash, Completion, FailedProbe, IgnoredSignal, LostSandbox,
    FailedCall, LostReply, LostEvent, FailedApiRequest,
    RestartDuringStart, RestartDuringStop, RestartDuringResize,
    InPlaceResize, RestartingResize, FailedResize, DeferredResize, InfeasibleResize,
    RestartDuringHook, FailedHook, Reboot, ClockStep,
    Deletion, ForcedDeletion,
}

fn pick<T: Copy>(choices: &[T], rng: &mut StdRng) -> T {
    *choices.choose(rng).expect("not empty")
}

/// Returns the time until the next fault. Half are short enough to interrupt the reaction to the last fault.
pub fn random_pause(rng: &mut StdRng) -> Duration {
    let limit = pick(&[300, 8000], rng);
    Duration::from_millis(rng.random_range(1..limit))
}

fn resources(milli_cpu: i64, mebibytes: i64) -> Value {
    let amounts = json!({"cpu": format!("{milli_cpu}m"), "memory": format!("{mebibytes}Mi")});
    json!({"requests": amounts, "limits": amounts})
}

fn container(name: &str, policy: &str, rng: &mut StdRng) -> Value {
    let mut spec = json!({"name": name, "image": "app:1", "resources": resources(100, 64)});
    if name == SIDECAR {
        spec["restartPolicy"] = "Always".into();
    }
    if name != INIT && rng.random_bool(0.4) {
        spec["livenessProbe"] = json!({"exec": {"command": ["probe"]}, "periodSeconds": 10, "failureThreshold": 1});
    }
    if name != INIT && policy != "Never" && rng.random_bool(0.3) {
        spec["resizePolicy"] = json!([{"resourceName": "memory", "restartPolicy": "RestartContainer"}]);
    }
    for name in [POST_START, PRE_STOP].into_iter().filter(|_| name != INIT && rng.random_bool(0.3)) {
        spec["lifecycle"][name] = hook(name);
    }
    spec
}

pub fn hook(name: &str) -> Value {
    json!({"exec": {"command": [name]}})
}

/// Ends all processes and sandboxes while the kubelet is down.
pub fn reboot(world: &mut World) {
    world.record(Fault::Reboot, "");
    (0..world.instances.len()).for_each(|index| world.exit(index, 255));
    Vec::from_iter(world.sandboxes.keys().cloned()).iter().for_each(|id| world.stop_sandbox(id));
}

/// Sets the node's clock to the true time, or to an hour or a year before or after it.
pub fn step_clock(world: &mut World, rng: &mut StdRng) {
    let hours = pick(&[0, 1, -1, 365 * 24, -365 * 24], rng);
    world.record(Fault::ClockStep, &format!("{hours} h"));
    clock::simulated::ERROR.set(jiff::SignedDuration::from_hours(hours));
}

pub fn create_pod(world: &mut World, rng: &mut StdRng) {
    let (uid, policy) = (format!("pod{}", world.next_serial()), pick(&["Always", "Always", "OnFailure", "Never"], rng));
    let names: [&[&str]; 2] = [
        pick::<&[&str]>(&[&[], &[], &[INIT], &[SIDECAR], &[INIT, SIDECAR]], rng),
        pick::<&[&str]>(&[&["a"], &["a", "b"]], rng),
    ];
    world.log(&format!("* create {uid} {policy} {names:?}"));
    let [init, main] = names.map(|names| Vec::from_iter(names.iter().map(|name| container(name, policy, rng))));
    let pod = json!({
        "metadata": {"name": uid, "namespace": "ns", "uid": uid, "generation": 1},
        "spec": {
            "restartPolicy": policy, "terminationGracePeriodSeconds": GRACE_SECONDS,
            "initContainers": init, "containers": main,
        },
        "status": {"phase": "Pending", "qosClass": "Guaranteed"},
    });
    let mut pod = serde_json::from_value(pod).expect("a pod");
    podsync::pod::prepare_from_api(&mut pod);
    world.store_pod(pod);
}

/// Injects one fault, or replaces a pod that has ended.
pub fn inject(world: &mut World, rng: &mut StdRng) {
    let active = Vec::from_iter(world.pods.iter().filter(|(_, pod)| !has_ended(pod)).map(|(uid, _)| uid.clone()));
    let Some(uid) = active.choose(rng).filter(|_| active.len() > 1) else { return create_pod(world, rng) };
    let running = (0..world.instances.len()).filter(|index| world.instances[*index].is_running()).choose(rng);
    let until = clock::simulated::true_time() + Duration::from_secs(rng.random_range(2..15));
    // Often make calls fail right after a fault, because the kubelet's reaction to it is where that matters most.
    if rng.random_bool(0.3) {
        world.cri_flaky_until = until;
    }
    match (rng.random_range(0..26), running) {
        (0..7, Some(index)) => {
            let (fault, code) = pick(&[(Fault::Crash, 1), (Fault::Crash, 137), (Fault::Completion, 0)], rng);
            world.record(fault, "");
            world.exit(index, code);
        }
        (7..9, Some(index)) => world.instances[index].is_unhealthy = true,
        (9..12, _) => {
            if let Some(id) = world.ready_sandbox(uid).cloned() {
                world.record(Fault::LostSandbox, &id);
                world.stop_sandbox(&id);
            }
        }

        (12..14, _) => world.api_down_until = until,
        (14, _) => {
            world.record(Fault::Deletion, uid);
            delete(world, uid);
        }
        (15, _) => {
            world.record(Fault::ForcedDeletion, uid);
            delete(world, uid);
            world.remove_pod(uid);
        }
        _ => resize(world, uid, rng),
    }
}

pub fn resize(world: &mut World, uid: &str, rng: &mut StdRng) {
    let mut pod = Pod::clone(&world.pods[uid]);
    let spec = pod.spec.as_mut().expect("a spec");
    let all = spec.containers.iter_mut().chain(spec.init_containers.iter_mut().flatten());
    let container = all.filter(|container| container.name != INIT).choose(rng).expect("a container");
    let (cpu, memory) = (pick(&[100, 200, 300, 400, 800, 1100, NODE_MILLI_CPU + 100], rng), pick(&[64, 128], rng));
    container.resources = serde_json::from_value(resources(cpu, memory)).expect("resources");
    world.log(&format!("* resize {uid}/{} to {cpu}m {memory}Mi", container.name));
    *pod.metadata.generation.get_or_insert_default() += 1;
    world.resized.insert(uid.to_owned());
    world.store_pod(pod);
}

/// Requests a graceful deletion.
pub fn delete(world: &mut World, uid: &str) {
    let mut pod = Pod::clone(&world.pods[uid]);
    pod.metadata.deletion_timestamp.get_or_insert(Time(clock::simulated::true_time()));
    pod.metadata.deletion_grace_period_seconds = Some(podsync::pod::grace_period(&pod));
    world.store_pod(pod);
}
