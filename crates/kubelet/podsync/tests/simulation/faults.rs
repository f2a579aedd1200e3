//! Generates a pod and its faults from the seed.

use k8s_openapi::api::core::v1::{EphemeralContainer, Pod};
use podsync::{Container, Outcome, Reason};
use rand::RngExt as _;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom as _, IteratorRandom as _};
use serde_json::{Value, json};

use crate::node::Node;

const POLICIES: [&str; 3] = ["Always", "OnFailure", "Never"];
/// The exit code that restart rules match.
const RULED: i32 = 88;

fn one_of<T: Copy>(all: &[T], rng: &mut StdRng) -> T {
    *all.choose(rng).expect("not empty")
}

fn container(name: String, policies: &[&str], rng: &mut StdRng) -> Value {
    let mut spec = json!({"name": name, "image": "i"});
    if rng.random_bool(0.5) {
        spec["restartPolicy"] = one_of(policies, rng).into();
        let action = one_of(&["Restart", "RestartAllContainers"], rng);
        let codes = one_of(&[("In", RULED), ("In", RULED), ("NotIn", 0)], rng);
        let rules = json!([{"action": action, "exitCodes": {"operator": codes.0, "values": [codes.1]}}]);
        spec["restartPolicyRules"] = if rng.random_bool(0.4) { rules } else { Value::Null };
    }
    spec
}

pub fn pod(rng: &mut StdRng) -> Pod {
    let of_init = ["Always", "Always", "OnFailure", "Never"];
    let init = Vec::from_iter((0..rng.random_range(0..4)).map(|n| container(format!("i{n}"), &of_init, rng)));
    let main = Vec::from_iter((0..rng.random_range(1..3)).map(|n| container(format!("m{n}"), &POLICIES, rng)));
    let spec = json!({"restartPolicy": one_of(&POLICIES, rng), "initContainers": init, "containers": main});
    let pod = json!({"metadata": {"name": "p", "namespace": "ns", "uid": "u"}, "spec": spec});
    serde_json::from_value(pod).expect("a pod")
}

pub fn let_init_succeed(node: &mut Node) {
    if let Some(id) = node.running_init() {
        node.exit(&id, 0);
    }
}

pub fn strike(node: &mut Node, rng: &mut StdRng) {
    let running = node.runtime.containers.iter().filter(|one| one.is_running()).choose(rng).cloned();
    match (rng.random_range(0..56), running) {
        (0..20, Some(one)) => node.exit(&one.id, one_of(&[0, 0, 1, RULED], rng)),
        (20..23, Some(one)) if !node.is_plain_init(&one.name) => {
            node.tell(format!("{} fails its probe", one.id));
            node.probes.entry(one.id).or_default().liveness = Some(Outcome::Failure);
        }
        (23..26, _) => change_an_image(node, rng),
        (26..30, _) => lose_sandbox(node),
        (30..35, _) => node.restart_kubelet(),
        (35..38, _) => reboot(node),
        (38, _) => node.delete(),
        (39, _) => node.end(Some(Reason::new("Evicted", "for room"))),
        (40..43, _) => {
            node.is_cut_off ^= true;
            node.tell(format!("the API server is away: {}", node.is_cut_off));
        }
        (43..46, _) => node.obstacle = Some(one_of(&["ErrImagePull", "CreateContainerConfigError"], rng)),
        (46..48, _) => debug(node),
        (48, _) => remove(node, |one| !one.is_running()),
        (49 | 53..56, _) => {
            remove(node, |one| !one.is_running());
            node.restart_kubelet();
        }
        (50..52, Some(one)) => remove(node, |other| other.id == one.id),
        (52, _) => {
            reboot(node);
            remove(node, |_| true);
            node.runtime.sandboxes.clear();
        }
        _ => {}
    }
}

fn change_an_image(node: &mut Node, rng: &mut StdRng) {
    let spec = node.pod.spec.as_mut().expect("a spec");
    let one = spec.containers.iter_mut().chain(spec.init_containers.iter_mut().flatten()).choose(rng).expect("one");
    one.image.get_or_insert_default().push('i');
    let line = format!("{} gets another image", one.name);
    node.tell(line);
}

fn lose_sandbox(node: &mut Node) {
    node.tell("the sandbox is lost".to_owned());
    node.runtime.sandboxes.iter_mut().for_each(|sandbox| sandbox.ready = false);
}

fn reboot(node: &mut Node) {
    lose_sandbox(node);
    for id in Vec::from_iter(node.runtime.containers.iter().map(|one| one.id.clone())) {
        node.exit(&id, 255);
    }
    node.restart_kubelet();
}

fn debug(node: &mut Node) {
    let all = node.pod.spec.as_mut().expect("a spec").ephemeral_containers.get_or_insert_default();
    let name = format!("e{}", all.len());
    all.push(EphemeralContainer { name: name.clone(), image: Some("i".to_owned()), ..Default::default() });
    node.tell(format!("{name} is added"));
}

/// Removes containers from the runtime without telling the kubelet.
fn remove(node: &mut Node, is_meant: impl Fn(&Container) -> bool) {
    for one in Vec::from_iter(node.runtime.containers.iter().filter(|one| is_meant(one)).cloned()) {
        node.exit(&one.id, 137);
        node.tell(format!("{} is removed", one.id));
        let is_kept = node.kept.get(&one.name).is_some_and(|kept| kept.restart_count >= one.restart_count);
        let is_published = serde_json::json!(node.published).to_string().contains(&format!("{}\"", one.id));
        node.has_forgotten |= !is_kept && !is_published;
        node.runtime.containers.retain(|other| other.id != one.id);
    }
}
