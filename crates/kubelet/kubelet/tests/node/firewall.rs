//! The kubelet's firewall chain, against traffic from a second network namespace.

use std::net::{TcpListener, TcpStream};
use std::time::Duration;

use netfilter::testing::{Namespace, command, in_namespace};

fn route_localnet() {
    std::fs::write("/proc/sys/net/ipv4/conf/all/route_localnet", "1").expect("the test runs as root");
}

#[test]
fn neighbours_cannot_reach_loopback_services() {
    in_namespace(async || {
        let neighbour = Namespace::new();
        command(&format!("ip link add node0 type veth peer name peer0 netns {}", neighbour.id()));
        command("ip address add 192.0.2.1/24 dev node0");
        command("ip link set node0 up");
        route_localnet();
        neighbour.run(|| {
            route_localnet();
            command("ip address flush dev lo");
            command("ip address add 192.0.2.2/24 dev peer0");
            command("ip link set peer0 up");
            command("ip route add 127.0.0.1/32 via 192.0.2.1");
        });
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let address = listener.local_addr().expect("the listener is bound");
        let connects =
            |seconds| neighbour.run(move || TcpStream::connect_timeout(&address, Duration::from_secs(seconds)).is_ok());
        for _ in 0..2 {
            assert!(connects(30));
            kubelet::firewall::ensure_chains().await.expect("iptables is installed");
            kubelet::firewall::ensure_chains().await.expect("iptables is installed");
            assert!(!connects(1));
            assert!(TcpStream::connect(address).is_ok());
            assert_eq!(command("iptables -S INPUT").matches("-A INPUT").count(), 1);
            command("iptables -t mangle -S KUBE-IPTABLES-HINT");
            command("iptables -F");
        }
    });
}
