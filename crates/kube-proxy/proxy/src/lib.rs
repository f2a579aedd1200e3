//! kube-proxy: watches Services, EndpointSlices and its Node, and keeps the node's iptables or nftables rules in sync
//! with them.
//!
//! `proxyrules` computes the rules, and this crate applies them. The rules stay in place when the process stops, and
//! while the API server is unreachable.

pub mod cleanup;
pub mod config;
mod conntrack;
pub mod flags;
pub mod health;
pub mod http;
mod iptables_backend;
pub mod kernel;
pub mod metrics;
pub mod node;
pub mod proxier;
pub mod run;
pub mod service_health;
