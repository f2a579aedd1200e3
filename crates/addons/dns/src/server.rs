//! Binds a UDP and a TCP socket at every configured address, and serves DNS on them.

use std::net::SocketAddr;

use anyhow::Context;
use tokio::net::{TcpListener, UdpSocket};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use crate::handler::Handler;
use crate::{tcp, udp};

/// The bound sockets. They are bound early, so that a failure is reported before anything else starts.
pub struct Sockets {
    udp: Vec<UdpSocket>,
    tcp: Vec<TcpListener>,
}

impl Sockets {
    pub async fn bind(addresses: &[SocketAddr]) -> anyhow::Result<Self> {
        let mut sockets = Self { udp: Vec::new(), tcp: Vec::new() };
        for address in addresses {
            let tcp = TcpListener::bind(address).await.with_context(|| format!("cannot listen on {address} (TCP)"))?;
            // With port 0, UDP gets the same port as TCP, which tests rely on.
            let bound = tcp.local_addr()?;
            let udp = udp::bind(bound).await.with_context(|| format!("cannot listen on {bound} (UDP)"))?;
            sockets.udp.push(udp);
            sockets.tcp.push(tcp);
        }
        Ok(sockets)
    }

    pub fn addresses(&self) -> std::io::Result<Vec<SocketAddr>> {
        self.tcp.iter().map(TcpListener::local_addr).collect()
    }

    /// Answers until the token is cancelled.
    pub async fn serve(self, handler: Handler, token: CancellationToken) -> anyhow::Result<()> {
        let mut listening: JoinSet<()> = self.tcp.into_iter().map(|one| tcp::serve(one, handler.clone())).collect();
        self.udp.into_iter().for_each(|one| drop(listening.spawn(udp::serve(one, handler.clone()))));
        tokio::select! {
            () = token.cancelled() => Ok(()),
            Some(ended) = listening.join_next() => ended.context("DNS listener failed"),
        }
    }
}
