//! Makes the API server and the first node reachable at the container's addresses, where `docker run -p` sends traffic.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};

use anyhow::Context as _;

use crate::cluster::Cluster;
use crate::ports::APISERVER_PORT;
use crate::{container_nat, forward};

/// Listens on the API server's standard port at each IPv4 address of the container.
///
/// A wildcard address would conflict with the API server, which has that port on the cluster's bridge.
pub fn listen() -> anyhow::Result<Vec<TcpListener>> {
    let links = nix::ifaddrs::getifaddrs().context("failed to list the container's addresses")?;
    let links = links.filter(|link| !link.interface_name.starts_with("cox"));
    let addresses = BTreeSet::from_iter(links.filter_map(|link| Some(link.address?.as_sockaddr_in()?.ip())));
    let bind = |address: Ipv4Addr| {
        TcpListener::bind((address, APISERVER_PORT)).with_context(|| {
            format!("failed to listen on {address}:{APISERVER_PORT}; give the container a network of its own")
        })
    };
    addresses.into_iter().map(bind).collect()
}

/// Forwards the listeners to the API server until the process exits, and Ingress and NodePorts to the first node.
pub fn start(cluster: &Cluster, listeners: Vec<TcpListener>) -> anyhow::Result<()> {
    let target = SocketAddr::from((cluster.address(), cluster.ports().apiserver));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    for listener in listeners {
        listener.set_nonblocking(true)?;
        let _context = runtime.enter();
        runtime.spawn(forward::forward_tcp(tokio::net::TcpListener::from_std(listener)?, target));
    }
    std::thread::spawn(move || runtime.block_on(std::future::pending::<()>()));
    container_nat::start(cluster)
}
