//! Converts security contexts for CRI. A container's settings take precedence over its pod's.

use std::path::Path;
use std::sync::LazyLock;

use cri::v1::security_profile::ProfileType;
use cri::v1::{
    Capability, Int64Value, LinuxContainerSecurityContext, LinuxSandboxSecurityContext, NamespaceMode, NamespaceOption,
    SeLinuxOption, SecurityProfile,
};
use k8s_openapi::api::core::v1::{Container, Pod, PodSecurityContext, SELinuxOptions, SeccompProfile};

use crate::images::LocalImage;
use crate::isolation;

const MASKED_PATHS: [&str; 12] = [
    "/proc/asound",
    "/proc/acpi",
    "/proc/interrupts",
    "/proc/kcore",
    "/proc/keys",
    "/proc/latency_stats",
    "/proc/timer_list",
    "/proc/timer_stats",
    "/proc/sched_debug",
    "/proc/scsi",
    "/sys/firmware",
    "/sys/devices/virtual/powercap",
];
const READ_ONLY_PATHS: [&str; 5] = ["/proc/bus", "/proc/fs", "/proc/irq", "/proc/sys", "/proc/sysrq-trigger"];

static ALL_MASKED_PATHS: LazyLock<Vec<String>> = LazyLock::new(|| masked_paths(Path::new("/sys/devices/system/cpu")));

/// Returns the masked paths. They include each CPU's thermal throttle counters, a side channel to other workloads.
fn masked_paths(cpu_dir: &Path) -> Vec<String> {
    let each = std::fs::read_dir(cpu_dir).into_iter().flatten().flatten();
    let counters = each.map(|cpu| cpu.path().join("thermal_throttle")).filter(|path| path.exists());
    MASKED_PATHS.into_iter().map(String::from).chain(counters.map(|path| path.to_string_lossy().into_owned())).collect()
}

fn pod_context(pod: &Pod) -> PodSecurityContext {
    pod.spec.as_ref().and_then(|s| s.security_context.clone()).unwrap_or_default()
}

pub(crate) fn namespaces(pod: &Pod) -> NamespaceOption {
    let spec = pod.spec.as_ref();
    let host = |flag: Option<bool>, otherwise: NamespaceMode| {
        let mode = if flag == Some(true) { NamespaceMode::Node } else { otherwise };
        mode as i32
    };
    let shared = spec.and_then(|s| s.share_process_namespace) == Some(true);
    let pid = if shared { NamespaceMode::Pod } else { NamespaceMode::Container };
    NamespaceOption {
        network: host(spec.and_then(|s| s.host_network), NamespaceMode::Pod),
        ipc: host(spec.and_then(|s| s.host_ipc), NamespaceMode::Pod),
        pid: host(spec.and_then(|s| s.host_pid), pid),
        ..NamespaceOption::default()
    }
}

/// An ephemeral container joins its target's PID namespace, unless the pod's containers already share one.
fn container_namespaces(pod: &Pod, target_id: Option<&str>) -> NamespaceOption {
    let all = namespaces(pod);
    match target_id.filter(|_| all.pid() == NamespaceMode::Container) {
        Some(id) => NamespaceOption { pid: NamespaceMode::Target as i32, target_id: id.to_owned(), ..all },
        None => all,
    }
}

fn seccomp(profile: Option<&SeccompProfile>, root: &Path) -> SecurityProfile {
    let (kind, path) = match profile.map(|p| p.type_.as_str()) {
        Some("RuntimeDefault") => (ProfileType::RuntimeDefault, String::new()),
        Some("Localhost") => {
            let name = profile.and_then(|p| p.localhost_profile.as_deref()).unwrap_or_default();
            (ProfileType::Localhost, root.join("seccomp").join(name).to_string_lossy().into_owned())
        }
        _ => (ProfileType::Unconfined, String::new()),
    };
    SecurityProfile { profile_type: kind as i32, localhost_ref: path }
}

fn selinux(options: Option<SELinuxOptions>) -> Option<SeLinuxOption> {
    let text = Option::unwrap_or_default;
    options.map(|o| SeLinuxOption {
        user: text(o.user),
        role: text(o.role),
        r#type: text(o.type_),
        level: text(o.level),
    })
}

fn cri_id(value: Option<i64>) -> Option<Int64Value> {
    value.map(|value| Int64Value { value })
}

fn supplemental_groups(context: &PodSecurityContext) -> Vec<i64> {
    let extra = context.supplemental_groups.iter().flatten().copied();
    context.fs_group.into_iter().chain(extra).collect()
}

fn groups_policy(pod: &Pod) -> cri::v1::SupplementalGroupsPolicy {
    use cri::v1::SupplementalGroupsPolicy::{Merge, Strict};
    if isolation::has_strict_groups(pod) { Strict } else { Merge }
}

