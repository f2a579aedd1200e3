//! Reads and watches the host's addresses.

use std::convert::Infallible;
use std::net::{IpAddr, TcpStream, ToSocketAddrs as _};
use std::os::fd::AsRawFd as _;
use std::time::Duration;

use anyhow::Context as _;
use nix::errno::Errno;
use nix::libc::{RTMGRP_IPV4_IFADDR, RTMGRP_IPV6_IFADDR};
use nix::sys::socket::{AddressFamily, MsgFlags, NetlinkAddr, SockFlag, SockProtocol, SockType, bind, recv, socket};

use super::decision::{Node, Role};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Bounds the delay at boot while no API server is reachable.
const MAX_ENDPOINTS: usize = 8;
/// Lets a network manager finish, and keeps a unit that restarts itself below its start limit.
const CHECK_DELAY: Duration = Duration::from_secs(10);

pub fn assigned() -> anyhow::Result<Vec<IpAddr>> {
    let all = nix::ifaddrs::getifaddrs().context("failed to list the host's addresses")?;
    Ok(all.filter_map(|entry| crate::node_addresses::ip_of(entry.address?)).collect())
}

/// Finds the address that replaces `former`.
///
/// A worker's primary address must reach the API. Otherwise, a worker whose cluster interface comes up late would move to
/// the interface with the default route.
pub fn detect_replacement(node: &Node, former: IpAddr) -> anyhow::Result<IpAddr> {
    if node.role != Role::Worker || node.addresses.first() != Some(&former) {
        return daemon::flags::own_address(former.is_ipv6(), None);
    }
    let endpoints = node.api_endpoints.iter().flat_map(|endpoint| endpoint.to_socket_addrs().into_iter().flatten());
    // A connection to a load balancer on loopback does not show this host's address.
    let endpoints = endpoints.filter(|at| at.is_ipv4() == former.is_ipv4() && !at.ip().is_loopback());
    let source = |at| Some(TcpStream::connect_timeout(&at, CONNECT_TIMEOUT).ok()?.local_addr().ok()?.ip());
    endpoints.take(MAX_ENDPOINTS).find_map(source).context("no API server is reachable from its other addresses")
}

/// Calls `check` after a delay: at first, after each change of the host's addresses, and again while it returns false.
pub fn watch(mut check: impl FnMut() -> bool) -> anyhow::Result<Infallible> {
    let events = socket(AddressFamily::Netlink, SockType::Raw, SockFlag::SOCK_CLOEXEC, SockProtocol::NetlinkRoute)
        .context("failed to open a netlink socket")?;
    let groups = (RTMGRP_IPV4_IFADDR | RTMGRP_IPV6_IFADDR).unsigned_abs();
    bind(events.as_raw_fd(), &NetlinkAddr::new(0, groups)).context("failed to subscribe to address changes")?;
    // Only the arrival of a message matters. ENOBUFS means that some were lost.
    let receive = |flags| matches!(recv(events.as_raw_fd(), &mut [0; 16], flags), Ok(_) | Err(Errno::ENOBUFS));
    loop {
        std::thread::sleep(CHECK_DELAY);
        while receive(MsgFlags::MSG_DONTWAIT) {}
        if check() {
            receive(MsgFlags::empty());
        }
    }
}
