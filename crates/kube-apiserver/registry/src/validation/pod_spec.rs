//! The pod spec, for pods and templates alike.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{HostAlias, PodDNSConfig, PodReadinessGate, PodSpec, ResourceRequirements};

use super::{
    Error, ErrorList, Path, affinity, check_name, container, items, json, maybe_name, maybe_one_of, names, one_of,
    pod_claims, pod_os, pod_resources, resources, scheduling, security, selector, text, volume,
};

const RESTART_POLICIES: [&str; 3] = ["Always", "OnFailure", "Never"];
const DNS_POLICIES: [&str; 4] = ["ClusterFirstWithHostNet", "ClusterFirst", "Default", "None"];
const MAX_NAMESERVERS: usize = 3;
const MAX_DNS_SEARCHES: usize = 32;
const MAX_SEARCH_BYTES: usize = 2048;
/// The Linux kernel's limit on the length of a hostname.
const MAX_HOSTNAME_BYTES: usize = 64;

/// The properties of a pod that the validation of its containers needs.
pub struct Pod<'a> {
    pub is_pod: bool,
    pub volumes: BTreeSet<&'a str>,
    /// The emptyDir volumes, which may hold environment files.
    pub empty_dirs: BTreeSet<&'a str>,
    /// The volumes that may serve as block devices.
    pub claims: BTreeSet<&'a str>,
    /// The device claims that its containers may use.
    pub device_claims: BTreeSet<&'a str>,
    pub host_network: bool,
    pub host_users: bool,
    pub restart_policy: &'a str,
    pub grace_seconds: i64,
}

impl<'a> Pod<'a> {
    fn new(spec: &'a PodSpec, volumes: BTreeSet<&'a str>, is_pod: bool) -> Self {
        let named = || spec.volumes.iter().flatten();
        let block =
            |v: &&k8s_openapi::api::core::v1::Volume| v.persistent_volume_claim.is_some() || v.ephemeral.is_some();
        Self {
            is_pod,
            volumes,
            empty_dirs: named().filter(|v| v.empty_dir.is_some()).map(|v| v.name.as_str()).collect(),
            claims: named().filter(block).map(|v| v.name.as_str()).collect(),
            device_claims: spec.resource_claims.iter().flatten().map(|c| c.name.as_str()).collect(),
            host_network: spec.host_network.unwrap_or(false),
            host_users: spec.host_users.unwrap_or(true),
            restart_policy: text(&spec.restart_policy),
            grace_seconds: spec.termination_grace_period_seconds.unwrap_or(30),
        }
    }
}

/// `is_pod` is false for the spec in a template.
pub fn pod_spec(spec: &PodSpec, is_pod: bool, path: &Path, errs: &mut ErrorList) {
    let volumes = volume::volumes(&spec.volumes, is_pod, &path.child("volumes"), errs);
    pod_claims::claims(&spec.resource_claims, &path.child("resourceClaims"), errs);
    containers(spec, &Pod::new(spec, volumes, is_pod), path, errs);
    one_of(text(&spec.restart_policy), &RESTART_POLICIES, &path.child("restartPolicy"), errs);
    dns(spec, path, errs);
    selector::labels(&spec.node_selector, &path.child("nodeSelector"), errs);
    host_namespaces(spec, path, errs);
    if let Some(a) = &spec.affinity {
        affinity::validate_affinity(a, &path.child("affinity"), errs);
    }
    readiness_gates(&spec.readiness_gates, &path.child("readinessGates"), errs);
    scheduling::spread_constraints(&spec.topology_spread_constraints, &path.child("topologySpreadConstraints"), errs);
    scheduling::gates(&spec.scheduling_gates, &path.child("schedulingGates"), errs);
    if let Some(group) = &spec.scheduling_group {
        let path = path.child("schedulingGroup").child("podGroupName");
        super::required_name(text(&group.pod_group_name), super::names::dns_subdomain, &path, errs);
    }
    scheduling::tolerations(&spec.tolerations, &path.child("tolerations"), errs);
    name_fields(spec, path, errs);
    active_deadline(spec, path, errs);
    host_aliases(&spec.host_aliases, &path.child("hostAliases"), errs);
    preemption(spec, path, errs);
    if spec.overhead.is_some() {
        let overhead = ResourceRequirements { limits: spec.overhead.clone(), ..Default::default() };
        resources::requirements(&overhead, &path.child("overhead"), errs);
    }
    pod_resources::pod_resources(spec, &path.child("resources"), errs);
    operating_system(spec, path, errs);
    pod_os::os_specific_fields(spec, path, errs);
}

