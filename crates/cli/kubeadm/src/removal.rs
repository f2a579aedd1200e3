//! Removes a host from the store's members, the API servers and the Nodes. The requests always go to another
//! control-plane node, because this host's store may be the member that is removed.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use anyhow::{Context, ensure};
use host_setup::rest::Api;
use host_setup::system::{in_parallel, retry};
use serde_json::Value;

use crate::cluster_state::{self, ClusterState};
use crate::config::Host;
use crate::members::others;
use crate::store_recovery::quorum;
use crate::{addons, fence, node_addresses, revocation};

/// The time limit for a change of the store's membership.
const TIMEOUT: Duration = Duration::from_secs(30);
/// This is long enough for the store to elect a leader.
const CHECK_TIMEOUT: Duration = Duration::from_secs(10);

/// The API server of a control-plane node that stays in the cluster.
pub struct RemainingServer {
    pub api: Api,
    pub at: SocketAddr,
}

impl RemainingServer {
    pub fn of(host: &Host, name: &str) -> anyhow::Result<Self> {
        let stays = |(other, at): (String, SocketAddr)| {
            host.api_at(at).ok().filter(|api| other != name && api.get("/readyz").is_ok()).map(|api| Self { api, at })
        };
        // A fenced node may not know the host on which its cluster was restored.
        let successor = fence::new_cluster_address().map(|ip| (String::new(), (ip, host.address().port()).into()));
        successor
            .into_iter()
            .chain(ClusterState::cached()?.servers)
            .find_map(stays)
            .context("no API server is ready on the remaining control-plane nodes")
    }

    fn server(&self, name: &str) -> anyhow::Result<Option<SocketAddr>> {
        Ok(retry(TIMEOUT, || ClusterState::fetch(&self.api))?.servers.remove(name))
    }

    fn replace_server(&self, host: &Host, name: &str) -> anyhow::Result<()> {
        if host.cluster.control_plane_endpoint.is_empty() {
            let server = format!("https://{}", host.virtual_endpoint().unwrap_or(self.at));
            retry(TIMEOUT, || self.api.apply(&addons::cluster_info(&server, &ClusterState::fetch(&self.api)?.bundle)))?;
        }
        retry(TIMEOUT, || cluster_state::set_server(&self.api, name, None))
    }
}

/// Removes the host with this name and revokes its certificates, even if its Node was already deleted.
pub fn remove(host: &Host, name: &str) -> anyhow::Result<()> {
    let remaining = RemainingServer::of(host, name)?;
    let was_member = host.has_store() && retry(TIMEOUT, || others(name)?.remove(name))?;
    let was_server = remaining.server(name)?.is_some();
    if was_server {
        remaining.replace_server(host, name)?;
    }
    let has_left = !retry(TIMEOUT, || revocation::cutoffs(&remaining.api))?[name].is_null();
    retry(TIMEOUT, || revocation::begin_revocation(&remaining.api, name))?;
    let was_node = remaining.api.delete(&format!("/api/v1/nodes/{name}"))?;
    revocation::finish_revocation(&remaining.api, host, name)?;
    ensure!(
        was_member || was_server || was_node || has_left,
        "node {name} not found; any certificates for that name are revoked"
    );
    if was_member || was_server {
        eprintln!(
            "warning: {name} holds the cluster's keys, so it keeps administrator access until its disk is erased"
        );
    }
    Ok(())
}

/// Checks that [`leave`] can succeed, before `reset` stops anything. Returns false if the cluster is down because the
/// other control-plane nodes are off, so that there is nothing to leave.
pub fn can_leave(host: &Host) -> anyhow::Result<bool> {
    let others = || {
        let others = ClusterState::cached()?.servers.into_iter().filter(|(name, _)| name != host.name());
        anyhow::Ok(others.map(|(_, server)| server))
    };
    let check = || {
        if host.has_store() {
            quorum::check_leave(host.address().ip(), others()?.map(|server| server.ip()))?;
        }
        RemainingServer::of(host, host.name()).map(drop)
    };
    let Err(error) = retry(CHECK_TIMEOUT, check) else { return Ok(true) };
    let is_down = others().is_ok_and(|others| match host.has_store() {
        true => quorum::is_quorum_unreachable(others.chain([host.address()]).map(|server| server.ip())),
        false => !in_parallel(others, quorum::accepts).contains(&true),
    });
    if is_down {
        return Ok(false);
    }
    Err(error.context(
        "cannot remove this node from the cluster, so nothing was changed; to reset it anyway, add --skip-phases \
         remove-etcd-member",
    ))
}

/// Removes this host, identified by its address. It may already have been removed and its name given to another host,
/// which must stay.
pub fn leave(host: &Host) -> anyhow::Result<()> {
    let (name, path) = (host.name(), format!("/api/v1/nodes/{}", host.name()));
    let remaining = RemainingServer::of(host, name)?;
    if host.has_store() {
        retry(TIMEOUT, || others(name)?.leave(host))?;
    }
    let server = remaining.server(name)?;
    if server == Some(host.address()) {
        remaining.replace_server(host, name)?;
    }
    let node = retry(TIMEOUT, || remaining.api.find(&path))?.unwrap_or_default();
    if let Some(other) = other_host_with_name(host, server, &node) {
        eprintln!("warning: node {name} now belongs to the host at {other} and was not removed from the cluster");
        return Ok(());
    }
    if let Err(error) = revocation::record_departure(&remaining.api, name) {
        eprintln!("warning: `kubeadm remove-node {name}` will not find this node: {error:#}");
    }
    remaining.api.delete(&path).map(drop)
}

/// Returns the address of another host that has this host's name. The list of API servers takes precedence, because
/// both kubelets write their addresses into the Node.
fn other_host_with_name(host: &Host, server: Option<SocketAddr>, node: &Value) -> Option<IpAddr> {
    if let Some(server) = server {
        return (server != host.address()).then(|| server.ip());
    }
    let is_own = host.addresses().any(|own| node_addresses::node_has_address(node, &own.to_string()));
    node_addresses::preferred(node, node_addresses::PREFERRED_TYPES).filter(|_| !is_own)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_reused_name_is_detected_from_the_server_list_or_else_the_node() {
        let host = crate::config::tests::host(true);
        let (own, other) = (host.address(), SocketAddr::from(([192, 0, 2, 201], 6443)));
        let node = |at: SocketAddr| json!({"status": {"addresses": [{"type": "InternalIP", "address": at.ip()}]}});
        assert_eq!(other_host_with_name(&host, Some(other), &node(own)), Some(other.ip()));
        assert_eq!(other_host_with_name(&host, None, &node(other)), Some(other.ip()));
        for (server, node) in [(Some(own), node(other)), (None, node(own)), (None, Value::Null)] {
            assert_eq!(other_host_with_name(&host, server, &node), None, "{server:?}, {node}");
        }
    }
}
