//! Validates init containers, regular containers and ephemeral containers.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{Container, ContainerPort, EphemeralContainer, Lifecycle};

use super::pod_spec::Pod;
use super::{
    Error, ErrorList, Path, absent_or_one_of, env, forbid_set, items, max_items, names, one_of, pod_claims, port,
    probe, push_invalid, required, required_name, resources, security, supported, text, volume_mount,
};

pub(crate) const PULL_POLICIES: [&str; 3] = ["Always", "IfNotPresent", "Never"];
const PROTOCOLS: [&str; 3] = ["SCTP", "TCP", "UDP"];
const RESTART_POLICIES: [&str; 3] = ["Always", "Never", "OnFailure"];
const MAX_RESTART_RULES: usize = 20;
const MAX_EXIT_CODES: usize = 255;

pub fn validate_containers(list: &[Container], pod: &Pod<'_>, path: &Path, errs: &mut ErrorList) {
    if list.is_empty() {
        errs.push(Error::required(path, ""));
        return;
    }
    let mut seen = BTreeSet::new();
    for (i, c) in list.iter().enumerate() {
        let path = path.index(i);
        validate_common_fields(c, pod, &path, errs);
        validate_unique_name(&c.name, &mut seen, &path, errs);
        validate_lifecycle(&c.lifecycle, pod, &path.child("lifecycle"), errs);
        validate_probes(c, pod, &path, errs);
        validate_restart_policy(c, &path, errs);
        if pod.host_network {
            validate_host_network_ports(c, pod.is_pod, &path, errs);
        }
    }
    validate_host_port_conflicts(list, path, errs);
}

/// Only sidecars, the init containers with `restartPolicy: Always`, may have probes and lifecycle hooks.
pub fn init_containers(list: &[Container], main: &[Container], pod: &Pod<'_>, path: &Path, errs: &mut ErrorList) {
    let mut seen: BTreeSet<String> = main.iter().map(|c| c.name.clone()).collect();
    for (i, c) in list.iter().enumerate() {
        let path = path.index(i);
        validate_common_fields(c, pod, &path, errs);
        validate_unique_name(&c.name, &mut seen, &path, errs);
        validate_restart_policy(c, &path, errs);
        if text(&c.restart_policy) == "Always" {
            validate_lifecycle(&c.lifecycle, pod, &path.child("lifecycle"), errs);
            validate_probes(c, pod, &path, errs);
        } else {
            forbid_sidecar_fields(c, &path, errs);
        }
    }
    // Init containers run one at a time, so each is checked on its own. As in upstream, the error therefore always has
    // index 0.
    list.chunks(1).for_each(|one| validate_host_port_conflicts(one, path, errs));
}

fn forbid_sidecar_fields(c: &Container, path: &Path, errs: &mut ErrorList) {
    let set = [
        (c.lifecycle.is_some(), "lifecycle"),
        (c.liveness_probe.is_some(), "livenessProbe"),
        (c.readiness_probe.is_some(), "readinessProbe"),
        (c.startup_probe.is_some(), "startupProbe"),
    ];
    forbid_set(&set, "may not be set for init containers without restartPolicy=Always", path, errs);
    let policies = path.child("resizePolicy");
    for (at, _) in items(&c.resize_policy, &policies).filter(|(_, of)| of.restart_policy == "RestartContainer") {
        let detail = "must not be set to 'RestartContainer' for non-sidecar initContainers";
        errs.push(Error::invalid(&at.child("restartPolicy"), "RestartContainer", detail));
    }
}

