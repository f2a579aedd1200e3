//! Warnings for accepted writes, mostly about fields of pod specs that are deprecated or have no effect.

mod placement;
mod volume;

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv6Addr;

use api::Path;
use k8s_openapi::api::core::v1::{Container, ContainerPort, EnvVar, PodSpec, PodTemplateSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use crate::validation::{items, names, pod_annotations, text};
pub(crate) use placement::OLD_NODE_LABELS;
pub use placement::{node_terms, old_node_key, old_node_label};
pub(crate) use volume::removed_drivers;
pub use volume::{claim, superseded};

/// The most warnings about pairs of items, whose number can grow quadratically.
const MAX_PAIR_WARNINGS: usize = 16;
/// Port warnings stop at this number, which is already more than a response can carry.
const MAX_PORT_WARNINGS: usize = 256;
const DEPRECATED_ANNOTATIONS: [(&str, &str); 2] = [
    (
        "scheduler.alpha.kubernetes.io/critical-pod",
        "non-functional in v1.16+; use the \"priorityClassName\" field instead",
    ),
    ("security.alpha.kubernetes.io/sysctls", "non-functional in v1.11+; use the \"sysctls\" field instead"),
];

/// Returns whether the object is being created. Warnings about immutable fields are given only then.
pub fn is_new(of: &ObjectMeta) -> bool {
    text(&of.resource_version).is_empty()
}

/// Warns about a name that is not a DNS label. `used_in` says where the name is used.
pub fn dns_label_warning(of: &ObjectMeta, used_in: &str) -> Option<String> {
    const ADVICE: &str = "which can result in surprising behavior; a DNS label is recommended";
    let problems = names::dns_label(of.name.as_ref().filter(|_| is_new(of))?).join(" ");
    (!problems.is_empty()).then(|| format!("metadata.name: this is used in {used_in}, {ADVICE}: [{problems}]"))
}

/// Returns the warnings for a workload that names its pods after itself.
pub fn workload(of: &ObjectMeta, pods: Option<&PodTemplateSpec>, path: &Path) -> Vec<String> {
    dns_label_warning(of, "Pod names and hostnames")
        .into_iter()
        .chain(pods.into_iter().flat_map(|t| template(t, path)))
        .collect()
}

pub fn ip_warning(given: &str, path: &Path) -> Option<String> {
    let canonical = given.parse::<Ipv6Addr>().ok()?.to_string();
    (canonical != given)
        .then(|| format!("{path}: IPv6 address {given:?} should be in RFC 5952 canonical format ({canonical:?})"))
}

pub fn range(given: &str, path: &Path) -> Option<String> {
    let (network, bits) = given.split_once('/')?;
    let canonical = format!("{}/{bits}", network.parse::<Ipv6Addr>().ok()?);
    (canonical != given)
        .then(|| format!("{path}: IPv6 CIDR value {given:?} should be in RFC 5952 canonical format ({canonical:?})"))
}

/// Returns the warnings for the addresses in the status of a Service or an Ingress.
pub(crate) fn load_balancer_status<'a>(addresses: impl Iterator<Item = &'a Option<String>>) -> Vec<String> {
    let path = Path::new("status.loadBalancer.ingress");
    addresses.enumerate().filter_map(|(at, ip)| ip_warning(text(ip), &path.index(at))).collect()
}

fn fractional(bytes: &str, path: &Path) -> Option<String> {
    bytes.ends_with('m').then(|| format!("{path}: fractional byte value {bytes:?} is invalid, must be an integer"))
}

pub fn template(t: &PodTemplateSpec, path: &Path) -> Vec<String> {
    let Some(spec) = &t.spec else { return Vec::new() };
    let mut found = pod_spec(spec, &path.child("spec"));
    t.metadata.iter().for_each(|of| old_annotations(of, spec, false, &path.child("metadata"), &mut found));
    found
}

