//! Accessors for a pod's metadata and spec.

use k8s_openapi::api::core::v1::{Container, Pod, PodCondition, PodSpec, PodStatus};

/// When an exited container is restarted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RestartPolicy {
    Always,
    OnFailure,
    Never,
}

impl RestartPolicy {
    pub fn from_name(name: &str) -> Self {
        match name {
            "Never" => RestartPolicy::Never,
            "OnFailure" => RestartPolicy::OnFailure,
            _ => RestartPolicy::Always,
        }
    }

    pub fn restarts(self, exit_code: i32) -> bool {
        match self {
            RestartPolicy::Always => true,
            RestartPolicy::OnFailure => exit_code != 0,
            RestartPolicy::Never => false,
        }
    }
}

pub fn name(pod: &Pod) -> &str {
    pod.metadata.name.as_deref().unwrap_or_default()
}

pub fn namespace(pod: &Pod) -> &str {
    pod.metadata.namespace.as_deref().unwrap_or("default")
}

pub fn uid(pod: &Pod) -> &str {
    pod.metadata.uid.as_deref().unwrap_or_default()
}

/// `name_namespace(uid)`: how messages and events name a pod.
pub fn full_name(pod: &Pod) -> String {
    format!("{}_{}({})", name(pod), namespace(pod), uid(pod))
}

fn spec(pod: &Pod) -> Option<&PodSpec> {
    pod.spec.as_ref()
}

pub fn containers(pod: &Pod) -> &[Container] {
    spec(pod).map_or(&[], |s| &s.containers)
}

pub fn init_containers(pod: &Pod) -> &[Container] {
    spec(pod).and_then(|s| s.init_containers.as_deref()).unwrap_or_default()
}

/// Returns the init containers and then the regular ones, which is the order in which they start.
pub fn init_and_regular_containers(pod: &Pod) -> impl DoubleEndedIterator<Item = &Container> {
    init_containers(pod).iter().chain(containers(pod))
}

/// Returns the ephemeral containers, converted to ordinary ones.
pub fn ephemeral_containers(pod: &Pod) -> Vec<Container> {
    let list = spec(pod).and_then(|s| s.ephemeral_containers.as_deref()).unwrap_or_default();
    list.iter().map(ephemeral_as_container).collect()
}

fn ephemeral_as_container(e: &k8s_openapi::api::core::v1::EphemeralContainer) -> Container {
    Container {
        args: e.args.clone(),
        command: e.command.clone(),
        env: e.env.clone(),
        env_from: e.env_from.clone(),
        image: e.image.clone(),
        image_pull_policy: e.image_pull_policy.clone(),
        name: e.name.clone(),
        security_context: e.security_context.clone(),
        stdin: e.stdin,
        stdin_once: e.stdin_once,
        termination_message_path: e.termination_message_path.clone(),
        termination_message_policy: e.termination_message_policy.clone(),
        tty: e.tty,
        volume_devices: e.volume_devices.clone(),
        volume_mounts: e.volume_mounts.clone(),
        working_dir: e.working_dir.clone(),
        ..Container::default()
    }
}

/// Returns the `targetContainerName` of an ephemeral container.
pub fn target_container<'a>(pod: &'a Pod, ephemeral: &str) -> Option<&'a str> {
    let list = spec(pod).and_then(|s| s.ephemeral_containers.as_deref()).unwrap_or_default();
    let found = list.iter().find(|e| e.name == ephemeral);
    found.and_then(|e| e.target_container_name.as_deref()).filter(|name| !name.is_empty())
}

/// Finds an init, regular or ephemeral container by name.
pub fn container(pod: &Pod, name: &str) -> Option<Container> {
    let regular = init_and_regular_containers(pod).find(|c| c.name == name).cloned();
    regular.or_else(|| ephemeral_containers(pod).into_iter().find(|c| c.name == name))
}

/// Returns whether an init container is a sidecar, which keeps running beside the regular containers.
pub fn is_sidecar(init: &Container) -> bool {
    init.restart_policy.as_deref() == Some("Always")
}

/// The position of a sidecar among the init containers, or `None` for any other container.
pub fn sidecar_index(pod: &Pod, name: &str) -> Option<usize> {
    init_containers(pod).iter().position(|init| init.name == name && is_sidecar(init))
}

