//! Builds the CRI configuration of a pod sandbox: names, log directory, DNS, ports, cgroup parent and namespaces.

use std::collections::{BTreeMap, HashMap};
use std::path::PathBuf;

use cri::v1::{LinuxPodSandboxConfig, PodSandboxConfig, PodSandboxMetadata, PortMapping, Protocol};
use k8s_openapi::api::core::v1::Pod;
use kubelet_common::dependencies;
use kubelet_common::deps::{HasNode, HasSettings};
use kubelet_common::node_cache::NodeCache;
use kubelet_config::settings::Settings;
use podsync::{labels, pod as spec};

use crate::cgroups::{Cgroups, HasCgroups};
use crate::pod_cidrs::{self, ANNOTATION};
use crate::{dns, hosts, security};

dependencies! {
    /// Dependencies of sandbox configuration.
    pub trait SandboxDeps: HasCgroups + HasNode + HasSettings {}
}

pub fn log_dir(settings: &Settings, pod: &Pod) -> PathBuf {
    let name = format!("{}_{}_{}", spec::namespace(pod), spec::name(pod), spec::uid(pod));
    settings.config.pod_logs_dir.join(name)
}

/// Returns the pod's labels, plus those by which the kubelet identifies its sandboxes and containers.
pub(crate) fn labels(pod: &Pod) -> HashMap<String, String> {
    let mut all: HashMap<String, String> = pod.metadata.labels.clone().unwrap_or_default().into_iter().collect();
    all.insert(labels::POD_NAME.into(), spec::name(pod).into());
    all.insert(labels::POD_NAMESPACE.into(), spec::namespace(pod).into());
    all.insert(labels::POD_UID.into(), spec::uid(pod).into());
    all
}

fn annotations(node: &NodeCache, pod: &Pod) -> HashMap<String, String> {
    let own: BTreeMap<String, String> = pod.metadata.annotations.clone().unwrap_or_default();
    let mut all: HashMap<String, String> = own.into_iter().collect();
    all.entry(labels::CONFIG_SOURCE.into()).or_insert_with(|| "api".into());
    all.insert(ANNOTATION.into(), pod_cidrs::of_node(node));
    all
}

fn ports(pod: &Pod) -> Vec<PortMapping> {
    if spec::host_network(pod) {
        return Vec::new();
    }
    let containers =
        spec::containers(pod).iter().chain(spec::init_containers(pod).iter().filter(|c| spec::is_sidecar(c)));
    let ports = containers.flat_map(|c| c.ports.iter().flatten());
    ports
        .map(|port| PortMapping {
            protocol: match port.protocol.as_deref() {
                Some("UDP") => Protocol::Udp,
                Some("SCTP") => Protocol::Sctp,
                _ => Protocol::Tcp,
            } as i32,
            container_port: port.container_port,
            host_port: port.host_port.unwrap_or(0),
            host_ip: port.host_ip.clone().unwrap_or_default(),
        })
        .collect()
}

fn linux_config(settings: &Settings, cgroups: &Cgroups, pod: &Pod) -> LinuxPodSandboxConfig {
    let context = pod.spec.as_ref().and_then(|s| s.security_context.as_ref());
    let sysctls = context.and_then(|c| c.sysctls.as_deref()).unwrap_or_default();
    LinuxPodSandboxConfig {
        cgroup_parent: cgroups.parent(pod),
        security_context: Some(security::sandbox_context(pod, &settings.root_dir)),
        sysctls: sysctls.iter().map(|s| (podsync::sysctl::to_dotted(&s.name), s.value.clone())).collect(),
        overhead: Some(cgroups.overhead_resources(pod)),
        resources: Some(cgroups.sandbox_resources(pod)),
    }
}

fn hostname(settings: &Settings, pod: &Pod) -> String {
    let (name, domain) = hosts::hostname(pod, &settings.config.cluster_domain);
    let as_fqdn = pod.spec.as_ref().and_then(|s| s.set_hostname_as_fqdn) == Some(true);
    match domain.filter(|_| as_fqdn) {
        _ if spec::host_network(pod) => String::new(),
        Some(domain) => format!("{name}.{domain}"),
        None => name,
    }
}

/// Checks the hostname's length, because the kernel's error would only say "invalid argument".
pub fn check_hostname(settings: &Settings, pod: &Pod) -> Result<(), String> {
    match hostname(settings, pod) {
        name if name.len() > 64 => {
            Err(format!("FQDN {name} is too long (64 characters is the max, {} characters requested)", name.len()))
        }
        _ => Ok(()),
    }
}

/// Returns [`dns::config`] for the host's current resolv.conf.
pub fn dns_config(settings: &Settings, pod: &Pod) -> (cri::v1::DnsConfig, Vec<String>) {
    let settings = &settings.config;
    dns::config(pod, settings, &daemon::text::read_lossy(&settings.resolv_conf).unwrap_or_default())
}

pub fn config(deps: &dyn SandboxDeps, pod: &Pod, attempt: u32) -> PodSandboxConfig {
    PodSandboxConfig {
        metadata: Some(PodSandboxMetadata {
            name: spec::name(pod).into(),
            uid: spec::uid(pod).into(),
            namespace: spec::namespace(pod).into(),
            attempt,
        }),
        hostname: hostname(deps.settings(), pod),
        log_directory: log_dir(deps.settings(), pod).to_string_lossy().into_owned(),
        dns_config: Some(dns_config(deps.settings(), pod).0),
        port_mappings: ports(pod),
        labels: labels(pod),
        annotations: annotations(deps.node(), pod),
        linux: Some(linux_config(deps.settings(), deps.cgroups(), pod)),
    }
}