/// Warns about deprecated annotations whose replacement field is not set. In a pod, defaulting has already copied the
/// AppArmor annotations to the containers' fields.
pub(crate) fn old_annotations(of: &ObjectMeta, spec: &PodSpec, is_pod: bool, path: &Path, found: &mut Vec<String>) {
    const SECCOMP_WARNING: &str = "non-functional in v1.27+; use the \"seccompProfile\" field instead";
    const APP_ARMOR_WARNING: &str = "deprecated since v1.30; use the \"appArmorProfile\" field instead";
    let Some(annotations) = &of.annotations else { return };
    let mut warn_if_set = |prefix: &str, name: &str, advice: &str| {
        let key = [prefix, name].concat();
        found.extend(annotations.get(&key).map(|_| format!("{}: {advice}", path.child("annotations").key(&key))));
    };
    DEPRECATED_ANNOTATIONS.iter().for_each(|(key, advice)| warn_if_set(key, "", advice));
    let of_pod = spec.security_context.as_ref();
    if of_pod.is_none_or(|of| of.seccomp_profile.is_none()) {
        warn_if_set(pod_annotations::POD_SECCOMP, "", SECCOMP_WARNING);
    }
    let pod_profile = of_pod.and_then(|of| of.app_armor_profile.as_ref());
    for c in spec.init_containers.iter().flatten().chain(&spec.containers) {
        let context = c.security_context.as_ref();
        if context.is_none_or(|of| of.seccomp_profile.is_none()) {
            warn_if_set(pod_annotations::CONTAINER_SECCOMP, &c.name, SECCOMP_WARNING);
        }
        let own = context.and_then(|of| of.app_armor_profile.as_ref());
        // A field that was copied from the annotation looks like one that the client set. So, unlike upstream, a pod
        // can get the warning although the client set a matching field.
        if own.or(pod_profile).is_none() || is_pod && own.is_some() && own != pod_profile {
            warn_if_set(crate::defaults::pod_spec::APP_ARMOR, &c.name, APP_ARMOR_WARNING);
        }
    }
}

pub fn pod_spec(spec: &PodSpec, path: &Path) -> Vec<String> {
    let mut found = Vec::new();
    placement::pod_spec(spec, path, &mut found);
    pull_secrets(spec, path, &mut found);
    volume::pod_spec(spec, path, &mut found);
    for (i, c) in spec.init_containers.iter().flatten().enumerate() {
        container(c, &path.child("initContainers").index(i), &mut found);
    }
    for (i, c) in spec.containers.iter().enumerate() {
        container(c, &path.child("containers").index(i), &mut found);
    }
    ports(spec, path, &mut found);
    addresses(spec, path, &mut found);
    if spec.termination_grace_period_seconds.is_some_and(i64::is_negative) {
        let at = path.child("terminationGracePeriodSeconds");
        found.push(format!("{at}: must be >= 0; negative values are invalid and will be treated as 1"));
    }
    found
}

fn pull_secrets(spec: &PodSpec, path: &Path, found: &mut Vec<String>) {
    let mut seen = BTreeSet::new();
    for (at, reference) in items(&spec.image_pull_secrets, &path.child("imagePullSecrets")) {
        if !seen.insert(&reference.name) {
            found.push(format!("{at}.name: duplicate name {:?}", reference.name));
        }
        // Unlike upstream, an entry without a name (`imagePullSecrets: [{}]`) is kept in the pod.
        if reference.name.is_empty() {
            found.push(format!("{at}.name: invalid empty name \"\""));
        }
    }
}

fn container(c: &Container, path: &Path, found: &mut Vec<String>) {
    if let Some(resources) = &c.resources {
        for (list, name) in [(&resources.limits, "limits"), (&resources.requests, "requests")] {
            for (resource, quantity) in list.iter().flatten() {
                if matches!(resource.as_str(), "memory" | "ephemeral-storage") {
                    found.extend(fractional(&quantity.0, &path.child("resources").child(name).key(resource)));
                }
            }
        }
    }
    duplicate_env(c.env.as_deref().unwrap_or_default(), &path.child("env"), found);
}

