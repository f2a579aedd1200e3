//! The Kubernetes API server: flags, TLS, the filter chain, and the wiring of the `apiserver-*` layers.
//!
//! This crate may depend on every layer, and no layer may depend on it. See `docs/design/api-server.md`.

mod browser_headers;
pub mod config;
mod endpoint_reconciler;
mod etcd_overrides;
pub mod filters;
mod log_check;
pub mod memory_limit;
mod peers;
pub mod preauth;
mod request_tracing;
mod revocation;
pub mod routes;
mod runtime_config;
pub mod serve;
pub mod server;
pub mod server_metrics;
pub mod serving_tls;
mod startup;
pub mod state;
pub mod state_collector;
mod upstream_flags;
pub mod validate_only;
