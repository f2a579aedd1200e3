//! The Kubernetes API server: flags, TLS, the filter chain, and the wiring of the `apiserver-*` layers.
//!
//! This crate may depend on every layer, and no layer may depend on it. See `docs/design/api-server.md`.

mod compat;
pub mod config;
pub mod filters;
pub mod memory_limit;
pub mod preauth;
pub mod routes;
pub mod serve;
pub mod server;
pub mod server_metrics;
pub mod serving_tls;
pub mod state;
pub mod state_collector;

pub use compat::*;