/// Two entries of one name are legal, but client-side and server-side apply merge by name.
fn duplicate_env(env: &[EnvVar], path: &Path, found: &mut Vec<String>) {
    let mut seen = BTreeSet::new();
    for (i, var) in env.iter().enumerate().filter(|(_, var)| !seen.insert(&var.name)) {
        let (value, earlier) = (text(&var.value), format!("$({})", var.name));
        if value == earlier || !value.contains(&earlier) {
            let at = path.index(i);
            found.push(format!(
                "{at}: hides previous definition of \"{}\", which may be dropped when using apply",
                var.name
            ));
        }
    }
}

fn addresses(spec: &PodSpec, path: &Path, found: &mut Vec<String>) {
    if let Some(dns) = &spec.dns_config {
        found.extend(
            items(&dns.nameservers, &path.child("dnsConfig.nameservers")).filter_map(|(at, ip)| ip_warning(ip, &at)),
        );
    }
    let mut seen = BTreeSet::new();
    for (at, alias) in items(&spec.host_aliases, &path.child("hostAliases")) {
        found.extend(ip_warning(&alias.ip, &at.child("ip")));
        if !seen.insert(&alias.ip) {
            found.push(format!("{at}.ip: duplicate ip {:?}", alias.ip));
        }
    }
}

/// Warns about a repeated port and protocol. Within a container, apply drops one. Across containers, they conflict.
fn ports(spec: &PodSpec, path: &Path, found: &mut Vec<String>) {
    let (mut by_number, mut by_name) = (BTreeMap::new(), BTreeMap::new());
    let init = spec.init_containers.iter().flatten().enumerate().map(|one| ("initContainers", one));
    for (list, (i, c)) in init.chain(spec.containers.iter().enumerate().map(|one| ("containers", one))) {
        for (at, p) in items(&c.ports, &path.child(list).index(i).child("ports")) {
            found.extend(host_ip_without_port(p, &at));
            let earlier: &mut Vec<(Path, &ContainerPort)> =
                by_number.entry((p.container_port, &p.protocol)).or_default();
            let conflicts = earlier
                .iter()
                .filter_map(|(other, q)| Some(format!("{at}: {} port definition with {other}", port_conflict(p, q)?)));
            found.extend(conflicts.take(MAX_PORT_WARNINGS.saturating_sub(found.len())));
            earlier.extend((earlier.len() < MAX_PAIR_WARNINGS).then(|| (at.clone(), p)));
            let first = by_name.entry(&p.name).or_insert_with(|| at.clone());
            if p.name.is_some() && *first != at {
                let effect = format!("services and probes that select ports by name will use {first}");
                found.push(format!("{at}: duplicate port name {:?} with {first}, {effect}", text(&p.name)));
            }
        }
    }
}

fn port_conflict(one: &ContainerPort, other: &ContainerPort) -> Option<&'static str> {
    let ([port, other_port], [ip, other_ip]) =
        ([one, other].map(|p| p.host_port.unwrap_or(0)), [one, other].map(|p| text(&p.host_ip)));
    if (port, ip) == (other_port, other_ip) {
        Some("duplicate")
    } else if port == 0 || other_port == 0 {
        Some("overlapping")
    } else {
        (port == other_port && ip.is_empty() != other_ip.is_empty()).then_some("dangerously ambiguous")
    }
}

fn host_ip_without_port(p: &ContainerPort, path: &Path) -> Option<String> {
    let ip = p.host_ip.as_ref().filter(|_| p.host_port.unwrap_or(0) == 0)?;
    let (name, number, protocol) = (text(&p.name), p.container_port, text(&p.protocol));
    let port = format!("{{Name:{name} HostPort:0 ContainerPort:{number} Protocol:{protocol} HostIP:{ip}}}");
    Some(format!("{path}: hostIP set without hostPort: {port}"))
}
