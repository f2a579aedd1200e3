//! What a client is warned about while its write goes through: pod specs that mean less than they say.

use std::collections::{BTreeMap, BTreeSet};

use api::Path;
use k8s_openapi::api::core::v1::{
    Container, ContainerPort, EnvVar, PersistentVolumeClaimSpec, PodSpec, PodTemplateSpec, Volume,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use crate::validation::{items, names, pod_annotations, repeated, text};

/// Node labels that had other names before.
pub(crate) const OLD_NODE_LABELS: [(&str, &str, &str); 5] = [
    ("beta.kubernetes.io/arch", "v1.14", "kubernetes.io/arch"),
    ("beta.kubernetes.io/os", "v1.14", "kubernetes.io/os"),
    ("failure-domain.beta.kubernetes.io/region", "v1.17", "topology.kubernetes.io/region"),
    ("failure-domain.beta.kubernetes.io/zone", "v1.17", "topology.kubernetes.io/zone"),
    ("beta.kubernetes.io/instance-type", "v1.17", "node.kubernetes.io/instance-type"),
];
const OLD_ANNOTATIONS: [(&str, &str); 2] = [
    (
        "scheduler.alpha.kubernetes.io/critical-pod",
        "non-functional in v1.16+; use the \"priorityClassName\" field instead",
    ),
    ("security.alpha.kubernetes.io/sysctls", "non-functional in v1.11+; use the \"sysctls\" field instead"),
];

/// Whether the object is being made: advice about what cannot be changed is given once.
pub fn is_new(of: &ObjectMeta) -> bool {
    text(&of.resource_version).is_empty()
}

/// `used_in` says where the name ends up.
pub fn host_name(of: &ObjectMeta, used_in: &str) -> Option<String> {
    const ADVICE: &str = "which can result in surprising behavior; a DNS label is recommended";
    let faults = names::dns_label(of.name.as_ref().filter(|_| is_new(of))?).join(" ");
    (!faults.is_empty()).then(|| format!("metadata.name: this is used in {used_in}, {ADVICE}: [{faults}]"))
}

/// Of an object that names pods after itself.
pub fn workload(of: &ObjectMeta, pods: Option<&PodTemplateSpec>, path: &Path) -> Vec<String> {
    host_name(of, "Pod names and hostnames")
        .into_iter()
        .chain(pods.into_iter().flat_map(|t| template(t, path)))
        .collect()
}

pub fn old_node_label(key: &str, path: &Path) -> Option<String> {
    let (_, since, new) = OLD_NODE_LABELS.iter().find(|(old, ..)| *old == key)?;
    Some(format!("{path}: deprecated since {since}; use {new:?} instead"))
}

pub fn address(given: &str, path: &Path) -> Option<String> {
    let canonical = given.parse::<std::net::Ipv6Addr>().ok()?.to_string();
    (canonical != given)
        .then(|| format!("{path}: IPv6 address {given:?} should be in RFC 5952 canonical format ({canonical:?})"))
}

pub fn claim(spec: &PersistentVolumeClaimSpec, path: &Path) -> Option<String> {
    let size = &spec.resources.as_ref()?.requests.as_ref()?.get("storage")?.0;
    fractional(size, &path.child("resources.requests").key("storage"))
}

fn fractional(bytes: &str, path: &Path) -> Option<String> {
    bytes.ends_with('m').then(|| format!("{path}: fractional byte value {bytes:?} is invalid, must be an integer"))
}

pub fn template(t: &PodTemplateSpec, path: &Path) -> Vec<String> {
    let mut found = Vec::new();
    let annotations = t.metadata.as_ref().and_then(|m| m.annotations.as_ref());
    old_annotations(annotations, &path.child("metadata"), &mut found);
    if let Some(spec) = &t.spec {
        found.extend(pod_spec(spec, &path.child("spec")));
    }
    found
}

pub fn old_annotations(
    annotations: Option<&std::collections::BTreeMap<String, String>>,
    metadata: &Path,
    found: &mut Vec<String>,
) {
    for (key, _) in annotations.into_iter().flatten() {
        let at = || metadata.child("annotations").key(key);
        if pod_annotations::is_seccomp(key) {
            found.push(format!("{}: non-functional in v1.27+; use the \"seccompProfile\" field instead", at()));
        } else if key.starts_with(pod_annotations::APP_ARMOR) {
            found.push(format!("{}: deprecated since v1.30; use the \"appArmorProfile\" field instead", at()));
        }
    }
    for (key, advice) in OLD_ANNOTATIONS {
        if annotations.is_some_and(|a| a.contains_key(key)) {
            found.push(format!("{}: {advice}", metadata.child("annotations").key(key)));
        }
    }
}

pub fn pod_spec(spec: &PodSpec, path: &Path) -> Vec<String> {
    let mut found = Vec::new();
    for key in spec.node_selector.iter().flatten().map(|(key, _)| key) {
        found.extend(old_node_label(key, &path.child("nodeSelector").key(key)));
    }
    for (i, reference) in spec.image_pull_secrets.iter().flatten().enumerate() {
        if reference.name.is_empty() {
            let at = path.child("imagePullSecrets").index(i).child("name");
            found.push(format!("{at}: invalid empty name \"\""));
        }
    }
    duplicate_pull_secrets(spec, path, &mut found);
    volumes(spec, path, &mut found);
    for (i, c) in spec.init_containers.iter().flatten().enumerate() {
        container(c, &path.child("initContainers").index(i), &mut found);
    }
    for (i, c) in spec.containers.iter().enumerate() {
        container(c, &path.child("containers").index(i), &mut found);
    }
    ports(spec, path, &mut found);
    preferences(spec, path, &mut found);
    spec.volumes.iter().flatten().for_each(|v| files(v, &mut found));
    addresses(spec, path, &mut found);
    if spec.termination_grace_period_seconds.is_some_and(i64::is_negative) {
        let at = path.child("terminationGracePeriodSeconds");
        found.push(format!("{at}: must be >= 0; negative values are invalid and will be treated as 1"));
    }
    found
}

fn duplicate_pull_secrets(spec: &PodSpec, path: &Path, found: &mut Vec<String>) {
    let mut seen = BTreeSet::new();
    for (i, reference) in spec.image_pull_secrets.iter().flatten().enumerate() {
        if !reference.name.is_empty() && !seen.insert(reference.name.as_str()) {
            let at = path.child("imagePullSecrets").index(i).child("name");
            found.push(format!("{at}: duplicate name \"{}\"", reference.name));
        }
    }
}

fn volumes(spec: &PodSpec, path: &Path, found: &mut Vec<String>) {
    for (i, v) in spec.volumes.iter().flatten().enumerate() {
        let at = path.child("volumes").index(i);
        if let Some(of) = v.ephemeral.as_ref().and_then(|e| e.volume_claim_template.as_ref()) {
            found.extend(claim(&of.spec, &at.child("ephemeral.volumeClaimTemplate.spec")));
        }
        let mut old = |set: bool, field: &str, advice: &str| {
            if set {
                found.push(format!("{}: {advice}", at.child(field)));
            }
        };
        old(v.git_repo.is_some(), "gitRepo", "deprecated in v1.11, and disabled by default in v1.33+");
        old(v.glusterfs.is_some(), "glusterfs", "deprecated in v1.25, non-functional in v1.26+");
        old(v.scale_io.is_some(), "scaleIO", "deprecated in v1.16, non-functional in v1.22+");
        old(v.flocker.is_some(), "flocker", "deprecated in v1.22, non-functional in v1.25+");
        old(v.storageos.is_some(), "storageOS", "deprecated in v1.22, non-functional in v1.25+");
        old(v.quobyte.is_some(), "quobyte", "deprecated in v1.22, non-functional in v1.25+");
        old(v.rbd.is_some(), "rbd", "deprecated in v1.28, non-functional in v1.31+");
        old(v.cephfs.is_some(), "cephfs", "deprecated in v1.28, non-functional in v1.31+");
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
    let mut seen = BTreeMap::new();
    for (i, var) in env.iter().enumerate() {
        let Some(last) = seen.insert(&var.name, var) else { continue };
        let uses_last = text(&var.value).contains(&format!("$({})", var.name));
        if !uses_last || last.value_from.is_some() {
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
            items(&dns.nameservers, &path.child("dnsConfig.nameservers")).filter_map(|(at, ip)| address(ip, &at)),
        );
    }
    let mut seen = BTreeSet::new();
    for (at, alias) in items(&spec.host_aliases, &path.child("hostAliases")) {
        found.extend(address(&alias.ip, &at.child("ip")));
        if !seen.insert(&alias.ip) {
            found.push(format!("{at}.ip: duplicate ip {:?}", alias.ip));
        }
    }
}

/// The same port and protocol twice in one pod: within a container it is dropped by apply, across them it clashes.
fn ports(spec: &PodSpec, path: &Path, found: &mut Vec<String>) {
    let (mut by_number, mut by_name) = (BTreeMap::new(), BTreeMap::new());
    for (i, c) in spec.containers.iter().enumerate() {
        for (at, p) in items(&c.ports, &path.child("containers").index(i).child("ports")) {
            found.extend(lone_host_ip(p, &at));
            let (first, q) = by_number.entry((p.container_port, &p.protocol)).or_insert_with(|| (at.clone(), p));
            if *first != at {
                let how =
                    if q.host_ip == p.host_ip && q.host_port == p.host_port { "duplicate" } else { "overlapping" };
                found.push(format!("{at}: {how} port definition with {first}"));
            }
            let first = by_name.entry(&p.name).or_insert_with(|| at.clone());
            if p.name.is_some() && *first != at {
                let effect = format!("services and probes that select ports by name will use {first}");
                found.push(format!("{at}: duplicate port name {:?} with {first}, {effect}", text(&p.name)));
            }
        }
    }
}

fn lone_host_ip(p: &ContainerPort, path: &Path) -> Option<String> {
    let ip = p.host_ip.as_ref().filter(|_| p.host_port.unwrap_or(0) == 0)?;
    let (name, number, protocol) = (text(&p.name), p.container_port, text(&p.protocol));
    let port = format!("{{Name:{name} HostPort:0 ContainerPort:{number} Protocol:{protocol} HostIP:{ip}}}");
    Some(format!("{path}: hostIP set without hostPort: {port}"))
}

/// A preference for a value that no label can have is never met.
fn preferences(spec: &PodSpec, path: &Path, found: &mut Vec<String>) {
    let Some(nodes) = spec.affinity.as_ref().and_then(|of| of.node_affinity.as_ref()) else { return };
    let path = path.child("affinity.nodeAffinity.preferredDuringSchedulingIgnoredDuringExecution");
    for (path, term) in items(&nodes.preferred_during_scheduling_ignored_during_execution, &path) {
        for (path, r) in items(&term.preference.match_expressions, &path.child("preference.matchExpressions")) {
            for (path, value) in items(&r.values, &path.child("values")) {
                found.extend(names::label_value(value).iter().map(|why| format!("{path}: {value} is invalid, {why}")));
            }
        }
    }
}

fn files(v: &Volume, found: &mut Vec<String>) {
    let secret = v.secret.iter().map(|of| ("Secret", text(&of.secret_name), &of.items));
    for (kind, name, items) in secret.chain(v.config_map.iter().map(|of| ("ConfigMap", of.name.as_str(), &of.items))) {
        if let Some((_, twice)) = repeated(items.iter().flatten().map(|item| &item.path)).next() {
            found.push(format!("volume {:?} ({kind} {name:?}): overlapping paths: {twice:?} with {twice:?}", v.name));
        }
    }
    if v.projected.iter().flat_map(|of| of.sources.iter().flatten()).any(|source| *source == Default::default()) {
        found.push(format!("volume {:?} (Projected) has no sources provided", v.name));
    }
}
