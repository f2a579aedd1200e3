//! kube-podnet: connects this node's pods to each other, to the other nodes' pods and to the world.
//!
//! [`plan`] computes the CNI configuration, routes and rules from the Nodes, and the other modules apply them.
//! Everything that kube-podnet creates has its own name or number (configuration file, route protocol, chain names), so
//! stale items can be removed without touching other programs'. Nothing is undone when the daemon stops.

pub mod addresses;
pub mod arp;
pub mod balancers;
mod bridge;
mod chain;
mod changes;
pub mod cleanup;
pub mod cni;
pub mod config;
mod dir_watch;
mod encryption;
mod gate;
pub mod metrics;
pub mod plan;
pub mod policy;
mod ports;
mod precedence;
pub mod routes;
pub mod rules;
pub mod run;
pub mod status;
pub mod sync;
pub mod sysctl;
pub mod vxlan;
mod warning;
mod wireguard;
