//! Distinguishes a closed TCP port from one that a firewall blocks.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::os::fd::AsRawFd as _;
use std::time::Duration;

use nix::sys::socket::{MsgFlags, recv, setsockopt, sockopt};
use socket2::{Domain, Socket, Type};

pub const TIMEOUT: Duration = Duration::from_secs(1);

/// The state of a port, as the host itself and not a firewall reports it.
#[derive(Debug, PartialEq, Eq)]
pub enum PortState {
    Open,
    Closed,
}

/// Fails if the host does not answer, or a firewall answers in its place.
pub fn probe(to: SocketAddr) -> anyhow::Result<PortState> {
    let socket = Socket::new(Domain::for_address(to), Type::STREAM, None)?;
    if to.is_ipv6() {
        setsockopt(&socket, sockopt::Ipv6RecvErr, &true)?;
    } else {
        setsockopt(&socket, sockopt::Ipv4RecvErr, &true)?;
    }
    match socket.connect_timeout(&to.into(), TIMEOUT) {
        // A firewall's REJECT rule gives the same error as a reset, but also queues its ICMP message.
        Err(error) if error.kind() == ErrorKind::ConnectionRefused => {
            let icmp = recv(socket.as_raw_fd(), &mut [0; 64], MsgFlags::MSG_ERRQUEUE | MsgFlags::MSG_DONTWAIT);
            anyhow::ensure!(icmp.is_err(), "rejected by a firewall");
            Ok(PortState::Closed)
        }
        result => Ok(result.map(|()| PortState::Open)?),
    }
}

#[cfg(test)]
mod tests {
    use anyhow::Context as _;

    use super::*;

    #[test]
    fn a_reset_is_an_answer() -> anyhow::Result<()> {
        let server = Socket::new(Domain::IPV4, Type::STREAM, None)?;
        server.bind(&SocketAddr::from(([127, 0, 0, 1], 0)).into())?;
        let address = server.local_addr()?.as_socket().context("an IP address")?;
        assert_eq!(probe(address)?, PortState::Closed);
        server.listen(1)?;
        assert_eq!(probe(address)?, PortState::Open);
        Ok(())
    }
}
