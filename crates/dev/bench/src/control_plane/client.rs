//! An administrator's API client that reconnects after a server restart.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Instant;

use anyhow::{Context, Result};
use futures::future::try_join_all;
use rustls::ClientConfig;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::sync::Mutex;

use crate::api::connection::{ApiRequest, Connection};

/// Number of concurrent requests in [`Client::send_all`].
pub const WRITERS: usize = 64;
const CONNECTIONS: usize = 4;

pub struct Client {
    address: SocketAddr,
    tls: Arc<ClientConfig>,
    current: Mutex<Option<Connection>>,
    /// The latency in ms of each request of [`Self::send_all`] since the last [`Self::take_latencies`].
    latencies: Mutex<Vec<f64>>,
}

impl Client {
    pub fn new(address: SocketAddr, tls: Arc<ClientConfig>) -> Self {
        Self { address, tls, current: Mutex::default(), latencies: Mutex::default() }
    }

    /// Returns the client's connection, and replaces it if it has closed.
    pub async fn connection(&self) -> Result<Connection> {
        let mut current = self.current.lock().await;
        match &*current {
            Some(connection) if !connection.is_closed() => Ok(connection.clone()),
            _ => Ok(current.insert(Box::pin(Connection::open(self.address, self.tls.clone())).await?).clone()),
        }
    }

    /// Opens additional connections.
    pub async fn connections(&self, count: usize) -> Result<Vec<Connection>> {
        try_join_all((0..count).map(|_| Connection::open(self.address, self.tls.clone()))).await
    }

    /// Sends a request and discards the response without parsing it.
    pub async fn send(&self, request: ApiRequest) -> Result<()> {
        self.connection().await?.send(request).await
    }

    pub async fn read(&self, request: ApiRequest) -> Result<Value> {
        self.connection().await?.read(request).await
    }

    /// Returns the items of a list.
    pub async fn list<T: DeserializeOwned>(&self, request: ApiRequest) -> Result<Vec<T>> {
        #[derive(Deserialize)]
        struct List<T> {
            items: Option<Vec<T>>,
        }
        let path = request.path.clone();
        let text = self.connection().await?.text(request).await?;
        let list: List<T> = serde_json::from_slice(text.as_bytes()).with_context(|| format!("invalid list {path}"))?;
        Ok(list.items.unwrap_or_default())
    }

    pub async fn send_sequentially(&self, requests: Vec<ApiRequest>) -> Result<()> {
        for request in requests {
            self.send(request).await?;
        }
        Ok(())
    }

    pub async fn metrics(&self) -> Result<String> {
        self.connection().await?.text(ApiRequest { accept: "text/plain", ..ApiRequest::get("/metrics") }).await
    }

    /// Sends `count` requests in a closed loop. Requests `n` and `n + WRITERS` never overlap.
    pub async fn send_all(&self, count: usize, request: &dyn Fn(usize) -> ApiRequest) -> Result<()> {
        self.send_from(WRITERS, count, request).await
    }

    /// Like [`Self::send_all`], with so many concurrent requests.
    pub async fn send_from(&self, writers: usize, count: usize, request: &dyn Fn(usize) -> ApiRequest) -> Result<()> {
        let connections = self.connections(CONNECTIONS).await?;
        let writers = (0..writers).map(async |writer| {
            for n in (writer..count).step_by(writers) {
                let (request, sent) = (request(n), Instant::now());
                connections[writer % connections.len()].send(request).await?;
                self.latencies.lock().await.push(sent.elapsed().as_secs_f64() * 1e3);
            }
            Ok(())
        });
        try_join_all(writers).await.map(drop)
    }

    pub async fn take_latencies(&self) -> Vec<f64> {
        std::mem::take(&mut *self.latencies.lock().await)
    }

    /// Counts the objects of a collection without listing them.
    pub async fn count(&self, collection: &str) -> Result<usize> {
        let page = self.read(ApiRequest::get(format!("{collection}?limit=1"))).await?;
        let remaining = match page["metadata"]["continue"].as_str() {
            None | Some("") => 0,
            Some(_) => page["metadata"]["remainingItemCount"].as_u64().context("the list has no remainingItemCount")?,
        };
        Ok(page["items"].as_array().map_or(0, Vec::len) + usize::try_from(remaining)?)
    }
}