/// Ephemeral containers need names distinct from all other containers, and may have no ports, probes, hooks or
/// resources.
pub fn validate_ephemeral_containers(
    list: &[EphemeralContainer],
    others: &[&Container],
    pod: &Pod<'_>,
    path: &Path,
    errs: &mut ErrorList,
) {
    let targets: BTreeSet<&str> = others.iter().map(|c| c.name.as_str()).collect();
    let mut seen: BTreeSet<String> = others.iter().map(|c| c.name.clone()).collect();
    for (i, e) in list.iter().enumerate() {
        let path = path.index(i);
        validate_common_fields(&as_container(e), pod, &path, errs);
        validate_unique_name(&e.name, &mut seen, &path, errs);
        let target = text(&e.target_container_name);
        if !target.is_empty() && !targets.contains(target) {
            errs.push(Error::not_found(&path.child("targetContainerName"), target));
        }
        let mut forbid = |set: bool, field: &str| {
            if set {
                errs.push(Error::forbidden(&path.child(field), "cannot be set for an Ephemeral Container"));
            }
        };
        forbid(e.ports.as_ref().is_some_and(|p| !p.is_empty()), "ports");
        forbid(e.lifecycle.is_some(), "lifecycle");
        forbid(e.liveness_probe.is_some(), "livenessProbe");
        forbid(e.readiness_probe.is_some(), "readinessProbe");
        forbid(e.startup_probe.is_some(), "startupProbe");
        forbid(
            e.resources.as_ref().is_some_and(|r| r.limits.is_some() || r.requests.is_some() || r.claims.is_some()),
            "resources",
        );
        forbid(e.resize_policy.as_ref().is_some_and(|p| !p.is_empty()), "resizePolicy");
        forbid(e.restart_policy.is_some(), "restartPolicy");
        forbid(e.restart_policy_rules.as_ref().is_some_and(|r| !r.is_empty()), "restartPolicyRules");
        for (at, mount) in e.volume_mounts.iter().flatten().enumerate() {
            forbid(!text(&mount.sub_path).is_empty(), &format!("volumeMounts[{at}].subPath"));
            forbid(!text(&mount.sub_path_expr).is_empty(), &format!("volumeMounts[{at}].subPathExpr"));
        }
    }
}

/// Converts an ephemeral container to a Container with the fields that the shared rules validate.
fn as_container(e: &EphemeralContainer) -> Container {
    Container {
        name: e.name.clone(),
        image: e.image.clone(),
        image_pull_policy: e.image_pull_policy.clone(),
        env: e.env.clone(),
        env_from: e.env_from.clone(),
        volume_mounts: e.volume_mounts.clone(),
        volume_devices: e.volume_devices.clone(),
        security_context: e.security_context.clone(),
        termination_message_path: e.termination_message_path.clone(),
        termination_message_policy: e.termination_message_policy.clone(),
        ..Container::default()
    }
}

fn validate_common_fields(c: &Container, pod: &Pod<'_>, path: &Path, errs: &mut ErrorList) {
    required_name(&c.name, names::dns_label, &path.child("name"), errs);
    validate_image(text(&c.image), pod.is_pod, &path.child("image"), errs);
    required(text(&c.termination_message_path), &path.child("terminationMessagePath"), errs);
    let policy = path.child("terminationMessagePolicy");
    one_of(text(&c.termination_message_policy), &["File", "FallbackToLogsOnError"], &policy, errs);
    validate_ports(&c.ports, &path.child("ports"), errs);
    env::env(&c.env, pod, &path.child("env"), errs);
    env::env_from(&c.env_from, &path.child("envFrom"), errs);
    volume_mount::mounts(c, pod, path, errs);
    one_of(text(&c.image_pull_policy), &PULL_POLICIES, &path.child("imagePullPolicy"), errs);
    if let Some(r) = &c.resources {
        let path = path.child("resources");
        resources::requirements(r, &path, errs);
        pod_claims::container_claims(&r.claims, &pod.device_claims, &path.child("claims"), errs);
    }
    validate_resize_policy(c, pod.restart_policy, &path.child("resizePolicy"), errs);
    if let Some(context) = &c.security_context {
        security::container(context, pod.host_users, &path.child("securityContext"), errs);
    }
}

/// Validates an image. A template may have a placeholder, which something else fills in.
fn validate_image(image: &str, is_pod: bool, path: &Path, errs: &mut ErrorList) {
    if image.is_empty() {
        errs.push(Error::required(path, ""));
    } else if is_pod && image.trim() != image {
        errs.push(Error::invalid(path, image, "must not have leading or trailing whitespace"));
    }
}

fn validate_unique_name(name: &str, seen: &mut BTreeSet<String>, path: &Path, errs: &mut ErrorList) {
    if !name.is_empty() && !seen.insert(name.to_owned()) {
        errs.push(Error::duplicate(&path.child("name"), name));
    }
}

fn validate_restart_policy(c: &Container, path: &Path, errs: &mut ErrorList) {
    absent_or_one_of(&c.restart_policy, &RESTART_POLICIES, &path.child("restartPolicy"), errs);
    if c.restart_policy.is_none() && c.restart_policy_rules.as_ref().is_some_and(|r| !r.is_empty()) {
        let detail = "must specify restartPolicy when restart rules are used";
        errs.push(Error::required(&path.child("restartPolicy"), detail));
    }
    if let Some(rules) = c.restart_policy_rules.as_ref().filter(|rules| rules.len() > MAX_RESTART_RULES) {
        errs.push(Error::too_many(&path.child("restartPolicyRules"), rules.len(), MAX_RESTART_RULES));
    }
    for (i, rule) in c.restart_policy_rules.iter().flatten().enumerate() {
        let path = path.child("restartPolicyRules").index(i);
        supported(&rule.action, &["Restart", "RestartAllContainers"], &path.child("action"), errs);
        match &rule.exit_codes {
            Some(codes) => supported(&codes.operator, &["In", "NotIn"], &path.child("exitCodes.operator"), errs),
            None => errs.push(Error::required(&path.child("exitCodes"), "must be specified")),
        }
        let codes = rule.exit_codes.as_ref().and_then(|codes| codes.values.as_ref()).map_or(0, Vec::len);
        max_items(codes, MAX_EXIT_CODES, &path.child("exitCodes.values"), errs);
    }
}

