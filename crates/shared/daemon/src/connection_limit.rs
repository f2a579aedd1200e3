//! Limits the number of connections without ever refusing a new one. At the limit, the oldest connection of the address
//! with the most connections is closed.

use std::collections::HashMap;
use std::net::IpAddr;

use tokio::task::JoinHandle;

/// Dropping the limiter closes all its connections.
pub struct ConnectionLimiter {
    limit: usize,
    /// The open connections, oldest first.
    connections: Vec<(IpAddr, JoinHandle<()>)>,
}

impl ConnectionLimiter {
    pub fn new(limit: usize) -> Self {
        Self { limit, connections: Vec::new() }
    }

    /// Runs a connection in a new task, and evicts another one if the limit is exceeded.
    pub fn spawn(&mut self, peer: IpAddr, connection: impl Future<Output = ()> + Send + 'static) {
        self.connections.retain(|(_, task)| !task.is_finished());
        self.connections.push((peer, tokio::spawn(connection)));
        if self.connections.len() > self.limit {
            let mut counts = HashMap::<IpAddr, usize>::new();
            self.connections.iter().for_each(|(peer, _)| *counts.entry(*peer).or_default() += 1);
            let evicted = (0..self.connections.len()).rev().max_by_key(|&nth| counts[&self.connections[nth].0]);
            self.connections.remove(evicted.unwrap_or_default()).1.abort();
        }
    }
}

impl Drop for ConnectionLimiter {
    fn drop(&mut self) {
        self.connections.iter().for_each(|(_, task)| task.abort());
    }
}
