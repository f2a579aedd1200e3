//! Kubelet HTTPS API: authentication, logs, streaming, stats and metrics.
//!
//! Of the kubelet crates, it may depend on `kubelet-node` and the layers below it. See `docs/design/node.md`.

pub mod auth;
pub mod body;
mod checkpoint;
mod grpc;
mod log_query;
pub mod logs;
pub mod metrics;
pub mod node_logs;
pub mod pod_resources;
pub mod pods;
pub mod pods_api;
mod preauth;
pub mod request;
pub mod server;
pub mod stats;
pub mod streaming;
pub mod streams;
pub mod tls;
mod volume_moves;
