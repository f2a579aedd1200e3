//! Kubelet HTTPS API: authentication, logs, streaming, stats and metrics.
//!
//! Of the kubelet crates, it may depend on `kubelet-node` and the layers below it. See `docs/design/node.md`.

pub mod auth;
mod body;
mod checkpoint;
mod grpc;
mod log_query;
mod logs;
mod metrics;
mod node_logs;
pub mod pod_resources;
mod pods;
pub mod pods_api;
mod preauth;
mod request;
pub mod server;
pub mod stats;
mod stored_backups;
pub mod streaming;
mod streams;
pub mod tls;
mod volume_operations;