pub(super) fn validate_resize_policy(c: &Container, restart_policy: &str, path: &Path, errs: &mut ErrorList) {
    let mut seen = BTreeSet::new();
    for (at, policy) in items(&c.resize_policy, path) {
        if !seen.insert(&policy.resource_name) {
            errs.push(Error::duplicate(&at, policy.resource_name.as_str()));
        }
        one_of(&policy.resource_name, &["cpu", "memory"], path, errs);
        one_of(&policy.restart_policy, &["NotRequired", "RestartContainer"], path, errs);
        if restart_policy == "Never" && policy.restart_policy == "RestartContainer" {
            let detail = "must be 'NotRequired' when `restartPolicy` is 'Never'";
            errs.push(Error::invalid(path, policy.restart_policy.as_str(), detail));
        }
    }
}

fn validate_lifecycle(hooks: &Option<Lifecycle>, pod: &Pod<'_>, path: &Path, errs: &mut ErrorList) {
    let Some(hooks) = hooks else { return };
    if let Some(hook) = &hooks.post_start {
        probe::hook(hook, pod.grace_seconds, &path.child("postStart"), errs);
    }
    if let Some(hook) = &hooks.pre_stop {
        probe::hook(hook, pod.grace_seconds, &path.child("preStop"), errs);
    }
}

fn validate_probes(c: &Container, pod: &Pod<'_>, path: &Path, errs: &mut ErrorList) {
    let all = [
        (&c.liveness_probe, probe::ProbeKind::Liveness, "livenessProbe"),
        (&c.readiness_probe, probe::ProbeKind::Readiness, "readinessProbe"),
        (&c.startup_probe, probe::ProbeKind::Startup, "startupProbe"),
    ];
    for (p, role, name) in all {
        if let Some(p) = p {
            probe::probe(p, role, pod.grace_seconds, &path.child(name), errs);
        }
    }
}

fn validate_ports(list: &Option<Vec<ContainerPort>>, path: &Path, errs: &mut ErrorList) {
    let mut seen = BTreeSet::new();
    for (path, p) in items(list, path) {
        let name = text(&p.name);
        if !name.is_empty() {
            let messages = names::port_name(name);
            if messages.is_empty() && !seen.insert(name) {
                errs.push(Error::duplicate(&path.child("name"), name));
            }
            push_invalid(messages, name, &path.child("name"), errs);
        }
        if p.container_port == 0 {
            errs.push(Error::required(&path.child("containerPort"), ""));
        } else {
            port(p.container_port, &path.child("containerPort"), errs);
        }
        if let Some(number) = p.host_port.filter(|number| *number != 0) {
            port(number, &path.child("hostPort"), errs);
        }
        one_of(text(&p.protocol), &PROTOCOLS, &path.child("protocol"), errs);
    }
}

/// With `hostNetwork`, each `hostPort` must equal its `containerPort`. A template may omit it.
fn validate_host_network_ports(c: &Container, is_pod: bool, path: &Path, errs: &mut ErrorList) {
    for (path, p) in items(&c.ports, &path.child("ports")) {
        let host_port = p.host_port.unwrap_or(0);
        if host_port != p.container_port && (is_pod || host_port != 0) {
            let detail = "must match `containerPort` when `hostNetwork` is true";
            errs.push(Error::invalid(&path.child("hostPort"), host_port, detail));
        }
    }
}

/// Two ports of one pod cannot take the same port of the host.
fn validate_host_port_conflicts(list: &[Container], path: &Path, errs: &mut ErrorList) {
    let mut taken = BTreeSet::new();
    for (i, c) in list.iter().enumerate() {
        for (path, p) in items(&c.ports, &path.index(i).child("ports")) {
            let host_port = p.host_port.unwrap_or(0);
            if host_port == 0 {
                continue;
            }
            let claim = format!("{}/{}/{host_port}", text(&p.protocol), text(&p.host_ip));
            if !taken.insert(claim.clone()) {
                errs.push(Error::duplicate(&path.child("hostPort"), claim));
            }
        }
    }
}
