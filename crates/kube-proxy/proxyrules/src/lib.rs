//! From Services, EndpointSlices and facts of the node to kube-proxy's rules, as text for `iptables-restore` or `nft`.
//!
//! This crate decides and never acts: no socket, clock, file or randomness. [`Model`] is fed objects as they change,
//! decides which endpoints each port uses, and answers with the smallest input that brings the kernel to the wanted
//! state. The modes differ only in how they write that down. In the iptables mode, chain names, their hashes, comments,
//! marks and probabilities are the ones that kube-proxy users know from `iptables-save`.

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
mod topology;

pub use base::Canaries;
pub use config::{Config, Family, LocalDetector, Mode, NodePortAddresses};
pub use conntrack::{FlowFilter, Frontend, StaleFlow};
pub use endpoint::{Endpoint, SliceKey};
pub use model::{HealthCheckPort, Model, Probe, Stats, Sync};
pub use names::{Protocol, ServiceKey, ServicePortName};
pub use nftables::nftables_cleanup;
pub use observed::{Observed, cleanup, iptables_udp_frontends, nftables_udp_frontends};
pub use rules::{RuleSet, Table};
pub use service::ServicePort;