/// Returns the container's AppArmor profile. On a host without AppArmor, the runtime refuses a container that has one.
fn app_armor(container: &Container, all: &PodSecurityContext) -> Option<SecurityProfile> {
    let own = container.security_context.as_ref().and_then(|context| context.app_armor_profile.as_ref());
    let profile = own.or(all.app_armor_profile.as_ref())?;
    let kind = match &*profile.type_ {
        "Localhost" => ProfileType::Localhost,
        "Unconfined" => ProfileType::Unconfined,
        _ => ProfileType::RuntimeDefault,
    };
    Some(SecurityProfile {
        profile_type: kind as i32,
        localhost_ref: profile.localhost_profile.clone().unwrap_or_default(),
    })
}

fn is_privileged(container: &Container) -> bool {
    container.security_context.as_ref().and_then(|c| c.privileged) == Some(true)
}

fn runtime_default() -> SeccompProfile {
    SeccompProfile { type_: "RuntimeDefault".into(), localhost_profile: None }
}

pub(crate) fn sandbox_context(pod: &Pod, root: &Path) -> LinuxSandboxSecurityContext {
    let context = pod_context(pod);
    // Ephemeral containers count too, because the runtime checks the sandbox configuration that is sent with each
    // container, not the original one.
    let ephemeral = podsync::pod::ephemeral_containers(pod);
    let mut all = podsync::pod::init_and_regular_containers(pod).chain(&ephemeral);
    // The pause process needs no more than the runtime's default profile, and the pod's profile may be too strict for
    // it.
    let profile = runtime_default();
    LinuxSandboxSecurityContext {
        namespace_options: Some(namespaces(pod)),
        privileged: all.any(is_privileged),
        supplemental_groups: supplemental_groups(&context),
        supplemental_groups_policy: groups_policy(pod).into(),
        run_as_user: cri_id(context.run_as_user),
        run_as_group: cri_id(context.run_as_group.filter(|_| context.run_as_user.is_some())),
        seccomp: Some(seccomp(Some(&profile), root)),
        selinux_options: selinux(context.se_linux_options),
        ..LinuxSandboxSecurityContext::default()
    }
}

/// Builds a container's security context. `target_id` is the target of an ephemeral container.
pub fn container(
    pod: &Pod,
    container: &Container,
    image: &LocalImage,
    root: &Path,
    seccomp_default: bool,
    target_id: Option<&str>,
) -> LinuxContainerSecurityContext {
    let (own, all) = (container.security_context.clone().unwrap_or_default(), pod_context(pod));
    let user = own.run_as_user.or(all.run_as_user);
    let (uid, username) = match user.or(image.uid).or(image.username.is_empty().then_some(0)) {
        Some(uid) => (cri_id(Some(uid)), String::new()),
        None => (None, image.username.clone()),
    };
    let default = seccomp_default.then(runtime_default);
    let profile = own.seccomp_profile.as_ref().or(all.seccomp_profile.as_ref()).or(default.as_ref());
    let unmasked = own.proc_mount.as_deref() == Some("Unmasked");
    let paths = |list: &[String]| if unmasked { Vec::new() } else { list.to_vec() };
    let caps = own.capabilities.clone().unwrap_or_default();
    LinuxContainerSecurityContext {
        capabilities: Some(Capability {
            add_capabilities: caps.add.unwrap_or_default(),
            drop_capabilities: caps.drop.unwrap_or_default(),
            ..Capability::default()
        }),
        privileged: own.privileged == Some(true),
        namespace_options: Some(container_namespaces(pod, target_id)),
        selinux_options: selinux(own.se_linux_options.or(all.se_linux_options.clone())),
        run_as_user: uid,
        run_as_username: username,
        run_as_group: cri_id(own.run_as_group.or(all.run_as_group)),
        readonly_rootfs: own.read_only_root_filesystem == Some(true),
        supplemental_groups: supplemental_groups(&all),
        supplemental_groups_policy: groups_policy(pod).into(),
        apparmor: app_armor(container, &all),
        no_new_privs: own.allow_privilege_escalation == Some(false),
        masked_paths: paths(ALL_MASKED_PATHS.as_slice()),
        readonly_paths: paths(&READ_ONLY_PATHS.map(String::from)),
        seccomp: Some(seccomp(profile, root)),
        ..LinuxContainerSecurityContext::default()
    }
}

