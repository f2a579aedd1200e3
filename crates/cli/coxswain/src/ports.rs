//! The ports of the control plane: the standard ones, or free ones on loopback.

use std::net::{Ipv4Addr, SocketAddr};

use anyhow::Context as _;
use serde::{Deserialize, Serialize};
use socket2::{Domain, Socket, Type};

pub(crate) const APISERVER_PORT: u16 = 6443;
/// The ports of kube-dns and kube-metrics, which run only in clusters with nodes.
pub(crate) const ADDON_PORTS: [u16; 3] = [53, 9153, 4443];

/// The TCP ports of one control plane.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ports {
    pub apiserver: u16,
    pub controller_manager: u16,
    pub scheduler: u16,
    /// The client, peer and metrics port of each store member.
    pub store: Vec<[u16; 3]>,
}

impl Ports {
    /// Upstream's ports. Store members are ten ports apart.
    pub(crate) fn standard(members: u16) -> Self {
        let store =
            (0..members).map(|member| 2379 + 10 * member).map(|client| [client, client + 1, client + 2]).collect();
        Self { apiserver: APISERVER_PORT, controller_manager: 10257, scheduler: 10259, store }
    }

    /// Every port, in no particular order.
    pub(crate) fn all_mut(&mut self) -> impl Iterator<Item = &mut u16> {
        [&mut self.apiserver, &mut self.controller_manager, &mut self.scheduler]
            .into_iter()
            .chain(self.store.iter_mut().flatten())
    }

    /// Chooses free loopback ports, and keeps each port of `previous` that is still free.
    ///
    /// The returned sockets are bound but do not listen. While they are open, the kernel assigns their ports to no other
    /// process, but a daemon that asks for one of them can listen on it. So clusters can start in parallel.
    pub(crate) fn reserve(members: u16, previous: Option<Self>) -> anyhow::Result<(Self, Vec<Socket>)> {
        let any = || Self { apiserver: 0, controller_manager: 0, scheduler: 0, store: vec![[0; 3]; members.into()] };
        let (mut ports, mut sockets) = (previous.unwrap_or_else(any), Vec::new());
        // The members of a replicated store have each other's peer URLs in their data.
        let fixed = Vec::from_iter(ports.store.iter().filter(|_| members > 1).map(|[_, peer, _]| *peer));
        for port in ports.all_mut() {
            let socket = bind(*port).or_else(|error| if fixed.contains(port) { Err(error) } else { bind(0) });
            let socket =
                socket.with_context(|| format!("failed to bind port {port}; stop the process that uses it"))?;
            *port = socket.local_addr()?.as_socket().context("the socket has no IP address")?.port();
            sockets.push(socket);
        }
        Ok((ports, sockets))
    }
}

fn bind(port: u16) -> std::io::Result<Socket> {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None)?;
    socket.set_reuse_address(true)?;
    socket.bind(&SocketAddr::from((Ipv4Addr::LOCALHOST, port)).into())?;
    Ok(socket)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_port_that_was_taken_is_replaced() -> anyhow::Result<()> {
        let (first, _held) = Ports::reserve(1, None)?;
        let _taken = std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, first.scheduler))?;
        let (second, _) = Ports::reserve(1, Some(first.clone()))?;
        assert_ne!(second.scheduler, first.scheduler);
        assert_eq!(Ports { scheduler: first.scheduler, ..second }, first);
        Ok(())
    }
}