fn containers(spec: &PodSpec, pod: &Pod<'_>, path: &Path, errs: &mut ErrorList) {
    let init = spec.init_containers.as_deref().unwrap_or_default();
    container::validate_containers(&spec.containers, pod, &path.child("containers"), errs);
    container::init_containers(init, &spec.containers, pod, &path.child("initContainers"), errs);
    let others: Vec<_> = spec.containers.iter().chain(init).collect();
    let ephemeral = spec.ephemeral_containers.as_deref().unwrap_or_default();
    container::validate_ephemeral_containers(ephemeral, &others, pod, &path.child("ephemeralContainers"), errs);
}

fn dns(spec: &PodSpec, path: &Path, errs: &mut ErrorList) {
    let policy = text(&spec.dns_policy);
    one_of(policy, &DNS_POLICIES, &path.child("dnsPolicy"), errs);
    let config_path = path.child("dnsConfig");
    let nameservers = spec.dns_config.as_ref().and_then(|c| c.nameservers.as_ref());
    if policy == "None" {
        if spec.dns_config.is_none() {
            let detail = "must provide `dnsConfig` when `dnsPolicy` is None";
            errs.push(Error::required(&config_path, detail));
            return;
        }
        if nameservers.is_none_or(Vec::is_empty) {
            let detail = "must provide at least one DNS nameserver when `dnsPolicy` is None";
            errs.push(Error::required(&config_path.child("nameservers"), detail));
            return;
        }
    }
    if let Some(config) = &spec.dns_config {
        dns_config(config, &config_path, errs);
    }
}

fn dns_config(config: &PodDNSConfig, path: &Path, errs: &mut ErrorList) {
    let nameservers = config.nameservers.as_deref().unwrap_or_default();
    if nameservers.len() > MAX_NAMESERVERS {
        let detail = format!("must not have more than {MAX_NAMESERVERS} nameservers");
        errs.push(Error::invalid(&path.child("nameservers"), json(&nameservers), &detail));
    }
    for (i, server) in nameservers.iter().enumerate() {
        check_name(server, names::ip, &path.child("nameservers").index(i), errs);
    }
    let searches = config.searches.as_deref().unwrap_or_default();
    let at = path.child("searches");
    if searches.len() > MAX_DNS_SEARCHES {
        let detail = format!("must not have more than {MAX_DNS_SEARCHES} search paths");
        errs.push(Error::invalid(&at, json(&searches), &detail));
    }
    if searches.join(" ").len() > MAX_SEARCH_BYTES {
        let detail =
            format!("must not have more than {MAX_SEARCH_BYTES} characters (including spaces) in the search list");
        errs.push(Error::invalid(&at, json(&searches), &detail));
    }
    for (i, search) in searches.iter().enumerate() {
        let name = search.strip_suffix('.').unwrap_or(search);
        if search != "." {
            check_name(name, names::search_domain, &at.index(i), errs);
        }
    }
    for (path, option) in items(&config.options, &path.child("options")) {
        if text(&option.name).is_empty() {
            errs.push(Error::required(&path, "must not be empty"));
        }
    }
}

