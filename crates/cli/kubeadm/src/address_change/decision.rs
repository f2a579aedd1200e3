//! Decides whether a node's addresses may change, and to which. Pure.

use std::net::IpAddr;

use anyhow::{Context as _, bail, ensure};

use super::moves::AddressMapping;
use super::record::AddressRecord;

/// The node's role, which determines whether its address can change.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Role {
    /// Other nodes read the address from the Node object.
    #[default]
    Worker,
    /// Workers and users have the address in their kubeconfigs, so it changes only on request.
    OnlyControlPlane,
    /// The other control-plane nodes know the address too, so it cannot change.
    OneOfSeveralControlPlanes,
}

/// A node as it is configured.
#[derive(Clone, Debug, Default)]
pub struct Node {
    pub name: String,
    pub role: Role,
    /// One address for each IP family of the cluster, with the primary family first.
    pub addresses: Vec<IpAddr>,
    /// Each `HOST:PORT` at which a worker reaches the API.
    pub api_endpoints: Vec<String>,
    /// The virtual IP and the addresses of other nodes' API servers.
    pub reserved: Vec<IpAddr>,
}

/// The source of a request to change the address.
#[derive(Clone, Copy, Debug)]
pub enum Request<'a> {
    /// kube-certs acts unprompted. It replaces only a worker's detected addresses, once the host has lost them.
    Automatic(Option<&'a AddressRecord>),
    /// The operator, who may specify addresses. Other addresses are replaced if the host no longer has them.
    Command(&'a [IpAddr]),
}

fn removal_steps(name: &str, old: IpAddr) -> String {
    format!(
        "the address of one of several control-plane nodes cannot be changed in place. Give this host {old} again or, \
         if the other control-plane nodes have a store quorum without it:\n\
         1. On another control-plane node, run `kubeadm remove-node {name}`.\n\
         2. On this host, run `kubeadm reset`.\n\
         3. Join this host again with `kubeadm join --control-plane`."
    )
}

/// Fails unless `request` permits replacing the address `old`.
fn check_permitted(node: &Node, request: Request<'_>, old: IpAddr) -> anyhow::Result<()> {
    match (node.role, request) {
        (Role::OneOfSeveralControlPlanes, _) => bail!(removal_steps(&node.name, old)),
        _ if node.name == old.to_string() => bail!(
            "the node is named after that address. Give this host {old} again, or join or restore it under another name"
        ),
        (_, Request::Command(_)) => Ok(()),
        (Role::OnlyControlPlane, _) => bail!("run `kubeadm change-address` to move the cluster to the new address"),
        (Role::Worker, Request::Automatic(None)) => bail!(
            "an earlier release did not record whether the address was specified: run `kubeadm change-address` to \
             follow the host's address"
        ),
        (Role::Worker, Request::Automatic(Some(record))) if record.pinned.contains(&old) => {
            bail!("the address is pinned: restore it, or run `kubeadm change-address --node-ip ADDRESS`")
        }
        (Role::Worker, Request::Automatic(Some(_))) => Ok(()),
    }
}

/// `assigned` are the host's addresses. `detect` finds the replacement for an address that is gone.
pub fn choose_new_addresses(
    node: &Node,
    request: Request<'_>,
    assigned: &[IpAddr],
    detect: impl Fn(IpAddr) -> anyhow::Result<IpAddr>,
) -> anyhow::Result<AddressMapping> {
    let given: &[IpAddr] = if let Request::Command(given) = request { given } else { &[] };
    let of_family = |all: &[IpAddr], like: IpAddr| all.iter().copied().find(|ip| ip.is_ipv4() == like.is_ipv4());
    for &ip in given {
        ensure!(assigned.contains(&ip) && !ip.is_loopback(), "{ip} is not a non-loopback address of this host");
        ensure!(
            of_family(&node.addresses, ip).is_some() && of_family(given, ip) == Some(ip),
            "--node-ip accepts one address for each IP family of the cluster"
        );
    }
    let mut moves = Vec::new();
    for &old in &node.addresses {
        let wanted = of_family(given, old).or(assigned.contains(&old).then_some(old));
        if wanted == Some(old) {
            continue;
        }
        let replace = || {
            check_permitted(node, request, old)?;
            let new = wanted.map_or_else(|| detect(old), Ok)?;
            ensure!(!node.reserved.contains(&new), "{new} belongs to the API: give this host another address");
            Ok(new)
        };
        let context = || match wanted {
            Some(new) => format!("cannot change the node address from {old} to {new}"),
            None => format!("this host no longer has its node address {old}"),
        };
        moves.push((old, replace().with_context(context)?));
    }
    Ok(moves.into_iter().collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    const OLD: &str = "192.0.2.1";
    const NEW: &str = "192.0.2.2";
    const MOVED: &str = "192.0.2.1 to 192.0.2.2";

    fn ips(text: &str) -> Vec<IpAddr> {
        text.split_whitespace().map(|ip| ip.parse().expect("an address")).collect()
    }

    fn node(role: Role, addresses: &str) -> Node {
        Node { name: "a".into(), role, addresses: ips(addresses), reserved: ips("192.0.2.9"), ..Node::default() }
    }

    /// Detection finds the last assigned address of a family. `expected` is the moves, or a part of the error.
    #[track_caller]
    fn check(node: &Node, request: Request<'_>, assigned: &str, expected: Result<&str, &str>) {
        let assigned = ips(assigned);
        let detect =
            |old: IpAddr| assigned.iter().copied().rfind(|ip| ip.is_ipv4() == old.is_ipv4()).context("no route");
        match (choose_new_addresses(node, request, &assigned, detect), expected) {
            (Ok(moves), Ok(expected)) => assert_eq!(moves.to_string(), expected),
            (Err(error), Err(expected)) => assert!(format!("{error:#}").contains(expected), "{error:#}"),
            (found, _) => panic!("{found:?} instead of {expected:?}"),
        }
    }

    #[test]
    fn a_worker_follows_only_an_address_that_was_detected_and_is_gone() {
        let (worker, detected, pinned) =
            (node(Role::Worker, OLD), AddressRecord::default(), AddressRecord { pinned: ips(OLD), former: Vec::new() });
        check(&worker, Request::Automatic(Some(&detected)), NEW, Ok(MOVED));
        check(&worker, Request::Automatic(Some(&detected)), "", Err("no route"));
        check(&worker, Request::Automatic(Some(&pinned)), NEW, Err("is pinned"));
        check(&worker, Request::Automatic(None), NEW, Err("did not record"));
        for record in [Some(&detected), Some(&pinned), None] {
            check(&worker, Request::Automatic(record), "192.0.2.1 192.0.2.2", Ok(""));
        }
    }

    #[test]
    fn each_ip_family_changes_by_itself() {
        let (worker, record) =
            (node(Role::Worker, "192.0.2.1 fd00::1"), AddressRecord { pinned: ips(OLD), former: Vec::new() });
        check(&worker, Request::Automatic(Some(&record)), "192.0.2.1 fd00::2", Ok("fd00::1 to fd00::2"));
        check(&worker, Request::Automatic(Some(&record)), "192.0.2.2 fd00::2", Err("is pinned"));
        check(&worker, Request::Command(&ips(NEW)), "192.0.2.1 192.0.2.2 fd00::1", Ok(MOVED));
    }

    #[test]
    fn a_control_plane_moves_only_alone_and_on_request() {
        let (only, several) = (node(Role::OnlyControlPlane, OLD), node(Role::OneOfSeveralControlPlanes, OLD));
        let automatic = AddressRecord::default();
        let automatic = Request::Automatic(Some(&automatic));
        check(&only, automatic, NEW, Err("run `kubeadm change-address`"));
        check(&only, Request::Command(&[]), NEW, Ok(MOVED));
        for request in [automatic, Request::Command(&[]), Request::Command(&ips(NEW))] {
            check(&several, request, NEW, Err("kubeadm remove-node a"));
        }
        check(&several, Request::Command(&ips(OLD)), OLD, Ok(""));
    }

    #[test]
    fn unusable_addresses_are_refused() {
        let (worker, assigned) = (node(Role::Worker, OLD), "127.0.0.1 fd00::2 192.0.2.2 192.0.2.3 192.0.2.9");
        for (given, expected) in [
            ("", "belongs to the API"),
            ("192.0.2.9", "belongs to the API"),
            ("192.0.2.4", "address of this host"),
            ("127.0.0.1", "non-loopback"),
            ("fd00::2", "each IP family"),
            ("192.0.2.2 192.0.2.3", "each IP family"),
        ] {
            check(&worker, Request::Command(&ips(given)), assigned, Err(expected));
        }
        check(&Node { name: OLD.into(), ..worker }, Request::Command(&[]), NEW, Err("named after"));
    }
}
