//! Hosts that are network namespaces, and single packets or handshakes between them.

use std::io::Read;
use std::net::{IpAddr, Shutdown, SocketAddr};
use std::time::Duration;

use netfilter::testing::{Namespace, command};
use socket2::{Domain, Protocol, Socket, Type};

pub const DEADLINE: Duration = Duration::from_secs(10);
const SCTP: i32 = 132;
/// The payload of every datagram. On the tunnel's port it is a forged VXLAN header. On other ports it has no meaning.
pub const VXLAN_HEADER: [u8; 8] = [8, 0, 0, 0, 0, 0, 244, 0];

#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Kind {
    Tcp,
    Udp,
    /// Sent with raw sockets, which need no SCTP support in the kernel.
    Sctp,
}

pub struct Host(pub Namespace);

/// A sent packet, and the socket at which it would arrive.
pub struct Probe {
    kind: Kind,
    receiver: Socket,
    _sender: Socket,
}

/// New links of this namespace can use IPv6 at once.
pub fn skip_duplicate_detection() {
    std::fs::write("/proc/sys/net/ipv6/conf/default/accept_dad", "0").expect("a kernel with IPv6");
}

impl Host {
    /// Creates a host whose `eth0` is the peer of a new `link` in this namespace. `networks` are (address with prefix,
    /// gateway).
    pub fn behind(link: &str, networks: &[(&str, &str)]) -> Self {
        let host = Self(Namespace::new());
        host.0.run(skip_duplicate_detection);
        command(&format!("ip link add {link} up type veth peer name eth0 netns {}", host.0.id()));
        host.command("ip link set eth0 up");
        for (address, gateway) in networks {
            host.command(&format!("ip address add {address} dev eth0"));
            host.command(&format!("ip route add default via {gateway}"));
        }
        host
    }

    pub fn command(&self, line: &str) -> String {
        let line = line.to_owned();
        self.0.run(move || command(&line))
    }

    pub fn socket(&self, kind: Kind, ip: IpAddr) -> Socket {
        self.0.run(move || socket(kind, ip))
    }
}

/// Creates a socket in the caller's namespace.
pub fn socket(kind: Kind, ip: IpAddr) -> Socket {
    let (of_type, protocol) = match kind {
        Kind::Tcp => (Type::STREAM, None),
        Kind::Udp => (Type::DGRAM, None),
        Kind::Sctp => (Type::from(nix::libc::SOCK_RAW), Some(Protocol::from(SCTP))),
    };
    Socket::new(Domain::for_address(SocketAddr::new(ip, 0)), of_type, protocol).expect("a socket")
}

impl Probe {
    /// Sends to `address`, which should lead to the same port on `host`.
    pub fn send(kind: Kind, sender: Socket, host: &Host, address: SocketAddr) -> Self {
        let receiver = host.socket(kind, address.ip());
        let any: IpAddr = if address.is_ipv4() { [0u8; 4].into() } else { [0u8; 16].into() };
        receiver.set_reuse_address(true).expect("an option");
        receiver.bind(&SocketAddr::new(any, address.port()).into()).expect("a free port");
        sender.set_nonblocking(true).expect("an option");
        match kind {
            Kind::Tcp => {
                receiver.listen(1).expect("a listener");
                sender.connect(&address.into()).expect_err("in progress");
            }
            Kind::Udp => drop(sender.send_to(&VXLAN_HEADER, &address.into()).expect("sent")),
            Kind::Sctp => {
                let header = [&[0, 1][..], &address.port().to_be_bytes(), &[0; 8]].concat();
                sender.send_to(&header, &SocketAddr::new(address.ip(), 0).into()).expect("sent");
            }
        }
        Self { kind, receiver, _sender: sender }
    }

    /// For TCP, this requires the whole handshake, and so a reply.
    pub fn arrives(&self) -> bool {
        self.receiver.set_read_timeout(Some(DEADLINE)).expect("an option");
        self.receive()
    }

    pub fn has_arrived(&self) -> bool {
        self.receiver.set_nonblocking(true).expect("an option");
        self.receive()
    }

    fn receive(&self) -> bool {
        match self.kind {
            Kind::Tcp => self.receiver.accept().is_ok(),
            Kind::Udp | Kind::Sctp => (&self.receiver).read(&mut [0; 128]).is_ok(),
        }
    }
}

impl Drop for Probe {
    /// Closing would not free the port at once: a command that another test is just starting holds a copy of every socket.
    fn drop(&mut self) {
        let _ = self.receiver.shutdown(Shutdown::Both);
    }
}
