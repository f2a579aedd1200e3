//! The connections to every member, which a workload's clients share.

use std::net::SocketAddr;
use std::sync::Arc;

use anyhow::Result;
use futures::{StreamExt, TryStreamExt, stream};
use rustls::ClientConfig;

use crate::connection::Connection;
use crate::pb::etcdserverpb::{PutRequest, RequestOp, TxnRequest, request_op};

/// The number of clients per connection. A daemon also shares one among many watches and requests.
pub const CLIENTS_PER_CONNECTION: usize = 10;
/// The number of concurrent handshakes and setup requests.
pub const CONCURRENCY: usize = 32;
/// The number of keys per setup transaction. The servers' default limit is 128.
const KEYS_PER_TXN: usize = 100;

#[derive(Debug, Clone)]
pub struct Environment {
    connections: Arc<[Connection]>,
}

impl Environment {
    /// Connections for this many clients, spread evenly over the members.
    pub async fn open(addresses: &[SocketAddr], tls: Option<Arc<ClientConfig>>, clients: usize) -> Result<Environment> {
        let count = connection_count(clients, addresses.len());
        let opening = (0..count).map(|n| Connection::open(addresses[n % addresses.len()], tls.clone()));
        let opened: Vec<Connection> = stream::iter(opening).buffered(CONCURRENCY).try_collect().await?;
        Ok(Environment { connections: opened.into() })
    }

    pub fn connection(&self, client: usize) -> Connection {
        self.connections[client % self.connections.len()].clone()
    }

    /// Writes keys before anything is measured, many in a transaction.
    pub async fn write_all(&self, puts: Vec<PutRequest>) -> Result<()> {
        let txns = puts.chunks(KEYS_PER_TXN).enumerate().map(|(n, puts)| {
            let op = |put: &PutRequest| RequestOp { request: Some(request_op::Request::RequestPut(put.clone())) };
            let txn = TxnRequest { success: puts.iter().map(op).collect(), ..TxnRequest::default() };
            let store = self.connection(n);
            async move { store.txn(&txn).await.map(drop) }
        });
        let writing: Vec<_> = txns.collect();
        stream::iter(writing).buffer_unordered(CONCURRENCY).try_collect().await
    }
}

/// Returns one connection per [`CLIENTS_PER_CONNECTION`], and at least one per member if there are enough clients.
pub fn connection_count(clients: usize, members: usize) -> usize {
    clients.div_ceil(CLIENTS_PER_CONNECTION).max(members.min(clients))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_are_shared() {
        for (clients, members, expected) in [(1, 1, 1), (1, 3, 1), (5, 3, 3), (100, 1, 10), (1000, 3, 100)] {
            assert_eq!(connection_count(clients, members), expected, "{clients} clients, {members} members");
        }
    }
}
