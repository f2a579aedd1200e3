//! The volumes of the default StorageClass on a kubeadm host.

use std::path::Path;

use anyhow::ensure;
use host_setup::rest::Api;
use host_setup::system;
use host_volumes::{Volume, VolumeHost};
use local_volumes::DEFAULT_PARENT;

use crate::config::Host;
use crate::paths;

/// Describes a kubeadm host. `kubeconfig` replaces the host's own credentials.
pub fn volume_host(host: &Host, kubeconfig: Option<&Path>) -> anyhow::Result<VolumeHost> {
    let arguments = system::arguments("kubelet").unwrap_or_default();
    let root = arguments.iter().rev().find_map(|flag| flag.strip_prefix("--root-dir=")).unwrap_or(paths::KUBELET);
    let nodes = vec![(host.name().to_owned(), root.into())];
    let api = kubeconfig.map_or_else(|| host.api(), Api::from_file)?;
    let may_list = host.is_control_plane || kubeconfig.is_some();
    Ok(VolumeHost { api, nodes, parent: DEFAULT_PARENT.into(), on_host: Box::new(|_, path| path.to_owned()), may_list })
}

/// The `doctor` check for orphaned, missing and stale volumes.
pub fn check(host: &Host) -> anyhow::Result<String> {
    let volumes = volume_host(host, None)?.volumes()?;
    let faults = Vec::from_iter(volumes.iter().filter_map(Volume::describe_problem));
    ensure!(faults.is_empty(), "{}", faults.join("; "));
    Ok(format!("{} on this host, none orphaned or missing", volumes.len()))
}
