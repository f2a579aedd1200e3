//! Compares the health of the control-plane nodes' ingress controllers, without using the API.

use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::node::{LOG, Node};
use crate::policy::IngressHealth;

const PORT: u16 = 80;
const PERIOD: Duration = Duration::from_secs(1);
const TIMEOUT: Duration = Duration::from_secs(2);
/// The address may move only after this many equal probe results in a row.
const MIN_EQUAL_RESULTS: u32 = 3;
/// `OPTIONS *` is answered by the ingress controller itself, and is not routed to a backend.
const REQUEST: &[u8] = b"OPTIONS * HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ProbeResult {
    Responds,
    /// The connection is refused, or gets no HTTP response.
    Fails,
    /// This is inconclusive, because a firewall between the nodes may block the port.
    Unreachable,
}

async fn probe(at: SocketAddr) -> ProbeResult {
    let mut stream = match timeout(TIMEOUT, TcpStream::connect(at)).await {
        Ok(Ok(stream)) => stream,
        Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused => return ProbeResult::Fails,
        _ => return ProbeResult::Unreachable,
    };
    let mut start = [0; 5];
    let exchange = async {
        stream.write_all(REQUEST).await?;
        stream.read_exact(&mut start).await
    };
    let has_response = matches!(timeout(TIMEOUT, exchange).await, Ok(Ok(_)));
    if has_response && start == *b"HTTP/" { ProbeResult::Responds } else { ProbeResult::Fails }
}

async fn compare_with_peers(node: &dyn Node, virtual_ip: IpAddr) -> IngressHealth {
    let probe_at = |ip: IpAddr| probe((ip, PORT).into());
    let peers = node.peers();
    if peers.is_empty() {
        return IngressHealth::Up;
    }
    if probe_at(node.address()).await == ProbeResult::Responds {
        return if probe_at(virtual_ip).await == ProbeResult::Fails {
            IngressHealth::UpButHolderDown
        } else {
            IngressHealth::Up
        };
    }
    let others = futures::future::join_all(peers.into_iter().map(probe_at)).await;
    if others.contains(&ProbeResult::Responds) { IngressHealth::DownButPeerUp } else { IngressHealth::Down }
}

/// Returns the health to act on, after `streak` equal results. Those that can move the address must be confirmed.
fn confirmed_health(result: IngressHealth, streak: u32) -> IngressHealth {
    match result {
        IngressHealth::UpButHolderDown if streak < MIN_EQUAL_RESULTS => IngressHealth::Up,
        IngressHealth::DownButPeerUp if streak < MIN_EQUAL_RESULTS => IngressHealth::Down,
        _ => result,
    }
}

/// Keeps `health` up to date. Returns at once if the cluster has no ingress controller.
pub async fn monitor(node: &dyn Node, virtual_ip: IpAddr, health: &watch::Sender<IngressHealth>) {
    let (mut last, mut streak) = (IngressHealth::Up, 0_u32);
    while node.has_ingress() {
        let result = compare_with_peers(node, virtual_ip).await;
        streak = if result == last { streak.saturating_add(1) } else { 1 };
        last = result;
        let state = confirmed_health(result, streak);
        if health.send_replace(state) != state {
            tracing::info!(target: LOG, ?state, "ingress controller health changed");
        }
        tokio::time::sleep(PERIOD).await;
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    #[test]
    fn only_a_confirmed_failure_moves_the_address() {
        let states = |result| [1, 2, 3].map(|streak| confirmed_health(result, streak));
        assert_eq!(
            states(IngressHealth::DownButPeerUp),
            [IngressHealth::Down, IngressHealth::Down, IngressHealth::DownButPeerUp]
        );
        assert_eq!(
            states(IngressHealth::UpButHolderDown),
            [IngressHealth::Up, IngressHealth::Up, IngressHealth::UpButHolderDown]
        );
        assert_eq!(states(IngressHealth::Up), [IngressHealth::Up; 3]);
    }

    #[tokio::test]
    async fn any_http_response_is_healthy() -> anyhow::Result<()> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let at = listener.local_addr()?;
        for (response, expected) in [
            ("HTTP/1.1 404 Not Found\r\n\r\n", ProbeResult::Responds),
            ("SSH-2.0\r\n", ProbeResult::Fails),
            ("", ProbeResult::Fails),
        ] {
            let serve = async {
                let (mut stream, _) = listener.accept().await?;
                stream.read_exact(&mut [0; REQUEST.len()]).await?;
                stream.write_all(response.as_bytes()).await
            };
            let (served, found) = tokio::join!(serve, probe(at));
            served?;
            assert_eq!(found, expected, "{response:?}");
        }
        drop(listener);
        assert_eq!(probe(at).await, ProbeResult::Fails);
        Ok(())
    }
}
