//! Computes kube-proxy's rules from Services, EndpointSlices and the node's properties, as text for `iptables-restore`
//! or `nft`.
//!
//! This crate uses no socket, clock, file or randomness. [`Model`] receives objects as they change, chooses the
//! endpoints of each port, and returns the smallest input that updates the kernel. The modes differ only in how they
//! render that. In the iptables mode, chain names, hashes, comments, marks and probabilities match upstream's.

mod base;
pub mod bounds;
mod buckets;
mod config;
mod conntrack;
mod endpoint;
mod iptables;
mod model;
mod names;
mod nftables;
mod observed;
mod render;
mod rules;
mod service;
mod sync;
mod topology;

pub use base::FlushCanaries;
pub use config::{Config, Family, LocalDetector, Mode, NodePortAddresses};
pub use conntrack::{Frontend, StaleFlow, StaleFlowFilter};
pub use endpoint::{Endpoint, SliceKey};
pub use model::{FlushCheck, HealthCheckPort, Model, Stats};
pub use names::{Protocol, ServiceKey, ServicePortName};
pub use nftables::nftables_cleanup;
pub use observed::{ObservedChains, cleanup, iptables_udp_frontends, nftables_udp_frontends};
pub use rules::{RuleSet, Table};
pub use service::ServicePort;
pub use sync::SyncCommands;
