//! Translates a kind config, and names each setting that cannot be honored. Does no IO.
//!
//! The Nth entry of `nodes` becomes `node-N`. Its role sets only a label and a taint: the control plane runs on the host.

mod containerd;
mod kubeadm_patches;
mod schema;
#[cfg(test)]
mod tests;
mod translation;

use std::net::IpAddr;
use std::path::Path;

use anyhow::{Context as _, bail, ensure};
use features::Version;
use ipnet::IpNet;

use self::schema::{Cluster, Networking, Node, PortMapping, Role};
use self::translation::{CheckFlag, Translation};
use super::node_settings::NodeOverrides;
use super::{BuiltIn, File, Mount, Port, Protocol};
use crate::topology::{MAX_NODES, SERVICE_CIDR};

pub const API_VERSION: &str = "kind.x-k8s.io/v1alpha4";
const CONTROL_PLANE_LABEL: &str = "node-role.kubernetes.io/control-plane";
const JSON_PATCH_WARNING: &str = "JSON patches are not supported; use a merge patch";

/// Translates a config. As in kind, host paths are relative to `working_dir`.
pub fn translate(mut cluster: Cluster, working_dir: &Path, check_flag: CheckFlag) -> anyhow::Result<File> {
    ensure!(cluster.api_version == API_VERSION, "the apiVersion of a kind config must be {API_VERSION}");
    ensure!(cluster.kind == "Cluster", "kind must be Cluster");
    ensure!(cluster.nodes.len() <= usize::from(MAX_NODES), "a cluster can have at most {MAX_NODES} nodes");
    if cluster.nodes.is_empty() {
        cluster.nodes.push(Node::default());
    }
    let first = cluster.nodes.iter().position(|node| node.role == Role::ControlPlane);
    let first = first.context("nodes must include one with the role control-plane")?;
    let mut out = Translation::new(check_flag);
    for mount in &cluster.nodes[first].extra_mounts {
        out.control_plane_mounts.push((mount.container_path.clone().into(), working_dir.join(&mount.host_path)));
    }
    out.file.name = cluster.name.take().filter(|name| !name.is_empty());
    out.file.config.nodes = Some(cluster.nodes.len().try_into()?);
    translate_networking(&mut out, cluster.networking.take().unwrap_or_default())?;
    for (name, value) in &cluster.feature_gates {
        out.add_feature_gate(&format!("featureGates.{name}"), &translation::GATED, &format!("{name}={value}"));
    }
    for (name, value) in &cluster.runtime_config {
        out.runtime_config(&format!("runtimeConfig.{name}"), &format!("{name}={value}"));
    }
    for index in 0..cluster.nodes.len() {
        node(&mut out, &cluster, index, index == first, working_dir)?;
    }
    for (index, patch) in cluster.containerd_config_patches.iter().enumerate() {
        containerd::translate_patch(&mut out, &format!("containerdConfigPatches[{index}]"), patch)?;
    }
    out.ignore_if(!cluster.kubeadm_json_patches.is_empty(), "kubeadmConfigPatchesJSON6902", JSON_PATCH_WARNING);
    out.ignore_if(!cluster.containerd_json_patches.is_empty(), "containerdConfigPatchesJSON6902", JSON_PATCH_WARNING);
    Ok(out.file)
}

fn translate_networking(out: &mut Translation, given: Networking) -> anyhow::Result<()> {
    match given.ip_family.as_deref().unwrap_or_default() {
        "" | "ipv4" => {}
        family @ ("dual" | "ipv6") => {
            out.file.config.dual_stack = Some(true);
            out.ignore_if(family == "ipv6", "networking.ipFamily", "IPv4 is required, so the cluster is dual-stack");
        }
        _ => bail!("networking.ipFamily must be ipv4, ipv6 or dual"),
    }
    for subnet in given.pod_subnet.unwrap_or_default().split_terminator(',') {
        let path = format!("networking.podSubnet {subnet}");
        match subnet.trim().parse().with_context(|| format!("{path} is not a CIDR"))? {
            IpNet::V4(net) if net.prefix_len() == 16 => out.file.config.pod_subnet = Some(net.trunc()),
            _ => out.ignore(&path, "only an IPv4 /16 can be chosen, so a default is used"),
        }
    }
    let is_other = given.service_subnet.is_some_and(|subnet| subnet != SERVICE_CIDR);
    out.ignore_if(is_other, "networking.serviceSubnet", &format!("Services use {SERVICE_CIDR}"));
    let bridge = "the API server listens on port 6443 of the cluster's bridge, as the kubeconfig says";
    out.ignore_if(given.api_server_address.is_some(), "networking.apiServerAddress", bridge);
    out.ignore_if(given.api_server_port > Some(0), "networking.apiServerPort", bridge);
    out.ignore_if(given.dns_search.is_some(), "networking.dnsSearch", "nodes use the host's search domains");
    out.file.config.disable.extend(given.disable_default_cni.then_some(BuiltIn::Podnet));
    out.file.switches.no_proxy = Some(false);
    out.proxy_mode("networking.kubeProxyMode", &given.kube_proxy_mode.unwrap_or_default())
}

