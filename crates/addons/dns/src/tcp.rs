//! DNS over TCP. hickory's listener would accept any number of connections from any client.

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use hickory_server::net::xfer::Protocol;
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::handler::Handler;

/// A connection is closed if the client sends no query, or does not read its response, for this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
const MAX_CONNECTIONS: usize = 10_000;
/// The limit per client address. It is high because all pods of a node may use the node's address.
const MAX_PER_CLIENT: usize = 500;
/// The delay after a failed accept, which would fail again at once while file descriptors are exhausted.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

type ConnectionCounts = Arc<Mutex<HashMap<IpAddr, usize>>>;

/// Counts one connection of a client, until it is dropped.
struct ConnectionSlot(ConnectionCounts, IpAddr);

impl ConnectionSlot {
    fn take(counts: &ConnectionCounts, ip: IpAddr) -> Option<Self> {
        let mut all = counts.lock();
        let count = all.entry(ip).or_default();
        if *count >= MAX_PER_CLIENT {
            return None;
        }
        *count += 1;
        Some(Self(counts.clone(), ip))
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        let mut all = self.0.lock();
        if let Some(count @ 2..) = all.remove(&self.1) {
            all.insert(self.1, count - 1);
        }
    }
}

/// Serves until it is dropped, which closes the connections.
pub async fn serve(listener: TcpListener, handler: Handler) {
    let (counts, mut connections) = (ConnectionCounts::default(), JoinSet::<()>::new());
    loop {
        let Ok((stream, from)) = listener.accept().await else {
            tokio::time::sleep(ACCEPT_PAUSE).await;
            continue;
        };
        while connections.try_join_next().is_some() {}
        if connections.len() < MAX_CONNECTIONS
            && handler.clients.admit(from.ip())
            && let Some(slot) = ConnectionSlot::take(&counts, from.ip())
        {
            connections.spawn(serve_connection(stream, from, handler.clone(), slot));
        }
    }
}

async fn serve_connection(mut stream: TcpStream, from: SocketAddr, handler: Handler, _slot: ConnectionSlot) {
    while answer_one_query(&mut stream, from, &handler).await.is_ok() {}
}

async fn answer_one_query(stream: &mut TcpStream, from: SocketAddr, handler: &Handler) -> anyhow::Result<()> {
    let length = timeout(IDLE_TIMEOUT, stream.read_u16()).await??;
    let mut question = vec![0; usize::from(length)];
    timeout(IDLE_TIMEOUT, stream.read_exact(&mut question)).await??;
    let answer = handler.answer(question, from, Protocol::Tcp).await.context("invalid DNS query")?;
    let framed = [&u16::try_from(answer.len())?.to_be_bytes()[..], &answer].concat();
    timeout(IDLE_TIMEOUT, stream.write_all(&framed)).await??;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_uses_up_only_its_own_connections() {
        let counts = ConnectionCounts::default();
        let take = |host: u8| ConnectionSlot::take(&counts, IpAddr::from([10, 0, 0, host]));
        let held: Vec<_> = (0..=MAX_PER_CLIENT).filter_map(|_| take(1)).collect();
        assert_eq!(held.len(), MAX_PER_CLIENT);
        assert!(take(2).is_some());
        drop(held);
        assert!(counts.lock().is_empty());
    }
}
