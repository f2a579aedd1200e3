//! Allocates the ClusterIPs and NodePorts of Services.

mod allocator;
pub mod cluster_ips;
mod node_port_lock;
mod service;

pub use self::service::{Allocated, ServiceAllocator};
