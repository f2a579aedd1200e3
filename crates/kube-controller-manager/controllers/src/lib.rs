//! Controllers as pure functions: `plan(observed, now) -> Plan`, one file or directory per controller.
//!
//! Nothing here does IO, reads a clock or uses randomness. The controller manager passes in objects from its informer
//! caches, and executes the returned writes. The same state always yields the same plan, so execution may be
//! interrupted between any two writes.

pub mod autoscaler;
pub mod backoff;
pub mod balancer;
pub mod bootstrap_token;
pub mod certificate;
pub mod cluster_role;
mod controller_ref;
pub mod cron_job;
pub mod daemon_set;
pub mod deployment;
pub mod device_taint_eviction;
pub mod device_taint_rule;
pub mod disruption;
pub mod endpoint_slice;
pub mod endpoint_slice_mirroring;
pub mod endpoints;
pub mod ephemeral_volume;
pub mod eviction_rate;
pub mod garbage;
pub mod gauges;
pub mod hash;
pub mod job;
pub mod legacy_token;
pub mod meta;
pub mod metrics;
pub mod namespace;
pub mod node_ipam;
pub mod node_lifecycle;
mod node_match;
pub mod node_ttl;
pub mod plan;
pub mod pod_certificates;
pub mod pod_gc;
pub mod pods;
pub mod protection;
mod rejected_pods;
pub mod replica_set;
pub mod replicas;
pub mod replication_controller;
pub mod resource_claim;
pub mod resource_quota;
pub mod revision;
pub mod schedule;
pub mod selector;
pub mod service_account;
pub mod service_account_token;
pub mod service_cidr;
pub mod service_pods;
pub mod stale_disruption;
pub mod stateful_set;
pub mod storage_migration;
pub mod taint_eviction;
pub mod template;
#[cfg(test)]
mod testing;
pub mod topology;
pub mod ttl_after_finished;
pub mod volume;

pub use plan::{Failure, Kind, Op, Plan};
