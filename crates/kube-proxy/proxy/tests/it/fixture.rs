//! A node and a pod of several addresses, joined by a veth pair, and the objects and clients that the tests use on them.

use std::io::{BufRead, BufReader, Write};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::time::Duration;

use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use netfilter::testing::{Namespace, command};
use proxyrules::{Config, Family, LocalDetector, Mode};
use serde_json::{Value, json};

pub const POD_PORT: u16 = 8080;
/// The host numbers of the pod's addresses in the pod network.
pub const HOSTS: [u8; 4] = [5, 6, 7, 8];

/// A mode and family to test, with the addresses of that family.
#[derive(Debug, Clone, Copy)]
pub struct Case {
    pub mode: Mode,
    pub family: Family,
    /// The layout that the iptables mode has in a large cluster.
    pub compact: bool,
}

impl Case {
    pub fn v4(mode: Mode) -> Self {
        Self { mode, family: Family::V4, compact: false }
    }

    pub fn host(self, host: u8) -> IpAddr {
        self.address(244, host)
    }

    pub fn node(self) -> IpAddr {
        self.host(1)
    }

    pub fn vip(self) -> SocketAddr {
        (self.address(96, 20), 80).into()
    }

    pub fn address(self, network: u8, host: u8) -> IpAddr {
        match self.family {
            Family::V4 => Ipv4Addr::new(10, network, 0, host).into(),
            Family::V6 => Ipv6Addr::new(0xfd00, network.into(), 0, 0, 0, 0, 0, host.into()).into(),
        }
    }

    fn network(self, network: u8, host: u8) -> String {
        format!("{}/{}", self.address(network, host), if self.family == Family::V4 { 24 } else { 64 })
    }

    pub fn config(self) -> Config {
        Config {
            mode: self.mode,
            local_detector: LocalDetector::Cidr(self.network(244, 0).parse().expect("a network")),
            node_ips: [self.node()].into(),
            random_fully: true,
            compact_above: if self.compact { 0 } else { usize::MAX },
            ..Config::new(self.family, "node")
        }
    }

    /// Creates the pod. Must run in the node's namespace.
    pub fn pod(self) -> Namespace {
        let pod = Namespace::new();
        without_duplicate_detection();
        pod.run(without_duplicate_detection);
        command(&format!("ip link add veth0 type veth peer name eth0 netns {}", pod.id()));
        command(&format!("ip address add {} dev veth0", self.network(244, 1)));
        command("ip link set veth0 up");
        // The route's target does not matter, because Service packets are translated before they use it.
        command(&format!("ip route add {} dev veth0", self.network(96, 0)));
        for setting in ["ipv4/ip_forward", "ipv6/conf/all/forwarding", "ipv4/conf/all/route_localnet"] {
            std::fs::write(format!("/proc/sys/net/{setting}"), "1").expect("the namespace's own setting");
        }
        pod.run(move || {
            command("ip link set eth0 up");
            for host in HOSTS {
                command(&format!("ip address add {} dev eth0 nodad", self.network(244, host)));
                serve((self.host(host), POD_PORT).into());
            }
            command(&format!("ip route add default via {} src {}", self.node(), self.host(HOSTS[0])));
        });
        pod
    }

    pub fn service(self, spec: Value) -> Service {
        let mut object = json!({
            "metadata": {"namespace": "ns", "name": "web"},
            "spec": {"clusterIP": self.vip().ip(), "ports": [
                {"name": "t", "port": 80, "protocol": "TCP", "nodePort": 30080},
                {"name": "u", "port": 80, "protocol": "UDP"},
                {"name": "s", "port": 80, "protocol": "SCTP"},
            ]},
        });
        let spec = spec.as_object().expect("an object").clone();
        object["spec"].as_object_mut().expect("an object").extend(spec);
        serde_json::from_value(object).expect("a Service")
    }

    pub fn slice(self, hosts: &[u8]) -> EndpointSlice {
        let node = |host: u8| if self.compact && host != HOSTS[0] { "other" } else { "node" };
        let endpoint = |host: &u8| json!({"addresses": [self.host(*host)], "nodeName": node(*host)});
        let port = |(name, protocol)| json!({"name": name, "port": POD_PORT, "protocol": protocol});
        let ports = [("t", "TCP"), ("u", "UDP"), ("s", "SCTP")].map(port);
        serde_json::from_value(json!({
            "addressType": self.family.address_type(),
            "metadata": {"namespace": "ns", "name": "web", "labels": {"kubernetes.io/service-name": "web"}},
            "endpoints": hosts.iter().map(endpoint).collect::<Vec<_>>(),
            "ports": ports,
        }))
        .expect("an EndpointSlice")
    }
}

fn without_duplicate_detection() {
    std::fs::write("/proc/sys/net/ipv6/conf/default/accept_dad", "0").expect("the namespace's own setting");
}

/// The two ends of a connection as the pod sees them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Seen {
    pub client: IpAddr,
    pub endpoint: IpAddr,
}

/// The pod's reply, or the reason why there was none.
pub type Answer = Result<Seen, String>;

/// Replies to every line and datagram with the addresses that it sees. Runs until the test process exits.
fn serve(address: SocketAddr) {
    let tcp = TcpListener::bind(address).expect("a free port");
    let udp = UdpSocket::bind(address).expect("a free port");
    let answer = move |peer: SocketAddr| format!("{} {}\n", peer.ip(), address.ip());
    std::thread::spawn(move || {
        while let Ok((stream, peer)) = tcp.accept() {
            std::thread::spawn(move || {
                BufReader::new(&stream)
                    .lines()
                    .try_for_each(|line| line.and((&stream).write_all(answer(peer).as_bytes())))
            });
        }
    });
    std::thread::spawn(move || {
        while let Ok((_, peer)) = udp.recv_from(&mut [0; 16]) {
            let _ = udp.send_to(answer(peer).as_bytes(), peer);
        }
    });
}

pub fn open(to: SocketAddr, patience: Duration) -> Result<TcpStream, String> {
    let stream = TcpStream::connect_timeout(&to, patience).map_err(kind)?;
    stream.set_read_timeout(Some(patience)).map_err(kind)?;
    Ok(stream)
}

pub fn talk(mut stream: &TcpStream) -> Answer {
    let mut text = String::new();
    stream.write_all(b"?\n").and_then(|()| BufReader::new(stream).read_line(&mut text)).map_err(kind)?;
    seen(&text)
}

pub fn ask(socket: &UdpSocket, to: SocketAddr) -> Answer {
    let mut buffer = [0; 128];
    let length = socket.send_to(b"?", to).and_then(|_| socket.recv(&mut buffer)).map_err(kind)?;
    seen(&String::from_utf8_lossy(&buffer[..length]))
}

fn seen(text: &str) -> Answer {
    let parse = |(client, endpoint): (&str, &str)| {
        Some(Seen { client: client.parse().ok()?, endpoint: endpoint.parse().ok()? })
    };
    text.trim().split_once(' ').and_then(parse).ok_or_else(|| format!("the pod said {text:?}"))
}

fn kind(error: std::io::Error) -> String {
    format!("{:?}", error.kind())
}
