//! The port forwarder of a node. It publishes host ports, and lets the node reach registries and proxies that listen
//! on the host's loopback interface.

use std::collections::HashMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{Semaphore, mpsc};
use tokio::task::{AbortHandle, JoinSet};

use crate::cluster::{Cluster, Node};
use crate::config::{Port, Protocol};
use crate::{namespaces, registries};

/// The limit per port on open TCP connections or UDP clients.
const MAX_CLIENTS: usize = 1024;
const MAX_QUEUED_DATAGRAMS: usize = 32;
const MAX_DATAGRAM: usize = 65_535;
const UDP_IDLE_TIMEOUT: Duration = Duration::from_secs(30);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const ACCEPT_RETRY: Duration = Duration::from_millis(100);

/// The host ports that lead to a node.
pub fn published_ports<'a>(cluster: &'a Cluster, node: &Node) -> Vec<&'a Port> {
    cluster.settings.ports.iter().filter(|port| port.node == node.name).collect()
}

fn host_loopback_endpoints(cluster: &Cluster) -> Vec<SocketAddr> {
    Vec::from_iter(registries::loopback_endpoints(&cluster.settings.registries, &cluster.proxy()))
}

/// Whether a node has anything to forward.
pub fn is_needed(cluster: &Cluster, node: &Node) -> bool {
    !published_ports(cluster, node).is_empty() || !host_loopback_endpoints(cluster).is_empty()
}

/// Forwards until the process is stopped. SIGHUP reloads the published ports, and keeps open connections.
pub fn run(cluster: &Cluster, node: &str) -> anyhow::Result<()> {
    use nix::sys::resource::{Resource::RLIMIT_NOFILE, getrlimit, setrlimit};
    let _ = getrlimit(RLIMIT_NOFILE).and_then(|(_, hard)| setrlimit(RLIMIT_NOFILE, hard, hard));
    let node = cluster.find_node(node)?;
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
        let (mut tasks, mut open, mut hangups) = (JoinSet::new(), Vec::new(), signal(SignalKind::hangup())?);
        sync_listeners(cluster, &node, &mut tasks, &mut open).await?;
        for address in host_loopback_endpoints(cluster) {
            let listener = namespaces::in_network(&node.netns, || Ok(std::net::TcpListener::bind(address)?));
            let listener = listener.with_context(|| format!("failed to listen on {address} in {}", node.name))?;
            listener.set_nonblocking(true)?;
            tasks.spawn(forward_tcp(TcpListener::from_std(listener)?, address));
        }
        loop {
            tokio::select! {
                Some(ended) = tasks.join_next() => match ended {
                    Err(error) if error.is_cancelled() => {}
                    ended => return ended?,
                },
                _ = hangups.recv() => {
                    let cluster = Cluster::load(&cluster.dir)?.context("the cluster was deleted")?;
                    sync_listeners(&cluster, &node, &mut tasks, &mut open).await?;
                }
            }
        }
    })
}

/// Opens and closes listeners until `open` has the node's published ports.
async fn sync_listeners(
    cluster: &Cluster,
    node: &Node,
    tasks: &mut JoinSet<anyhow::Result<()>>,
    open: &mut Vec<(Port, AbortHandle)>,
) -> anyhow::Result<()> {
    let mut wanted = published_ports(cluster, node);
    open.extract_if(.., |(port, _)| !wanted.contains(&&*port)).for_each(|(_, task)| task.abort());
    wanted.retain(|port| open.iter().all(|(other, _)| other != *port));
    for port in wanted {
        let target = SocketAddr::from((node.address, port.node_port));
        let failed = || format!("failed to listen on {}", port.host);
        let task = match port.protocol {
            Protocol::Tcp => tasks.spawn(forward_tcp(TcpListener::bind(port.host).await.with_context(failed)?, target)),
            Protocol::Udp => tasks.spawn(forward_udp(UdpSocket::bind(port.host).await.with_context(failed)?, target)),
        };
        open.push((port.clone(), task));
    }
    Ok(())
}

/// Forwards each connection of a listener to `target`.
pub async fn forward_tcp(listener: TcpListener, target: SocketAddr) -> anyhow::Result<()> {
    let slots = Arc::new(Semaphore::new(MAX_CLIENTS));
    loop {
        let slot = slots.clone().acquire_owned().await?;
        let Ok((mut client, _)) = listener.accept().await else {
            tokio::time::sleep(ACCEPT_RETRY).await;
            continue;
        };
        tokio::spawn(async move {
            let _slot = slot;
            let connected = tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(target)).await;
            let connected = connected.unwrap_or_else(|elapsed| Err(elapsed.into()));
            let mut server = connected.inspect_err(|error| eprintln!("failed to connect to {target}: {error}"))?;
            client.set_nodelay(true).and(server.set_nodelay(true))?;
            tokio::io::copy_bidirectional(&mut client, &mut server).await
        });
    }
}

async fn forward_udp(socket: UdpSocket, target: SocketAddr) -> anyhow::Result<()> {
    let (socket, mut buffer) = (Arc::new(socket), vec![0; MAX_DATAGRAM]);
    // Each client's queue, and the sequence number of its last datagram.
    let mut clients: HashMap<SocketAddr, (mpsc::Sender<Vec<u8>>, u64)> = HashMap::new();
    for sequence in 0_u64.. {
        let (length, client) = socket.recv_from(&mut buffer).await?;
        let queue = clients.remove(&client).map(|(queue, _)| queue).filter(|queue| !queue.is_closed());
        let queue = queue.unwrap_or_else(|| {
            let (queue, datagrams) = mpsc::channel(MAX_QUEUED_DATAGRAMS);
            tokio::spawn(udp_session(socket.clone(), client, target, datagrams));
            queue
        });
        let _ = queue.send(buffer[..length].to_vec()).await;
        if clients.len() >= MAX_CLIENTS {
            let oldest = clients.values().map(|(_, last)| *last).min();
            clients.retain(|_, (_, last)| Some(*last) != oldest);
        }
        clients.insert(client, (queue, sequence));
    }
    Ok(())
}

async fn udp_session(
    socket: Arc<UdpSocket>,
    client: SocketAddr,
    target: SocketAddr,
    mut datagrams: mpsc::Receiver<Vec<u8>>,
) -> std::io::Result<()> {
    let (server, mut buffer) = (UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).await?, vec![0; MAX_DATAGRAM]);
    server.connect(target).await?;
    loop {
        tokio::select! {
            datagram = datagrams.recv() => match datagram {
                Some(datagram) => server.send(&datagram).await?,
                None => return Ok(()),
            },
            length = server.recv(&mut buffer) => socket.send_to(&buffer[..length?], client).await?,
            () = tokio::time::sleep(UDP_IDLE_TIMEOUT) => return Ok(()),
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn each_udp_client_gets_its_own_replies() -> anyhow::Result<()> {
        let bind = || UdpSocket::bind("127.0.0.1:0");
        let (server, front, clients) = (bind().await?, bind().await?, [bind().await?, bind().await?]);
        let (address, mut byte) = (front.local_addr()?, [0]);
        tokio::spawn(forward_udp(front, server.local_addr()?));
        for (client, number) in clients.iter().zip(1..) {
            client.send_to(&[number], address).await?;
            let (_, from) = server.recv_from(&mut byte).await?;
            server.send_to(&[byte[0] * 10], from).await?;
        }
        for (client, expected) in clients.iter().zip([10, 20]) {
            assert_eq!((client.recv_from(&mut byte).await?.1, byte), (address, [expected]));
        }
        Ok(())
    }
}