pub fn restart_policy(pod: &Pod) -> RestartPolicy {
    RestartPolicy::from_name(spec(pod).and_then(|s| s.restart_policy.as_deref()).unwrap_or_default())
}

pub(crate) fn priority(pod: &Pod) -> i32 {
    spec(pod).and_then(|s| s.priority).unwrap_or(0)
}

pub fn conditions(pod: &Pod) -> &[PodCondition] {
    pod.status.as_ref().and_then(|status| status.conditions.as_deref()).unwrap_or_default()
}

/// Returns whether the pod's phase is `Succeeded` or `Failed`.
pub fn is_terminal(pod: &Pod) -> bool {
    pod.status.as_ref().is_some_and(has_terminal_phase)
}

pub fn has_terminal_phase(status: &PodStatus) -> bool {
    matches!(status.phase.as_deref(), Some("Succeeded" | "Failed"))
}

pub fn host_network(pod: &Pod) -> bool {
    spec(pod).and_then(|s| s.host_network).unwrap_or(false)
}

pub fn grace_period(pod: &Pod) -> i64 {
    let deletion_grace = pod.metadata.deletion_grace_period_seconds;
    deletion_grace.or_else(|| spec(pod).and_then(|s| s.termination_grace_period_seconds)).unwrap_or(30)
}

/// Returns whether the pod is a static pod, which comes from a file on this node.
pub fn is_static(pod: &Pod) -> bool {
    let source = pod.metadata.annotations.as_ref().and_then(|a| a.get(crate::labels::CONFIG_SOURCE));
    source.is_some_and(|source| source == "file")
}

/// Prepares a pod from the API server for the cache. Overwrites its source annotation, because any user could otherwise
/// mark a pod as static, which would make it critical.
pub fn prepare_from_api(pod: &mut Pod) {
    pod.metadata.managed_fields = None;
    if !is_mirror(pod) {
        pod.metadata.annotations.get_or_insert_default().insert(crate::labels::CONFIG_SOURCE.into(), "api".into());
    }
}

pub fn is_mirror(pod: &Pod) -> bool {
    pod.metadata.annotations.as_ref().is_some_and(|a| a.contains_key(crate::labels::CONFIG_MIRROR))
}

/// Returns the fields whose change restarts a container: its name and image.
fn identity(container: &Container) -> String {
    serde_json::json!({"image": container.image, "name": container.name}).to_string()
}

/// Returns the 32-bit FNV-1a hash in hexadecimal.
fn hash(text: &str) -> String {
    format!("{:x}", text.bytes().fold(0x811c_9dc5u32, |hash, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193)))
}

/// Hashes the identity's bytes as Go prints them. The result equals upstream's, so that replacing one kubelet with the
/// other restarts no container.
pub fn container_hash(container: &Container) -> String {
    hash(&format!("([]uint8)[{}]", Vec::from_iter(identity(container).bytes().map(|byte| byte.to_string())).join(" ")))
}

/// Returns whether `found` is the container's hash. Also accepts that of earlier releases, which hashed the raw bytes.
pub(crate) fn has_hash(container: &Container, found: &str) -> bool {
    found == container_hash(container) || found == hash(&identity(container))
}

/// Compares container IDs without their scheme, which earlier releases reported as `containerd` for every runtime.
pub(crate) fn is_same_id(one: &Option<String>, other: &Option<String>) -> bool {
    let [one, other] = [one, other].map(|id| id.as_deref()?.rsplit("://").next());
    one == other
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pod_from_the_api_cannot_claim_to_be_static() {
        let mut pod = Pod::default();
        pod.metadata.annotations = Some([(crate::labels::CONFIG_SOURCE.into(), "file".into())].into());
        prepare_from_api(&mut pod);
        assert!(!is_static(&pod));
    }

    #[test]
    fn the_hash_is_upstreams() {
        let container = Container { name: "c".into(), image: Some("busybox:1.36".into()), ..Container::default() };
        assert_eq!(container_hash(&container), "142437a3");
        assert!(has_hash(&container, &hash(r#"{"image":"busybox:1.36","name":"c"}"#)) && !has_hash(&container, "0"));
    }
}
