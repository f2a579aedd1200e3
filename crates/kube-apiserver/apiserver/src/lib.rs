//! The Kubernetes API server: flags, TLS, the filter chain, and the wiring of the `apiserver-*` layers.
//!
//! This crate may depend on every layer, and no layer may depend on it. See `docs/design/api-server.md`.

mod browser_headers;
pub mod config;
mod endpoint_reconciler;
mod etcd_overrides;
mod filters;
mod log_check;
mod memory_limit;
mod peers;
mod preauth;
mod request_tracing;
mod revocation;
pub mod routes;
mod runtime_config;
pub mod serve;
pub mod server;
mod server_metrics;
mod serving_tls;
mod startup;
pub mod state;
mod state_collector;
mod upstream_flags;
pub mod validate_only;