fn node(out: &mut Translation, cluster: &Cluster, index: usize, is_first: bool, dir: &Path) -> anyhow::Result<()> {
    let (given, at, name) = (&cluster.nodes[index], format!("nodes[{index}]"), format!("node-{}", index + 1));
    let labels = given.labels.iter().map(|(key, value)| (key.clone(), value.clone().unwrap_or_default())).collect();
    let mut node = NodeOverrides { labels, ..NodeOverrides::default() };
    if given.role == Role::ControlPlane {
        out.ignore_if(!is_first, &format!("{at}.role"), "the cluster has one API server, which runs on the host");
        node.labels.insert(CONTROL_PLANE_LABEL.to_owned(), String::new());
        if cluster.nodes.len() > 1 {
            node.kubelet_args.push(format!("--register-with-taints={CONTROL_PLANE_LABEL}:NoSchedule"));
        }
    }
    let version = given.image.as_deref().and_then(image_version);
    out.file.image_version = out.file.image_version.into_iter().chain(version).min();
    let reason = match version {
        Some(_) => "nodes run Coxswain; the tag only selects the Kubernetes version of a new cluster",
        None => "nodes run Coxswain; choose its Kubernetes version with --kubernetes-version",
    };
    out.ignore_if(given.image.is_some(), &format!("{at}.image"), reason);
    let json_patches = format!("{at}.kubeadmConfigPatchesJSON6902");
    out.ignore_if(!given.kubeadm_json_patches.is_empty(), &json_patches, JSON_PATCH_WARNING);
    for (index, mapping) in given.extra_port_mappings.iter().enumerate() {
        let path = format!("{at}.extraPortMappings[{index}]");
        translate_port(out, &path, mapping, &name).context(path)?;
    }
    for (index, given) in given.extra_mounts.iter().enumerate() {
        node.mounts.extend(mount(out, &format!("{at}.extraMounts[{index}]"), given, dir)?);
    }
    for (index, patch) in cluster.kubeadm_config_patches.iter().enumerate() {
        kubeadm_patches::apply(out, &format!("kubeadmConfigPatches[{index}]"), patch, &mut node, is_first)?;
    }
    for (index, patch) in given.kubeadm_config_patches.iter().enumerate() {
        let path = format!("{at}.kubeadmConfigPatches[{index}]");
        let applies = kubeadm_patches::apply(out, &path, patch, &mut node, is_first)?;
        out.ignore_if(!applies, &path, "kubeadm does not read this kind of configuration on this node");
    }
    out.file.nodes.nodes.insert(name, node);
    Ok(())
}

/// Returns the version in an image name such as `kindest/node:v1.36.1@sha256:...`, if it is supported.
fn image_version(image: &str) -> Option<Version> {
    image.split('@').next()?.rsplit_once(':')?.1.parse().ok()
}

fn translate_port(out: &mut Translation, path: &str, given: &PortMapping, node: &str) -> anyhow::Result<()> {
    ensure!(given.container_port > 0, "containerPort must be 1 to 65535");
    let address = given.listen_address.as_deref().filter(|address| !address.is_empty()).unwrap_or("0.0.0.0");
    let address: IpAddr = address.parse().ok().context("listenAddress must be an IP address")?;
    match given.protocol.as_deref().unwrap_or_default().to_ascii_uppercase().as_str() {
        "SCTP" => out.ignore(path, "only TCP and UDP are forwarded"),
        _ if matches!(given.host_port, -1 | 0) => out.ignore(path, "random host ports are not supported; set hostPort"),
        protocol @ ("" | "TCP" | "UDP") => out.file.config.ports.push(Port {
            host: (address, u16::try_from(given.host_port).ok().context("hostPort must be 1 to 65535")?).into(),
            node: node.to_owned(),
            node_port: given.container_port,
            protocol: if protocol == "UDP" { Protocol::Udp } else { Protocol::Tcp },
        }),
        _ => bail!("protocol must be TCP, UDP or SCTP"),
    }
    Ok(())
}

fn mount(out: &mut Translation, path: &str, given: &schema::Mount, dir: &Path) -> anyhow::Result<Option<Mount>> {
    let (source, target) = (&given.host_path, &given.container_path);
    let is_valid = !source.is_empty() && target.starts_with('/') && !target.contains(':');
    ensure!(is_valid, "{path} needs a hostPath, and an absolute containerPath without a colon");
    out.ignore_if(given.selinux_relabel, &format!("{path}.selinuxRelabel"), "files are not relabeled");
    let propagates = !matches!(given.propagation.as_deref(), None | Some("" | "None"));
    out.ignore_if(propagates, &format!("{path}.propagation"), "mounts do not propagate between the host and nodes");
    let text = format!("{}:{target}:{}", dir.join(source).display(), if given.read_only { "ro" } else { "rw" });
    Ok(text.parse::<Mount>().inspect_err(|reason| out.ignore(path, reason)).ok())
}