/// Checks `runAsNonRoot` against the container's effective user.
pub fn check_non_root(pod: &Pod, container: &Container, image: &LocalImage) -> Result<(), String> {
    let (own, all) = (container.security_context.clone().unwrap_or_default(), pod_context(pod));
    if own.run_as_non_root.or(all.run_as_non_root) != Some(true) {
        return Ok(());
    }
    let about = format!("(pod: {:?}, container: {})", podsync::pod::full_name(pod), container.name);
    match (own.run_as_user.or(all.run_as_user), image.uid, image.username.as_str()) {
        (Some(0), ..) => Err(format!("container's runAsUser breaks non-root policy {about}")),
        (Some(_), ..) => Ok(()),
        (None, Some(0), _) | (None, None, "") => {
            Err(format!("container has runAsNonRoot and image will run as root {about}"))
        }
        // The runtime truncates the UID to 32 bits, so 4294967296 would run as root.
        (None, Some(uid), _) if !(1..=i64::from(i32::MAX)).contains(&uid) => {
            Err(format!("container has runAsNonRoot and image has an invalid user id ({uid}) {about}"))
        }
        (None, Some(_), _) => Ok(()),
        (None, None, user) => Err(format!(
            "container has runAsNonRoot and image has non-numeric user ({user}), cannot verify user is non-root {about}"
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    #[test]
    fn a_target_is_joined_unless_the_pid_namespace_is_shared() {
        let check = |spec: Value, target: Option<&str>, expected: (NamespaceMode, &str)| {
            let pod: Pod = serde_json::from_value(json!({"spec": spec})).expect("a pod");
            let made = container_namespaces(&pod, target);
            assert_eq!((made.pid(), made.target_id.as_str()), expected, "{spec}");
        };
        check(json!({"containers": []}), None, (NamespaceMode::Container, ""));
        check(json!({"containers": []}), Some("id"), (NamespaceMode::Target, "id"));
        check(json!({"containers": [], "shareProcessNamespace": true}), Some("id"), (NamespaceMode::Pod, ""));
        check(json!({"containers": [], "hostPID": true}), Some("id"), (NamespaceMode::Node, ""));
    }

    #[test]
    fn non_root() {
        let check = |context: Value, uid: Option<i64>, username: &str, expected: Result<(), &str>| {
            let pod: Pod = serde_json::from_value(json!({"metadata": {"name": "p", "namespace": "n", "uid": "u"},
                "spec": {"containers": [{"name": "c", "securityContext": context}]}}))
            .expect("a pod");
            let image = LocalImage { image_ref: String::new(), uid, username: username.into() };
            let result = check_non_root(&pod, &podsync::pod::containers(&pod)[0], &image);
            match expected {
                Ok(()) => assert_eq!(result, Ok(())),
                Err(word) => assert!(result.as_ref().expect_err("refused").contains(word), "{result:?}"),
            }
        };
        check(json!({}), Some(0), "", Ok(()));
        check(
            json!({"runAsNonRoot": true}),
            Some(0),
            "",
            Err("image will run as root (pod: \"p_n(u)\", container: c)"),
        );
        check(json!({"runAsNonRoot": true}), Some(1000), "", Ok(()));
        for uid in [1 << 32, -(1 << 32)] {
            check(json!({"runAsNonRoot": true}), Some(uid), "", Err("invalid user id"));
        }
        check(json!({"runAsNonRoot": true}), None, "nginx", Err("non-numeric user (nginx)"));
        check(json!({"runAsNonRoot": true, "runAsUser": 0}), None, "", Err("breaks non-root policy"));
        check(json!({"runAsNonRoot": true, "runAsUser": 5}), None, "", Ok(()));
    }

    fn sandbox_of(spec: Value) -> LinuxSandboxSecurityContext {
        sandbox_context(&serde_json::from_value(json!({"spec": spec})).expect("a pod"), Path::new("/"))
    }

    #[test]
    fn a_privileged_ephemeral_container_makes_the_sandbox_privileged() {
        let debugger = json!({"name": "d", "securityContext": {"privileged": true}});
        assert!(sandbox_of(json!({"containers": [], "ephemeralContainers": [debugger]})).privileged);
    }

    #[test]
    fn the_pods_seccomp_profile_is_not_the_sandboxs() {
        let context = json!({"seccompProfile": {"type": "Localhost", "localhostProfile": "narrow.json"}});
        let made = sandbox_of(json!({"containers": [], "securityContext": context}));
        assert_eq!(made.seccomp.expect("a profile").profile_type(), ProfileType::RuntimeDefault);
    }

    #[test]
    fn thermal_throttle_counters_are_masked() {
        let dir = tempfile::tempdir().expect("a directory");
        let [hot, other] = ["cpu0/thermal_throttle", "cpufreq"].map(|name| dir.path().join(name));
        std::fs::create_dir_all(&hot).and(std::fs::create_dir(other)).expect("writable");
        assert_eq!(masked_paths(dir.path())[MASKED_PATHS.len()..], [hot.to_str().expect("text")]);
    }
}
