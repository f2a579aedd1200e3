//! Kubelet pod workers: admission, container lifecycle, probes and pod status.
//!
//! Of the kubelet crates, it may depend on `kubelet-volumes` and the layers below it. See `docs/design/node.md`.

pub mod admission;
pub mod backup;
mod checkpoint_writer;
mod clock;
pub mod container;
pub mod entry;
pub mod hooks;
pub mod housekeeping;
mod killer;
mod lifecycle_checkpoint;
mod log_rotation;
pub mod manager;
pub mod memory_qos;
mod mirror;
pub mod pleg;
mod pod_state;
mod probes;
mod references;
mod resizer;
pub mod runtime_status;
mod sandbox_gate;
mod sandbox_record;
#[cfg(test)]
mod simulation;
mod starter;
pub mod static_pods;
mod status_manager;
mod volume_refresh;
pub mod worker;
