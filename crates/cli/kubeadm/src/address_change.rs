//! Detects and applies a change of this node's IP addresses.
//!
//! [`plan_address_change`] derives an [`AddressMapping`] from the interfaces and the [`AddressRecord`]. It rewrites the
//! installed configuration as text, so it also works for releases whose flags this program cannot generate.

mod decision;
mod interfaces;
mod moves;
mod record;

use std::net::IpAddr;
use std::path::Path;

use anyhow::Context as _;

pub use self::decision::Request;
use self::decision::{Node, Role};
pub use self::interfaces::watch;
pub use self::moves::AddressMapping;
pub use self::record::AddressRecord;
use crate::cluster_state::{self, ClusterState};
use crate::config::Host;
use crate::members::{self, StoreMembership};
use crate::{addons, daemons, paths};

/// Returns the changes that the node needs, and the host with them.
pub fn plan_address_change(host: &Host, request: Request<'_>) -> anyhow::Result<(AddressMapping, Host)> {
    let servers = ClusterState::cached().unwrap_or_default().servers;
    let others = servers.iter().filter(|(name, _)| *name != host.name());
    let node = Node {
        name: host.name().to_owned(),
        role: match host.is_control_plane {
            true if servers.keys().eq([host.name()]) => Role::OnlyControlPlane,
            true => Role::OneOfSeveralControlPlanes,
            false => Role::Worker,
        },
        addresses: host.addresses().collect(),
        api_endpoints: [host.endpoint(&servers)].into_iter().chain(servers.values().map(|at| at.to_string())).collect(),
        reserved: others.map(|(_, at)| at.ip()).chain(host.virtual_ip()).collect(),
    };
    let moves = decision::choose_new_addresses(&node, request, &interfaces::assigned()?, |former| {
        interfaces::detect_replacement(&node, former)
    })?;
    if moves.is_empty() {
        return Ok((moves, host.clone()));
    }
    let new: Host = serde_json::from_str(&moves.apply(&serde_json::to_string(host)?))?;
    new.validate().with_context(|| format!("cannot change the node address from {moves}"))?;
    Ok((moves, Host { lacks_load_balancer_unit: host.lacks_load_balancer_unit, ..new }))
}

/// Records which addresses the user specified, if the host is being set up.
pub fn save_pinned_addresses(host: &Host) -> anyhow::Result<()> {
    host.pinned_addresses
        .clone()
        .map_or(Ok(()), |pinned| AddressRecord { pinned, former: Vec::new() }.save(paths::ADDRESSES))
}

/// Returns the addresses that the last change replaced.
pub fn former() -> Vec<IpAddr> {
    AddressRecord::load(paths::ADDRESSES).ok().flatten().unwrap_or_default().former
}

/// Writes the addresses of `new` into the host's files.
pub fn write_addresses(new: &Host, moves: &AddressMapping, pinned: Vec<IpAddr>) -> anyhow::Result<()> {
    AddressRecord { pinned, former: if moves.is_empty() { former() } else { moves.old_addresses() } }
        .save(paths::ADDRESSES)?;
    if new.has_store() && !moves.is_empty() {
        members::write_initial_cluster(&format!("{}={}", new.name(), daemons::peer_url(new)), "existing")?;
    }
    if new.is_control_plane {
        moves.apply_to_file(&paths::etc("cluster.json"))?;
    }
    moves.apply_to_releases(paths::RELEASES.as_ref(), &Path::new(paths::CURRENT).join("host.json"))
}

/// Updates the address of the only control-plane node in the store and the API, unless it is up to date.
pub fn publish_address(host: &Host) -> anyhow::Result<()> {
    if host.has_store() {
        StoreMembership::of(host)?.update_peer_url(host)?;
    }
    let api = host.api_at(host.address())?;
    let stored =
        ClusterState::fetch(&api)?.servers.get(host.name()).map(|at| at.ip()).filter(|ip| *ip != host.address().ip());
    let Some(stored) = stored else { return Ok(()) };
    let moves: AddressMapping =
        former().into_iter().chain([stored]).flat_map(|old| host.addresses().map(move |new| (old, new))).collect();
    [addons::CLUSTER_INFO, cluster_state::PATH].into_iter().try_for_each(|path| moves.apply_to_config_map(&api, path))
}