fn host_namespaces(spec: &PodSpec, path: &Path, errs: &mut ErrorList) {
    if spec.share_process_namespace == Some(true) && spec.host_pid == Some(true) {
        let detail = "ShareProcessNamespace and HostPID cannot both be enabled";
        errs.push(Error::invalid(&path.child("securityContext").child("shareProcessNamespace"), true, detail));
    }
    if spec.host_users == Some(false) {
        let shared = [(spec.host_network, "hostNetwork"), (spec.host_pid, "HostPID"), (spec.host_ipc, "HostIPC")];
        for (_, name) in shared.into_iter().filter(|(set, _)| *set == Some(true)) {
            errs.push(Error::forbidden(&path.child(name), "when `hostUsers` is false"));
        }
    }
    if let Some(context) = &spec.security_context {
        security::pod(context, spec, &path.child("securityContext"), errs);
    }
}

fn readiness_gates(list: &Option<Vec<PodReadinessGate>>, path: &Path, errs: &mut ErrorList) {
    for (path, gate) in items(list, path) {
        let at = path.child("conditionType");
        check_name(&gate.condition_type, names::qualified_name, &at, errs);
    }
}

fn name_fields(spec: &PodSpec, path: &Path, errs: &mut ErrorList) {
    let subdomains = [
        (&spec.service_account_name, "serviceAccountName"),
        (&spec.node_name, "nodeName"),
        (&spec.priority_class_name, "priorityClassName"),
    ];
    for (value, name) in subdomains {
        maybe_name(text(value), names::dns_subdomain, &path.child(name), errs);
    }
    for (value, name) in [(&spec.hostname, "hostname"), (&spec.subdomain, "subdomain")] {
        maybe_name(text(value), names::dns_label, &path.child(name), errs);
    }
    if let Some(name) = &spec.runtime_class_name {
        check_name(name, names::dns_subdomain, &path.child("runtimeClassName"), errs);
    }
    hostname_override(spec, &path.child("hostnameOverride"), errs);
}

fn hostname_override(spec: &PodSpec, path: &Path, errs: &mut ErrorList) {
    let Some(name) = &spec.hostname_override else { return };
    for (flag, field) in [(spec.set_hostname_as_fqdn, "setHostnameAsFQDN"), (spec.host_network, "hostNetwork")] {
        if flag == Some(true) {
            errs.push(Error::forbidden(path, &format!("may not be specified when {field} is true")));
        }
    }
    if name.len() > MAX_HOSTNAME_BYTES {
        errs.push(Error::too_long(path, MAX_HOSTNAME_BYTES));
    }
    check_name(name, names::dns_subdomain, path, errs);
}

fn active_deadline(spec: &PodSpec, path: &Path, errs: &mut ErrorList) {
    if let Some(seconds) = spec.active_deadline_seconds
        && !(1..=i64::from(i32::MAX)).contains(&seconds)
    {
        let detail = "must be between 1 and 2147483647, inclusive";
        errs.push(Error::invalid(&path.child("activeDeadlineSeconds"), seconds, detail));
    }
}

fn host_aliases(list: &Option<Vec<HostAlias>>, path: &Path, errs: &mut ErrorList) {
    for (path, alias) in items(list, path) {
        check_name(&alias.ip, names::ip, &path.child("ip"), errs);
        for (i, host) in alias.hostnames.iter().flatten().enumerate() {
            check_name(host, names::dns_subdomain, &path.child("hostnames").index(i), errs);
        }
    }
}

fn preemption(spec: &PodSpec, path: &Path, errs: &mut ErrorList) {
    if let Some(policy) = &spec.preemption_policy {
        one_of(policy, &["PreemptLowerPriority", "Never"], &path.child("preemptionPolicy"), errs);
    }
}

fn operating_system(spec: &PodSpec, path: &Path, errs: &mut ErrorList) {
    let Some(os) = &spec.os else { return };
    let at = path.child("os").child("name");
    if os.name.is_empty() {
        errs.push(Error::required(&at, ""));
    } else {
        maybe_one_of(&os.name, &["linux", "windows"], &path.child("os"), errs);
    }
}
